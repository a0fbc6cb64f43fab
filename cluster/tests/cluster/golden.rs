//! Golden bytes for everything that is sent or stored, because nodes of different releases must understand each other.
//! Lines may only be added. A changed line means that a released message can no longer be read.

mod backups;
mod certificates;
mod data;
mod recovery;
mod rolling_updates;
mod settings;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::{Debug, Write},
    time::Duration,
};

use postroad_cluster::{
    alert::{
        AlertAction, AlertReport,
        message::{AlertItem, AlertKind, AlertMessage, Consequence, Consequences, Integration, Problem, Severity},
        record::{AlertRecords, OpenAlert},
    },
    archive::{ArchivePart, Digest},
    balancer::{
        epochs::{KnownEpoch, KnownEpochs},
        view::{BalancerRecord, BalancerReport, BalancerSpec, BalancerView},
    },
    command::{Action, Command, Enrolment, IssuerRecord, LinkChange, LinkSpec, Outcome, VerifierBytes},
    control::releases::{Announced, Release},
    control::wire::{
        control::{ControlRequest, ControlResponse},
        join::{JoinRequest, JoinResponse},
        update::{ContentDigest, ForwardedReport, SnapshotPoll, SnapshotUpdate},
    },
    delta::DeltaEncoder,
    failure_domain::FailureDomain,
    health::{
        HealthAction,
        route::RouteServer,
        server::{
            HealthRecords, Judged, Mark, ProbeSpec, Protocol, ServerRecord, ServerSpec, VerdictEvent, VerdictRecord,
        },
        view::{HealthReport, HealthView, ProbeError, ProbeFigures, ProbeReport, ProbeStep, Target},
    },
    id::{
        BackendId, Challenge, ChannelToken, CircuitId, Generation, LaneToken, LinkId, Name, NodeId, Role,
        SecretKeyBytes, SecretKeyId, TokenId, TunnelId, Version,
    },
    media::{
        self,
        namespace::Namespace,
        placement::{Findings, RelayHealth, RelayState},
        record::{Arrival, Confirmation, MediaAction, MediaRecords, Published},
        table::{Mode, RelaySpec, Table},
        view::{MediaReport, MediaView, NamespaceLoad, Timestamp, Totals},
    },
    refusal::{Refusal, code},
    relays::{
        drain::{Drain, RelayLoad},
        grant::{Grant, Right, SignedGrant},
        handover::{FlowIdentity, FlowRecord, Position, Stage},
        revocation::{Revocation, RevocationList, Revocations, SignedRevocations},
        target_health::TargetFailure,
        view::{LinkView, PolicyRoute, RelayPolicy, RelayView},
        wire::{
            detach::{AttachFrame, DetachFrame, DetachMessage},
            flow::{
                BackendFrame, CertifiedFrame, CircuitCloseFrame, CreditFrame, LaneFrame, LinkTestFrame, LinkTestKind,
                OpenFrame, RequestsFrame, TrunkFrame,
            },
            session::{NodeRequest, NodeResponse, RelayRequest, RelayResponse},
        },
    },
    report::{CircuitReport, FleetReport},
    setting::Setting,
    snapshot::{NodeSnapshot, NodeView, SignedSnapshot, SnapshotHeader},
    state::{AuditEntry, ClusterState, LinkRecord, NodeRecord, TokenHolder, TokenRecord, TokenUse},
    vote::Verdict,
    workload::{
        WorkloadAction,
        backend::Backend,
        change::{AdoptionStep, Change, ReplicaOrder, RolloutStep, Step},
        container::{
            ContainerKind, ContainerSpec, EngineReport, PinnedImage,
            original::{
                Adoption, AdoptionState, Original, OriginalContainer, OriginalOrder, OriginalReport, OriginalState,
                OriginalView,
            },
            preparation::{PreparationReport, PreparationView, Prepared},
        },
        ingress::{HttpAddress, RoutesView},
        lease::{
            self, Answer, Ask, Ended, Epoch, LeasePolicy, Reply, Terms, VoterId, VoterView, Wanted, voter::VoteRecord,
        },
        policy::Policy,
        record::{
            FailoverSpeed, Limits, PlacementRecord, ProgramSpec, Stopped, WorkloadRecord, WorkloadRecords, WorkloadSpec,
        },
        report::ReplicaFailure,
        request::ReplicaProtocol,
        revision::History,
        rollout::{Failure, FailureKind, Rollout, RolloutState},
        secret::{Ciphertext, Sealed, SecretAction},
        view::{
            ClosedIngress, PlacementReport, PlacementView, ReplicaReport, ReplicaUsage, ReplicaView, RunningReport,
            TargetsView, VoteReport, WorkloadItem, WorkloadReport, WorkloadView,
        },
        wire::{LeaseRequest, LeaseRequestKind, LeaseResponse},
    },
};
use postroad_core::{
    codec::{Message, decode, encode_at},
    level::Level,
    time::{MonotonicTime, WallTime},
    trace::TraceId,
};

const FILE: &str = include_str!("../golden.txt");

/// Compares the lines of the golden file with the current encoding.
struct Golden {
    known: BTreeMap<&'static str, &'static str>,
    seen: BTreeSet<String>,
    wrong: String,
}

impl Golden {
    fn new() -> Self {
        let lines = FILE.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
        let known: BTreeMap<_, _> = lines.clone().filter_map(|line| line.split_once(' ')).collect();
        assert_eq!(known.len(), lines.count(), "golden.txt has a malformed or duplicate line");
        Self { known, seen: BTreeSet::new(), wrong: String::new() }
    }

    fn check<M: Message + PartialEq + Debug>(&mut self, name: &str, message: &M) {
        self.check_since(Level::FIRST, name, message);
    }

    /// A message has one line for its first level, and a `NAME@LEVEL` line for each later level that changes its bytes.
    fn check_since<M: Message + PartialEq + Debug>(&mut self, first: Level, name: &str, message: &M) {
        let mut before: Option<Vec<u8>> = None;
        for level in (first.0..=Level::NEWEST.0).map(Level) {
            let bytes = encode_at(level, message);
            assert_eq!(decode::<M>(&bytes).as_ref(), Ok(message), "{name} at level {level}");
            if before.is_none_or(|before| before[1..] != bytes[1..]) {
                self.line(if level == Level::FIRST { name.to_owned() } else { format!("{name}@{level}") }, &bytes);
            }
            before = Some(bytes);
        }
    }

    fn line(&mut self, name: String, bytes: &[u8]) {
        let hex = bytes.iter().fold(String::new(), |mut hex, byte| {
            write!(hex, "{byte:02x}").expect("writing to a String cannot fail");
            hex
        });
        if self.known.get(name.as_str()) != Some(&hex.as_str()) {
            writeln!(self.wrong, "{name} {hex}").expect("writing to a String cannot fail");
        }
        assert!(!self.seen.contains(&name), "{name} is checked twice");
        self.seen.insert(name);
    }

    fn end(self) {
        let unread: Vec<_> = self.known.keys().filter(|name| !self.seen.contains(**name)).collect();
        assert!(unread.is_empty(), "messages that no test reads: {unread:?}");
        assert!(self.wrong.is_empty(), "new or changed messages (never edit an existing line):\n{}", self.wrong);
    }
}

fn name(text: &str) -> Name {
    text.parse().expect("valid name")
}

fn domain() -> FailureDomain {
    FailureDomain { host: Some(name("h1")), power: None, network: Some(name("n1")), zone: None }
}

fn enrolment() -> Enrolment {
    Enrolment { name: name("web-1"), public: [7; 32], advertised: Some("192.0.2.7:9443".to_owned()), domain: domain() }
}

fn issuer() -> IssuerRecord {
    IssuerRecord { certificate: vec![1, 2, 3], snapshot_key: [8; 32], snapshot_key_signature: vec![4, 5, 6] }
}

