//! The status of the data of a workload that may run on several nodes: its owner, the age of its copy, and any
//! operation in progress.

use std::time::Duration;

use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

use super::stray_link::StrayLinkStatus;
use crate::format;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DataStatus {
    /// The node that holds the data, which is the only node that runs a replica.
    pub owner: String,
    /// The ownership term, which increases with each change of owner.
    pub term: u64,
    /// The node that receives copies and would be promoted.
    pub standby: Option<String>,
    /// A node that replaces the standby once it has a copy.
    pub next_standby: Option<String>,
    /// The standby's copy. `None` if it has none, or if no reachable node knows of one.
    pub copy: Option<CopyStatus>,
    /// Whether the standby has received no new copy for three intervals, or its first copy is being rejected.
    pub is_stale: bool,
    /// The mounts and directories that are missing from the standby's copy, because they were added after it was taken.
    pub uncopied: Vec<String>,
    /// A sample of the symbolic links in the data whose targets are not in any copy.
    pub stray_links: Vec<StrayLinkStatus>,
    /// Why the standby could not start the program, in addition to any obstacle that it has as a candidate.
    pub start_obstacle: Option<String>,
    /// The copy that is in progress.
    pub sending: Option<SendingStatus>,
    /// The move or promotion that is in progress.
    pub change: Option<ChangeStatus>,
    /// The outcome of the latest move or promotion.
    pub outcome: Option<OutcomeStatus>,
    /// The former owners, whose data is kept until it is discarded.
    pub replaced: Vec<ReplacedStatus>,
    /// The nodes that have been told to delete their data and have not done so yet.
    pub discarding: Vec<String>,
    /// The most recent error on each host.
    pub troubles: Vec<TroubleStatus>,
    /// Whether the owner's error is that its disk was rolled back. Its replica may be running on those older files.
    pub is_set_back: bool,
    /// The nodes that are not reporting, among the workload's listed nodes and the other nodes in this status.
    pub unreachable: Vec<String>,
    /// Whether the workload cannot start because its owner is unconfirmed. After a restore of the control plane, the
    /// hosts may know of a newer owner than the cluster does.
    pub is_doubted: bool,
    /// The effective settings, with defaults applied.
    pub copy_every_seconds: u64,
    pub max_pause_ms: u64,
    /// Either both or neither of these two fields are set. Together they enable automatic promotion.
    pub promote_after_seconds: Option<u32>,
    pub max_loss_seconds: Option<u32>,
}

/// A finished copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CopyStatus {
    /// `term` and `counter` together form the copy's generation, which is greater for later copies.
    pub term: u64,
    pub counter: u64,
    /// When the copy was taken, by the responding node's clock. A promotion loses anything written after this time.
    pub taken: WallTime,
    pub age_seconds: u64,
    pub files: u64,
    pub bytes: u64,
    /// The number of bytes that had to be sent.
    pub sent_bytes: u64,
    /// How long the replica was paused for this copy.
    pub pause_ms: u32,
    /// How many files differed unexpectedly when both hosts last hashed everything.
    pub differences: u64,
}

/// A copy that the owner is sending.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SendingStatus {
    pub to: String,
    /// The number of bytes that the owner has to read, and the number that it has read so far.
    pub total_bytes: u64,
    pub read_bytes: u64,
    /// Only blocks that differ are sent.
    pub sent_bytes: u64,
}

/// A move or a promotion that is in progress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ChangeStatus {
    /// The index of the log entry that started it.
    pub id: u64,
    pub cause: DataCause,
    pub step: DataStep,
    /// The node that will become the owner.
    pub to: String,
    pub began: WallTime,
    /// What the change is waiting for, as a sentence without a final period.
    pub waits_for: String,
}

