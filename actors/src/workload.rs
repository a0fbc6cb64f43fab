//! The workload capability of a node. It runs replicas, votes on which node may run them, and schedules workloads on
//! control nodes.
//!
//! - `reconcile`: starts and stops the actors below to match the snapshot
//! - `claimant`: the actor that acquires and holds a workload's lease, and runs the replica
//! - `placement`: the actor that runs a replica without a lease
//! - `lifecycle`: replica handling shared by those two actors
//! - `checker`: the actor that runs health checks on either kind of replica
//! - `readiness`: TCP and HTTP health checks
//! - `container_health`: health checks based on the container engine's state
//! - `preparer`: the actor that keeps the host ready to start containers
//! - `start_checks`: detects that the host could not start a process
//! - `data`: the actor that owns a workload's data on this host, or keeps a copy of it
//! - `archivist`: the actor that backs up and restores that data
//! - `backups`: the actor that schedules backups
//! - `voter`: a relay's actor that votes on a workload's lease
//! - `spares`: a relay's actor that votes on the spares of a workload without a lease
//! - `planner`: the actor that proposes which nodes may run each workload, and which relays vote
//! - `replicas`: the replicas on this node
//! - `failures`: their latest failures
//! - `secrets`: the secret values that they receive
//! - `one_offs`: processes and containers that run a single command
//! - `before_rollout`: the one-off that a rollout waits for
//! - `handover`: keeps replicas running while the node replaces its worker or stops
//! - [`containers`]: the driver for container replicas
//! - [`kinds`]: selects the driver
//! - [`routing`]: selects the replica for each connection
//! - [`status`]: the workload status shown to users
//! - `verdict`: predicts which failures a workload survives
//! - `problems`: detects what needs attention

mod archivist;
mod backups;
mod before_rollout;
mod checker;
mod claimant;
mod container_health;
pub mod containers;
mod data;
mod failures;
mod handover;
pub mod kinds;
mod leasing;
mod lifecycle;
mod one_offs;
mod placement;
mod planner;
mod preparer;
mod problems;
mod readiness;
mod reconcile;
mod replicas;
mod report;
pub mod routing;
mod secrets;
mod spares;
mod start_checks;
pub mod status;
mod verdict;
mod voter;

use std::{
    collections::BTreeMap,
    fmt, io,
    sync::{Arc, Mutex, atomic::AtomicBool},
    time::Duration,
};

use postroad_cluster::{
    id::{Name, NodeId},
    report::FleetReport,
    snapshot::ActiveSnapshot,
    workload::{
        backup::scheduler::Scheduler,
        lease::keeper::Order,
        limits::STOP_GRACE,
        planner::{Event as PlannerEvent, Planner},
        preparer::{Event as PreparerEvent, Preparer},
        report::ReplicaCondition,
        view::{PlacementReport, PlacementView, ReplicaReport, ReplicaUsage, VoteReport, WorkloadItem},
        wire::{LeaseRequest, LeaseRequestKind, LeaseResponse},
    },
};
use postroad_core::{codec, collect::Collect, supervision::Restart, time::MonotonicTime};
use postroad_raft::Consensus;
use postroad_runtime::supervisor::ChildSpec;
use tokio::sync::{Notify, Semaphore};

#[doc(hidden)]
pub use self::backups::workload_password;
use self::{
    backups::SchedulerHandler,
    before_rollout::Commands,
    failures::Failures,
    planner::PlannerHandler,
    preparer::PreparerHandler,
    replicas::Replicas,
    routing::{Routing, peers::Peers},
    start_checks::StartChecks,
    status::WorkloadStatus,
};
use crate::{
    addresses::{self, VOTERS},
    agreement::ControlPlane,
    component::{Component, StatusInput},
    context::NodeContext,
    ports::{
        command::{CommandFuture, CommandRequest, StartedCommand},
        engine::{Engine, EngineFuture, ExecOutput},
        handover::{Deferred, Detached, Stragglers},
        replica::{FoundReplica, OutputFuture, OutputPlace, ReplicaRunner, TimedOutputFuture},
        sleep,
    },
    problem::ProblemCollector,
    relay_call::{RelayCaller, RelayResponder, ResponseFuture},
    routed_link::LinkCarrier,
};