fn spec() -> LinkSpec {
    LinkSpec {
        consumers: BTreeMap::from([(NodeId(3), "127.0.0.1:5432".to_owned())]),
        target: NodeId(300),
        target_address: "db:5432".to_owned(),
        spread: 2,
    }
}

fn refusal() -> Refusal {
    Refusal::new(code::TOKEN_USED, "this token was used", "Make another")
}

fn grant() -> Grant {
    Grant {
        cluster: name("harbour"),
        link: LinkId(1),
        generation: Generation(2),
        holder: NodeId(3),
        target: NodeId(300),
        right: Right::Open,
        issued: WallTime(1_700_000_000_000),
        expires: WallTime(1_700_000_360_000),
    }
}

fn signed_grant() -> SignedGrant {
    SignedGrant { grant: vec![1, 2], signer: NodeId(1), key: [9; 32], signature: vec![3, 4], key_signature: Vec::new() }
}

fn signed_revocations() -> SignedRevocations {
    SignedRevocations { list: vec![1], signer: NodeId(1), key: [8; 32], key_signature: vec![2], signature: vec![3] }
}

fn roles() -> BTreeSet<Role> {
    Role::ALL.into_iter().collect()
}

fn node_view() -> NodeView {
    NodeView { name: name("web-1"), roles: roles(), public: [7; 32], domain: domain() }
}

fn signed_snapshot() -> SignedSnapshot {
    SignedSnapshot {
        header: vec![1],
        signer: NodeId(1),
        key: [2; 32],
        key_signature: vec![3],
        signature: vec![4],
        content: Some(vec![5]),
    }
}

fn trace() -> TraceId {
    TraceId::unsampled(7)
}

fn command(action: Action) -> Command {
    Command { at: WallTime(1_700_000_000_000), proposer: NodeId(1), expected: Some(Version(70_000)), action }
}

fn epochs() -> KnownEpochs {
    let known = KnownEpoch { listed: "10.0.0.1:5432".to_owned(), cluster: Some("7".to_owned()), epoch: 2 };
    KnownEpochs::from([("db-1".to_owned(), known)])
}

fn balancer_spec() -> BalancerSpec {
    let databases = BTreeMap::from([("db-1".to_owned(), "10.0.0.1:5432".to_owned())]);
    BalancerSpec { databases, on: BTreeSet::from([NodeId(3)]) }
}

fn server_spec() -> ServerSpec {
    ServerSpec {
        node: Some(NodeId(3)),
        address: Some("fra.example.com:443".to_owned()),
        probe: ProbeSpec {
            protocol: Protocol::Https,
            name: Some("example.com".to_owned()),
            alpn: None,
            path: Some("/health".to_owned()),
            status: Some(204),
            text: Some("ok".to_owned()),
        },
        local: Some("127.0.0.1:443".to_owned()),
        domain: domain(),
        routes: BTreeSet::from([name("web")]),
        checker: true,
    }
}

fn health(golden: &mut Golden) {
    let at = WallTime(1_700_000_000_000);
    let zone = Some(name("cn"));
    let judged = Judged {
        changed: Version(9),
        verdict: Some((Verdict::Unreachable, vec![zone.clone(), None])),
        marked: false,
        unreached: false,
        bad_addresses: BTreeMap::new(),
        evidence: "2 of 2".to_owned(),
    };
    let actions = [
        ("add", HealthAction::Add { name: name("fra"), spec: Box::new(server_spec()) }),
        ("set", HealthAction::Set { name: name("fra"), spec: Box::new(server_spec()), changed: Version(9) }),
        ("remove", HealthAction::Remove { name: name("fra") }),
        ("judge", HealthAction::Judge { results: BTreeMap::from([(name("fra"), judged)]) }),
    ];
    for (text, action) in actions {
        golden.check(&format!("command.health.{text}"), &command(Action::Capability(action.into())));
    }
    let verdict = Verdict::Unreachable;
    let evidence = "2 of 2".to_owned();
    let record = ServerRecord {
        spec: server_spec(),
        made: at,
        changed: Version(9),
        verdict: Some(VerdictRecord { verdict, accusers: vec![zone, None], since: at, evidence: evidence.clone() }),
        mark: Some(Mark { since: at, evidence: evidence.clone(), unreached: false, bad_addresses: BTreeMap::new() }),
        hidden: vec![at],
    };
    let event = VerdictEvent { at, server: name("fra"), verdict: Some(verdict), evidence, trace: None };
    let servers = BTreeMap::from([(name("fra"), record)]);
    golden.check("health.records", &HealthRecords { servers, events: vec![event], ..HealthRecords::default() });
    let target = Target {
        changed: Version(9),
        address: "fra.example.com:443".to_owned(),
        probe: ProbeSpec::default(),
        is_own: true,
        front: None,
    };
    let server = RouteServer {
        name: name("fra"),
        address: "fra.example.com:443".to_owned(),
        marked: true,
        verdict: Some(Verdict::Blocked),
        unreached: false,
        bad_addresses: Vec::new(),
    };
    let view = HealthView {
        period_seconds: 30,
        targets: BTreeMap::from([(name("fra"), target)]),
        routes: BTreeMap::from([(name("web"), vec![server])]),
        ..HealthView::default()
    };
    golden.check("health.view", &view);
    let figures = ProbeFigures { took_ms: 12, usual_ms: 10, certificate_ends: Some(at) };
    let error = ProbeError { step: ProbeStep::Answer, detail: "status 503".to_owned() };
    let probes = |last, is_healthy| ProbeReport {
        changed: Version(9),
        count: 300,
        failed: 5,
        last,
        is_healthy,
        addresses: BTreeMap::new(),
    };
    let probes =
        BTreeMap::from([(name("ams"), probes(Ok(figures), None)), (name("fra"), probes(Err(error), Some(false)))]);
    golden.check("health.report", &HealthReport { run: 7, is_late: true, probes, ..HealthReport::default() });
}

fn lease_policy() -> LeasePolicy {
    LeasePolicy {
        revision: 9,
        terms: Terms::FAST,
        voters: [1, 2, 3].map(VoterId).into(),
        voters_version: 7,
        candidates: vec![NodeId(3), NodeId(300)],
        wanted: Wanted::OnlyOn(NodeId(300)),
    }
}

pub(crate) fn workload_record(spec: WorkloadSpec) -> WorkloadRecord {
    let at = WallTime(1_700_000_000_000);
    WorkloadRecord {
        spec,
        made: at,
        added: Version(6),
        changed: Version(9),
        replica_version: Version(8),
        links_version: Version(7),
        lease: lease_policy(),
        former_voters: [1, 2].map(VoterId).into(),
        stopped: Some(Stopped { at, last: Some(NodeId(3)) }),
        placements: BTreeMap::new(),
        history: History::default(),
        standbys: Vec::new(),
        spares: postroad_cluster::workload::spare::Spares::default(),
        unleased: None,
        ownership: None,
        backups: Box::default(),
        restores: Box::default(),
        predecessor: None,
        avoids_loopback_by_default: false,
        has_container_stop_timeout: false,
        drained_hosts: Vec::new(),
        moves_to: None,
        adoption: None,
        reloaded: Version(0),
    }
}

