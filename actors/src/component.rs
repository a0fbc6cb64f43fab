//! The interface of a node's capabilities: their actors, what they do on a new snapshot, their part of reports and
//! status, and how they stop.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::{Future, ready},
    io,
    sync::Arc,
};

use postroad_cluster::{
    command::Action,
    control::releases::Release,
    id::{Name, NodeId, Version},
    report::FleetReport,
    snapshot::ActiveSnapshot,
    state::ClusterState,
};
use postroad_core::time::WallTime;
use postroad_runtime::supervisor::ChildSpec;

use crate::{
    ports::handover::{Deferred, Detached, Stragglers},
    problem::{Kind, ProblemAges, ProblemCollector, Severity, at_once, lasting},
};

/// A capability of a node. `components.rs` lists them.
pub(crate) trait Component {
    /// Its part of `status`.
    type Status;

    /// The actors below the node's root, in the order in which they start.
    fn children(self: &Arc<Self>) -> Vec<ChildSpec>;

    /// Applies the snapshot `after`. Without `before`, nothing of the capability runs yet, except what an earlier
    /// incarnation of the node's own actor has started.
    fn apply(self: &Arc<Self>, before: Option<&ActiveSnapshot>, after: &ActiveSnapshot);

    /// Adds its part to the report for the leader.
    fn report(&self, report: &mut FleetReport);

    /// Takes note of what a node reports; on the control node that leads.
    fn heard(&self, _from: NodeId, _report: &FleetReport) {}

    /// What this node has found out and the cluster should agree on; nothing once the node's snapshot has it.
    fn proposals(&self) -> Vec<Action> {
        Vec::new()
    }

    /// Its state.
    fn status(&self, input: &StatusInput<'_>) -> Self::Status;

    /// Adds its problems.
    fn problems(status: &Self::Status, input: &StatusInput<'_>, collector: &mut ProblemCollector<'_>);

    /// Notifies peers that the node stops, while the actors still run.
    fn say_goodbye(&self) -> impl Future<Output = ()> + Send {
        ready(())
    }

    /// The first step of a handover: whatever takes long, while connections still run and new ones are accepted.
    fn prepare_handover(&self) -> impl Future<Output = ()> + Send {
        ready(())
    }

    /// The second step: brings its connections to a point from which another worker can go on. The node accepts no
    /// new ones by then, and applications wait from here on.
    fn detach(&self, _stragglers: Stragglers) -> impl Future<Output = Result<Detached, Deferred>> + Send {
        ready(Ok(Detached::default()))
    }

    /// Undoes both steps, as far as they have come: the handover does not take place.
    fn resume(self: &Arc<Self>) {}

    /// The last step, in place of [`Component::say_goodbye`]: leaves its parcels at the handover port. The capability
    /// takes them from there when the next worker makes it.
    fn deposit(&self) -> impl Future<Output = io::Result<()>> + Send {
        ready(Ok(()))
    }

    /// Shuts down what is left once the actors have stopped.
    fn stop(&self) -> impl Future<Output = ()> + Send {
        ready(())
    }

    /// Ends everything that is not an actor at once, as a crash would.
    fn release(&self) {}
}

/// Composes a node's report, and hands those of other nodes to the capabilities.
pub(crate) trait Reporter: Send + Sync {
    /// The current report.
    fn report(&self) -> FleetReport;

    /// Takes note of what a node reports; on the control node that leads.
    fn heard(&self, from: NodeId, report: &FleetReport);

    /// What the node proposes beside it.
    fn proposals(&self) -> Vec<Action>;
}

/// What a status is made from, besides what each capability knows itself.
pub(crate) struct StatusInput<'a> {
    /// The node that answers.
    pub(crate) me: NodeId,
    /// The present time.
    pub(crate) now: WallTime,
    pub(crate) names: BTreeMap<NodeId, Name>,
    /// The replicated state of the cluster; on control nodes.
    pub(crate) agreed: Option<Arc<ClusterState>>,
    /// The last reports of the nodes that are present, where the leader was reached: older ones prove nothing.
    pub(crate) reports: BTreeMap<NodeId, FleetReport>,
    /// When each node has reported last to the present leader.
    pub(crate) heard: BTreeMap<NodeId, WallTime>,
    /// The newest version that each node is known to have applied: what it has applied once stays so, however old the
    /// report is.
    pub(crate) applied: BTreeMap<NodeId, Version>,
    /// Nodes that have reported lately; `None` where the leader was not reached.
    pub(crate) present: Option<BTreeSet<NodeId>>,
    /// The release of each node, where it is known; on control nodes.
    pub(crate) releases: BTreeMap<NodeId, Release>,
    /// The control nodes that vote; on control nodes.
    pub(crate) control_voters: BTreeSet<NodeId>,
    /// Since when each condition holds.
    pub(crate) seen: &'a ProblemAges,
}

#[cfg(test)]
impl<'a> StatusInput<'a> {
    /// What node 1 knows by these reports alone.
    pub(crate) fn of_reports(reports: BTreeMap<NodeId, FleetReport>, seen: &'a ProblemAges) -> Self {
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

impl StatusInput<'_> {
    /// The name of a node, or its number.
    pub(crate) fn name(&self, node: NodeId) -> String {
        self.names.get(&node).map_or_else(|| node.to_string(), ToString::to_string)
    }

    /// Whether the state of the whole fleet is known: what it agreed on, and what its nodes report.
    pub(crate) const fn knows_fleet(&self) -> bool {
        self.agreed.is_some() && self.present.is_some()
    }

    /// Whether the node is the record of a lost host, whose place no other has taken yet.
    pub(crate) fn awaits_host(&self, node: NodeId) -> bool {
        self.agreed.as_ref().is_some_and(|state| state.awaits_host(node))
    }

    /// Whether the leader was reached and has not heard this node lately.
    pub(crate) fn is_silent(&self, node: NodeId) -> bool {
        self.present.as_ref().is_some_and(|present| !present.contains(&node))
    }

    /// The kind of a problem that an unreachable node causes. Its silence began with its last report; if that was to an
    /// earlier leader, it may still be about to report to this one.
    pub(crate) fn silence(&self, node: NodeId, severity: Severity, code: &'static str) -> Kind {
        match self.heard.get(&node) {
            Some(heard) => at_once(severity, code).since(*heard),
            None => lasting(severity, code),
        }
    }
}