/// How many regular copies, and separately how many moves, a host sends concurrently. Each keeps a disk and a core
/// busy, which lengthens the pauses of the others, but one initial copy must not block all others for hours.
const CONCURRENT_COPIES_MAX: usize = 2;

/// The state shared by the workload actors.
pub struct Workloads {
    node: Arc<NodeContext>,
    /// The member of the Raft group, on control nodes.
    consensus: Option<Consensus>,
    control: Arc<dyn ControlPlane>,
    /// The client for requests to voters.
    relays: Arc<dyn RelayCaller>,
    /// This node's connections to workloads.
    pub routing: Arc<Routing>,
    replicas: Arc<Replicas>,
    failures: Failures,
    start_checks: StartChecks,
    commands: Commands,
    /// Each remote job that runs on this host holds a reference.
    jobs: Arc<()>,
    /// Notified when a replica change should be reported to the control nodes before the next regular report.
    report_soon: Arc<Notify>,
    /// How many snapshots have been applied. It is locked while actors are started, so that an older view never follows
    /// a newer one.
    round: Mutex<u64>,
    /// Whether an actor could not be started since `round` was locked.
    has_skipped: AtomicBool,
    /// The permits for the copies of data that this host sends. Ordinary copies use the first semaphore, and moves use
    /// the second.
    copy_turns: [Semaphore; 2],
    /// Whether the node is about to replace its worker.
    is_reloading: AtomicBool,
}

impl fmt::Debug for Workloads {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Workloads({:?})", self.node)
    }
}

impl Workloads {
    /// `runner` is set if this host runs workloads. `found` lists the replicas that are already running, and `recorded`
    /// lists the workloads for which the host has a data record.
    #[allow(clippy::too_many_arguments, reason = "the list of components is the only caller")]
    pub(crate) fn new(
        node: Arc<NodeContext>,
        consensus: Option<Consensus>,
        control: Arc<dyn ControlPlane>,
        relays: Arc<impl RelayCaller + LinkCarrier + 'static>,
        runner: Option<Arc<dyn ReplicaRunner>>,
        found: Vec<FoundReplica>,
        recorded: Vec<Name>,
        report_soon: Arc<Notify>,
    ) -> Arc<Self> {
        let carrier: Arc<dyn LinkCarrier> = relays.clone();
        let peers = Peers::new(&node, &carrier);
        let replicas = Arc::new(Replicas::new(runner, found, recorded, &node, peers.clone()));
        let routing = Routing::new(
            Arc::clone(&node),
            relays.clone(),
            carrier,
            Arc::clone(&replicas),
            peers,
            Arc::clone(&report_soon),
        );
        let start_checks = StartChecks::new(Arc::clone(&node), Arc::clone(&replicas), Arc::clone(&report_soon));
        let workloads = Self {
            commands: Commands::new(node.wall()),
            node,
            consensus,
            control,
            relays,
            routing,
            replicas,
            failures: Failures::default(),
            start_checks,
            jobs: Arc::default(),
            report_soon,
            round: Mutex::default(),
            has_skipped: AtomicBool::default(),
            copy_turns: [CONCURRENT_COPIES_MAX; 2].map(Semaphore::new),
            is_reloading: AtomicBool::default(),
        };
        workloads.take_notes();
        Arc::new(workloads)
    }

    /// The workloads that this node may run, each with its replica's resource usage if one is running.
    pub fn own(&self) -> BTreeMap<Name, Option<ReplicaUsage>> {
        let usage = self.replicas.usage();
        let used = |(workload, report): (Name, ReplicaReport)| {
            let used = report.running.map(|_| usage.get(&workload).copied().unwrap_or_default());
            (workload, used)
        };
        self.reports().into_iter().map(used).collect_map()
    }

    /// Stops all replicas on this host after its node has left the cluster.
    pub async fn stop_replicas(&self) {
        self.replicas.stop_starting();
        let mut ends: Vec<_> = self.replicas.stop_one_offs().iter().map(|keeper| keeper.ended()).collect();
        for workload in self.replicas.running() {
            for replica in self.replicas.both(&workload) {
                self.replicas.stop(&workload, &replica, Order::Stop);
                ends.push(replica.handle.ended());
            }
        }
        let ended = async {
            for end in ends {
                end.await;
            }
        };
        // The keepers finish stopping them even if this process exits.
        tokio::select! {
            biased;
            () = ended => {}
            () = sleep(&*self.node.clock, STOP_GRACE) => {}
        }
    }