fn workloads(golden: &mut Golden) {
    let at = WallTime(1_700_000_000_000);
    let program = ProgramSpec {
        command: vec!["/srv/api".to_owned(), "--port".to_owned()],
        environment: BTreeMap::from([("HOME".to_owned(), "/srv".to_owned())]),
        limits: Limits { memory_bytes: Some(1 << 30), cpu_percent: Some(150), tasks: None },
        ..ProgramSpec::default()
    };
    let spec = WorkloadSpec {
        program: program.clone(),
        on: vec![NodeId(3)],
        failover: FailoverSpeed::Slow,
        port: Some(8_080),
        consumers: BTreeMap::from([(NodeId(300), "127.0.0.1:9000".to_owned())]),
        ..WorkloadSpec::default()
    };
    let order = |order| WorkloadAction::Order { name: name("api"), order };
    let steps = [
        Change::Candidates(vec![NodeId(3)]),
        Change::VoterAdded(VoterId(4)),
        Change::VoterRemoved(VoterId(4)),
        Change::AnyNode,
        Change::StopProved { last: Some(NodeId(3)) },
    ];
    let steps = steps.into_iter().enumerate();
    let steps = steps.map(|(index, change)| (name(&format!("api-{index}")), Step { revision: 9, change })).collect();
    let actions = [
        ("add", WorkloadAction::Put { name: name("api"), spec: Box::new(spec.clone()), changed: None }),
        ("set", WorkloadAction::Put { name: name("api"), spec: Box::new(spec.clone()), changed: Some(Version(9)) }),
        ("remove", WorkloadAction::Remove { name: name("api"), is_vouched: true }),
        ("start", order(ReplicaOrder::Start)),
        ("stop", order(ReplicaOrder::Stop)),
        ("move", order(ReplicaOrder::MoveTo(NodeId(300)))),
        ("restart", order(ReplicaOrder::Restart)),
        ("retry", order(ReplicaOrder::Retry)),
        ("plan", WorkloadAction::Plan { steps }),
        ("drain", WorkloadAction::Drain { node: NodeId(3), is_drained: true }),
    ];
    for (text, action) in actions {
        golden.check(&format!("command.workload.{text}"), &command(Action::Capability(action.into())));
    }
    let slow = Box::new(WorkloadSpec { stop_timeout_seconds: Some(90), ..spec.clone() });
    let slow = Action::Capability(WorkloadAction::Put { name: name("api"), spec: slow, changed: None }.into());
    golden.check_since(Level(2), "command.workload.add.stop_timeout", &command(slow));
    let reserved = Box::new(WorkloadSpec { is_reserved: true, ..spec.clone() });
    let reserved = Action::Capability(WorkloadAction::Put { name: name("api"), spec: reserved, changed: None }.into());
    golden.check_since(Level(2), "command.workload.add.reserved", &command(reserved));
    let record = workload_record(spec);
    rollouts(golden, record.clone());
    secrets(golden);
    containers(golden, record.clone());
    checked_replicas(golden, record.clone());
    several_replicas(golden, record.clone());
    golden.check(
        "workload.records",
        &WorkloadRecords { workloads: BTreeMap::from([(name("api"), record)]), ..Default::default() },
    );
    golden.check("workload.records.drained", &WorkloadRecords { drained: [NodeId(3)].into(), ..Default::default() });
    let replica = Some(ReplicaView { version: Version(8), program, ..ReplicaView::default() });
    let item = WorkloadItem { lease: lease_policy(), replica };
    let view = WorkloadView { workloads: BTreeMap::from([(name("api"), item)]), ..WorkloadView::default() };
    golden.check("workload.view", &view);
    let running = RunningReport { epoch: Epoch(7 << 32), since: at, gap: Some("no limits".to_owned()) };
    let replica = ReplicaReport { running: Some(running), failure: Some((at, "exit status 1".to_owned())) };
    let vote = VoteReport { revision: 9, holder: Some(NodeId(3)), left: Duration::from_millis(7_500) };
    let replicas = BTreeMap::from([(name("api"), replica)]);
    let votes = BTreeMap::from([(name("api"), vote)]);
    golden.check("workload.report", &WorkloadReport { is_host: true, replicas, votes, ..WorkloadReport::default() });
    leases(golden);
}

/// Checks a workload with several replicas, derived from a record with one replica.
fn several_replicas(golden: &mut Golden, mut record: WorkloadRecord) {
    let policy = Policy {
        replicas: 3,
        failback_delay_seconds: Some(300),
        replace_after_seconds: 20,
        max_unavailable: 2,
        drain_seconds: 9,
        ..Policy::STRICT
    };
    let spec = || Box::new(WorkloadSpec { policy, ..record.spec.clone() });
    let describe = |changed| WorkloadAction::Put { name: name("api"), spec: spec(), changed };
    let steps = [
        Change::Placed(vec![NodeId(3), NodeId(300)]),
        Change::Leaving(NodeId(3)),
        Change::Vacated(NodeId(3)),
        Change::Renewed(NodeId(3)),
        Change::Returned(NodeId(3)),
    ];
    let leased = Step { revision: 9, change: Change::Leased(Some(NodeId(3))) };
    let steps = steps.into_iter().enumerate();
    let steps = steps.map(|(index, change)| (name(&format!("api-{index}")), Step { revision: 9, change })).collect();
    let actions = [
        ("describe", describe(None)),
        ("describe.changed", describe(Some(Version(9)))),
        ("plan.placements", WorkloadAction::Plan { steps }),
        ("plan.leased", WorkloadAction::Plan { steps: [(name("api"), leased)].into() }),
    ];
    for (text, action) in actions {
        golden.check(&format!("command.workload.{text}"), &command(Action::Capability(action.into())));
    }
    golden.check("workload.policy.available", &Policy::AVAILABLE);
    golden.check("workload.policy.surge", &Policy { max_surge: 2, ..policy });
    record.spec.policy = policy;
    record.placements =
        [(NodeId(3), PlacementRecord { replica_version: Version(8), is_leaving: true, revision: 0 })].into();
    let placement = PlacementView {
        revision: 9,
        replica: ReplicaView { version: Version(8), program: record.spec.program.clone(), ..ReplicaView::default() },
        oldest: Version(7),
        is_wanted: true,
        port: Some(8_080),
        drain_seconds: 5,
        has_two_slots: false,
        spare: None,
    };
    golden.check(
        "workload.records.placed",
        &WorkloadRecords { workloads: [(name("api"), record)].into(), ..Default::default() },
    );
    let placements = [(name("api"), placement)].into();
    golden.check("workload.view.placed", &WorkloadView { placements, ..WorkloadView::default() });
    let targets = TargetsView { nodes: [NodeId(3), NodeId(300)].into(), drain_seconds: 5, failed: None };
    let targets = [(name("api"), targets)].into();
    let address = HttpAddress {
        is_secure: true,
        host: Some("a.org".to_owned()),
        path: "/b".to_owned(),
        hsts: None,
        redirect: None,
        backend: Backend::default(),
    };
    let routes = RoutesView {
        own: LinkId(7),
        addresses: vec![address],
        protocol: ReplicaProtocol::H2c,
        request_buffer_bytes: None,
    };
    let routes = [(name("api"), routes)].into();
    golden.check_since(Level(2), "workload.view.routes", &WorkloadView { routes, ..WorkloadView::default() });
    golden.check("workload.view.targets", &WorkloadView { targets, ..WorkloadView::default() });
    let report = PlacementReport { revision: 9, version: Version(8), serves: true, drains: false, is_empty: false };
    let placements = [(name("api"), report)].into();
    golden.check("workload.report.placed", &WorkloadReport { placements, ..WorkloadReport::default() });
    let used = ReplicaUsage { memory_bytes: Some(1 << 20), cpu_ms: Some(7_500), cpu_percent: Some(150), starts: 2 };
    let usage = [(name("api"), used)].into();
    golden.check("workload.report.usage", &WorkloadReport { usage, ..WorkloadReport::default() });
    let closed = ClosedIngress { reason: "the port is in use".to_owned() };
    let closed = [(name("api"), closed)].into();
    golden.check("workload.report.closed", &WorkloadReport { closed, ..WorkloadReport::default() });
}

