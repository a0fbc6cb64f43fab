//! Finds the nodes that cannot run or reach a workload because of a firewall or a port conflict.

use postroad_api::status::workload::WorkloadStatus;
use postroad_cluster::{
    id::{Name, NodeId, Role},
    workload::record::WorkloadRecord,
};

use super::{View, containers::quoted};

impl View<'_> {
    /// Why a node without a replica could not take over, even though it is online.
    pub(super) fn why_no_spare(&self, name: &Name, record: &WorkloadRecord, node: NodeId) -> Option<String> {
        if self.report(name, node).is_some_and(|report| report.running.is_some()) {
            return None;
        }
        self.missed_voters(record, node)
            .or_else(|| self.taken_port(name, record, node))
            .or_else(|| self.start_obstacle(name, record, node))
    }

    /// Reports a node that is missing something that the process needs, while a replica runs elsewhere. A node that is
    /// due to start the workload reports the result of that attempt instead, which is more recent than its last check.
    fn start_obstacle(&self, name: &Name, record: &WorkloadRecord, node: NodeId) -> Option<String> {
        let obstacle = self.input.reports.get(&node)?.workloads.start_obstacles.get(name)?;
        let is_running_on = |other: NodeId| self.report(name, other).is_some_and(|report| report.running.is_some());
        let is_spare = !record.placements.contains_key(&node) && record.targets().any(is_running_on);
        is_spare.then(|| format!("it could not start the workload: {}", quoted(obstacle)))
    }

    /// Reports a node that cannot win the lease because it cannot reach a quorum of the voters. Returns `None` if too
    /// few voters are working at all, because that is not this node's fault.
    fn missed_voters(&self, record: &WorkloadRecord, node: NodeId) -> Option<String> {
        let voters = record.lease.voters.iter().map(|voter| voter.relay());
        let working: Vec<NodeId> = voters.filter(|relay| self.can_write(*relay)).collect();
        let reached = working.iter().filter(|relay| self.input.reaches_relay(node, **relay)).count();
        let needed = record.lease.majority();
        if working.len() < needed || reached >= needed {
            return None;
        }
        Some(format!(
            "it can reach only {reached} of the {} voting relays, and needs {needed}",
            record.lease.voters.len()
        ))
    }

    /// Reports a node on which another program listens on the workload's port.
    ///
    /// Nodes that share a host see the same socket, and the replica frees that socket before its successor starts. A
    /// socket therefore belongs to another program only if it differs from the socket of every running replica.
    fn taken_port(&self, name: &Name, record: &WorkloadRecord, node: NodeId) -> Option<String> {
        let port = record.spec.host_port()?;
        let socket_on = |node: NodeId| self.input.reports.get(&node)?.workloads.sockets.get(&port);
        let socket = socket_on(node)?;
        let mut is_foreign = false;
        for other in record.targets() {
            let Some(running) = self.report(name, other).and_then(|report| report.running.as_ref()) else { continue };
            // A report from before the replica started may show the socket of its predecessor.
            let is_current = self.input.heard.get(&node).is_some_and(|heard| *heard > running.since);
            if !is_current || socket_on(other)? == socket {
                return None;
            }
            is_foreign = true;
        }
        is_foreign.then(|| format!("another program listens on its port {port}"))
    }

    /// Adds a consumer to `closed` if it does not share a reachable relay with any serving replica.
    pub(super) fn add_cut_off_consumers(&self, record: &WorkloadRecord, status: &mut WorkloadStatus) {
        let input = self.input;
        let Some(state) = &input.agreed else { return };
        if record.spec.consumers.is_empty() {
            return;
        }
        let is_serving = |node: &NodeId| {
            let name = input.name(*node);
            status.serving().any(|replica| replica.node == name)
        };
        let serving: Vec<NodeId> = record.targets().filter(is_serving).collect();
        let relays = state.nodes.iter().filter(|(_, node)| node.roles.contains(&Role::Relay));
        let relays: Vec<NodeId> = relays.map(|(relay, _)| *relay).collect();
        let Some(first) = serving.first().filter(|_| !relays.is_empty()) else { return };
        for consumer in record.spec.consumers.keys().filter(|node| input.reports.contains_key(node)) {
            let has_path = |replica: &NodeId| {
                replica == consumer || relays.iter().any(|relay| input.has_path(*consumer, *relay, *replica))
            };
            if serving.iter().any(has_path) {
                continue;
            }
            let name = input.name(*consumer);
            if status.closed.iter().all(|(closed, _)| *closed != name) {
                let reason = format!("it reaches no relay that {} reaches; check their firewalls", input.name(*first));
                status.closed.push((name, reason));
            }
        }
    }
}
