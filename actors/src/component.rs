//! The interface that each capability implements on a node: its actors, its reaction to new snapshots, its part of
//! reports and status, and its shutdown.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::{Future, ready},
    io,
    sync::Arc,
};

use postroad_cluster::{
    capability::ClusterInfo as _,
    command::Action,
    control::releases::Release,
    health::ingress::{blocked_names, is_any_reached},
    id::{Name, NodeId, Version},
    report::FleetReport,
    snapshot::ActiveSnapshot,
    state::ClusterState,
};
use postroad_core::time::WallTime;
use postroad_runtime::supervisor::ChildSpec;

use crate::{
    ports::handover::{Deferred, Detached, Stragglers},
    problem::{Kind, ProblemAges, ProblemCollector, Severity, immediate, persistent},
};

/// A capability of a node. `components.rs` lists them.
pub(crate) trait Component {
    /// Its part of `status`.
    type Status;

    /// The actors below the node's root, in the order in which they start.
    fn children(self: &Arc<Self>) -> Vec<ChildSpec>;

    /// Applies the snapshot `after`. If `before` is `None`, nothing of the capability is running yet, except what the
    /// node's own actor started before it was restarted.
    fn apply(self: &Arc<Self>, before: Option<&ActiveSnapshot>, after: &ActiveSnapshot);

    /// Adds its part to the report for the leader.
    fn report(&self, report: &mut FleetReport);

    /// Handles a node's report. Called on the leader.
    fn heard(&self, _from: NodeId, _report: &FleetReport) {}

    /// Local findings that should be committed to the cluster state. Empty once the node's snapshot includes them.
    fn proposals(&self) -> Vec<Action> {
        Vec::new()
    }

    /// Builds the capability's status.
    fn status(&self, input: &StatusInput<'_>) -> Self::Status;

    /// Adds its problems.
    fn problems(status: &Self::Status, input: &StatusInput<'_>, collector: &mut ProblemCollector<'_>);

    /// Notifies peers that the node is stopping, while the actors are still running.
    fn announce_shutdown(&self) -> impl Future<Output = ()> + Send {
        ready(())
    }

    /// The first step of a handover. Does the slow work while connections are still served and accepted.
    fn prepare_handover(&self) -> impl Future<Output = ()> + Send {
        ready(())
    }

    /// The second step. Brings the connections into a state from which another worker can resume them. The node no
    /// longer accepts connections, and applications are stalled from here on.
    fn detach(&self, _stragglers: Stragglers) -> impl Future<Output = Result<Detached, Deferred>> + Send {
        ready(Ok(Detached::default()))
    }

    /// Aborts the handover, and undoes whatever the first two steps have done.
    fn resume(self: &Arc<Self>) {}

    /// The last step, which replaces [`Component::announce_shutdown`]. Deposits the capability's parcels at the
    /// handover port, where the next worker picks them up when it creates the capability.
    fn deposit(&self) -> impl Future<Output = io::Result<()>> + Send {
        ready(Ok(()))
    }

    /// Shuts down what is left once the actors have stopped.
    fn stop(&self) -> impl Future<Output = ()> + Send {
        ready(())
    }

    /// Immediately terminates everything that is not an actor, as a crash would.
    fn release(&self) {}
}

/// Builds this node's report, and passes other nodes' reports to the capabilities.
pub(crate) trait Reporter: Send + Sync {
    /// The current report.
    fn report(&self) -> FleetReport;

    /// Handles a node's report. Called on the leader.
    fn heard(&self, from: NodeId, report: &FleetReport);

    /// The actions that the node proposes along with its report.
    fn proposals(&self) -> Vec<Action>;
}

/// The shared inputs from which each capability builds its status.
pub(crate) struct StatusInput<'a> {
    /// The responding node.
    pub(crate) me: NodeId,
    /// The current time.
    pub(crate) now: WallTime,
    pub(crate) names: BTreeMap<NodeId, Name>,
    /// The replicated state of the cluster; on control nodes.
    pub(crate) agreed: Option<Arc<ClusterState>>,
    /// The latest reports of the nodes that are online, if the leader was reached. Older reports prove nothing.
    pub(crate) reports: BTreeMap<NodeId, FleetReport>,
    /// When each node last reported to the current leader.
    pub(crate) heard: BTreeMap<NodeId, WallTime>,
    /// The newest version that each node is known to have applied. This stays valid no matter how old the report is.
    pub(crate) applied: BTreeMap<NodeId, Version>,
    /// The nodes that reported recently. `None` if the leader was not reached.
    pub(crate) present: Option<BTreeSet<NodeId>>,
    /// The release of each node, where it is known; on control nodes.
    pub(crate) releases: BTreeMap<NodeId, Release>,
    /// The control nodes that vote; on control nodes.
    pub(crate) control_voters: BTreeSet<NodeId>,
    /// When each condition was first seen.
    pub(crate) seen: &'a ProblemAges,
}