/// Checks an adopted project as it appears in the log, in a snapshot and in a report.
fn containers(golden: &mut Golden, mut record: WorkloadRecord) {
    let node = NodeId(3);
    let added = record.added;
    let text = str::to_owned;
    let image = PinnedImage {
        reference: text("web:1"),
        digest: text("sha256:0a"),
        upstream: Some(text("web@sha256:0b")),
        platform: text("linux/amd64"),
        size: 300,
    };
    record.spec.links = [(name("db"), Some(5_432))].into();
    record.spec.program.containers = Some(ContainerSpec {
        kind: ContainerKind::Compose,
        images: [(text("web"), image.clone())].into(),
        service: text("web"),
        definition: Some(added),
        pinned_on: Some(node),
        is_untied: true,
        uses_host_network: false,
        ..ContainerSpec::default()
    });
    let container = OriginalContainer { id: text("0c"), service: text("web"), restart_policy: text("always") };
    let original = Original { node, name: text("shop"), containers: vec![container] };
    let definition = Sealed { key: SecretKeyId(7), ciphertext: Ciphertext(vec![1, 2]) };
    let steps = [
        Change::Standbys(vec![node]),
        Change::MoveBegun,
        Change::MoveGivenUp,
        Change::Adoption(AdoptionStep::GivenBack),
        Change::Rollout(RolloutStep::Prepared),
        Change::Rollout(RolloutStep::Unprepared { node, reason: text("denied") }),
    ];
    let step = |(index, change)| (name(&format!("api-{index}")), Step { revision: 9, change });
    let define = WorkloadAction::Define {
        name: name("api"),
        spec: Box::new(record.spec.clone()),
        changed: None,
        definition: definition.clone(),
        original: Some(Box::new(original.clone())),
    };
    for (what, action) in [
        ("define", define),
        ("give_back", WorkloadAction::GiveBack { name: name("api") }),
        ("exec", WorkloadAction::Exec { name: name("api"), node, command: text("ls") }),
        ("plan.containers", WorkloadAction::Plan { steps: steps.into_iter().enumerate().map(step).collect() }),
    ] {
        golden.check_since(Level(2), &format!("command.workload.{what}"), &command(Action::Capability(action.into())));
    }
    let revisions = [(1, record.spec.program.clone())].into();
    let order = OriginalOrder::GiveBack { starts: true };
    let view = WorkloadView {
        preparations: [(
            name("api"),
            PreparationView { added, revisions, images: [image].into(), ..PreparationView::default() },
        )]
        .into(),
        originals: [(name("api"), OriginalView { added, original: original.clone(), order })].into(),
        ..WorkloadView::default()
    };
    golden.check_since(Level(2), "workload.view.containers", &view);
    let revisions = [(1, Prepared::Ready), (2, Prepared::Failed { reason: text("denied") })].into();
    let report = WorkloadReport {
        engine: Some(EngineReport { version: text("Docker 28"), platform: text("linux/amd64"), problem: None }),
        preparations: [(name("api"), PreparationReport { added, revisions })].into(),
        originals: [(name("api"), OriginalReport { added, state: OriginalState::GivenBack, problem: None })].into(),
        unlinked: [(name("api"), text("in use"))].into(),
        ..WorkloadReport::default()
    };
    golden.check_since(Level(2), "workload.report.containers", &report);
    record.adoption = Some(Adoption { original, state: AdoptionState::GivingBack, is_stop_queued: false });
    record.standbys = vec![node];
    record.moves_to = Some(node);
    record.history.held = Some(1);
    let workloads = [(name("api"), record)].into();
    let definitions = [(added, definition)].into();
    let records = WorkloadRecords { workloads, definitions, ..WorkloadRecords::default() };
    golden.check_since(Level(2), "workload.records.containers", &records);
}

/// Checks a workload that was rolled back, derived from a record without history.
fn rollouts(golden: &mut Golden, mut record: WorkloadRecord) {
    let node = NodeId(3);
    let at = record.made;
    let reason = "exit status 1".to_owned();
    let output = vec!["panic".to_owned()];
    let failure = Box::new(ReplicaFailure { version: Version(8), at, reason: reason.clone(), output, count: 1 });
    let steps = [
        RolloutStep::Proven(2),
        RolloutStep::ReplicaFailed { node, failure },
        RolloutStep::NodeLost(node),
        RolloutStep::Stalled { node: None, reason: reason.clone() },
        RolloutStep::Finished,
    ];
    let step = |(index, step)| (name(&format!("api-{index}")), Step { revision: 9, change: Change::Rollout(step) });
    let actions = [
        ("plan.rollout", WorkloadAction::Plan { steps: steps.into_iter().enumerate().map(step).collect() }),
        ("rollback", WorkloadAction::Rollback { name: name("api"), revision: 1 }),
        ("reload", WorkloadAction::Order { name: name("api"), order: ReplicaOrder::Reload }),
    ];
    for (text, action) in actions {
        golden.check_since(Level(2), &format!("command.workload.{text}"), &command(Action::Capability(action.into())));
    }
    record.history = record.history().into_owned();
    record.history.rollouts.push(Rollout {
        entry: Version(8),
        began: at,
        revision: 2,
        fallback: Some(1),
        is_manual_rollback: false,
        state: RolloutState::RolledBack,
        since: at,
        rollback_began: Some(at),
        failures: vec![Failure { kind: FailureKind::Replica, node: Some(node), at, reason }],
        rollback_failures: Vec::new(),
        output: "panic".to_owned(),
        is_dismissed: true,
    });
    let records = WorkloadRecords { workloads: [(name("api"), record)].into(), ..WorkloadRecords::default() };
    golden.check_since(Level(2), "workload.records.history", &records);
}

fn secrets(golden: &mut Golden) {
    let id = SecretKeyId(7);
    let key = SecretKeyBytes([9; 32]);
    let sealed = Sealed { key: id, ciphertext: Ciphertext(vec![1, 2]) };
    for (text, action) in [
        ("set", SecretAction::Set { name: name("token"), sealed, is_text: true }),
        ("remove", SecretAction::Remove { name: name("token") }),
    ] {
        let action = Action::Capability(WorkloadAction::Secret(action).into());
        golden.check_since(Level(2), &format!("command.secret.{text}"), &command(action));
    }
    golden.check_since(Level(2), "control.request.secret_keys", &ControlRequest::SecretKeys { ids: [id].into() });
    golden.check_since(Level(2), "control.request.secret_key_store", &ControlRequest::SecretKeyStore { id, key });
    let request = ControlRequest::RemoteRequest { node: NodeId(3), path: "/api/job".to_owned(), body: b"{}".to_vec() };
    golden.check_since(Level(2), "control.request.remote_request", &request);
    let request = ControlRequest::ArchiveRead { id: Digest([7; 32]), offset: 300, fetch_missing: true };
    golden.check_since(Level(2), "control.request.archive_read", &request);
    for (text, part) in [
        ("found", ArchivePart::Found { total: 302, bytes: vec![1, 2] }),
        ("missing", ArchivePart::Missing { received: 9 }),
    ] {
        let name = format!("control.response.archive_part.{text}");
        golden.check_since(Level(2), &name, &ControlResponse::ArchivePart(part));
    }
    golden.check_since(Level(2), "control.response.secret_keys", &ControlResponse::SecretKeys([(id, key)].into()));
}

/// Checks a workload with a health check, derived from a record without one.
fn checked_replicas(golden: &mut Golden, mut record: WorkloadRecord) {
    record.spec.health = Some("/up".to_owned());
    let action = WorkloadAction::Put { name: name("api"), spec: Box::new(record.spec.clone()), changed: None };
    golden.check("command.workload.describe.checked", &command(Action::Capability(action.into())));
    let checks = record.spec.health_check().map(|check| (name("api"), check)).into_iter().collect();
    golden.check("workload.view.checks", &WorkloadView { checks, ..WorkloadView::default() });
    golden.check("workload.report.unready", &WorkloadReport { unready: [name("api")].into(), ..Default::default() });
    let workloads = [(name("api"), record)].into();
    golden.check("workload.records.checked", &WorkloadRecords { workloads, ..Default::default() });
}

