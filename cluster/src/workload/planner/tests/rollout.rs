//! A test harness that runs rollouts through the real rules and planner, with nodes that apply their views immediately.

use core::net::SocketAddr;

use postroad_core::level::Level;

use super::*;
use crate::{
    capability::{Capability as _, ClusterInfo, Entry},
    id::Role,
    refusal::{Refusal, code},
    setting::SettingInfo,
    workload::{
        Workload, WorkloadAction,
        change::ReplicaOrder,
        health::report::{ReplicaCondition, ReplicaFailure, ReplicaHealth},
        limits::{HISTORY_BYTES_OF_ALL_MAX, HISTORY_MAX},
        record::{ProgramSpec, WorkloadRecords},
        rollout::{FailureKind, Rollout, RolloutState},
        routing::{answers::TrialReport, links},
        spec::policy::Policy,
        view::{PlacementReport, ReplicaView},
    },
};

mod bad_versions;
mod cases;
mod containers;

const THREE: Policy = Policy { replicas: 3, ..Policy::STRICT };

/// The rest of the cluster state, in which every node is also a relay.
struct Info {
    version: Version,
    level: Level,
    nodes: u64,
    domain: FailureDomain,
    /// The name of every node.
    name: Name,
}

impl ClusterInfo for Info {
    fn version(&self) -> Version {
        self.version
    }

    fn check_level(&self, needed: Level) -> Result<(), Refusal> {
        if needed <= self.level { Ok(()) } else { Err(Refusal::new(code::LEVEL_TOO_LOW, "too low", "Raise it")) }
    }

    fn node_name(&self, _node: NodeId) -> Option<&Name> {
        Some(&self.name)
    }

    fn check_role(&self, _node: NodeId, _role: Role) -> Result<(), Refusal> {
        Ok(())
    }

    fn check_listener(&self, _node: NodeId, _address: SocketAddr) -> Result<(), Refusal> {
        Ok(())
    }

    fn link_port(&self, _link: &Name) -> Option<u16> {
        None
    }

    fn is_draining(&self, _relay: NodeId) -> bool {
        false
    }

    fn domains(&self) -> Vec<(NodeId, &FailureDomain)> {
        (1..=self.nodes).map(|node| (NodeId(node), &self.domain)).collect()
    }

    fn setting(&self, _known: &SettingInfo) -> u64 {
        0
    }
}

/// A cluster with the workload `api`. Node 1 holds any lease. The program `crash` fails every second, `deaf` runs but
/// is never healthy, and any other program is healthy after its first second.
struct Cluster {
    fleet: Fleet,
    info: Info,
    records: WorkloadRecords,
    /// What each node runs, and since which second.
    running: BTreeMap<u64, (ReplicaView, u64)>,
    silent: BTreeSet<u64>,
    /// Programs that fail on one node.
    broken: BTreeSet<(&'static str, u64)>,
    /// The second after which replicas start from corrupted files, and fail within four seconds.
    spoiled: Option<u64>,
    /// The response counts that nodes report for a trial.
    answers: BTreeMap<u64, TrialReport>,
    /// False reports that nodes send instead of their real condition.
    lies: BTreeMap<u64, ReplicaCondition>,
    /// The fewest healthy replicas in any second since the last `set`.
    fewest: usize,
    engines: containers::Engines,
}

fn program(name: &str) -> ProgramSpec {
    ProgramSpec { command: vec!["/srv/api".to_owned(), name.to_owned()], ..ProgramSpec::default() }
}

impl Cluster {
    fn empty(level: Level, nodes: u64) -> Self {
        Self {
            fleet: Fleet::new(0, 0, workload([])),
            info: Info {
                version: Version(1),
                level,
                nodes,
                domain: FailureDomain::default(),
                name: "node".parse().unwrap(),
            },
            records: WorkloadRecords::default(),
            running: BTreeMap::new(),
            silent: BTreeSet::new(),
            broken: BTreeSet::new(),
            spoiled: None,
            answers: BTreeMap::new(),
            lies: BTreeMap::new(),
            fewest: 0,
            engines: containers::Engines::default(),
        }
    }

    /// The workload has just been added.
    fn new(level: Level, nodes: u64, policy: Policy, first: &str) -> Self {
        let mut cluster = Self::empty(level, nodes);
        let spec =
            Box::new(WorkloadSpec { program: program(first), port: Some(80), policy, ..WorkloadSpec::default() });
        cluster.apply(WorkloadAction::Put { name: api(), spec, changed: None }).unwrap();
        cluster
    }

    /// The workload runs the proven program `one`.
    fn proven(nodes: u64, policy: Policy) -> Self {
        let mut cluster = Self::new(Level(2), nodes, policy, "one");
        cluster.reach(RolloutState::Done, 70);
        cluster
    }

    fn apply(&mut self, action: WorkloadAction) -> Result<(), Refusal> {
        self.info.version.0 += 1;
        let before = self.records.clone();
        let entry = Entry { version: self.info.version, at: self.wall() };
        let applied = Workload::apply(&mut self.records, entry, action, &self.info);
        assert!(applied.is_ok() || self.records == before, "a rejected action changed the records");
        assert_eq!(Workload::check(&self.records, &self.info), Ok(()));
        self.fleet.on(Event::StateChanged { agreed: Box::new(Agreed::of(&self.records, &self.info)) });
        applied.map(|_| ())
    }

