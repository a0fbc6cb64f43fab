//! Finds the workloads whose addresses on this node cannot work, whether or not a client has tried them.

use std::{collections::BTreeMap, time::Duration};

use postroad_cluster::{
    id::{BackendId, Name, NodeId},
    limits::REASON_BYTES_MAX,
    printable::{shortened, some},
    snapshot::NodeSnapshot,
    workload::{lease::Wanted, view::ClosedIngress},
};
use postroad_core::collect::Collect;

use super::Routing;

/// The grace period after startup for the node to open its relay sessions.
const SESSIONS_WAIT: Duration = Duration::from_secs(10);

/// For each relay, the round-trip time or the reason why this node cannot reach it.
type Sessions = BTreeMap<NodeId, Result<u64, String>>;

impl Routing {
    /// The workloads for which this node should accept connections but does not, with the reasons.
    pub(in crate::workload) fn closed(&self, sessions: &Sessions) -> BTreeMap<Name, ClosedIngress> {
        let mut closed = Vec::new();
        let accepted = self.node.snapshot();
        if let Some(accepted) = &accepted {
            closed.extend(self.unlocated(&accepted.content, sessions));
        }
        closed.extend(self.links.listen_failures());
        if let (Some(Err(reason)), Some(accepted)) = (self.http_accepting(), accepted) {
            closed.extend(accepted.content.workloads.routes.keys().map(|workload| (workload.clone(), reason.clone())));
        }
        let bounded = |reason: &str| ClosedIngress { reason: shortened(reason, REASON_BYTES_MAX) };
        closed.into_iter().map(|(workload, reason)| (workload, bounded(&reason))).collect_map()
    }

    /// The workloads whose lease holder this node does not know and cannot look up, because it cannot reach a quorum of
    /// voters.
    fn unlocated(&self, snapshot: &NodeSnapshot, sessions: &Sessions) -> Vec<(Name, String)> {
        let mut found = Vec::new();
        let is_starting = self.node.now().duration_since(self.started) < SESSIONS_WAIT;
        if is_starting || sessions.values().all(Result::is_ok) {
            return found;
        }
        for (name, item) in &snapshot.workloads.workloads {
            let mut missed = Vec::new();
            for relay in item.lease.voters.iter().map(|voter| voter.relay()) {
                if sessions.get(&relay).is_some_and(Result::is_err) {
                    missed.push(
                        snapshot.relays.get(&relay).map_or_else(|| relay.to_string(), |view| view.name.to_string()),
                    );
                }
            }
            let all = item.lease.voters.len();
            let reached = all - missed.len();
            if reached < item.lease.majority() && item.lease.wanted != Wanted::Stopped && self.seeks_holder(name) {
                let reason = format!(
                    "it cannot locate the replica, because it can reach only {reached} of the {all} voting relays. \
                     Check that these hosts are up, and then check the network path to them: {}",
                    some(missed)
                );
                found.push((name.clone(), reason));
            }
        }
        found
    }

    /// Whether this node is a consumer of the workload, and does not know a reachable node that runs it.
    fn seeks_holder(&self, workload: &Name) -> bool {
        let me = self.node.me;
        let Some(own) = self.links.link_to(workload, me).and_then(|own| self.links.own_link(own)) else { return false };
        if !self.is_consumer(&own) {
            return false;
        }
        match self.places.get(own.id).node {
            None => true,
            Some(holder) if holder == me => self.serving(workload, BackendId::MAIN).is_none(),
            Some(holder) => !self.links.reaches(holder),
        }
    }
}