fn leases(golden: &mut Golden) {
    let mark = lease::Mark { start: 5, at: MonotonicTime(1_000_000_007) };
    let node = NodeId(3);
    let epoch = Epoch(7 << 32);
    let ask = Ask {
        revision: 9,
        node,
        epoch,
        round: 300,
        is_first: true,
        span: Duration::from_secs(8),
        usable: Terms::FAST.usable(),
        covered: Some(mark),
    };
    let requests = [
        ("look", LeaseRequestKind::Look { revision: 9 }),
        ("ask", LeaseRequestKind::Ask(Box::new(ask))),
        ("ended", LeaseRequestKind::Ended(Ended { node, epoch })),
    ];
    for (text, kind) in requests {
        golden.check(&format!("lease.request.{text}"), &LeaseRequest { workload: name("api"), kind });
    }
    let answer = |reply| LeaseResponse::Answer(Answer { epoch, round: 300, mark, reply });
    let view = VoterView { revision: 9, holder: Some(node), left: Duration::from_secs(7), highest: epoch };
    let responses = [
        ("view", LeaseResponse::View(view)),
        ("yes", answer(Reply::Yes)),
        ("held", answer(Reply::Held { left: Duration::from_secs(7) })),
        ("lower", answer(Reply::Lower { highest: epoch })),
        ("behind", answer(Reply::Behind)),
        ("closed", answer(Reply::Closed)),
        ("not_now", LeaseResponse::NotNow),
        ("done", LeaseResponse::Done),
    ];
    for (text, response) in responses {
        golden.check(&format!("lease.response.{text}"), &response);
    }
    let record =
        VoteRecord { policy: lease_policy(), highest: epoch, epoch, holder: Some(node), span: Duration::from_secs(8) };
    golden.check("lease.voter", &record);
}

fn alerts(golden: &mut Golden) {
    let at = WallTime(1_700_000_000_000);
    let problem = Problem {
        code: "NODE_SILENT".to_owned(),
        subject: "node fra-1".to_owned(),
        severity: Severity::Failing,
        since: at,
        message: "it does not report".to_owned(),
        hint: "Start it".to_owned(),
        consequences: Consequences::default(),
    };
    let key = problem.key();
    let version = Version(9);
    let code = "LINK_DOWN".to_owned();
    let subject = "link sql".to_owned();
    let worst = vec![Consequence { code, subject, severity: Severity::Failing, message: "it is down".to_owned() }];
    let problems = vec![Problem { consequences: Consequences { count: 2, worst }, ..problem.clone() }];
    let begin = command(Action::Capability(AlertAction::Begin { problems }.into()));
    golden.check_since(Level(2), "command.alert.begin.consequences", &begin);
    for (text, action) in [
        ("begin", AlertAction::Begin { problems: vec![problem.clone()] }),
        ("end", AlertAction::End { keys: vec![key.clone()] }),
        ("told", AlertAction::DeliveryDone { message: version, by: NodeId(1), is_lost: true }),
    ] {
        golden.check(&format!("command.alert.{text}"), &command(Action::Capability(action.into())));
    }
    let items = vec![AlertItem { problem: problem.clone(), was: Some(Severity::Degraded) }];
    let message = AlertMessage { kind: AlertKind::Begin, at, count: 1, items, lost: 2 };
    let records = AlertRecords {
        open: BTreeMap::from([(key, OpenAlert { problem, message: version, notified: Some((at, NodeId(1))) })]),
        outbox: BTreeMap::from([(version, message)]),
        lost: 3,
    };
    golden.check("alert.records", &records);
    golden.check("alert.report", &AlertReport { integrations: BTreeSet::from([Integration::Webhook]) });
}

const REPORT_MADE: Timestamp = Timestamp { boot: 7, at: MonotonicTime(300) };

fn namespace() -> Namespace {
    "live/a%2Fb".parse().expect("valid namespace")
}

fn media_table(mode: Mode) -> Table {
    let relay = RelaySpec {
        address: "192.0.2.7:443".to_owned(),
        server_name: Some("a.example".to_owned()),
        fingerprint: Some("ab".to_owned()),
        public_address: Some("a.example:443".to_owned()),
        drain: true,
    };
    Table {
        balancers: [name("fra-1")].into(),
        mode,
        drafts: vec![22, 18],
        hash_fields: 2,
        max_age_seconds: 30,
        load_max_percent: 125,
        relays: [(name("a"), relay)].into(),
        pins: [(namespace(), name("a"))].into(),
        prefix_pins: [(namespace().prefix(1), name("a"))].into(),
    }
}

fn media_health() -> BTreeMap<Name, RelayHealth> {
    let states = [RelayState::Up, RelayState::Returning, RelayState::Draining, RelayState::Down];
    let health = |state| RelayHealth { state, reason: "why".to_owned(), successor: Some(name("a")) };
    ["a", "b", "c", "d"].map(name).into_iter().zip(states.map(health)).collect()
}

fn media_records(golden: &mut Golden) {
    let version = Version(9);
    let table = media_table(Mode::Proxy);
    let reason = "a typo".to_owned();
    let lost_by = [(name("a"), [name("fra-1")].into())].into();
    let findings = Findings { health: media_health(), lost_by, overflow: [(namespace(), name("b"))].into() };
    let confirmed = BTreeMap::from([(name("fra-1"), REPORT_MADE)]);
    let slowest = Arrival { balancer: name("fra-1"), after_ms: 120 };
    let reports = confirmed.clone();
    let arrived = [(version, slowest.clone())].into();
    let confirmation = Confirmation { based_on: version, findings: findings.clone(), reports, arrived };
    for (text, action) in [
        ("publish", MediaAction::Publish { table: Box::new(media_table(Mode::Redirect)), reason: reason.clone() }),
        ("restore", MediaAction::Restore { version, reason: reason.clone() }),
        ("confirm", MediaAction::Confirm(Box::new(confirmation))),
    ] {
        golden.check(&format!("command.media.{text}"), &command(Action::Capability(action.into())));
    }
    let view = media::view::BalancerView {
        version,
        table: table.clone(),
        findings: findings.clone(),
        confirmed: Some(REPORT_MADE),
    };
    golden.check("media.view", &MediaView { balancer: Some(Box::new(view)) });
    let published = Published { version, at: WallTime(1), table: Version(8), findings, reason, slowest: Some(slowest) };
    let records = MediaRecords { tables: [(Version(8), table)].into(), history: vec![published], confirmed };
    golden.check("media.records", &records);
}

fn media_report(golden: &mut Golden) {
    let namespace = namespace();
    let relay = name("a");
    let reason = "by its pin".to_owned();
    let load = NamespaceLoad { namespace, relay, reason, viewers: 2, subscriptions: 4, publishers: 1, bytes: 300 };
    let report = media::view::BalancerReport {
        made: REPORT_MADE,
        version: Some(Version(9)),
        age_ms: Some(31_000),
        unavailable: Some("stale".to_owned()),
        refused_snapshot: Some("wrong".to_owned()),
        relays: media_health(),
        namespaces: vec![load],
        totals: Totals { clients: 1, subscriptions: 2, bytes: 3, moves: 4, refusals: 5, redirects: 6 },
    };
    golden.check("media.report", &MediaReport { balancer: Some(Box::new(report)) });
}

