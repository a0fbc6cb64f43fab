//! The record of a cluster's latest restore.

use std::collections::{BTreeMap, BTreeSet};

use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

use crate::{
    command::evidence::Finding,
    id::{Name, NodeId, Version},
};

/// The latest restore of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    /// The control node that restored the backup. All nodes with lower IDs predate the restore.
    pub node: NodeId,
    pub at: WallTime,
    /// The first version of the restored cluster.
    pub version: Version,
    /// The version of the backup.
    pub backup: Version,
    /// The cluster's time in the backup.
    pub backup_time: WallTime,
    /// The lost control nodes. They are revoked, but the snapshots that they signed count as evidence.
    pub signers: BTreeSet<NodeId>,
    /// Maps each lost control node to the node that took over its links and workloads.
    pub successors: BTreeMap<NodeId, NodeId>,
    /// The version of the snapshot that each node has submitted.
    pub heard: BTreeMap<NodeId, Version>,
    /// The newest version at which the key of each node is known.
    pub keys: BTreeMap<NodeId, Version>,
    /// Workloads that were stopped because one of their voters had no record of them.
    pub held: BTreeSet<Name>,
    /// At most [`crate::limits::RESTORE_FINDINGS_MAX`].
    pub findings: BTreeSet<Finding>,
    /// Whether findings were dropped because of that limit.
    pub is_incomplete: bool,
    /// Whether an operator has accepted all findings.
    pub is_accepted: bool,
}

impl Restore {
    /// Whether a node that holds this version must submit its snapshot before it receives the next one.
    #[must_use]
    pub fn awaits(&self, node: NodeId, held: Version) -> bool {
        let known = self.heard.get(&node).copied().unwrap_or(self.backup);
        node < self.node && known < held && held < self.version
    }

    /// Whether the node is the record of a lost control node, and was not re-enrolled.
    pub(in crate::state) fn awaits_host(&self, node: NodeId) -> bool {
        node != self.node && self.successors.values().any(|new| *new == node) && !self.keys.contains_key(&node)
    }

    /// Whether the node's membership relies on a key from before the restore. The node may have been removed after the
    /// backup without any surviving node knowing.
    #[doc(hidden)]
    #[must_use]
    pub fn is_returning(&self, node: NodeId) -> bool {
        node < self.node && self.keys.get(&node).is_none_or(|known| *known < self.version)
    }

    /// The current ID of a node that appears in a pre-restore snapshot.
    pub(super) fn current_id(&self, node: NodeId) -> NodeId {
        self.successors.get(&node).copied().unwrap_or(node)
    }
}