/// A move or a promotion that has ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct OutcomeStatus {
    /// The index of the log entry that started it.
    pub id: u64,
    pub cause: DataCause,
    /// The last step that it reached.
    pub step: DataStep,
    pub to: String,
    pub began: WallTime,
    pub ended: WallTime,
    /// Why the owner did not change, or `None` if `to` became the owner.
    pub failure: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplacedStatus {
    pub node: String,
    /// When another node was promoted in its place.
    pub since: WallTime,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TroubleStatus {
    pub node: String,
    pub kind: DataFault,
    /// The error message from the host.
    pub reason: String,
}

/// The reason for a change of owner.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DataCause {
    Move,
    Drain,
    Promotion,
    AutomaticPromotion,
    /// A cause that was added in a later release.
    #[default]
    Unknown,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DataStep {
    /// During a move, the owner sends the data while the replica is running.
    Copying,
    /// During a move, the owner stops the replica and sends the remaining changes.
    Stopping,
    /// During a promotion, the cluster waits for the old owner's lease to expire.
    Closing,
    /// During a promotion, the new owner records that it no longer accepts copies from the old owner.
    Fencing,
    /// A step that was added in a later release.
    #[default]
    Unknown,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DataFault {
    /// The host's data is missing or was replaced.
    Lost,
    /// The receiving host has unrelated files at that path.
    Occupied,
    /// The host knows of a later owner than the cluster does.
    Superseded,
    /// The data cannot be copied correctly, either at all or to that host.
    Unsound,
    NoRoom,
    PauseTooShort,
    /// A transient failure. A retry may succeed.
    Failed,
    /// A fault that was added in a later release.
    #[default]
    Unknown,
}

impl DataCause {
    /// The display name.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Move => "move",
            Self::Drain => "move for a drain",
            Self::Promotion => "promotion",
            Self::AutomaticPromotion => "automatic promotion",
            Self::Unknown => "change of owner",
        }
    }
}

impl CopyStatus {
    /// The copy's age, formatted for display.
    #[must_use]
    pub fn age(&self) -> String {
        format::duration(Duration::from_secs(self.age_seconds.max(1)))
    }
}

impl SendingStatus {
    /// The progress, formatted for display.
    #[must_use]
    pub fn progress(&self) -> String {
        let [read, total, sent] = [self.read_bytes, self.total_bytes, self.sent_bytes].map(format::bytes);
        format!("{read} of {total} read, {sent} sent")
    }
}

impl ChangeStatus {
    /// Describes the change and what it is waiting for, as a sentence without a final period.
    #[must_use]
    pub fn summary(&self) -> String {
        match self.cause {
            DataCause::Promotion | DataCause::AutomaticPromotion => {
                format!("{} is being promoted: {}", self.to, self.waits_for)
            }
            DataCause::Move | DataCause::Drain | DataCause::Unknown => {
                format!("it is moving to {} with its data: {}", self.to, self.waits_for)
            }
        }
    }
}

impl OutcomeStatus {
    /// Describes the outcome, as a sentence without a final period.
    #[must_use]
    pub fn summary(&self) -> String {
        let cause = self.cause.as_str();
        let to = &self.to;
        match &self.failure {
            None => format!("the {cause} made {to} the owner"),
            Some(failure) => format!("the {cause} was aborted, so {to} did not become the owner: {failure}"),
        }
    }
}

impl DataStatus {
    #[must_use]
    pub fn is_unreachable(&self, node: &str) -> bool {
        self.unreachable.iter().any(|name| name == node)
    }

    #[must_use]
    pub fn trouble_of(&self, node: &str) -> Option<&TroubleStatus> {
        self.troubles.iter().find(|fault| fault.node == node)
    }

    /// Why the owner's data is considered lost. The owner then sends no copies, and starts no replica unless it
    /// could not ask the standby whether its disk was rolled back.
    #[must_use]
    pub fn loss(&self) -> Option<&TroubleStatus> {
        self.trouble_of(&self.owner).filter(|fault| matches!(fault.kind, DataFault::Lost | DataFault::Superseded))
    }

    /// Describes the standby's copy, as a sentence without a final period.
    #[must_use]
    pub fn copy_summary(&self) -> String {
        let Some(standby) = &self.standby else { return "it has no standby".to_owned() };
        match (&self.copy, self.is_unreachable(standby)) {
            (Some(copy), false) => format!("the copy on {standby} is {} old", copy.age()),
            (Some(copy), true) => format!("the copy on {standby}, which is unreachable, is {} old", copy.age()),
            (None, false) => format!("its standby {standby} has no copy"),
            (None, true) => format!("its standby {standby} is unreachable"),
        }
    }

    /// The standby, if it is reachable and has a copy.
    #[must_use]
    pub fn promotable(&self) -> Option<&str> {
        self.standby.as_deref().filter(|standby| self.copy.is_some() && !self.is_unreachable(standby))
    }
}