fn commands(golden: &mut Golden) {
    let node = NodeId(3);
    let link = LinkId(1);
    let actions = [
        Action::ClusterInit {
            cluster: name("harbour"),
            authority: vec![1, 2],
            first: enrolment(),
            issuer: issuer(),
            level: Level::FIRST,
        },
        Action::TokenCreate {
            token: TokenId(u64::MAX),
            verifier: VerifierBytes([5; 32]),
            roles: roles(),
            expires: WallTime(1_700_000_000_000),
        },
        Action::TokenCreateFor {
            token: TokenId(u64::MAX),
            verifier: VerifierBytes([5; 32]),
            roles: roles(),
            expires: WallTime(1_700_000_000_000),
            name: name("web-1"),
        },
        Action::TokenRevoke { token: TokenId(4) },
        Action::Enrol { token: TokenId(4), enrolment: enrolment() },
        Action::NodeUpdate { node, advertised: None, domain: domain() },
        Action::NodeRemove { node },
        Action::IssuerAdd { node, issuer: issuer() },
        Action::IssuerRemove { node },
        Action::RelayVerified { relay: node, ready: true, reason: "2 of 2".to_owned() },
        Action::LinkAdd { name: name("db"), link: spec() },
        Action::LinkRetarget { link, target_address: "db:1".to_owned() },
        Action::LinkRemove { link },
        Action::SettingSet { setting: Setting::PolicyLeaseHours(71) },
        Action::PolicyLeaseRenew,
        Action::RelayDrain { relay: node, draining: true },
        Action::RelayDisconnect { relay: node },
        Action::LinkSpread { link, spread: 8 },
        Action::AuditDrainUnreported { relay: node, began: Version(20) },
        Action::TimeReset,
        Action::AuditDrainEnded { relay: node, began: Version(20), circuits: 2, flows: 300 },
        Action::BalancerAdd { name: name("orders"), spec: balancer_spec() },
        Action::BalancerSet { name: name("orders"), spec: balancer_spec(), changed: Version(7) },
        Action::BalancerRemove { name: name("orders") },
        Action::DatabaseEpochs { balancer: name("orders"), epochs: epochs() },
        Action::AuditNote { who: name("ann"), what: "step down".to_owned(), reason: "new disk".to_owned() },
    ];
    for action in actions {
        golden.check(&format!("command.{}", action.kind()), &command(action));
    }
    let verdict = Action::RelayVerdict { relay: node, is_unreachable: true };
    golden.check_since(Level(3), "command.relay_verdict", &command(verdict));
    let used = Action::AuditKeyUse { key: name("ci"), what: "deploy".to_owned() };
    golden.check_since(Level(3), "command.audit_key_use", &command(used));
    let used = Action::AuditSshUse { user: "kim@laptop".to_owned(), what: "POST /api/links".to_owned() };
    golden.check_since(Level(3), "command.audit_ssh_use", &command(used));
    let role = Action::NodeRole { node, role: Role::Relay, advertised: Some("web-1:9443".to_owned()) };
    golden.check_since(Level(3), "command.node_role", &command(role));
    for (text, setting) in [
        ("grant_hours", Setting::GrantHours(5)),
        ("flow_wait", Setting::FlowWaitSeconds(61)),
        ("health_knock", Setting::HealthProbeSeconds(10)),
        ("health_run", Setting::HealthRunLength(4)),
        ("health_fresh", Setting::HealthFreshPercent(200)),
        ("health_zone_quorum", Setting::HealthZoneQuorum(3)),
        ("health_quorum", Setting::HealthQuorum(4)),
    ] {
        golden.check(&format!("command.setting_set.{text}"), &command(Action::SettingSet { setting }));
    }
    golden.check("outcome.done", &Outcome::Done { version: Version(7) });
    golden.check("outcome.enrolled", &Outcome::Enrolled { node, roles: roles() });
    golden.check("outcome.link_added", &Outcome::LinkAdded { link, generation: Generation(2) });
    golden.check("outcome.refused", &Outcome::Refused(refusal()));
}

fn state(golden: &mut Golden) {
    let at = WallTime(1_700_000_000_000);
    let node = NodeRecord {
        name: name("web-1"),
        public: [7; 32],
        roles: roles(),
        advertised: Some("192.0.2.7:9443".to_owned()),
        domain: domain(),
        joined: at,
        ready: true,
        ready_reason: "2 of 2".to_owned(),
        drain: Some(Drain { version: Version(8), since: at, ends: at, audited: true }),
        policy_ends: None,
        is_unreachable: false,
        awaits_promotion: false,
        was_demoted: false,
    };
    let token = TokenRecord {
        verifier: VerifierBytes([5; 32]),
        roles: roles(),
        expires: at,
        holder: TokenHolder::Used(TokenUse { node: NodeId(3), public: [7; 32], at }),
        revoked: Some(at),
    };
    let link = LinkRecord { name: name("db"), spec: spec(), generation: Generation(2), made: at, is_reserved: false };
    let mut state = ClusterState {
        cluster: Some(name("harbour")),
        authorities: vec![vec![1, 2]],
        version: Version(9),
        time: at,
        grants_issued: at,
        nodes: BTreeMap::from([(NodeId(3), node)]),
        last_node: NodeId(4),
        revoked_nodes: BTreeSet::from([NodeId(4)]),
        tokens: BTreeMap::from([(TokenId(4), token)]),
        issuers: BTreeMap::from([(NodeId(1), issuer())]),
        links: BTreeMap::from([(LinkId(1), link)]),
        last_link: LinkId(1),
        revocations: Revocations {
            version: Version(7),
            routes: BTreeMap::from([(
                LinkId(1),
                Revocation { below_generation: Generation(2), version: Version(7), at },
            )]),
        },
        settings: BTreeMap::from([("grant_hours".to_owned(), Setting::GrantHours(5))]),
        audit: vec![AuditEntry { version: Version(9), at, by: NodeId(1), what: "link db made".to_owned() }],
        ..ClusterState::default()
    };
    let balancer = BalancerRecord { spec: balancer_spec(), made: at, changed: Version(9) };
    state.balancers = BTreeMap::from([(name("orders"), balancer)]);
    golden.check("state", &state);
    golden.check("state.empty", &ClusterState::default());
    state.database_epochs = BTreeMap::from([(name("orders"), epochs())]);
    golden.check("state.database_epochs", &state);
}

fn snapshots_and_grants(golden: &mut Golden) {
    let header = SnapshotHeader {
        cluster: name("harbour"),
        recipient: NodeId(3),
        version: Version(9),
        issued: WallTime(1_700_000_000_000),
        lease: Duration::from_hours(72),
        content_hash: [6; 32],
    };
    let relay = RelayView {
        name: name("fra-1"),
        address: "192.0.2.2:9443".to_owned(),
        domain: domain(),
        local: true,
        ready: false,
        draining: true,
        is_unreachable: false,
        awaits_promotion: false,
    };
    let link = LinkView {
        name: name("db"),
        generation: Generation(2),
        consumers: BTreeSet::from([NodeId(3)]),
        listen: Some("127.0.0.1:5432".to_owned()),
        target: NodeId(300),
        target_address: None,
        spread: 2,
        grants: vec![signed_grant()],
    };
    let consumers = BTreeSet::from([NodeId(3)]);
    let route = PolicyRoute { generation: Generation(2), consumers, target: NodeId(300), is_reserved: false };
    let mut content = NodeSnapshot {
        authorities: vec![vec![1, 2]],
        revoked_nodes: BTreeSet::from([NodeId(4)]),
        issuers: BTreeMap::from([(NodeId(1), issuer())]),
        controls: BTreeMap::from([(NodeId(1), "192.0.2.1:9443".to_owned())]),
        relays: BTreeMap::from([(NodeId(2), relay)]),
        peers: BTreeMap::from([(NodeId(300), node_view())]),
        links: BTreeMap::from([(LinkId(1), link)]),
        policy: Some(RelayPolicy {
            nodes: BTreeMap::from([(NodeId(3), [7; 32])]),
            routes: BTreeMap::from([(LinkId(1), route)]),
            drain: Some(Drain { version: Version(8), since: WallTime(1), ends: WallTime(2), audited: false }),
        }),
        flow_wait_seconds: 60,
        revocations: Some(signed_revocations()),
        ..NodeSnapshot::new(node_view())
    };
    let balancer = BalancerView { changed: Version(9), databases: balancer_spec().databases };
    content.balancers = BTreeMap::from([(name("orders"), balancer)]);
    golden.check("snapshot.header", &header);
    golden.check("snapshot.content", &content);
    content.database_epochs = BTreeMap::from([(name("orders"), epochs())]);
    golden.check("snapshot.content.database_epochs", &content);
    golden.check("snapshot.signed", &signed_snapshot());
    golden.check("snapshot.signed.header_only", &SignedSnapshot { content: None, ..signed_snapshot() });
    golden.check("grant.open", &grant());
    golden.check("grant.register", &Grant { right: Right::Register, ..grant() });
    golden.check("grant.signed", &signed_grant());
    let revocations = Revocations { version: Version(7), routes: BTreeMap::new() };
    golden.check("revocation.signed", &signed_revocations());
    golden.check("revocation.list", &RevocationList { cluster: name("harbour"), revocations });
}

