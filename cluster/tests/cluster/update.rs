//! Tests the update rules and the leader's decisions on the real state machine, with nodes that only send reports.

use std::{collections::BTreeMap, time::Duration};

use postroad_cluster::{
    archive::{Archive, Description, Digest},
    capability::Capability as _,
    command::{Action, Command, Enrolment, IssuerRecord, Outcome, VerifierBytes},
    control::{
        releases::{Release, Releases},
        update::fleet,
    },
    failure_domain::FailureDomain,
    id::{CircuitId, NodeId, Role, TokenId, Version},
    invariant::check_state,
    refusal::{Code, Refusal, code},
    relays::drain::RelayLoad,
    report::{CircuitReport, FleetReport},
    state::ClusterState,
    update::{
        Update, UpdateAction,
        coordinator::{Coordinator, Effect, Event},
        fleet::{Fleet, Lease},
        installer::{self, Installer, Standing},
        plan::{Plan, PlannedAction},
        record::{Options, Phase, Run, RunState, Target},
        view::{Order, Program, Progress},
    },
    workload::record::WorkloadSpec,
};
use postroad_core::{
    behavior::{Behavior as _, Turn},
    codec,
    level::Level,
    time::{MonotonicTime, WallTime},
};

const KEY: &str = "0123456789ABCDEF";
const NEW: &str = "0.3.0";
const AMS: NodeId = NodeId(1);
const FRA: NodeId = NodeId(2);
const PAR: NodeId = NodeId(3);
const WEB: NodeId = NodeId(4);
const DB: NodeId = NodeId(5);
const MINUTE: u64 = 60;

fn archive(version: &str, architecture: &str) -> Archive {
    let id = Digest([7; 32]);
    let version = version.to_owned();
    let architecture = architecture.to_owned();
    let description = Description { version, level: Level::NEWEST, architecture, program_bytes: 9, program_sha256: id };
    Archive { id, bytes: 9, signature: String::new(), key: KEY.to_owned(), description }
}

fn start(version: &str, batch: u32) -> UpdateAction {
    let archives = vec![archive(version, "x86_64"), archive(version, "aarch64")];
    UpdateAction::Start { archives, options: Options { batch, observe_seconds: 0, force: false } }
}

fn retry(skip: &[NodeId]) -> UpdateAction {
    UpdateAction::Retry { skip: skip.iter().copied().collect(), force: false }
}

/// The control node `ams`, the relays `fra` and `par`, and further nodes. Each node follows its orders immediately.
struct Fixture {
    state: ClusterState,
    reports: BTreeMap<NodeId, FleetReport>,
    leases: Vec<Lease>,
    /// The node that fails to replace its binary.
    failing: Option<NodeId>,
    seconds: u64,
}

impl Fixture {
    fn new(nodes: u8) -> Self {
        let mut fixture = Self {
            state: ClusterState::default(),
            reports: BTreeMap::new(),
            leases: Vec::new(),
            failing: None,
            seconds: 100,
        };
        let names = ["ams", "fra", "par", "web", "db"];
        for number in 1..=3 + nodes {
            let name = names.get(usize::from(number) - 1).map_or_else(|| format!("app-{number}"), ToString::to_string);
            let advertised = (number <= 3).then(|| format!("{name}:9443"));
            let enrolment = Enrolment {
                name: name.parse().unwrap(),
                public: [number; 32],
                advertised,
                domain: FailureDomain::default(),
            };
            let node = NodeId(number.into());
            let token = TokenId(number.into());
            if node == AMS {
                let issuer =
                    IssuerRecord { certificate: vec![1], snapshot_key: [0; 32], snapshot_key_signature: vec![2; 64] };
                let cluster = "harbour".parse().unwrap();
                let level = Level::NEWEST;
                fixture
                    .apply(Action::ClusterInit { cluster, authority: vec![1], first: enrolment, issuer, level })
                    .unwrap();
            } else {
                let roles = [if number <= 3 { Role::Relay } else { Role::Node }].into();
                let verifier = VerifierBytes([number; 32]);
                let expires = WallTime(1_000_000);
                fixture.apply(Action::TokenCreate { token, verifier, roles, expires }).unwrap();
                fixture.apply(Action::Enrol { token, enrolment }).unwrap();
            }
            if number <= 3 {
                fixture.apply(Action::RelayVerified { relay: node, ready: true, reason: String::new() }).unwrap();
            }
            let mut report =
                FleetReport { relays: [AMS, FRA, PAR].map(|relay| (relay, Ok(1))).into(), ..FleetReport::default() };
            let version = "0.2.0".to_owned();
            let architecture = "x86_64".to_owned();
            report.updates.program = Some(Program { version, architecture, keys: [KEY.to_owned()].into() });
            fixture.reports.insert(node, report);
        }
        fixture
    }

