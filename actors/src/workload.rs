//! Workloads, as a capability of a node: it runs replicas, votes on who may, and on control nodes plans for them.
//!
//! - `claimant`: the actor that wants the lease of one workload, or holds it, and runs the replica
//! - `placement`: the actor that runs one of several replicas
//! - `lifecycle`: what both do with a replica
//! - `checker`: the actor that checks the health of either kind of replica; `readiness`: how it asks a port
//! - `voter`: the actor of a relay that votes on one workload
//! - `planner`: the actor that has the cluster agree on who may run what, and who votes
//! - `replicas`: the replicas of this node; `failures`: how they have failed; `secrets`: the values that they get
//! - [`routing`]: which replica gets a connection
//! - [`status`]: the workloads as people see them; `problems`: what of that needs attention

mod checker;
mod claimant;
mod failures;
mod lifecycle;
mod placement;
mod planner;
mod problems;
mod readiness;
mod replicas;
pub mod routing;
mod secrets;
pub mod status;
mod voter;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicBool, Ordering},
    },
};

use postroad_cluster::{
    id::{Name, NodeId},
    limits::REASON_BYTES_MAX,
    printable::cleaned,
    report::FleetReport,
    snapshot::ActiveSnapshot,
    workload::{
        checker::Checker,
        condition::ReplicaCondition,
        lease::{LeasePolicy, VoterId, claimant as claim, keeper::Order, voter as vote},
        limits::STOP_GRACE,
        placement as placing,
        planner::{Event as PlannerEvent, Planner},
        view::{
            ClosedIngress, PlacementReport, PlacementView, ReplicaReport, ReplicaUsage, VoteReport, WorkloadItem,
            WorkloadView,
        },
        wire::{LeaseRequest, LeaseResponse},
    },
};
use postroad_core::{codec, supervision::Restart};
use postroad_raft::Consensus;
use postroad_runtime::{
    locks::lock,
    supervisor::{AddError, ChildSpec, SupervisorHandle},
};
use tokio::sync::Notify;

use self::{
    checker::CheckerHandler, claimant::ClaimantHandler, failures::Failures, placement::PlacementHandler,
    planner::PlannerHandler, replicas::Replicas, routing::Routing, status::WorkloadStatus, voter::VoterHandler,
};
use crate::{
    addresses::{self, CHECKERS, CLAIMANTS, PLACEMENTS, VOTERS},
    component::{Component, StatusInput},
    context::NodeContext,
    ports::{
        replica::{FoundReplica, OutputFuture, ReplicaRunner},
        sleep,
    },
    problem::ProblemCollector,
    relay_call::{AnswerFuture, RelayAnswerer, RelayCaller},
    routed_link::LinkCarrier,
};

/// What the actors of workloads share.
pub struct Workloads {
    node: Arc<NodeContext>,
    /// The member of the Raft group, on control nodes.
    consensus: Option<Consensus>,
    /// How voters are reached.
    relays: Arc<dyn RelayCaller>,
    /// This node's connections to workloads.
    pub routing: Arc<Routing>,
    replicas: Arc<Replicas>,
    failures: Failures,
    /// Notified when the control nodes should hear of a replica before the next report is due.
    report_soon: Arc<Notify>,
    /// The latest view, while an actor that it asks for is missing. No further snapshot may come for a minute, so each
    /// report tries again. It is locked while actors are started, so that an older view never follows a newer one.
    incomplete: Mutex<Option<WorkloadView>>,
    /// Whether an actor could not be started since `incomplete` was locked.
    has_skipped: AtomicBool,
    this: Weak<Self>,
}

impl fmt::Debug for Workloads {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Workloads({:?})", self.node)
    }
}