    const fn wall(&self) -> WallTime {
        WallTime(self.fleet.now * 1_000)
    }

    fn record(&self) -> &WorkloadRecord {
        &self.records.workloads[&api()]
    }

    fn rollout(&self) -> &Rollout {
        self.record().history.rollout().unwrap()
    }

    fn edit(&mut self, edit: impl FnOnce(&mut WorkloadSpec)) {
        let mut spec = Box::new(self.record().spec.clone());
        let changed = Some(self.record().changed);
        edit(&mut spec);
        self.apply(WorkloadAction::Put { name: api(), spec, changed }).unwrap();
        self.fewest = usize::MAX;
    }

    fn set(&mut self, name: &str) {
        self.edit(|spec| spec.program = program(name));
    }

    fn order(&mut self, order: ReplicaOrder) {
        self.apply(WorkloadAction::Order { name: api(), order }).unwrap();
    }

    fn roll_back(&mut self, revision: u32) -> Result<(), Refusal> {
        self.apply(WorkloadAction::Rollback { name: api(), revision })
    }

    fn elect(&mut self) {
        let term = self.fleet.planner.term.map(|term| term + 1);
        self.fleet.on(Event::LeadershipChanged { term });
    }

    /// The programs that run, in the order of their nodes.
    fn programs(&self) -> Vec<&str> {
        self.running.values().map(|(replica, _)| replica.program.command[1].as_str()).collect()
    }

    /// Applies a node's view, and returns its report.
    fn follow(&mut self, node: u64) -> WorkloadReport {
        let view = Workload::view(&self.records, NodeId(node), &self.info);
        let now = self.fleet.now;
        let placed = view.placements.get(&api());
        let holds = node == 1 && !self.engines.refuse_everything();
        let leased = view.workloads.get(&api()).filter(|_| holds).and_then(|item| item.replica.as_ref());
        let wanted = placed.filter(|placed| placed.is_wanted).map(|placed| (&placed.replica, placed.oldest));
        let wanted = wanted.or_else(|| leased.map(|replica| (replica, replica.version)));
        let mut condition = ReplicaCondition::default();
        let before = self.running.remove(&node);
        if let Some((wanted, oldest)) = wanted {
            let (replica, since) =
                before.filter(|(previous, _)| previous.version >= oldest).unwrap_or_else(|| (wanted.clone(), now));
            let name = replica.program.command[1].as_str();
            let version = replica.version;
            let is_spoiled = self.spoiled.is_some_and(|after| since > after && now > since + 3);
            if name == "crash" || is_spoiled || self.broken.iter().any(|broken| *broken == (name, node)) {
                let reason = format!("exit at {now}");
                let output = vec![format!("\u{1b}panic at {now}")];
                let count = (now - since + 1) as u32;
                condition.failure = Some(ReplicaFailure { version, at: self.wall(), reason, output, count });
            } else {
                let is_healthy = name != "deaf" && now > since;
                condition.running = Some(ReplicaHealth {
                    version,
                    healthy_since: is_healthy.then_some(WallTime(since * 1_000)),
                    has_proved: is_healthy
                        && wanted.prove_after_seconds.is_some_and(|seconds| now > since + u64::from(seconds)),
                    ..ReplicaHealth::default()
                });
            }
            self.running.insert(node, (replica, since));
        }
        let placement = placed.map(|placed| PlacementReport {
            revision: placed.revision,
            version: condition.running.as_ref().map_or(Version(0), |health| health.version),
            serves: condition.is_healthy(),
            drains: false,
            is_empty: !placed.is_wanted,
        });
        let running = leased.map(|_| RunningReport { epoch: Epoch(1), since: WallTime(0), gap: None });
        let vote = VoteReport { revision: self.record().lease.revision, holder: Some(NodeId(1)), left: HELD };
        WorkloadReport {
            is_host: true,
            replicas: [(api(), ReplicaReport { running, failure: None })].into(),
            votes: [(api(), vote)].into(),
            placements: placement.map(|placement| (api(), placement)).into_iter().collect(),
            conditions: [(api(), self.lies.get(&node).cloned().unwrap_or(condition))].into(),
            trials: self.answers.get(&node).map(|report| (api(), report.clone())).into_iter().collect(),
            ..self.engines.report(node, &view, self.record().added)
        }
    }

    fn pass(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.fleet.now += 1;
            let mut healthy = 0;
            for node in 1..=self.info.nodes {
                if !self.silent.contains(&node) {
                    let report = self.follow(node);
                    healthy += usize::from(report.conditions[&api()].is_healthy());
                    self.fleet.on(Event::Reported { from: NodeId(node), report });
                }
            }
            self.fewest = self.fewest.min(healthy);
            if let Some(Effect::Propose { steps }) = self.fleet.on(Event::PlanTimer).pop() {
                self.apply(WorkloadAction::Plan { steps }).unwrap();
            }
            self.fleet.on(Event::ProposalDone);
        }
    }

    /// Waits until the latest rollout is in a state, and returns how many seconds that took.
    #[track_caller]
    fn reach(&mut self, state: RolloutState, within: u64) -> u64 {
        let began = self.fleet.now;
        while self.rollout().state != state {
            assert!(self.fleet.now < began + within, "not {state:?} within {within} s: {:#?}", self.record());
            self.pass(1);
        }
        self.fleet.now - began
    }
}