    fn started() -> Self {
        let mut fixture = Self::new(2);
        fixture.act(start(NEW, 1)).unwrap();
        fixture
    }

    /// A run that observes its first node for a minute.
    fn observing() -> Self {
        let mut fixture = Self::new(2);
        let options = Options { batch: 1, observe_seconds: MINUTE, force: false };
        fixture.act(UpdateAction::Start { archives: vec![archive(NEW, "x86_64")], options }).unwrap();
        fixture
    }

    fn wall(&self) -> WallTime {
        WallTime(self.seconds * 1_000)
    }

    fn apply(&mut self, action: Action) -> Result<(), Code> {
        let before = self.state.clone();
        let command = Command { at: self.wall(), proposer: AMS, expected: None, action };
        let outcome = self.state.apply(before.version.0 + 1, command);
        check_state(&self.state).unwrap();
        let Outcome::Refused(refusal) = outcome else { return Ok(()) };
        assert_eq!(self.state, before, "{refusal}");
        Err(refusal.code)
    }

    fn act(&mut self, action: UpdateAction) -> Result<(), Code> {
        self.apply(Action::Capability(action.into()))
    }

    fn report(&mut self, node: NodeId) -> &mut FleetReport {
        self.reports.get_mut(&node).unwrap()
    }

    fn program(&mut self, node: NodeId) -> &mut Program {
        self.report(node).updates.program.as_mut().unwrap()
    }

    /// Makes `web` and `db` keep four flows on a relay.
    fn load(&mut self, relay: NodeId) {
        self.report(WEB).circuits.push(CircuitReport { peer: DB, circuit: CircuitId(1), relay: Some(relay), flows: 4 });
        for node in [WEB, DB] {
            self.report(node).loads.insert(relay, RelayLoad { circuits: 1, flows: 4 });
        }
    }

    fn fleet(&self) -> Fleet {
        let leases = self.leases.iter().map(|lease| ("api".parse().unwrap(), lease.clone())).collect();
        let known = fleet(&self.state, &self.reports, self.wall());
        Fleet { leader: Some(AMS), control_voters: [(AMS, true)].into(), leases, ..known }
    }

    fn plan(&self, version: &str) -> Plan {
        self.plan_of(archive(version, "x86_64"))
    }

    fn plan_of(&self, archive: Archive) -> Plan {
        let target = Target::of(vec![archive]).unwrap();
        let latest = self.state.updates.run.as_deref();
        Plan::of(&target, &self.fleet(), self.state.level, latest, None)
    }

    fn run(&self) -> &Run {
        self.state.updates.run.as_ref().unwrap()
    }

    fn step(&self, node: NodeId) -> (Phase, &str) {
        (self.run().steps[&node].phase, &self.run().steps[&node].note)
    }

    fn is_drained(&self, relay: NodeId) -> bool {
        self.state.nodes[&relay].drain.is_some()
    }

    /// Advances one second, in which the nodes follow their orders and report, and the leader decides.
    fn tick(&mut self) {
        self.seconds += 1;
        for (node, report) in &mut self.reports {
            report.snapshot = self.state.version;
            let Some(order) = Update::view(&self.state.updates, *node, &self.state).order else { continue };
            let progress = match order.replaces {
                false => Progress::Prepared,
                true if self.failing == Some(*node) => Progress::Failed("it has crashed".to_owned()),
                true => {
                    report.updates.program.as_mut().unwrap().version = order.version;
                    Progress::Replaced
                }
            };
            report.updates.progress = Some((order.attempt, progress));
        }
        let now = MonotonicTime::ZERO.saturating_add(Duration::from_secs(self.seconds));
        let mut coordinator = Coordinator { term: Some(1), ..Coordinator::default() };
        let event = Event::Surveyed { run: self.state.updates.run.clone(), fleet: Box::new(self.fleet()) };
        let mut effects = Vec::new();
        coordinator.on(Turn { now, wall: self.wall(), random: 0 }, event, &mut effects);
        if let Some(Effect::Propose { action }) = effects.pop() {
            self.act(action).unwrap();
        }
    }

    fn wait(&mut self, seconds: u64) {
        self.seconds += seconds - 1;
        self.tick();
    }

