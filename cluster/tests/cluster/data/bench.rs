//! A model cluster that advances in one-second steps. A host's data is modeled as the number of writes that it
//! contains.

use std::{collections::BTreeMap, time::Duration};

use postroad_cluster::{
    capability::Capability as _,
    command::{Action, Command, Enrolment, IssuerRecord, Outcome, VerifierBytes},
    failure_domain::FailureDomain,
    id::{Name, NodeId, Role, TokenId, Version},
    invariant::check_state,
    refusal::{Code, Refusal},
    state::ClusterState,
    workload::{
        Workload, WorkloadAction,
        archivist::view::{ArchivistReport, ArchivistView},
        change::ReplicaOrder,
        container::{
            ContainerSpec, EngineReport, PinnedImage,
            mount::Mount,
            original::{OriginalReport, OriginalState},
            preparation::{PreparationReport, Prepared},
        },
        data::{
            ChangeStep, CopyReport, DataOrder, DataReport, DataRole, DataTrouble, DataView, Generation, Origin,
            Ownership, SendingReport, TroubleKind,
        },
        lease::{Epoch, Wanted},
        planner::{Agreed, Effect, Event, Planner},
        record::{FailoverSpeed, WorkloadRecord, WorkloadSpec},
        report::{ReplicaCondition, ReplicaHealth},
        view::{PlacementReport, ReplicaReport, RunningReport, VoteReport, WorkloadReport, WorkloadView},
    },
};
use postroad_core::{
    behavior::{Behavior as _, Turn},
    level::Level,
    time::{MonotonicTime, WallTime},
};

/// Three workload hosts. The lower node IDs are a control node and three relays.
pub(super) const A: NodeId = NodeId(5);
pub(super) const B: NodeId = NodeId(6);
pub(super) const C: NodeId = NodeId(7);
const NAMES: [&str; 7] = ["ams", "fra", "par", "lon", "a", "b", "c"];

pub(super) fn shop() -> Name {
    "shop".parse().unwrap()
}

/// A process with data.
pub(super) fn process(on: &[NodeId]) -> WorkloadSpec {
    let mut spec = WorkloadSpec { on: on.to_vec(), failover: FailoverSpeed::Slow, ..WorkloadSpec::default() };
    spec.program.command = vec!["/bin/shop".to_owned()];
    spec.data.directories = vec!["/srv/shop".to_owned()];
    spec.data.copy_every_seconds = Some(10);
    spec
}

/// A container with these volumes.
pub(super) fn container(on: &[NodeId], volumes: &[&str]) -> WorkloadSpec {
    let reference = "shop:1".to_owned();
    let platform = "linux/amd64".to_owned();
    let image = PinnedImage { reference, digest: format!("sha256:{:064}", 1), platform, upstream: None, size: 1 };
    let mount = |name: &&str| {
        let [target, name, source] = [format!("/{name}"), (*name).to_owned(), (*name).to_owned()];
        Mount { target, name, source, ..Mount::default() }
    };
    let images = [(String::new(), image)].into();
    let mounts = volumes.iter().map(mount).collect();
    let mut spec = process(on);
    spec.program.containers = Some(ContainerSpec { images, mounts, ..ContainerSpec::default() });
    spec.data.directories.clear();
    spec
}

fn enrolment(number: u8, key: u8) -> Enrolment {
    let name = NAMES[usize::from(number) - 1];
    let advertised = (number <= 4).then(|| format!("{name}:9443"));
    Enrolment { name: name.parse().unwrap(), public: [key; 32], advertised, domain: FailureDomain::default() }
}