impl Workloads {
    /// `runner` is there if this host runs workloads; `found` are the replicas that it runs already.
    pub(crate) fn new(
        node: Arc<NodeContext>,
        consensus: Option<Consensus>,
        relays: Arc<impl RelayCaller + LinkCarrier + 'static>,
        runner: Option<Arc<dyn ReplicaRunner>>,
        found: Vec<FoundReplica>,
        report_soon: Arc<Notify>,
    ) -> Arc<Self> {
        let replicas = Arc::new(Replicas::new(runner, found, &node));
        let routing = Routing::new(Arc::clone(&node), relays.clone(), relays.clone(), Arc::clone(&replicas));
        Arc::new_cyclic(|this| Self {
            node,
            consensus,
            relays,
            routing,
            replicas,
            failures: Failures::default(),
            report_soon,
            incomplete: Mutex::default(),
            has_skipped: AtomicBool::default(),
            this: Weak::clone(this),
        })
    }

    /// The workloads that this node may run, each with what its replica uses, if it runs one.
    pub fn own(&self) -> BTreeMap<Name, Option<ReplicaUsage>> {
        let usage = self.replicas.usage();
        let used = |(workload, report): (Name, ReplicaReport)| {
            let used = report.running.map(|_| usage.get(&workload).copied().unwrap_or_default());
            (workload, used)
        };
        self.reports().into_iter().map(used).collect()
    }

    /// Stops all replicas of this host, whose node is no longer part of the cluster.
    pub async fn stop_replicas(&self) {
        self.replicas.stop_starting();
        let running = self.replicas.running();
        for workload in &running {
            self.replicas.order(workload, Order::Stop);
        }
        let ended = async {
            for (_, end) in running.iter().filter_map(|workload| self.replicas.end_of(workload)) {
                end.await;
            }
        };
        // Their keepers go on without this process.
        tokio::select! {
            biased;
            () = ended => {}
            () = sleep(&*self.node.clock, STOP_GRACE) => {}
        }
    }

    /// What the replicas of a workload have written on this host after a position, or the newest part of it.
    pub fn output(&self, workload: &Name, after: Option<u64>) -> OutputFuture {
        self.replicas.output(workload, after)
    }

    fn reports(&self) -> BTreeMap<Name, ReplicaReport> {
        let accepted = self.node.snapshot();
        accepted.map(|accepted| self.replicas.reports(&accepted.content.workloads)).unwrap_or_default()
    }

    /// A workload as this node sees it.
    fn item(&self, workload: &Name) -> Option<WorkloadItem> {
        self.node.snapshot()?.content.workloads.workloads.get(workload).cloned()
    }

    /// What the cluster wants here of a workload that has several replicas.
    fn placement(&self, workload: &Name) -> Option<PlacementView> {
        let accepted = self.node.snapshot()?;
        accepted.content.workloads.placements.get(workload).cloned()
    }

    /// Starts, informs and stops actors until they fit what the node sees.
    fn reconcile(self: &Arc<Self>, view: &WorkloadView, version: u64) {
        let (me, mut incomplete) = (VoterId::of(self.node.me), lock(&self.incomplete));
        // Before any stop, which the same change may cause.
        for (workload, replica) in view.replicas() {
            self.replicas.set_stop_timeout(workload, replica.stop_timeout());
        }
        self.reconcile_checkers(view);
        self.follow_leases(view);
        for workload in addresses::workloads(&self.node.registry, CLAIMANTS) {
            if view.placements.get(&workload).is_some_and(|view| view.is_wanted) {
                // It goes on as one of several.
                self.replicas.order(&workload, Order::Extend(placement::deadline(self.node.now())));
                self.remove(CLAIMANTS, &workload);
            } else if view.workloads.get(&workload).is_none_or(|item| item.replica.is_none()) {
                self.withdraw(&workload, view.workloads.get(&workload), version);
            }
        }
        for workload in addresses::workloads(&self.node.registry, VOTERS) {
            if view.workloads.get(&workload).is_none_or(|item| !item.lease.voters.contains(&me)) {
                self.remove(VOTERS, &workload);
                voter::forget(&self.node, &workload);
            }
        }
        self.follow_placements(view);
        for workload in addresses::workloads(&self.node.registry, PLACEMENTS) {
            if !view.placements.contains_key(&workload) {
                self.vacate(&workload);
            }
        }
        // Replicas of workloads that this node may no longer run, found when it started.
        for workload in self.replicas.running() {
            let registry = &self.node.registry;
            if addresses::claimant(registry, &workload).is_none() && addresses::placement(registry, &workload).is_none()
            {
                self.replicas.order(&workload, Order::Stop);
            }
        }
        *incomplete = self.has_skipped.swap(false, Ordering::Relaxed).then(|| view.clone());
    }