    /// Reads a workload's output on this host after a position, or the newest part.
    pub fn output(&self, workload: &Name, after: Option<u64>) -> OutputFuture {
        self.replicas.output(workload, after)
    }

    /// Reads a chunk of that output with timestamps.
    #[doc(hidden)]
    pub fn timed_output(&self, workload: &Name, place: OutputPlace) -> TimedOutputFuture {
        self.replicas.timed_output(workload, place)
    }

    /// The last few output lines, which explain a failure. The workload's secrets are redacted.
    #[doc(hidden)]
    pub async fn last_output(&self, workload: &Name) -> Vec<String> {
        self.failures.last_output(&self.node, &self.replicas, workload).await
    }

    /// Starts a command in this node's replica, with its streams.
    #[doc(hidden)]
    pub fn start_command(&self, workload: &Name, request: CommandRequest) -> CommandFuture<StartedCommand> {
        self.replicas.start_command(workload, request)
    }

    /// The state that this control node's planner last published, and when.
    #[doc(hidden)]
    pub fn published_planner(&self) -> Option<(Arc<Planner>, MonotonicTime)> {
        addresses::planner(&self.node.registry)?.published()
    }

    /// The container engine configured on this host.
    pub fn engine(&self) -> Option<Arc<dyn Engine>> {
        self.replicas.driver().map(|driver| driver.engine())
    }

    /// The data of workloads on this host.
    #[doc(hidden)]
    pub fn data_host(&self) -> Option<Arc<dyn crate::ports::data::DataHost>> {
        self.replicas.data()
    }

    /// Writes a Compose file that runs the project on this host without Postroad, and returns its path.
    #[doc(hidden)]
    pub fn export_project(&self, workload: &Name) -> Result<EngineFuture<String>, String> {
        self.replicas.export(workload)
    }

    /// Runs a command in this node's replica: by default in the container that has the workload's port.
    pub fn exec(
        &self,
        workload: &Name,
        service: Option<String>,
        command: Vec<String>,
        timeout: Duration,
    ) -> EngineFuture<ExecOutput> {
        self.replicas.exec(workload, service, command, timeout)
    }

    fn reports(&self) -> BTreeMap<Name, ReplicaReport> {
        let accepted = self.node.snapshot();
        accepted.map_or_default(|accepted| self.replicas.reports(&accepted.content.workloads))
    }

    /// A workload as this node sees it.
    fn item(&self, workload: &Name) -> Option<WorkloadItem> {
        self.node.snapshot()?.content.workloads.workloads.get(workload).cloned()
    }

    /// This node's desired placement for a workload that runs without a lease.
    fn placement(&self, workload: &Name) -> Option<PlacementView> {
        let accepted = self.node.snapshot()?;
        accepted.content.workloads.placements.get(workload).cloned()
    }

    /// Whether the lease holder's replica is failing its health check.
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
        accepted.content.workloads.replicas().map(|(workload, _)| workload).filter_map(condition).collect_map()
    }

    fn votes(&self) -> impl Iterator<Item = (Name, VoteReport)> + '_ {
        addresses::workloads(&self.node.registry, VOTERS).into_iter().filter_map(|workload| {
            let (voter, _) = addresses::voter(&self.node.registry, &workload)?.published()?;
            let left = voter.until.duration_since(self.node.now());
            Some((workload, VoteReport { revision: voter.stored_revision, holder: voter.record.holder, left }))
        })
    }
}