    fn until(&mut self, node: NodeId, phase: Phase) {
        for _ in 0..100 {
            if self.step(node).0 == phase {
                return;
            }
            self.tick();
        }
        panic!("{node} never reached {phase:?}: {:#?}", self.run());
    }
}

// RP-42, together with `stopped_run_cancels_its_own_drain_but_not_the_operators`,
// `fleets_of_every_shape_are_updated_in_order_and_keep_their_flows`,
// `an_absent_node_is_skipped_and_offered_the_update_when_it_is_back` and
// `command_tracks_update_across_own_node_reload_and_connection_stays_open`.
#[test]
fn relay_drains_for_30_minutes_and_disconnected_flows_are_audited() {
    let mut fixture = Fixture::started();
    fixture.load(FRA);
    fixture.until(FRA, Phase::Draining);
    let drain = fixture.state.nodes[&FRA].drain.unwrap();
    assert_eq!(drain.ends.since(drain.since), Duration::from_mins(30));
    fixture.wait(30 * MINUTE);
    assert_eq!(
        (fixture.step(FRA).0, fixture.step(PAR).0),
        (Phase::Draining, Phase::Waiting),
        "the run should wait for the audit entry"
    );
    fixture.apply(Action::AuditDrainEnded { relay: FRA, began: drain.version, circuits: 1, flows: 4 }).unwrap();
    assert!(fixture.state.audit.last().unwrap().what.contains("cuts 4 flows"));
    fixture.tick();
    assert_eq!((fixture.step(FRA).0, fixture.is_drained(FRA)), (Phase::Replacing, true));
    fixture.until(FRA, Phase::Done);
    assert_eq!(fixture.step(FRA).1, "the flows that had not moved after 30 min were disconnected");
    assert!(!fixture.is_drained(FRA));
}

#[test]
fn stopped_run_cancels_its_own_drain_but_not_the_operators() {
    for stop in [UpdateAction::Pause, UpdateAction::Abandon] {
        for is_operators in [false, true] {
            let mut fixture = Fixture::started();
            fixture.apply(Action::RelayDrain { relay: FRA, draining: is_operators }).unwrap();
            fixture.until(FRA, Phase::Draining);
            let seen = fixture.run().changed;
            fixture.act(stop.clone()).unwrap();
            fixture.act(UpdateAction::Advance { seen, transitions: BTreeMap::new() }).unwrap();
            fixture.wait(MINUTE);
            assert_eq!((fixture.step(FRA).0, fixture.is_drained(FRA)), (Phase::Waiting, is_operators), "{stop:?}");
            assert!(!fixture.run().is_active());
        }
    }
    let mut fixture = Fixture::started();
    fixture.failing = Some(PAR);
    fixture.until(PAR, Phase::Failed);
    assert_eq!((fixture.run().state, fixture.is_drained(PAR)), (RunState::Failed, false));
    assert_eq!(fixture.state.audit.last().unwrap().what, "the update to 0.3.0 has failed at par: it has crashed");
    fixture.act(retry(&[PAR])).unwrap();
    fixture.until(AMS, Phase::Done);
    assert_eq!(fixture.state.audit.last().unwrap().what, "the update to 0.3.0 has finished without par");
}

#[test]
fn paused_run_finishes_the_replacement_in_progress() {
    let mut fixture = Fixture::started();
    fixture.until(FRA, Phase::Replacing);
    fixture.act(UpdateAction::Pause).unwrap();
    assert_eq!(fixture.act(UpdateAction::Restore { force: false }), Err(code::UPDATE_UNDER_WAY));
    fixture.until(FRA, Phase::Done);
    fixture.wait(MINUTE);
    assert_eq!(
        (fixture.run().state, fixture.step(PAR).0, fixture.is_drained(FRA)),
        (RunState::Paused, Phase::Waiting, false)
    );
    // A second run of the same release can still roll back the nodes that the first run updated.
    fixture.act(start(NEW, 1)).unwrap();
    fixture.until(AMS, Phase::Done);
    fixture.act(UpdateAction::Restore { force: false }).unwrap();
    fixture.until(AMS, Phase::Done);
    assert!([AMS, FRA, PAR, WEB, DB].iter().all(|node| fixture.program(*node).version == "0.2.0"));
}