    /// Starts the actors that could not be started when the latest snapshot came. It stops no replica.
    fn complete(self: &Arc<Self>) {
        let mut incomplete = lock(&self.incomplete);
        let Some(view) = incomplete.take() else { return };
        self.reconcile_checkers(&view);
        self.follow_leases(&view);
        self.follow_placements(&view);
        *incomplete = self.has_skipped.swap(false, Ordering::Relaxed).then_some(view);
    }

    fn follow_leases(self: &Arc<Self>, view: &WorkloadView) {
        let me = VoterId::of(self.node.me);
        for (workload, item) in &view.workloads {
            if item.replica.is_some() && self.replicas.is_host() {
                self.claim(workload, &item.lease);
            }
            if item.lease.voters.contains(&me) {
                self.vote(workload, &item.lease);
            }
        }
    }

    fn follow_placements(self: &Arc<Self>, view: &WorkloadView) {
        for (workload, view) in view.placements.iter().filter(|_| self.replicas.is_host()) {
            self.place(workload, view);
        }
    }

    /// Gives each workload that this node may run a checker, and tells it what has changed for its replica.
    fn reconcile_checkers(self: &Arc<Self>, view: &WorkloadView) {
        let wanted: BTreeSet<&Name> =
            view.replicas().map(|(name, _)| name).filter(|_| self.replicas.is_host()).collect();
        for workload in wanted.iter().filter(|name| addresses::checker(&self.node.registry, name).is_none()) {
            let (workloads, name) = (Arc::clone(self), (*workload).clone());
            self.add(CHECKERS, workload, |supervisor, id| {
                let begin = move |_: &_| Ok((Checker::default(), CheckerHandler::new(&workloads, &name)));
                supervisor.add_actor(id, Restart::Permanent, begin).map(|_| ())
            });
        }
        for workload in addresses::workloads(&self.node.registry, CHECKERS) {
            if self.replicas.runs(&workload) {
                self.replicas.inform_checker(&workload);
            } else if !wanted.contains(&workload) {
                self.remove(CHECKERS, &workload);
            }
        }
    }

    fn claim(self: &Arc<Self>, workload: &Name, policy: &LeasePolicy) {
        if let Some(claimant) = addresses::claimant(&self.node.registry, workload) {
            let _ = claimant.send(claim::Event::PolicyChanged { policy: Box::new(policy.clone()) });
            return;
        }
        let (workloads, name, first) = (Arc::clone(self), workload.clone(), policy.clone());
        self.add(CLAIMANTS, workload, |supervisor, id| {
            supervisor
                .add_actor(id, Restart::Permanent, move |_| ClaimantHandler::begin(&workloads, &name, &first))
                .map(|_| ())
        });
    }

    fn place(self: &Arc<Self>, workload: &Name, view: &PlacementView) {
        if let Some(placement) = addresses::placement(&self.node.registry, workload) {
            let _ = placement.send(placing::Event::Changed { view: Box::new(view.clone()) });
            return;
        }
        let (workloads, name, first) = (Arc::clone(self), workload.clone(), view.clone());
        self.add(PLACEMENTS, workload, |supervisor, id| {
            supervisor
                .add_actor(id, Restart::Permanent, move |_| PlacementHandler::begin(&workloads, &name, &first))
                .map(|_| ())
        });
    }