fn issuer() -> IssuerRecord {
    IssuerRecord { certificate: vec![1], snapshot_key: [0; 32], snapshot_key_signature: vec![2; 64] }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Reachability {
    #[default]
    Up,
    /// The host can reach the relays, but no control node.
    Cut,
    Down,
}

/// A fault that makes a move fail on a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Full,
    Stuck,
    StuckAfterStop,
    Pulling,
    EngineDown,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Host {
    pub(super) reach: Reachability,
    pub(super) fault: Option<Fault>,
    pub(super) writes: u64,
    pub(super) runs: bool,
    pub(super) starts: u32,
    pub(super) data: DataReport,
    /// The host's report about its copies and its errand, as set by the test.
    pub(super) archivist: Option<ArchivistReport>,
    copied_at: u64,
    view: WorkloadView,
}

pub(super) struct Fixture {
    pub(super) state: ClusterState,
    pub(super) hosts: BTreeMap<NodeId, Host>,
    pub(super) now: u64,
    planner: Planner,
    /// The node that holds the voters' promise, and when the promise expires.
    promise: Option<(NodeId, u64)>,
}

impl Fixture {
    pub(super) fn empty() -> Self {
        let hosts = [A, B, C].map(|node| (node, Host::default())).into();
        let mut fixture =
            Self { state: ClusterState::default(), hosts, now: 100, planner: Planner::default(), promise: None };
        let cluster = "harbour".parse().unwrap();
        let first = enrolment(1, 1);
        let level = Level::NEWEST;
        fixture.apply(Action::ClusterInit { cluster, authority: vec![1], first, issuer: issuer(), level }).unwrap();
        for number in 2..=7_u8 {
            let token = TokenId(number.into());
            let roles = [if number <= 4 { Role::Relay } else { Role::Node }].into();
            let verifier = VerifierBytes([number; 32]);
            let expires = WallTime(1_000_000);
            fixture.apply(Action::TokenCreate { token, verifier, roles, expires }).unwrap();
            fixture.apply(Action::Enrol { token, enrolment: enrolment(number, number) }).unwrap();
        }
        for relay in (1..=4).map(NodeId) {
            fixture.apply(Action::RelayVerified { relay, ready: true, reason: String::new() }).unwrap();
        }
        fixture.elect();
        fixture
    }

    /// A cluster in which the workload is running and a standby has a copy.
    pub(super) fn running(spec: WorkloadSpec) -> Self {
        let mut fixture = Self::empty();
        fixture.put(spec).unwrap();
        fixture.run(20);
        assert!(fixture.runner().is_some());
        fixture
    }

    pub(super) fn apply(&mut self, action: Action) -> Result<(), Refusal> {
        let before = self.state.clone();
        let proposer = self.state.issuers.keys().next().copied().unwrap_or(NodeId(1));
        let command = Command { at: WallTime(self.now * 1_000), proposer, expected: None, action };
        let outcome = self.state.apply(before.version.0 + 1, command);
        check_state(&self.state).unwrap();
        let Outcome::Refused(refusal) = outcome else { return Ok(()) };
        assert_eq!(self.state, before, "{refusal}");
        Err(refusal)
    }

    pub(super) fn act(&mut self, action: WorkloadAction) -> Result<(), Code> {
        self.apply(Action::Capability(action.into())).map_err(|refusal| refusal.code)
    }

    pub(super) fn put(&mut self, spec: WorkloadSpec) -> Result<(), Code> {
        let changed = self.state.workloads.workloads.get(&shop()).map(|record| record.changed);
        self.act(WorkloadAction::Put { name: shop(), spec: Box::new(spec), changed })
    }

    pub(super) fn list(&mut self, on: &[NodeId]) -> Result<(), Code> {
        self.put(WorkloadSpec { on: on.to_vec(), ..self.record().spec.clone() })
    }

    pub(super) fn order(&mut self, order: ReplicaOrder) -> Result<(), Code> {
        self.act(WorkloadAction::Order { name: shop(), order })
    }

    pub(super) fn drain(&mut self, node: NodeId, is_drained: bool) {
        self.act(WorkloadAction::Drain { node, is_drained }).unwrap();
    }

    /// Builds a planner from the current reports, as the API does.
    pub(super) fn asked(&self) -> Planner {
        Planner::of_reports(Agreed::of(&self.state.workloads, &self.state), self.reports())
    }

    /// Returns the leader's findings as pairs of concern and sentence. The deciding concern comes first.
    pub(super) fn explain(&self) -> Vec<(&'static str, String)> {
        let name_of = |node: NodeId| self.state.nodes[&node].name.to_string();
        let mut sentences = Vec::new();
        for finding in self.planner.explain(MonotonicTime(self.now * 1_000_000_000), &shop()).unwrap() {
            sentences.push((finding.concern, finding.display(&name_of).to_string()));
        }
        sentences
    }

    /// Checks an order as the API does, and proposes it.
    pub(super) fn data(&mut self, order: DataOrder) -> Result<(), Code> {
        self.asked().check_data_order(&shop(), order, &|node| node.to_string()).map_err(|refusal| refusal.code)?;
        self.act(WorkloadAction::Data { name: shop(), order })
    }

    pub(super) fn record(&self) -> &WorkloadRecord {
        &self.state.workloads.workloads[&shop()]
    }

    pub(super) fn ownership(&self) -> &Ownership {
        self.record().ownership.as_deref().unwrap()
    }

    pub(super) fn archivist_view(&self, node: NodeId) -> Option<ArchivistView> {
        Workload::view(&self.state.workloads, node, &self.state).archivists.remove(&shop())
    }

    pub(super) fn step(&self) -> Option<ChangeStep> {
        self.ownership().change.map(|change| change.step)
    }

    pub(super) fn failure(&self) -> &str {
        self.ownership().outcome.as_ref().and_then(|outcome| outcome.failure.as_deref()).unwrap_or_default()
    }

    pub(super) fn has_audit(&self, words: &str) -> bool {
        self.state.audit.iter().any(|entry| entry.what.contains(words))
    }

    pub(super) fn host(&mut self, node: NodeId) -> &mut Host {
        self.hosts.get_mut(&node).unwrap()
    }

    pub(super) fn runner(&self) -> Option<NodeId> {
        self.hosts.iter().find(|(_, host)| host.runs).map(|(node, _)| *node)
    }

    pub(super) fn wipe(&mut self, node: NodeId) {
        *self.host(node) = Host::default();
    }

    pub(super) fn elect(&mut self) {
        self.planner = Planner::default();
        self.on(Event::LeadershipChanged { term: Some(1) });
    }

    pub(super) fn restore(&mut self, backup: ClusterState) {
        let now = WallTime(self.now * 1_000);
        self.state = backup.restored(now, enrolment(1, 99), issuer(), &mut || [98; 32]).unwrap();
        check_state(&self.state).unwrap();
        self.elect();
    }

    pub(super) fn run(&mut self, seconds: u64) {
        (0..seconds).for_each(|_| self.tick());
    }

    /// Returns how many seconds it took.
    #[track_caller]
    pub(super) fn until(&mut self, at_most: u64, is_done: impl Fn(&Self) -> bool) -> u64 {
        let began = self.now;
        while !is_done(self) {
            assert!(self.now - began < at_most, "{:#?}\n{:?}", self.record().ownership, self.record().lease);
            self.tick();
        }
        self.now - began
    }

    fn on(&mut self, event: Event) -> Vec<Effect> {
        let mut effects = Vec::new();
        self.planner.on(Turn { now: MonotonicTime(self.now * 1_000_000_000), ..Turn::default() }, event, &mut effects);
        effects
    }

    pub(super) fn tick(&mut self) {
        self.now += 1;
        for node in [A, B, C] {
            if self.state.node(node).is_err() {
                self.host(node).reach = Reachability::Down;
            } else if self.hosts[&node].reach == Reachability::Up {
                self.host(node).view = Workload::view(&self.state.workloads, node, &self.state);
            }
            let may_start = self.hosts[&node].reach != Reachability::Down && self.host(node).keep_record(node);
            self.run_replica(node, may_start);
            if may_start {
                self.send(node);
            }
        }
        self.finish_moves();
        assert!(self.hosts.values().filter(|host| host.runs).count() <= 1, "two replicas run");
        self.on(Event::StateChanged { agreed: Box::new(Agreed::of(&self.state.workloads, &self.state)) });
        for (from, report) in self.reports() {
            self.on(Event::Reported { from, report });
        }
        if let Some(Effect::Propose { steps }) = self.on(Event::PlanTimer).pop() {
            self.act(WorkloadAction::Plan { steps }).unwrap();
            self.on(Event::ProposalDone);
        }
    }

    fn run_replica(&mut self, node: NodeId, may_start: bool) {
        let now = self.now;
        let name = shop();
        let voted = Workload::view(&self.state.workloads, NodeId(2), &self.state).workloads.remove(&name);
        let host = self.hosts.get_mut(&node).unwrap();
        let is_alive = host.reach != Reachability::Down;
        let lease = host.view.workloads.get(&name).map(|item| &item.lease);
        let is_placed = host.view.placements.get(&name).is_some_and(|placement| placement.is_wanted);
        let is_admitted = lease.is_some_and(|lease| lease.admits(node));
        let is_free = self.promise.is_none_or(|(holder, until)| holder == node || until <= now);
        let may_run = is_alive && (host.runs || may_start && host.fault != Some(Fault::EngineDown));
        if may_run && is_admitted && is_free && voted.is_some_and(|item| item.lease.admits(node)) {
            self.promise = Some((node, now + 40));
        } else if is_alive && host.runs && !is_admitted && self.promise.is_some_and(|(holder, _)| holder == node) {
            self.promise = Some((node, now));
        }
        let holds = self.promise.is_some_and(|(holder, until)| holder == node && now + 10 < until);
        let runs = may_run && (is_placed || is_admitted && holds);
        host.starts += u32::from(runs && !host.runs);
        host.writes += u64::from(runs);
        host.runs = runs;
    }

    fn send(&mut self, node: NodeId) {
        let Some(view) = self.hosts[&node].view.data.get(&shop()).cloned() else { return };
        let ownership = view.ownership;
        let now = self.now;
        for to in ownership.receivers().filter(|_| now.is_multiple_of(view.copy_every.as_secs())) {
            self.copy(node, to, None);
        }
        let Some(change) = ownership.change.filter(|change| change.step == ChangeStep::Copying) else { return };
        let for_move = Some(change.id);
        let awaits_stop = self.hosts[&node].fault != Some(Fault::Stuck);
        let sending =
            SendingReport { to: change.to, for_move, awaits_stop, total_bytes: 1, read_bytes: 1, sent_bytes: 1 };
        self.host(node).data.sending = Some(sending);
    }

    /// Sends the remaining data of each move whose replica has stopped.
    fn finish_moves(&mut self) {
        for node in [A, B, C] {
            let host = &self.hosts[&node];
            let ownership =
                host.view.data.get(&shop()).map(|view| &view.ownership).filter(|ownership| ownership.owner == node);
            let Some(change) =
                ownership.and_then(|ownership| ownership.change).filter(|change| change.step == ChangeStep::Stopping)
            else {
                continue;
            };
            let is_sent = host.data.copy.is_some_and(|copy| copy.ends_move == Some(change.id));
            let is_able = host.reach != Reachability::Down && host.fault != Some(Fault::StuckAfterStop);
            if is_able && !host.runs && !is_sent && matches!(host.data.role, Some(DataRole::Owner { .. })) {
                self.copy(node, change.to, Some(change.id));
            }
        }
    }

    fn copy(&mut self, from: NodeId, to: NodeId, ends_move: Option<Version>) {
        let sender = self.hosts[&from].clone();
        let receiver = &self.hosts[&to];
        let now = self.now;
        let is_expected = receiver.view.data.get(&shop()).is_some_and(|view| view.ownership.owner == from);
        let takes = receiver.data.role == Some(DataRole::Standby) && receiver.data.term <= sender.data.term;
        if receiver.reach == Reachability::Down || !is_expected || !takes {
            return;
        }
        if receiver.fault == Some(Fault::Full) {
            let trouble =
                DataTrouble { kind: TroubleKind::NoRoom, reason: "no\u{1b} room".to_owned(), of_move: ends_move };
            self.host(from).data.trouble = Some(trouble);
            return;
        }
        let generation = Generation { term: sender.data.term, counter: 2 * now + u64::from(ends_move.is_some()) };
        let bytes = sender.data.copy.map_or(0, |copy| copy.bytes);
        for node in [from, to] {
            let host = self.host(node);
            host.data.copy = Some(CopyReport { generation, ends_move, bytes, ..CopyReport::default() });
            host.writes = sender.writes;
            host.copied_at = now;
        }
    }

    fn reports(&self) -> Vec<(NodeId, WorkloadReport)> {
        let mut reports = Vec::new();
        for node in self.state.nodes.keys().copied() {
            match self.hosts.get(&node) {
                Some(host) if host.reach == Reachability::Up => reports.push((node, host.report(node, self.now))),
                Some(_) => {}
                None => {
                    let left = Duration::from_secs(self.promise.map_or(0, |(_, until)| until.saturating_sub(self.now)));
                    let holder = self.promise.map(|(holder, _)| holder);
                    let votes = self.state.workloads.workloads.iter().filter(|(_, record)| record.has_lease());
                    let votes = votes
                        .map(|(name, view)| (name.clone(), VoteReport { revision: view.lease.revision, holder, left }));
                    reports.push((node, WorkloadReport { votes: votes.collect(), ..WorkloadReport::default() }));
                }
            }
        }
        reports
    }
}

impl Host {
    /// Updates the host's record to match the view, and returns whether a replica may start on the host's data.
    fn keep_record(&mut self, me: NodeId) -> bool {
        let Some(DataView { added, ownership, .. }) = self.view.data.get(&shop()).cloned() else {
            return !matches!(self.data.role, Some(DataRole::Standby | DataRole::Replaced));
        };
        let Ownership { term, since, origin, .. } = ownership;
        let data = &mut self.data;
        data.added = added;
        data.sending = None;
        data.trouble = None;
        data.is_discarded = ownership.discarding.contains(&me);
        if ownership.is_doubted || data.term > term {
            return false;
        }
        let has = |generation| data.copy.is_some_and(|copy| copy.generation == generation);
        let role = match (data.role, origin) {
            _ if data.is_discarded => {
                data.copy = None;
                self.writes = 0;
                DataRole::Standby
            }
            _ if ownership.replaced.contains_key(&me) => DataRole::Replaced,
            (Some(DataRole::Owner { since: own }), _) if ownership.owner == me && own == since => {
                DataRole::Owner { since }
            }
            (_, Origin::Own) if ownership.owner == me && !ownership.is_recorded => DataRole::Owner { since },
            (
                Some(DataRole::Standby),
                Origin::Moved(copy) | Origin::Promoted(copy) | Origin::PromotedIncomplete(copy),
            ) if ownership.owner == me && has(copy) => DataRole::Owner { since },
            _ if ownership.owner == me => {
                data.trouble = Some(DataTrouble { kind: TroubleKind::Lost, reason: "empty".to_owned(), of_move: None });
                return false;
            }
            (Some(DataRole::Owner { .. }), Origin::Moved(generation)) if has(generation) => DataRole::Standby,
            (None | Some(DataRole::Standby), _) if ownership.receivers().any(|node| node == me) => DataRole::Standby,
            _ => return false,
        };
        data.role = Some(role);
        data.term = term;
        ownership.owner == me && !ownership.is_closed()
    }

    fn report(&self, me: NodeId, now: u64) -> WorkloadReport {
        let problem = (self.fault == Some(Fault::EngineDown)).then(|| "no engine is listening".to_owned());
        let engine = Some(EngineReport { problem, ..EngineReport::default() });
        let mut report = WorkloadReport { is_host: true, engine, ..WorkloadReport::default() };
        for (name, replica) in self.view.replicas() {
            let running = self.runs.then_some(RunningReport { epoch: Epoch(1), since: WallTime(0), gap: None });
            report.replicas.insert(name.clone(), ReplicaReport { running, failure: None });
            let version = replica.version;
            let healthy_since = Some(WallTime(0));
            let health = ReplicaHealth { version, healthy_since, has_proved: true, ..ReplicaHealth::default() };
            report
                .conditions
                .insert(name.clone(), ReplicaCondition { running: self.runs.then_some(health), failure: None });
        }
        for (name, view) in &self.view.placements {
            let revision = view.revision;
            let version = view.replica.version;
            let is_empty = !self.runs && !view.is_wanted;
            let placement = PlacementReport { revision, version, serves: self.runs, drains: false, is_empty };
            report.placements.insert(name.clone(), placement);
        }
        for (name, item) in &self.view.workloads {
            if [Wanted::OnlyOn(me), Wanted::Stopped].contains(&item.lease.wanted) {
                report.confirmed.insert(name.clone(), item.lease.revision);
            }
        }
        for (name, view) in self.view.preparations.iter().filter(|_| self.fault != Some(Fault::Pulling)) {
            let revisions = view.revisions.keys().map(|number| (*number, Prepared::Ready)).collect();
            report.preparations.insert(name.clone(), PreparationReport { added: view.added, revisions });
        }
        for (name, view) in &self.view.originals {
            let original = OriginalReport { added: view.added, state: OriginalState::Running, problem: None };
            report.originals.insert(name.clone(), original);
        }
        if let Some(archivist) = &self.archivist {
            report.archivists.insert(shop(), archivist.clone());
        }
        for name in self.view.data.keys() {
            let copy = self.data.copy.map(|copy| CopyReport { age_seconds: now - self.copied_at, ..copy });
            report.data.insert(name.clone(), DataReport { copy, ..self.data.clone() });
        }
        report
    }
}