// RP-37
#[test]
fn local_relay_is_drained_only_if_flows_can_move_and_otherwise_reports_why() {
    let unreachable = |fixture: &mut Fixture| fixture.report(WEB).relays.retain(|relay, _| *relay == AMS);
    let disconnected = |fixture: &mut Fixture| fixture.reports.retain(|node, _| ![FRA, PAR].contains(node));
    let pending = |fixture: &mut Fixture| {
        for relay in [FRA, PAR] {
            fixture.apply(Action::RelayVerified { relay, ready: false, reason: String::new() }).unwrap();
        }
    };
    let parted = |fixture: &mut Fixture| {
        fixture.report(WEB).relays.remove(&FRA);
        fixture.report(DB).relays.remove(&PAR);
    };
    let cases = [
        (&unreachable as &dyn Fn(&mut Fixture), "no relay off the control nodes is reachable from web"),
        (&parted as _, "no other relay is reachable from both web and db"),
        (&disconnected as _, "no other relay is ready and connected"),
        (&pending as _, "no other relay is ready and connected"),
    ];
    for (change, reason) in cases {
        let mut fixture = Fixture::started();
        fixture.load(AMS);
        fixture.until(AMS, Phase::Preparing);
        change(&mut fixture);
        let planned = fixture.plan(NEW).nodes.pop().unwrap();
        assert!(planned.action == PlannedAction::Replace && planned.interruptions[0].ends_with(reason), "{planned:?}");
        fixture.tick();
        assert!(fixture.step(AMS).0 == Phase::Replacing && !fixture.is_drained(AMS), "{reason}");
        fixture.until(AMS, Phase::Done);
        assert!(fixture.step(AMS).1.ends_with(reason), "{:?}", fixture.step(AMS));
    }
    for moves in [true, false] {
        let mut fixture = Fixture::started();
        fixture.load(AMS);
        fixture.until(AMS, Phase::Draining);
        fixture.wait(5 * MINUTE - 1);
        assert!(fixture.step(AMS).0 == Phase::Draining && fixture.is_drained(AMS));
        fixture.reports.values_mut().filter(|_| moves).for_each(|report| report.loads.clear());
        fixture.until(AMS, Phase::Done);
        assert_eq!(fixture.step(AMS).1.ends_with("its flows have not moved within 5 min"), !moves);
        assert!(!fixture.is_drained(AMS));
    }
}

// RP-43
#[test]
fn a_run_that_has_reached_a_control_node_completes_or_rolls_back() {
    let mut fixture = Fixture::started();
    fixture.until(AMS, Phase::Draining);
    assert_eq!(Fixture { state: fixture.state.clone(), ..Fixture::new(0) }.act(UpdateAction::Abandon), Ok(()));
    fixture.until(AMS, Phase::Replacing);
    assert_eq!(fixture.act(UpdateAction::Abandon), Err(code::RELAY_UPDATE_COMMITTED));
    assert_eq!(code::RELAY_UPDATE_COMMITTED.kind().http_status(), 409);
    fixture.failing = Some(AMS);
    fixture.until(AMS, Phase::Failed);
    assert_eq!(Fixture { state: fixture.state.clone(), ..Fixture::new(0) }.act(UpdateAction::Abandon), Ok(()));
    fixture.failing = None;
    fixture.act(retry(&[])).unwrap();
    fixture.until(AMS, Phase::Rejoining);
    assert_eq!(fixture.act(UpdateAction::Abandon), Err(code::RELAY_UPDATE_COMMITTED));
    fixture.tick();
    assert_eq!(fixture.run().state, RunState::Finished);
}

fn refusal(plan: &Plan) -> Option<Code> {
    plan.refusal.as_ref().map(|refusal| refusal.code)
}

// RP-44
#[test]
fn no_update_is_offered_while_a_control_node_is_two_minor_versions_behind() {
    let mut fixture = Fixture::new(2);
    fixture.program(FRA).version = "0.1.0".to_owned();
    for (version, is_offered) in [("0.2.9", true), ("0.3.5", true), ("0.4.0", false), ("1.0.0", true), ("1.1.0", false)]
    {
        assert_eq!(refusal(&fixture.plan(version)), (!is_offered).then_some(code::UPDATE_CONTROL_BEHIND), "{version}");
    }
}

