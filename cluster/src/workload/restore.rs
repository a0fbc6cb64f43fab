//! Restores a workload's data from a restore point, which is a copy on one of its hosts or a backup.
//!
//! The host that stores the data first fetches and verifies the restore point while the workload is running. The leader
//! then stops the workload, and the host writes the restore point over its files. The replaced files become a *held*
//! copy, which is kept until the operator releases it.
//!
//! If the workload has no data, one host loads the images from a backup, and nothing is stopped.

use std::collections::BTreeSet;

use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

use super::data::DataRoot;
use crate::id::{NodeId, Version};

/// The restores of one workload.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restores {
    pub current: Option<Restore>,
    /// The outcome of the latest restore.
    pub outcome: Option<RestoreOutcome>,
    /// The held copies that the operator most recently released, each with its host.
    pub released: BTreeSet<(NodeId, WallTime)>,
    /// Whether the workload must not start until it is restored, because the only host with its data was lost.
    /// Replicated data does not need this flag, because the owner's new host detects that its ownership record is
    /// missing.
    #[serde(default)]
    pub is_awaited: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    /// The log entry that started the restore.
    pub id: Version,
    pub began: WallTime,
    /// The node that holds the data, or the node that loads the images if there is no data.
    pub node: NodeId,
    /// The workload's roots when the restore started. Changing them aborts the restore.
    pub roots: Vec<DataRoot>,
    pub order: RestoreOrder,
    /// Whether the restore has reached the writing phase, during which the workload is stopped.
    pub is_writing: bool,
}

impl Restore {
    /// Whether the restore overwrites the workload's own files. Only such a restore stops the workload, regardless of
    /// what its host reports.
    pub(super) const fn replaces_files(&self) -> bool {
        self.order.directory.is_none() && !self.roots.is_empty()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreOrder {
    /// The time of the restore point. It identifies a copy on its host, but is only informational for a backup.
    pub taken: WallTime,
    pub source: RestoreSource,
    /// A directory on the data host. If set, the files are written there, and the workload is not affected.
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

/// The result of a restore. The error is a message without a final period.
pub type RestoreResult = Result<Restored, String>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restored {
    /// The names of the roots that were left unchanged because the restore point does not contain them.
    pub untouched: Vec<String>,
}

/// A restore command from the operator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestoreAction {
    Begin(RestoreOrder),
    /// Aborts the restore. A host that has started writing rolls back to the previous files.
    Cancel,
    /// Lets hosts delete these held copies.
    Release(BTreeSet<(NodeId, WallTime)>),
    /// Chooses the node that receives the data, to replace an owner that no longer has a host.
    ChooseHost(NodeId),
    /// Promotes this standby, which then restores the order's restore point before anything starts there.
    BeginOnStandby(NodeId, RestoreOrder),
    /// Rolls back to this revision immediately, so that the current revision does not start on restored data.
    UseRevision(u32),
}

/// A step of a restore, proposed by the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestoreStep {
    /// The host has verified the restore point, so the workload is stopped.
    Writing,
    Ended(RestoreResult),
}