#[cfg(test)]
impl<'a> StatusInput<'a> {
    /// The input for node 1, based only on these reports.
    pub(crate) fn from_reports(reports: BTreeMap<NodeId, FleetReport>, seen: &'a ProblemAges) -> Self {
        Self {
            me: NodeId(1),
            now: WallTime(0),
            names: BTreeMap::new(),
            agreed: None,
            present: Some(reports.keys().copied().collect()),
            reports,
            heard: BTreeMap::new(),
            applied: BTreeMap::new(),
            releases: BTreeMap::new(),
            control_voters: BTreeSet::new(),
            seen,
        }
    }
}

impl<'a> StatusInput<'a> {
    /// The input for a state that no running node has, such as a backup.
    pub(crate) fn without_reports(state: Arc<ClusterState>, now: WallTime, seen: &'a ProblemAges) -> Self {
        Self {
            me: NodeId(0),
            now,
            names: state.nodes.iter().map(|(node, record)| (*node, record.name.clone())).collect(),
            agreed: Some(state),
            reports: BTreeMap::new(),
            heard: BTreeMap::new(),
            applied: BTreeMap::new(),
            present: None,
            releases: BTreeMap::new(),
            control_voters: BTreeSet::new(),
            seen,
        }
    }

    /// The name of a node, or its ID if the name is unknown.
    pub(crate) fn name(&self, node: NodeId) -> String {
        self.names.get(&node).map_or_else(|| node.to_string(), ToString::to_string)
    }

    /// Whether both the replicated state and the nodes' reports are available.
    pub(crate) const fn has_fleet_view(&self) -> bool {
        self.agreed.is_some() && self.present.is_some()
    }

    /// Whether the node is a placeholder for a lost host that has not been replaced yet.
    pub(crate) fn awaits_host(&self, node: NodeId) -> bool {
        self.agreed.as_ref().is_some_and(|state| state.awaits_host(node))
    }

    /// Whether the leader was reached and has no recent report from this node.
    pub(crate) fn is_silent(&self, node: NodeId) -> bool {
        self.present.as_ref().is_some_and(|present| !present.contains(&node))
    }

    /// Whether a node is not reporting, and no other node reaches it either.
    pub(crate) fn seems_down(&self, node: NodeId) -> bool {
        let reaches = |report: &FleetReport| {
            report.relays.get(&node).is_some_and(Result::is_ok)
                || report.circuits.iter().any(|circuit| circuit.peer == node && circuit.relay.is_some())
        };
        self.is_silent(node) && !self.reports.values().any(reaches)
    }

    /// The host names whose ingress addresses are all unreachable for clients.
    pub(crate) fn blocked_host_names(&self) -> BTreeSet<String> {
        let Some(state) = &self.agreed else { return BTreeSet::new() };
        blocked_names(&state.health.ingress, &state.ingress_names()).into_iter().map(str::to_owned).collect()
    }

    /// The hint for a blocked ingress on `node` if probers reach no other ingress either. Moving clients to another
    /// node would not help in that case.
    pub(crate) fn firewall_hint(&self, node: NodeId) -> Option<String> {
        self.agreed.as_ref().filter(|state| !is_any_reached(&state.health.ingress))?;
        Some(format!(
            "Check the firewalls of {} and the other ingress nodes. If they admit only a CDN or a load balancer, this \
             problem clears when a client connects",
            self.name(node)
        ))
    }

    /// Whether a node reaches a relay. It counts as reached unless the node reports a failure.
    pub(crate) fn reaches_relay(&self, node: NodeId, relay: NodeId) -> bool {
        let session = self.reports.get(&node).and_then(|report| report.relays.get(&relay));
        node == relay || session.is_none_or(Result::is_ok)
    }

    /// Whether a relay can connect two nodes.
    pub(crate) fn has_path(&self, from: NodeId, relay: NodeId, to: NodeId) -> bool {
        self.reaches_relay(from, relay) && self.reaches_relay(to, relay)
    }

    /// The kind of a problem caused by an unreachable node. The problem starts at the node's last report. If that went
    /// to an earlier leader, the problem is delayed, because the node may be about to report to this leader.
    pub(crate) fn silence(&self, node: NodeId, severity: Severity, code: &'static str) -> Kind {
        match self.heard.get(&node) {
            Some(heard) => immediate(severity, code).since(*heard),
            None => persistent(severity, code),
        }
    }
}