#[test]
fn both_suggested_upgrade_paths_work_when_two_minor_versions_behind() {
    let mut fixture = Fixture::new(2);
    let hint = |fixture: &Fixture, version| fixture.plan(version).refusal.unwrap().hint;
    assert!(
        hint(&fixture, "0.5.0").contains("a 0.3.x release first")
            && hint(&fixture, "1.1.0").contains(" 1.0.x release first")
    );
    for version in [NEW, "0.4.0"] {
        assert_eq!(refusal(&fixture.plan(version)), None, "{version}");
        fixture.act(start(version, 1)).unwrap();
        fixture.until(AMS, Phase::Done);
    }
    assert!([AMS, FRA, PAR, WEB, DB].iter().all(|node| fixture.program(*node).version == "0.4.0"));

    assert!(hint(&fixture, "0.7.0").contains("install 0.7.0 manually on each control node"));
    fixture.program(AMS).version = "0.7.0".to_owned();
    assert_eq!(refusal(&fixture.plan("0.7.0")), None);
}

#[test]
fn reverted_node_fails_the_run_and_is_updated_by_the_next_run() {
    let mut fixture = Fixture::started();
    fixture.until(WEB, Phase::Done);
    fixture.program(FRA).version = "0.3.1".to_owned();
    fixture.program(PAR).version = "0.2.0".to_owned();
    fixture.tick();
    assert_eq!(
        (fixture.run().state, fixture.step(FRA).0),
        (RunState::Failed, Phase::Done),
        "fra was upgraded manually"
    );
    assert_eq!(fixture.step(PAR), (Phase::Failed, "it has gone back to 0.2.0; the node's log says why"));
    fixture.act(retry(&[])).unwrap();
    fixture.until(AMS, Phase::Done);

    fixture.program(WEB).version = "0.2.0".to_owned();
    fixture.act(start(NEW, 1)).unwrap();
    fixture.until(WEB, Phase::Replacing);
    fixture.until(WEB, Phase::Done);
    assert_eq!(fixture.run().state, RunState::Finished);
    assert!([PAR, WEB].iter().all(|node| fixture.program(*node).version == NEW));
}

// RP-64
#[test]
fn rejects_minor_update_that_control_nodes_cannot_install() {
    let mut fixture = Fixture::new(2);
    fixture.program(AMS).architecture = "aarch64".to_owned();
    assert_eq!(refusal(&fixture.plan(NEW)), Some(code::UPDATE_CONTROL_BEHIND));
    assert_eq!(refusal(&fixture.plan("0.2.1")), None);
    fixture.program(AMS).version = NEW.to_owned();
    assert_eq!(refusal(&fixture.plan("0.3.1")), None);
}

#[test]
fn plan_lists_interrupted_websockets_media_sessions_and_flows() {
    let mut fixture = Fixture::new(3);
    let consumers = [(WEB, "https://shop.example".to_owned()), (DB, "127.0.0.1:80".to_owned())].into();
    let site = crate::golden::workload_record(WorkloadSpec { consumers, ..WorkloadSpec::default() });
    fixture.state.workloads.workloads.insert("shop".parse().unwrap(), site);
    fixture.report(DB).media.balancer = Some(Box::default());
    fixture.report(NodeId(6)).updates.flows_without_handover = 3;
    let interruptions = |fixture: &Fixture| -> Vec<Vec<String>> {
        fixture.plan(NEW).nodes.into_iter().filter(|node| node.id >= WEB).map(|node| node.interruptions).collect()
    };
    let expected = [
        ["WebSockets and event streams on its HTTP ingress are closed"],
        ["its media sessions are told to reconnect"],
        ["connections to nodes on an older release are reset (currently 3)"],
    ];
    assert_eq!(interruptions(&fixture), expected);
    fixture.program(WEB).version = NEW.to_owned();
    assert!(interruptions(&fixture)[0].is_empty(), "an up-to-date node has no interruptions");
}

#[test]
fn rejects_uninstallable_release_with_reason() {
    let mut fixture = Fixture::new(0);
    assert_eq!((refusal(&fixture.plan("0.2.0")), refusal(&fixture.plan("0.1.9"))), (None, Some(code::RELEASE_OLDER)));
    for node in [AMS, FRA, PAR] {
        fixture.program(node).keys.clear();
    }
    assert_eq!(refusal(&fixture.plan(NEW)), Some(code::RELEASE_KEY_UNKNOWN));
    let mixed = vec![archive(NEW, "x86_64"), archive("0.3.1", "aarch64")];
    for archives in [vec![], vec![archive(NEW, "x86_64"); 2], mixed] {
        assert_eq!(Target::of(archives).unwrap_err().code, code::UPDATE_INVALID);
    }
    assert_eq!(fixture.act(start(NEW, 0)), Err(code::UPDATE_INVALID));
    assert_eq!(fixture.act(UpdateAction::Pause), Err(code::UPDATE_NONE));
}

