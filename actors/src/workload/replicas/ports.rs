//! Finds the sockets that listen on the ports which this node's replicas have or would need.

use std::collections::BTreeMap;

use postroad_core::collect::Collect;

use super::Replicas;

impl Replicas {
    /// The ID of the listening socket on each of those ports. The leader determines whether a socket belongs to a
    /// replica.
    pub(in crate::workload) fn listening_sockets(&self) -> BTreeMap<u16, u64> {
        let (Some(runner), Some(accepted)) = (&self.runner, self.node.snapshot()) else { return BTreeMap::new() };
        let ports = accepted.content.workloads.replicas().filter_map(|(_, replica)| replica.host_port).collect_set();
        if ports.is_empty() { BTreeMap::new() } else { runner.listening_sockets(&ports) }
    }
}
