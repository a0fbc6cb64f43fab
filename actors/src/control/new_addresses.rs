//! Holds the addresses that an operator supplied for control nodes, until the cluster has committed them.

use std::{collections::BTreeMap, sync::Mutex};

use postroad_cluster::id::NodeId;
use postroad_runtime::locks::lock;

/// The new addresses of control nodes, by node and outdated address. They are kept only in memory.
#[derive(Debug, Default)]
pub(super) struct MovedControls(Mutex<BTreeMap<(NodeId, String), String>>);

impl MovedControls {
    /// Returns the address to dial for a control node whose recorded address is `recorded`.
    pub(super) fn resolve(&self, node: NodeId, recorded: String) -> String {
        let key = (node, recorded);
        let moved = lock(&self.0).get(&key).cloned();
        moved.unwrap_or(key.1)
    }

    pub(super) fn insert(&self, node: NodeId, recorded: String, address: &str) {
        lock(&self.0).insert((node, recorded), address.to_owned());
    }

    /// Keeps the entries whose node and outdated address `keep` accepts.
    pub(super) fn retain(&self, keep: impl Fn(NodeId, &String) -> bool) {
        lock(&self.0).retain(|(node, recorded), _| keep(*node, recorded));
    }
}