// RP-45
#[test]
fn relay_update_waits_for_other_voters_and_then_for_relay_to_vote_again() {
    let lease = |missing: Option<NodeId>| {
        let voters = [AMS, FRA, PAR].map(|voter| (voter, Some(voter) != missing)).into();
        vec![Lease { voters, candidates: vec![WEB, DB], holder: Some(WEB) }]
    };
    let mut fixture = Fixture::started();
    fixture.leases = lease(Some(PAR));
    fixture.until(FRA, Phase::Held);
    fixture.wait(3 * MINUTE - 1);
    assert_eq!((fixture.step(FRA).0, fixture.is_drained(FRA)), (Phase::Held, false));
    fixture.tick();
    assert!(fixture.step(FRA).1.ends_with("waiting for par to vote") && fixture.run().state == RunState::Failed);

    fixture.leases = lease(Some(FRA));
    fixture.act(retry(&[])).unwrap();
    fixture.until(FRA, Phase::Rejoining);
    fixture.wait(3 * MINUTE - 1);
    assert_eq!((fixture.step(FRA).0, fixture.step(PAR).0), (Phase::Rejoining, Phase::Waiting));
    fixture.tick();
    assert_eq!(fixture.step(FRA), (Phase::Failed, "3 min after its replacement it does not vote on the lease of api"));

    fixture.leases = lease(None);
    fixture.act(retry(&[])).unwrap();
    fixture.until(DB, Phase::Done);
    let db = fixture.reports.remove(&DB).unwrap();
    fixture.until(AMS, Phase::Held);
    assert_eq!(fixture.step(AMS).1, "the lease of api lacks a candidate; waiting for db to report");
    fixture.reports.insert(DB, db);
    fixture.until(AMS, Phase::Done);
}

#[test]
fn batches_start_once_architecture_is_proven_and_separate_a_workloads_candidates() {
    let mut fixture = Fixture::new(8);
    fixture.leases = vec![Lease { candidates: vec![WEB, DB], ..Lease::default() }];
    for node in 9..=11 {
        fixture.program(NodeId(node)).architecture = "aarch64".to_owned();
    }
    fixture.act(start(NEW, 3)).unwrap();
    let mut batches: Vec<Vec<u64>> = Vec::new();
    while fixture.run().is_active() {
        fixture.tick();
        let replacing = fixture.run().steps.iter().filter(|(_, step)| step.phase == Phase::Replacing);
        batches.extend(Some(replacing.map(|(node, _)| node.0).collect::<Vec<_>>()).filter(|nodes| !nodes.is_empty()));
    }
    assert_eq!(batches, [&[2][..], &[3], &[4, 6, 7], &[5, 8], &[9], &[10, 11], &[1]]);
}

#[test]
fn first_node_completes_observation_after_run_is_paused() {
    for paused_in in [Phase::Replacing, Phase::Observing] {
        let mut fixture = Fixture::observing();
        fixture.until(FRA, paused_in);
        fixture.act(UpdateAction::Pause).unwrap();
        fixture.until(FRA, Phase::Unobserved);
        assert!(!fixture.run().is_active());
        fixture.act(retry(&[])).unwrap();
        fixture.until(FRA, Phase::Observing);
        fixture.wait(MINUTE - 1);
        assert_eq!((fixture.step(FRA).0, fixture.step(PAR).0), (Phase::Observing, Phase::Waiting));
        let began = fixture.seconds;
        fixture.until(AMS, Phase::Done);
        assert!(fixture.seconds - began < MINUTE, "only the first node should be observed");
    }
}