impl RelayResponder for Workloads {
    fn answer(&self, from: NodeId, request: &[u8]) -> ResponseFuture {
        let node = Arc::clone(&self.node);
        let request = codec::decode::<LeaseRequest>(request);
        Box::pin(async move {
            let LeaseRequest { workload, kind } = request.map_err(|error| error.to_string())?;
            if let LeaseRequestKind::Spare(request) = kind {
                return Ok(codec::encode(&spares::answer(&node, &workload, from, request).await?));
            }
            let response = match addresses::voter(&node.registry, &workload) {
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
            let handler = PlannerHandler::new(Arc::clone(&self.node), consensus.clone(), Arc::clone(&self.control));
            children.push(ChildSpec::actor("planner", Restart::Permanent, move |_| {
                Ok((Planner::default(), handler.clone()))
            }));
            let handler = SchedulerHandler { workloads: Arc::clone(self), consensus };
            children.push(ChildSpec::actor("backups", Restart::Permanent, move |_| {
                Ok((Scheduler::default(), handler.clone()))
            }));
        }
        children.extend(
            ["voters", "spare-voters", "custodians", "archivists", "checkers", "claimants", "placements"]
                .map(|id| ChildSpec::supervisor(id, Restart::Permanent, |_| Vec::new())),
        );
        if let Some(driver) = self.replicas.driver() {
            let handler = PreparerHandler { workloads: Arc::clone(self), driver };
            let begin = move |_: &_| Ok((Preparer::default(), handler.clone()));
            children.push(ChildSpec::actor("preparer", Restart::Permanent, begin));
        }
        children
    }

    fn apply(self: &Arc<Self>, before: Option<&ActiveSnapshot>, after: &ActiveSnapshot) {
        // Reconcile even if nothing changed, to retry whatever could not be started or removed last time.
        self.reconcile(&after.content.workloads, after.header.version.0);
        self.routing.forget_removed();
        if let Some(before) = before {
            self.routing.follow_replacements(&before.content.workloads, &after.content.workloads);
        }
        self.routing.follow_spares(&after.content.workloads);
        self.routing.answers.follow(&after.content.workloads);
        // A node counts as able to take over only once it and the voters have reported the lease's current policy.
        let revision =
            |snapshot: &ActiveSnapshot, name| Some(snapshot.content.workloads.workloads.get(name)?.lease.revision);
        let mut leases = after.content.workloads.workloads.keys();
        if let (Some(before), Some(preparer)) = (before, addresses::preparer(&self.node.registry)) {
            // The preparer checks again when a workload's data has a new revision. A move or a promotion must neither
            // rely on an old check nor wait for the next retry after a failed check.
            let known = |workload| before.content.workloads.data.get(workload).map(|data| data.revision);
            let all = after.content.workloads.data.iter();
            for (workload, _) in all.filter(|(workload, data)| known(*workload) != Some(data.revision)) {
                let _ = preparer.send(PreparerEvent::ReplicaChanged { workload: workload.clone() });
            }
        }
        // A restored leader waits for each host to report its data record.
        let has_changed = |before: &ActiveSnapshot| {
            before.content.workloads.data != after.content.workloads.data
                || leases.any(|name| revision(before, name) != revision(after, name))
        };
        if before.is_some_and(has_changed) {
            self.report_soon.notify_waiters();
        }
    }

    fn report(&self, report: &mut FleetReport) {
        self.fill_report(report);
    }

    fn heard(&self, from: NodeId, report: &FleetReport) {
        if let Some(planner) = addresses::planner(&self.node.registry) {
            let _ = planner.send(PlannerEvent::Reported { from, report: report.workloads.clone() });
        }
        self.notify_scheduler(from, &report.workloads);
    }

    async fn prepare_handover(&self) {
        self.settle().await;
    }

    async fn detach(&self, stragglers: Stragglers) -> Result<Detached, Deferred> {
        match self.change_in_progress() {
            Some(change) if stragglers == Stragglers::Defer => Err(Deferred(change)),
            _ => Ok(Detached::default()),
        }
    }

    fn resume(self: &Arc<Self>) {
        self.set_reloading(false);
    }

    async fn deposit(&self) -> io::Result<()> {
        self.deposit_notes()
    }

    async fn announce_shutdown(&self) {
        self.replicas.stop_starting();
    }

    fn status(&self, input: &StatusInput<'_>) -> Vec<WorkloadStatus> {
        status::workloads(input)
    }

    fn problems(status: &Vec<WorkloadStatus>, input: &StatusInput<'_>, collector: &mut ProblemCollector<'_>) {
        problems::find(status, input.now, collector);
        problems::addresses::find(status, input, collector);
        problems::data::find(status, input, collector);
        problems::find_crash_loops(status, input, collector);
        problems::mention_failovers(status, input, collector);
        problems::backups::find(status, status::cluster_backups(input).as_ref(), collector);
    }
}