    fn vote(self: &Arc<Self>, workload: &Name, policy: &LeasePolicy) {
        if let Some(voter) = addresses::voter(&self.node.registry, workload) {
            let _ = voter.send(vote::Event::PolicyChanged { policy: Box::new(policy.clone()) });
            return;
        }
        let (node, name, first) = (Arc::clone(&self.node), workload.clone(), policy.clone());
        self.add(VOTERS, workload, |supervisor, id| {
            supervisor.add_actor(id, Restart::Permanent, move |_| VoterHandler::begin(&node, &name, &first)).map(|_| ())
        });
    }

    fn add(
        &self,
        supervisor: &str,
        workload: &Name,
        add: impl FnOnce(&SupervisorHandle, &str) -> Result<(), AddError>,
    ) {
        // Each of these actors begins from the disk. The first report after the store has recovered starts it.
        if self.node.store.failure().is_some() {
            return self.has_skipped.store(true, Ordering::Relaxed);
        }
        let Some(supervisor) = SupervisorHandle::find(&self.node.registry, supervisor) else { return };
        match add(&supervisor, workload.as_str()) {
            Ok(()) => {}
            // One that is stopping keeps its id for a moment; the next snapshot or report starts it again.
            Err(AddError::Taken { .. }) => self.has_skipped.store(true, Ordering::Relaxed),
            Err(error) => tracing::error!(%workload, %error, "actor of the workload not started"),
        }
    }

    /// Stops a replica that this node may no longer run, and then the actor. A node that votes on the workload or
    /// connects to it still has an `item`.
    fn withdraw(&self, workload: &Name, item: Option<&WorkloadItem>, version: u64) {
        let Some(claimant) = addresses::claimant(&self.node.registry, workload) else { return };
        if !self.replicas.runs(workload) {
            return self.remove(CLAIMANTS, workload);
        }
        if let Some(item) = item {
            let _ = claimant.send(claim::Event::PolicyChanged { policy: Box::new(item.lease.clone()) });
        }
        let _ = claimant.send(claim::Event::Withdrawn { version });
    }

    /// Stops a replica that the cluster has forgotten, and then the actor.
    fn vacate(&self, workload: &Name) {
        let Some(placement) = addresses::placement(&self.node.registry, workload) else { return };
        if !self.replicas.runs(workload) {
            return self.remove(PLACEMENTS, workload);
        }
        if let Some((state, _)) = placement.published() {
            let view = PlacementView { is_wanted: false, ..state.view.clone() };
            let _ = placement.send(placing::Event::Changed { view: Box::new(view) });
        }
    }

    fn remove(&self, supervisor: &str, workload: &Name) {
        if let Some(supervisor) = SupervisorHandle::find(&self.node.registry, supervisor) {
            let _ = supervisor.remove(workload.as_str());
        }
    }

    /// Why this node accepts nothing for workloads that it should pass something on to.
    fn closed(&self) -> BTreeMap<Name, ClosedIngress> {
        let closed = |reason: &str| ClosedIngress { reason: cleaned(reason, REASON_BYTES_MAX) };
        self.routing.closed().into_iter().map(|(workload, reason)| (workload, closed(&reason))).collect()
    }

    /// Whether the only replica has a health check that it does not pass.
    fn is_unready(&self, workload: &Name) -> bool {
        addresses::claimant(&self.node.registry, workload).is_some() && self.replicas.is_unready(workload)
    }

    /// The health and the latest failure of this node's replicas.
    fn conditions(&self, placements: &BTreeMap<Name, PlacementReport>) -> BTreeMap<Name, ReplicaCondition> {
        let Some(accepted) = self.node.snapshot() else { return BTreeMap::new() };
        let mut failures = self.failures.reports(&accepted.content.workloads);
        let condition = |workload: &Name| {
            let drains = placements.get(workload).is_some_and(|placement| placement.drains);
            let running = self.replicas.health(workload).filter(|_| !drains);
            let condition = ReplicaCondition { running, failure: failures.remove(workload) };
            (condition != ReplicaCondition::default()).then(|| (workload.clone(), condition))
        };
        accepted.content.workloads.replicas().map(|(workload, _)| workload).filter_map(condition).collect()
    }