#[test]
fn new_update_warns_about_nodes_changed_by_a_stopped_run() {
    let mut fixture = Fixture::observing();
    fixture.until(FRA, Phase::Observing);
    fixture.act(UpdateAction::Pause).unwrap();
    let replaced = "This update replaces the update to 0.3.0, which has not finished";
    let lost = "Once this update starts, 0.3.0 can no longer be rolled back on fra";
    assert_eq!(fixture.plan("0.3.1").warnings, [replaced, lost]);
    assert!(fixture.plan(NEW).warnings.is_empty(), "resuming the run needs no warning");
    fixture.act(UpdateAction::Abandon).unwrap();
    assert_eq!((fixture.step(FRA).0, fixture.plan("0.3.1").warnings), (Phase::Unobserved, vec![lost.to_owned()]));

    let older = fixture.plan("0.2.1").refusal.unwrap();
    assert!(older.code == code::RELEASE_OLDER && older.message.contains("installed 0.3.0 on fra"), "{older}");
    let mut accepted = Fixture { state: fixture.state.clone(), reports: fixture.reports.clone(), ..Fixture::new(0) };
    accepted.act(UpdateAction::Confirm).unwrap();
    assert_eq!(refusal(&accepted.plan("0.2.1")), None);
    fixture.act(UpdateAction::Restore { force: false }).unwrap();
    fixture.until(FRA, Phase::Done);
    let plan = fixture.plan("0.2.1");
    assert!(plan.nodes.iter().all(|node| node.action.replaces()) && plan.warnings.is_empty(), "{plan:?}");
    assert_eq!((refusal(&plan), fixture.act(UpdateAction::Confirm)), (None, Err(code::UPDATE_NONE)));
}

#[test]
fn different_build_of_same_version_does_not_count_as_installed_or_observed() {
    let mut rebuilt = archive(NEW, "x86_64");
    rebuilt.description.program_sha256 = Digest([8; 32]);
    let mut fixture = Fixture::observing();
    fixture.failing = Some(FRA);
    fixture.until(FRA, Phase::Failed);
    assert_eq!(refusal(&fixture.plan_of(rebuilt.clone())), None, "no node runs the first build");
    fixture.failing = None;
    fixture.act(retry(&[])).unwrap();
    fixture.until(FRA, Phase::Observing);
    fixture.act(UpdateAction::Abandon).unwrap();
    let refused = fixture.plan_of(rebuilt.clone()).refusal.unwrap();
    assert!(refused.code == code::UPDATE_INVALID && refused.message.ends_with("0.3.0 on fra"), "{refused}");
    fixture.act(UpdateAction::Restore { force: false }).unwrap();
    fixture.until(FRA, Phase::Done);
    assert_eq!(refusal(&fixture.plan_of(rebuilt)), None);

    // A package has already installed this version, possibly as a different build.
    let mut fixture = Fixture::observing();
    fixture.program(FRA).version = NEW.to_owned();
    fixture.until(PAR, Phase::Observing);
    assert_eq!(fixture.step(FRA), (Phase::Done, "it had that version already, and was not replaced"));
}

#[test]
fn plan_and_run_wait_for_node_that_reported_before_its_sessions_were_up() {
    let mut fixture = Fixture::started();
    fixture.load(FRA);
    assert!(!fixture.fleet().awaits_sessions());
    fixture.report(WEB).relays.insert(PAR, Err("dialling".to_owned()));
    assert!(!fixture.fleet().awaits_sessions(), "the node's flows can move to ams");
    fixture.report(WEB).relays.insert(AMS, Err("dialling".to_owned()));
    assert!(fixture.fleet().awaits_sessions());
    fixture.until(FRA, Phase::Preparing);
    fixture.wait(5);
    assert_eq!(fixture.step(FRA).0, Phase::Preparing);
    fixture.report(WEB).relays.insert(PAR, Ok(1));
    fixture.tick();
    assert_eq!((fixture.step(FRA).0, fixture.fleet().awaits_sessions()), (Phase::Draining, false));
}

#[test]
fn removed_or_unreachable_node_does_not_block_the_run() {
    let mut fixture = Fixture::started();
    fixture.until(WEB, Phase::Replacing);
    fixture.apply(Action::NodeRemove { node: WEB }).unwrap();
    fixture.until(DB, Phase::Replacing);
    fixture.reports.remove(&DB);
    fixture.wait(5 * MINUTE);
    assert_eq!(fixture.step(DB), (Phase::Failed, "it has not reported the new program within 5 min"));
}

// A relay of an older release is only sent what it understands.
// RP-27, together with `rejects_action_that_needs_next_level_and_lists_outdated_nodes` and
// `sessions_with_older_release_relay_stay_up`.
#[test]
fn relay_without_update_support_is_skipped_and_receives_no_update_data() {
    let mut fixture = Fixture::started();
    fixture.report(FRA).updates.program = None;
    fixture.report(PAR).is_protected = true;
    fixture.until(AMS, Phase::Done);
    assert_eq!(fixture.step(FRA), (Phase::Skipped, "it cannot install releases"));
    assert!(fixture.step(PAR).1.starts_with("it is protected") && !fixture.run().steps[&PAR].is_changed);
    assert!(fixture.state.relays()[&FRA].ready && !fixture.is_drained(FRA));

    let mut old = Fixture::new(2);
    old.state.level = Level::FIRST;
    assert_eq!(old.act(start(NEW, 1)), Err(code::LEVEL_TOO_LOW));
    let report = old.reports[&WEB].clone();
    let without = FleetReport { updates: fixture.report(FRA).updates.clone(), ..old.reports[&WEB].clone() };
    assert_ne!(report, without);
    assert_eq!(codec::encode_at(Level::FIRST, &report), codec::encode_at(Level::FIRST, &without));
}

