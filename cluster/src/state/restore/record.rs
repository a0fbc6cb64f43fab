//! What a cluster remembers of its latest restore.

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
    /// The control node that began with the backup. All nodes with lower numbers are older.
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
    /// For lost control nodes, the nodes that have their links and workloads now.
    pub successors: BTreeMap<NodeId, NodeId>,
    /// The version of the snapshot that each node has shown.
    pub heard: BTreeMap<NodeId, Version>,
    /// The newest version at which the key of each node is known.
    pub keys: BTreeMap<NodeId, Version>,
    /// Workloads that were stopped because one of their voters knew nothing of them.
    pub held: BTreeSet<Name>,
    /// At most [`crate::limits::RESTORE_FINDINGS_MAX`].
    pub findings: BTreeSet<Finding>,
    /// Whether there were more.
    pub is_incomplete: bool,
    /// Whether an operator has accepted all of them.
    pub is_accepted: bool,
}

impl Restore {
    /// Whether a node that holds this version has to show its snapshot before it gets the next one.
    #[must_use]
    pub fn awaits(&self, node: NodeId, held: Version) -> bool {
        let known = self.heard.get(&node).copied().unwrap_or(self.backup);
        node < self.node && known < held && held < self.version
    }

    /// Whether the node is the record of a lost control node, and was not re-enrolled.
    pub(in crate::state) fn awaits_host(&self, node: NodeId) -> bool {
        node != self.node && self.successors.values().any(|new| *new == node) && !self.keys.contains_key(&node)
    }

    /// Whether the node is a member by a key from before the restore. It may have been removed after the backup, without
    /// any surviving node knowing of that.
    #[doc(hidden)]
    #[must_use]
    pub fn is_returning(&self, node: NodeId) -> bool {
        node < self.node && self.keys.get(&node).is_none_or(|known| *known < self.version)
    }

    /// The present number of a node that a snapshot from before the restore names.
    pub(super) fn current_id(&self, node: NodeId) -> NodeId {
        self.successors.get(&node).copied().unwrap_or(node)
    }
}