fn control(golden: &mut Golden) {
    let relays = BTreeMap::from([(NodeId(1), Ok(1_500)), (NodeId(2), Err("refused".to_owned()))]);
    let loads = BTreeMap::from([(NodeId(2), RelayLoad { circuits: 1, flows: 5 })]);
    let applied = BTreeMap::from([(NodeId(2), Version(9))]);
    let circuits = vec![CircuitReport { peer: NodeId(3), circuit: CircuitId(5), relay: Some(NodeId(2)), flows: 5 }];
    let mut report =
        FleetReport { relays, snapshot: Version(9), flows: 5, loads, circuits, applied, ..FleetReport::default() };
    let balancer = BalancerReport { changed: Some(Version(9)), primary: Some("db-1".to_owned()), error: None };
    report.balancers = BTreeMap::from([(name("orders"), balancer)]);
    let off = FleetReport { clock_ahead_seconds: -90, ..report.clone() };
    let requests = [
        ("snapshot_after", ControlRequest::SnapshotAfter { have: Version(9), content_hash: Some([6; 32]) }),
        ("certificate_renew", ControlRequest::CertificateRenew { public: [7; 32] }),
        ("propose", ControlRequest::Propose { command: Box::new(command(Action::PolicyLeaseRenew)) }),
        ("report", ControlRequest::Report(report)),
        ("report.clock", ControlRequest::Report(off)),
        ("raft", ControlRequest::Raft { message: vec![1, 2] }),
        ("api", ControlRequest::Api { method: "GET".to_owned(), path: "/api/status".to_owned(), body: vec![b'{'] }),
        ("page_get", ControlRequest::PageGet { node: NodeId(3), path: "/api/console/vitals".to_owned() }),
        (
            "remote_action",
            ControlRequest::RemoteAction { node: NodeId(3), path: "/api/restart/node/control".to_owned() },
        ),
        (
            "traced",
            ControlRequest::Report(FleetReport::default())
                .with_trace(trace(), Level::FIRST)
                .expect("requests carry traces"),
        ),
    ];
    for (text, request) in requests {
        golden.check(&format!("control.request.{text}"), &request);
    }
    let responses = [
        ("snapshot", ControlResponse::Snapshot(Box::new(signed_snapshot()))),
        ("unchanged", ControlResponse::Unchanged),
        ("certificate", ControlResponse::Certificate { chain: vec![vec![1], vec![2]] }),
        ("outcome", ControlResponse::Outcome(Outcome::Done { version: Version(7) })),
        ("no_leader", ControlResponse::NoLeader { leader: Some(NodeId(2)) }),
        ("done", ControlResponse::Done),
        ("raft", ControlResponse::Raft { message: vec![1, 2] }),
        ("api", ControlResponse::Api { status: 404, body: vec![b'{'] }),
        ("refused", ControlResponse::Refused(refusal())),
        ("snapshot_traced", ControlResponse::SnapshotTraced { trace: trace(), signed: Box::new(signed_snapshot()) }),
    ];
    for (text, response) in responses {
        golden.check(&format!("control.response.{text}"), &response);
    }
}

fn joining(golden: &mut Golden) {
    let request = JoinRequest::Enrol { token: TokenId(4), proof: [3; 32], enrolment: enrolment() };
    golden.check("join.request.enrol", &request);
    golden.check("join.request.renew", &JoinRequest::Renew { node: NodeId(3), signature: vec![1, 2] });
    let welcome = JoinResponse::Welcome {
        cluster: name("harbour"),
        node: NodeId(3),
        roles: roles(),
        chain: vec![vec![1], vec![2]],
        authorities: vec![vec![3]],
        controls: BTreeMap::from([(NodeId(1), "192.0.2.1:9443".to_owned())]),
    };
    golden.check("join.response.welcome", &welcome);
    golden.check("join.response.refused", &JoinResponse::Refused(refusal()));
}

fn sessions_and_flows(golden: &mut Golden) {
    let link = LinkId(1);
    let generation = Generation(2);
    let grant = signed_grant();
    let peer = NodeId(300);
    let circuit = CircuitId(5);
    let tunnel = TunnelId(u64::MAX);
    let session = Generation((3 << 32) + 1);
    let requests = [
        ("hello", NodeRequest::Hello { session }),
        ("ping", NodeRequest::Ping { sequence: 251 }),
        ("register", NodeRequest::Register { link, generation, grant: grant.clone() }),
        ("unregister", NodeRequest::Unregister { link, generation }),
        ("channel_open", NodeRequest::ChannelOpen { circuit, peer }),
        ("channel_close", NodeRequest::ChannelClose { circuit, peer }),
        ("admit", NodeRequest::Admit { tunnel, link, generation, grant: grant.clone() }),
        ("goodbye", NodeRequest::Goodbye { session }),
        ("address_proof", NodeRequest::AddressProof { challenge: Challenge(u64::MAX - 1) }),
        ("revocations", NodeRequest::Revocations { signed: Box::new(signed_revocations()) }),
        ("revocations_get", NodeRequest::RevocationsGet),
        (
            "traced",
            NodeRequest::Ping { sequence: 251 }.with_trace(trace(), Level::FIRST).expect("requests carry traces"),
        ),
        (
            "admit_batch",
            NodeRequest::AdmitBatch { tunnels: vec![TunnelId(1), tunnel], link, generation, grant: grant.clone() },
        ),
        ("lane_open", NodeRequest::LaneOpen { channel: ChannelToken(7) }),
        ("lease", NodeRequest::Lease { request: vec![1, 2] }),
    ];
    for (text, request) in requests {
        golden.check(&format!("session.node.request.{text}"), &request);
    }
    let token_out = ChannelToken(u64::MAX);
    let token_in = ChannelToken(1);
    let responses = [
        ("welcome", NodeResponse::Welcome { policy: Version(9) }),
        ("done", NodeResponse::Done),
        ("channel_opened", NodeResponse::ChannelOpened { token_out, token_in }),
        ("admitted", NodeResponse::Admitted { target: peer }),
        ("refused", NodeResponse::Refused(refusal())),
        ("revocations", NodeResponse::Revocations { signed: Some(Box::new(signed_revocations())) }),
        ("lane_admitted", NodeResponse::LaneAdmitted { tokens: [LaneToken(7), LaneToken(8)] }),
        ("lease", NodeResponse::Lease { response: vec![1, 2] }),
    ];
    for (text, response) in responses {
        golden.check(&format!("session.node.response.{text}"), &response);
    }
    golden.check_since(Level(2), "session.node.request.leases", &NodeRequest::Leases { requests: vec![vec![1, 2]] });
    golden.check_since(Level(2), "session.node.request.rare_ping", &NodeRequest::RarePing { seconds: 10 });
    let responses = vec![Ok(vec![1, 2]), Err("no".to_owned())];
    golden.check_since(Level(2), "session.node.response.leases", &NodeResponse::Leases { responses });
    let requests = [
        ("ping", RelayRequest::Ping { sequence: 251 }),
        ("channel_offer", RelayRequest::ChannelOffer { circuit, peer, token_out, token_in }),
        ("channel_closed", RelayRequest::ChannelClosed { circuit, peer, reason: "gone".to_owned() }),
        ("admission", RelayRequest::Admission { tunnel, link, generation, consumer: NodeId(3) }),
        ("drain", RelayRequest::Drain { version: Version(9), draining: true }),
        ("applied", RelayRequest::Applied { version: Version(9), revocations: Version(7) }),
        (
            "traced",
            RelayRequest::Ping { sequence: 251 }.with_trace(trace(), Level::FIRST).expect("requests carry traces"),
        ),
        (
            "admission_batch",
            RelayRequest::AdmissionBatch { tunnels: vec![TunnelId(1), tunnel], link, generation, consumer: NodeId(3) },
        ),
    ];
    for (text, request) in requests {
        golden.check(&format!("session.relay.request.{text}"), &request);
    }
    golden.check("session.relay.response.done", &RelayResponse::Done);
    golden.check("session.relay.response.refused", &RelayResponse::Refused(refusal()));
    golden.check_since(Level(2), "grant.certified", &SignedGrant { key_signature: vec![5, 6], ..grant.clone() });
    golden.check("flow.certified", &CertifiedFrame { key_signature: vec![5, 6], frame: vec![1, 2] });
    let open = OpenFrame { tunnel, link, generation, grant };
    golden.check("flow.open", &open);
    golden.check("flow.requests", &RequestsFrame { open: open.clone() });
    golden.check_since(Level(4), "flow.backend", &BackendFrame { open: open.clone(), backend: BackendId(9) });
    golden.check("flow.lane", &LaneFrame { flow: 9, relay: NodeId(300), token: LaneToken(7) });
    golden.check("flow.link_test", &LinkTestFrame { open, kind: LinkTestKind::Sink });
    golden.check("flow.circuit_close", &CircuitCloseFrame);
    golden.check_since(Level(3), "flow.trunk", &TrunkFrame);
    golden.check_since(Level(4), "flow.credit", &CreditFrame);
    golden.check("flow.detach", &DetachFrame);
    for (name, message) in [
        ("flow.detach.holding", DetachMessage::Holding { opened_below: 9 }),
        ("flow.detach.streams", DetachMessage::Streams(vec![4, 300])),
        ("flow.detach.marked", DetachMessage::Marked(vec![300])),
        ("flow.detach.stop", DetachMessage::Stop),
        ("flow.detach.complete", DetachMessage::Complete),
        ("flow.detach.leaving", DetachMessage::Leaving),
    ] {
        golden.check(name, &message);
    }
    golden.check("flow.attach", &AttachFrame { tunnel, position: Some(Position { sent: 5, received: 300 }) });
    let flow = FlowIdentity { link, generation, peer: NodeId(300), consumer: true, tunnel: Some(tunnel) };
    let stage = Stage::Delivering;
    golden.check(
        "flow.record",
        &FlowRecord { flow, stage, age_ms: 1, sent: 2, delivered: 3, received: 4, is_shut: true },
    );
}