#[test]
fn format_level_rises_only_after_confirmation_which_prevents_rollback() {
    let may_raise = |fixture: &Fixture| {
        let mut releases = Releases::default();
        let now = MonotonicTime::ZERO;
        for node in fixture.state.nodes.keys() {
            releases.heard(&fixture.state, *node, &Release::first_at(Level::NEWEST.next()), now);
        }
        releases.may_raise(&fixture.state, Duration::ZERO, now)
    };
    assert!(may_raise(&Fixture::new(2)), "a manually upgraded fleet waits for no node");
    assert!(may_raise(&Fixture::started()), "an update without a new level needs no wait");
    let started = || {
        let mut fixture = Fixture::new(2);
        let mut archive = archive(NEW, "x86_64");
        archive.description.level = Level::NEWEST.next();
        let options = Options { batch: 1, observe_seconds: 0, force: false };
        fixture.act(UpdateAction::Start { archives: vec![archive], options }).unwrap();
        fixture
    };
    let mut fixture = started();
    assert!(!may_raise(&fixture));
    assert_eq!(fixture.act(UpdateAction::Confirm), Err(code::UPDATE_UNDER_WAY));
    fixture.until(AMS, Phase::Done);
    assert!(!may_raise(&fixture));
    fixture.act(UpdateAction::Confirm).unwrap();
    assert!(may_raise(&fixture));
    assert_eq!(fixture.act(UpdateAction::Restore { force: false }), Err(code::UPDATE_FINAL));

    let mut abandoned = started();
    abandoned.act(UpdateAction::Abandon).unwrap();
    assert!(may_raise(&abandoned), "the abandoned run changed no node");
}

#[test]
fn installer_tries_deferred_handover_three_times_and_does_not_retry_failures() {
    use installer::{Effect, Event};
    let attempt = Version(9);
    let archives = Some(vec![archive(NEW, "x86_64")]);
    let order = Order { attempt, version: NEW.to_owned(), archives, replaces: true, force: false };
    let on = |installer: &mut Installer, event| {
        let mut effects = Vec::new();
        installer.on(Turn::default(), event, &mut effects);
        effects
    };
    let ordered = |version: &str| {
        let mut installer = Installer::new(version.to_owned(), "x86_64".to_owned());
        assert_eq!(on(&mut installer, Event::Ordered { order: Some(Box::new(order.clone())) })[0], Effect::Check);
        installer
    };
    let checked = |attempt, standing| Event::Checked { last: Some((attempt, standing)), previous: None };
    let failed = |code| checked(attempt, Standing::Failed(Refusal::new(code, "no", "")));
    let is_failure =
        |effects: Vec<Effect>| matches!(effects[..], [Effect::Report { progress: Some((_, Progress::Failed(_))) }]);
    let replace = [Effect::Replace { attempt, archive: Some(Digest([7; 32])), force: false }];

    let mut old = ordered("0.2.0");
    assert_eq!(on(&mut old, checked(Version(3), Standing::Done)), replace);
    for _ in 0..2 {
        assert!(matches!(on(&mut old, failed(code::RELEASE_DEFERRED))[..], [Effect::RetryAfter { .. }]));
        assert_eq!(on(&mut old, Event::RetryTimer), replace);
    }
    assert!(is_failure(on(&mut old, failed(code::RELEASE_DEFERRED))));
    assert!(is_failure(on(&mut ordered("0.2.0"), failed(code::RELEASE_NOT_STARTING))), "the update was rolled back");
    assert!(is_failure(on(&mut ordered("0.2.0"), checked(attempt, Standing::Done))), "the node runs another version");

    let mut new = ordered(NEW);
    assert!(matches!(on(&mut new, checked(attempt, Standing::UnderWay))[..], [Effect::CheckAfter { .. }]));
    let replaced = Effect::Report { progress: Some((attempt, Progress::Replaced)) };
    assert_eq!(on(&mut new, checked(attempt, Standing::Done)), [replaced]);
}
