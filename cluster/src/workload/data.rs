//! Data ownership and replication for a workload that may run on several nodes.
//!
//! One node, the *owner*, has the data and runs the replica. It sends copies to a *standby*. The log assigns these
//! roles, and each host also records its role next to its data.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{codec::Since, time::WallTime};
use serde::{Deserialize, Serialize};

pub use super::spec::data::DataSpec;
use super::{container::original::Original, spec::ProgramSpec};
use crate::id::{NodeId, Version};

pub mod custodian;

/// The reason to report when a standby's copy is newer than the owner's files, which means that the owner's disk was
/// rolled back. The owner is then considered to have lost its data.
pub const SET_BACK: &str = "its disk was set back to an earlier state, and the standby's copy is newer than its files";

/// A *root*: a volume or directory in which a host stores part of the data.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DataRoot {
    /// The engine's name of a volume.
    Volume(String),
    /// An absolute path.
    Path(String),
}

/// Identifies a completed copy. Later copies compare greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Generation {
    pub term: u64,
    pub counter: u64,
}

/// The replicated ownership state. It is created when a workload with data first lists two nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ownership {
    /// The log entry that last changed this state.
    pub revision: u64,
    pub owner: NodeId,
    /// The fencing token for the data: no host accepts a copy with a lower term. It increases with each change of
    /// owner, and with each promotion that reaches `Fencing`. The value is the index of that log entry, so that even a
    /// restored cluster never reuses a term.
    pub term: u64,
    /// The term in which `owner` became the owner.
    pub since: u64,
    pub origin: Origin,
    /// Whether the owner has reported that it stored `since` in its on-disk ownership record. From then on, a missing
    /// record means that the owner has lost its disk.
    pub is_recorded: bool,
    /// The node that would be promoted. It may have no copy yet.
    pub standby: Option<NodeId>,
    /// When that node became the standby.
    pub standby_since: WallTime,
    /// A node that also receives copies, and replaces the standby once it has a copy.
    pub next_standby: Option<NodeId>,
    /// Former owners, each with the time of the promotion that replaced it. Their data stays until it is discarded.
    pub replaced: BTreeMap<NodeId, WallTime>,
    /// The nodes that have been told to discard their data.
    pub discarding: BTreeSet<NodeId>,
    pub change: Option<OwnerChange>,
    /// The outcome of the latest change.
    pub outcome: Option<ChangeOutcome>,
    /// Whether the owner is uncertain. A cluster restore sets this, because the hosts may know of a more recent owner
    /// than the backup does.
    pub is_doubted: bool,
    /// The revisions that need data that was left on a former owner. That data was not copied, because it was no longer
    /// in use when the owner changed.
    pub stale_revisions: BTreeSet<u32>,
}

/// Where the data of a removed workload remains.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastOwner {
    /// The entry that added that workload.
    pub added: Version,
    pub node: NodeId,
    /// The other nodes that may have a copy.
    pub outdated: BTreeSet<NodeId>,
    pub roots: Vec<DataRoot>,
}

/// The files that an owner starts with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    /// The files that the node already has.
    Own,
    /// The final copy of a move. The node that sent it has identical files.
    Moved(Generation),
    Promoted(Generation),
    /// A promoted copy that is missing roots that were added after it was made. Those roots start empty. Requires
    /// format level 4.
    #[doc(hidden)]
    PromotedIncomplete(Generation),
}

/// A move or promotion in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnerChange {
    /// The log entry that started the change.
    pub id: Version,
    pub began: WallTime,
    pub to: NodeId,
    pub cause: ChangeCause,
    pub step: ChangeStep,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeCause {
    Move,
    Drain,
    Promotion,
    AutomaticPromotion,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeStep {
    /// Move: the owner sends data while the replica is running.
    Copying,
    /// Move: no node may acquire the lease. The owner stops the replica and sends the remaining data.
    Stopping,
    /// Promotion: no node may acquire the lease, but some voters' promises may not have expired yet.
    Closing,
    /// Promotion: `term` has been raised. The standby must reject lower terms and report its generation.
    Fencing,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeOutcome {
    pub change: OwnerChange,
    pub ended: WallTime,
    /// Why the owner did not change, or `None` if the change succeeded.
    pub failure: Option<String>,
}

/// An operator's request concerning the data. Moves are requested with `ReplicaOrder::MoveTo` instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataOrder {
    /// Aborts the move or promotion in progress.
    Cancel,
    /// Makes the standby the owner. If the node is the current or a former owner, accepts its files as they are.
    Promote(NodeId),
    /// Orders a node that is not the owner to delete its data.
    Discard(NodeId),
}

/// The view of a node that has the data or receives copies of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataView {
    /// The entry that added the workload.
    pub added: Version,
    /// The log entry that last changed this view. A node acts on the view only once its snapshot on disk is at least
    /// this recent.
    pub revision: u64,
    pub ownership: Ownership,
    /// Sorted, with no root nested inside another.
    pub roots: Vec<DataRoot>,
    /// The program that uses the data. It determines which user owns the files.
    pub program: ProgramSpec,
    /// The adopted container or project, if any. The containers that replace it use its host name on every owner.
    pub original: Option<Original>,
    pub copy_every: Duration,
    pub max_pause: Duration,
    /// The log entry that added the removed workload whose data this workload inherits. A standby keeps its copy of
    /// that data.
    #[serde(default, with = "Since::<4>")]
    pub predecessor: Option<Version>,
}

/// A host's report on its data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataReport {
    pub added: Version,
    /// The highest term on the host's disk, or 0 if it has no record.
    pub term: u64,
    pub role: Option<DataRole>,
    /// A standby's complete copy, or the last copy that an owner sent.
    pub copy: Option<CopyReport>,
    /// The copy that an owner is sending.
    pub sending: Option<SendingReport>,
    pub trouble: Option<DataTrouble>,
    /// Whether the host was told to discard its data and has done so.
    pub is_discarded: bool,
    /// The roots that are missing from a standby's copy because they were added after it was made.
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub uncopied_roots: Vec<DataRoot>,
    /// Why a standby could not start the program, excluding problems that container preparation reports.
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub start_obstacle: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataRole {
    Owner { since: u64 },
    Standby,
    Replaced,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyReport {
    pub generation: Generation,
    /// The age of the data in the copy, rounded up. An age is sent because it does not require synchronized clocks.
    pub age_seconds: u64,
    pub ends_move: Option<Version>,
    pub files: u64,
    pub bytes: u64,
    pub sent_bytes: u64,
    pub pause_ms: u32,
    /// How many files differed unexpectedly when both hosts last hashed everything.
    pub differences: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SendingReport {
    pub to: NodeId,
    pub for_move: Option<Version>,
    /// Whether a move's copy is waiting for the replica to stop, because the remaining data has stopped shrinking.
    pub awaits_stop: bool,
    pub total_bytes: u64,
    pub read_bytes: u64,
    pub sent_bytes: u64,
}

/// The error from a host's latest operation on its data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataTrouble {
    pub kind: TroubleKind,
    pub reason: String,
    /// The move that failed because of this error.
    pub of_move: Option<Version>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TroubleKind {
    /// This host's data is missing or was replaced, so it neither starts a replica nor sends copies.
    Lost,
    /// The receiving host already has unrelated files where the copy would be written.
    Occupied,
    /// A host knows a later term than the log does.
    Superseded,
    /// The data cannot be copied safely, either to any host or to this receiver.
    Unsound,
    NoRoom,
    PauseTooShort,
    /// A retry may succeed.
    Failed,
}