/// Checks what level 2 added. Release announcements precede the level change, so they are also encoded at level 1.
fn level_2(golden: &mut Golden) {
    let level = Level(2);
    let init = Action::ClusterInit {
        cluster: name("harbour"),
        authority: vec![1],
        first: enrolment(),
        issuer: issuer(),
        level,
    };
    golden.check_since(level, "command.cluster_init.level", &command(init));
    golden.check_since(level, "command.level_raise", &command(Action::LevelRaise { level, last_node: NodeId(300) }));
    let change = LinkChange {
        add: [(NodeId(3), "localhost:1".to_owned())].into(),
        remove: [NodeId(4)].into(),
        target: Some(NodeId(5)),
        target_address: Some("db:1".to_owned()),
        spread: Some(3),
        reserved: Some(true),
    };
    golden.check_since(level, "command.link_set", &command(Action::LinkSet { link: LinkId(1), change }));
    let failure =
        TargetFailure { generation: Generation(2), connections: 20, seconds: 9, reason: "refused".to_owned() };
    let report = FleetReport { failing_targets: [(LinkId(1), failure)].into(), ..FleetReport::default() };
    golden.check_since(level, "report.failing_targets", &report);
    golden.check_since(level, "state.level", &ClusterState { level, ..ClusterState::default() });
    golden.check_since(level, "snapshot.content.level", &NodeSnapshot { level, ..NodeSnapshot::new(node_view()) });
    let report = FleetReport { unreadable: vec!["media".to_owned()], ..FleetReport::default() };
    golden.check_since(level, "report.unreadable", &report);
    let release = Release { version: "0.2.0".to_owned(), level };
    let report = FleetReport::default();
    let announced = [(NodeId(3), Announced { release: release.clone(), age_ms: 300 })].into();
    golden.check("control.request.releases", &ControlRequest::Releases);
    golden.check("control.response.releases", &ControlResponse::Releases(announced));
    let forward =
        ControlRequest::AnnouncedReportForward { from: NodeId(3), release: release.clone(), report: report.clone() };
    golden.check("control.request.announced_report_forward", &forward);
    golden.check("control.request.announced_report", &ControlRequest::AnnouncedReport { release, report });
}

fn updates(golden: &mut Golden) {
    let level = Level(2);
    let digest = ContentDigest([7; 32]);
    let mut encoder = DeltaEncoder::fine();
    let new = encoder.encode(&[1, 2]);
    let kept = encoder.encode(&[1, 2]);
    let release = Release { version: "0.2.0".to_owned(), level };
    let poll = SnapshotPoll { have: Version(9), content_hash: Some([6; 32]), digest: Some(digest), is_spare: true };
    let forwarded = ForwardedReport { from: NodeId(3), release: release.clone(), report: kept.clone() };
    for (name, request) in [
        ("snapshot_poll", ControlRequest::SnapshotPoll(poll)),
        ("report_update", ControlRequest::ReportUpdate { release, report: new }),
        ("reports_forward", ControlRequest::ReportsForward(vec![forwarded])),
        ("fleet_reports", ControlRequest::FleetReports),
    ] {
        golden.check_since(level, &format!("control.request.{name}"), &request);
    }
    let update = SnapshotUpdate { signed: signed_snapshot(), delta: Some(kept), digest, trace: None };
    golden.check_since(level, "control.response.snapshot_update", &ControlResponse::SnapshotUpdate(Box::new(update)));
    let reports = ControlResponse::FleetReports([(NodeId(3), FleetReport::default())].into());
    golden.check_since(level, "control.response.fleet_reports", &reports);
}

#[test]
fn message_encodings_are_stable() {
    let mut golden = Golden::new();
    commands(&mut golden);
    health(&mut golden);
    alerts(&mut golden);
    workloads(&mut golden);
    media_records(&mut golden);
    media_report(&mut golden);
    state(&mut golden);
    snapshots_and_grants(&mut golden);
    control(&mut golden);
    updates(&mut golden);
    joining(&mut golden);
    sessions_and_flows(&mut golden);
    level_2(&mut golden);
    recovery::check(&mut golden);
    certificates::check(&mut golden);
    rolling_updates::check(&mut golden);
    settings::check(&mut golden);
    data::check(&mut golden);
    backups::check(&mut golden);
    golden.end();
}

#[test]
fn rejects_truncated_messages() {
    let lines: Vec<_> =
        FILE.lines().filter(|line| line.starts_with("session.node.request.") && !line.contains('@')).collect();
    assert_eq!(lines.len(), 15);
    for line in lines {
        let (_, hex) = line.split_once(' ').expect("lines have a name and bytes");
        let byte = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).expect("valid hex");
        let bytes: Vec<u8> = (0..hex.len()).step_by(2).map(byte).collect();
        assert!(decode::<NodeRequest>(&bytes).is_ok(), "{line}");
        for length in 0..bytes.len() {
            assert!(decode::<NodeRequest>(&bytes[..length]).is_err(), "{line} truncated at {length}");
        }
    }
}