    fn votes(&self) -> impl Iterator<Item = (Name, VoteReport)> + '_ {
        addresses::workloads(&self.node.registry, VOTERS).into_iter().filter_map(|workload| {
            let (voter, _) = addresses::voter(&self.node.registry, &workload)?.published()?;
            let left = voter.until.duration_since(self.node.now());
            Some((workload, VoteReport { revision: voter.stored_revision, holder: voter.record.holder, left }))
        })
    }
}

impl RelayAnswerer for Workloads {
    fn answer(&self, from: NodeId, request: &[u8]) -> AnswerFuture {
        let registry = self.node.registry.clone();
        let request = codec::decode::<LeaseRequest>(request);
        Box::pin(async move {
            let LeaseRequest { workload, kind } = request.map_err(|error| error.to_string())?;
            let response = match addresses::voter(&registry, &workload) {
                Some(voter) => voter::answer(&voter, from, kind).await?,
                None => LeaseResponse::NotNow,
            };
            Ok(codec::encode(&response))
        })
    }
}

impl Component for Workloads {
    type Status = Vec<WorkloadStatus>;

    fn children(self: &Arc<Self>) -> Vec<ChildSpec> {
        let mut children = Vec::new();
        if let Some(consensus) = self.consensus.clone() {
            let node = Arc::clone(&self.node);
            children.push(ChildSpec::actor("planner", Restart::Permanent, move |_| {
                Ok((Planner::default(), PlannerHandler::new(Arc::clone(&node), consensus.clone())))
            }));
        }
        children.extend(
            ["voters", "checkers", "claimants", "placements"]
                .map(|id| ChildSpec::supervisor(id, Restart::Permanent, |_| Vec::new())),
        );
        children
    }

    fn apply(self: &Arc<Self>, _before: Option<&ActiveSnapshot>, after: &ActiveSnapshot) {
        // Also where nothing has changed: what could not be started or removed last time is tried again.
        self.reconcile(&after.content.workloads, after.header.version.0);
        self.routing.forget_removed();
    }

    fn report(&self, report: &mut FleetReport) {
        if let Some(this) = self.this.upgrade() {
            this.complete();
        }
        report.workloads.is_host = self.replicas.is_host();
        report.workloads.replicas = self.reports();
        report.workloads.votes = self.votes().collect();
        report.workloads.usage = self.replicas.usage();
        let registry = &self.node.registry;
        let placed = addresses::workloads(registry, PLACEMENTS).into_iter().filter_map(|workload| {
            let (placement, _) = addresses::placement(registry, &workload)?.published()?;
            Some((workload, placement.report()))
        });
        report.workloads.placements = placed.collect();
        report.workloads.closed = self.closed();
        report.workloads.unready = self.replicas.running().into_iter().filter(|name| self.is_unready(name)).collect();
        report.workloads.conditions = self.conditions(&report.workloads.placements);
    }

    fn heard(&self, from: NodeId, report: &FleetReport) {
        if let Some(planner) = addresses::planner(&self.node.registry) {
            let _ = planner.send(PlannerEvent::Reported { from, report: report.workloads.clone() });
        }
    }

    async fn say_goodbye(&self) {
        self.replicas.stop_starting();
    }

    fn status(&self, input: &StatusInput<'_>) -> Vec<WorkloadStatus> {
        status::workloads(input)
    }

    fn problems(status: &Vec<WorkloadStatus>, input: &StatusInput<'_>, collector: &mut ProblemCollector<'_>) {
        problems::find(status, input.now, collector);
    }
}
