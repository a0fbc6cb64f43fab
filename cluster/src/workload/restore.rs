//! The restore of a workload's data to an earlier *moment*: a copy on one of its hosts, or a backup.
//!
//! The host of the data first gets and verifies the moment while the workload runs. The leader then stops the workload,
//! and the host writes the moment over its files. The files that it replaces stay as a held copy.
//!
//! Of a workload without data, one host only loads the images of a backup, and nothing stops.

use std::collections::BTreeSet;

use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

use super::data::DataRoot;
use crate::id::{NodeId, Version};

/// The restores of one workload.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restores {
    pub current: Option<Restore>,
    /// How the latest one has ended.
    pub outcome: Option<RestoreOutcome>,
    /// The held copies that the operator has released last, each with its host.
    pub released: BTreeSet<(NodeId, WallTime)>,
    /// Whether the only host of the data was lost, so that nothing starts before a restore. Data with an owner needs no
    /// such mark, since the new host notices that it has no record.
    #[serde(default)]
    pub is_awaited: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    /// The entry that began it.
    pub id: Version,
    pub began: WallTime,
    /// The node that has the data, or else the one that loads the images.
    pub node: NodeId,
    /// The roots that the workload had then. A change of them ends the restore.
    pub roots: Vec<DataRoot>,
    pub order: RestoreOrder,
    /// Whether the workload is stopped, so that its files can be written.
    pub is_writing: bool,
}

impl Restore {
    /// Whether it writes the workload's own files. No other restore stops the workload, whatever its host reports.
    pub(super) const fn replaces_files(&self) -> bool {
        self.order.directory.is_none() && !self.roots.is_empty()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreOrder {
    /// The moment. It identifies a copy on its host, and only describes a backup.
    pub taken: WallTime,
    pub source: RestoreSource,
    /// A directory on the host of the data. With one, the files are written there, and the workload is left alone.
    pub directory: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestoreSource {
    Copy { node: NodeId },
    Backup { snapshot: String },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreOutcome {
    pub restore: Restore,
    pub ended: WallTime,
    pub result: RestoreResult,
}

/// A failure is a sentence without a full stop.
pub type RestoreResult = Result<Restored, String>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restored {
    /// The names of the roots that the moment lacks, and that were left as they are.
    pub untouched: Vec<String>,
}

/// What an operator orders.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestoreAction {
    Begin(RestoreOrder),
    /// Gives the restore up. A host that has begun to write returns to the files from before.
    Cancel,
    /// Lets hosts delete these held copies.
    Release(BTreeSet<(NodeId, WallTime)>),
    /// This node is to get the data, in the place of an owner that has no host.
    ChooseHost(NodeId),
    /// Promotes this standby, which then restores the order's restore point before anything starts there.
    BeginOnStandby(NodeId, RestoreOrder),
    /// Rolls back to this revision immediately, so that the current revision does not start on restored data.
    UseRevision(u32),
}

/// What the leader has found out about a restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestoreStep {
    /// The host has the moment, so the workload stops.
    Writing,
    Ended(RestoreResult),
}
