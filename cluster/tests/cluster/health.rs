//! Tests health servers in the cluster state: every rejection with its code, the effect of a vote, and the nodes' view.

use std::collections::{BTreeMap, BTreeSet};

use postroad_cluster::{
    command::{Action, Command, Enrolment, IssuerRecord, Outcome, VerifierBytes},
    failure_domain::FailureDomain,
    health::{
        HealthAction,
        limits::{
            EVENTS_MAX, EVIDENCE_BYTES_MAX, PROBE_TEXT_BYTES_MAX, ROUTE_ENTRIES_MAX, ROUTES_PER_SERVER_MAX, SERVERS_MAX,
        },
        route::{RouteServer, routes},
        server::{
            HealthRecords, Judged, Mark, ProbeSpec, Protocol, ServerRecord, ServerSpec, VerdictEvent, VerdictRecord,
        },
    },
    id::{Name, NodeId, Role, TokenId, Version},
    invariant::check_state,
    limits::{ADDRESS_BYTES_MAX, AUDIT_LINES_FOUND_MAX},
    refusal::{Code, code},
    state::{ClusterState, THE_CLUSTER},
    vote::Verdict,
};
use postroad_core::{codec, level::Level, limits::MESSAGE_BYTES_MAX, time::WallTime};

const START: u64 = 3_600_000_000;

fn name(text: &str) -> Name {
    text.parse().unwrap()
}

/// A cluster with the control node 1 and the plain node 2.
struct Fleet {
    state: ClusterState,
    index: u64,
}

impl Fleet {
    fn new() -> Self {
        let enrolment = |text: &str, key: u8, advertised: Option<&str>| Enrolment {
            name: name(text),
            public: [key; 32],
            advertised: advertised.map(str::to_owned),
            domain: FailureDomain::default(),
        };
        let issuer =
            IssuerRecord { certificate: vec![1; 300], snapshot_key: [9; 32], snapshot_key_signature: vec![2; 64] };
        let first = enrolment("ams-1", 1, Some("192.0.2.1:9443"));
        let mut fleet = Self { state: ClusterState::default(), index: 0 };
        fleet.done(Action::ClusterInit {
            cluster: name("harbour"),
            authority: vec![1; 300],
            first,
            issuer,
            level: Level::NEWEST,
        });
        let token = TokenId(1);
        let verifier = VerifierBytes([1; 32]);
        fleet.done(Action::TokenCreate {
            token,
            verifier,
            roles: [Role::Node].into(),
            expires: WallTime(START + 1_000),
        });
        fleet.done(Action::Enrol { token, enrolment: enrolment("fra-1", 2, None) });
        fleet
    }

    fn apply(&mut self, action: impl Into<Action>) -> Outcome {
        self.index += 1;
        let at = WallTime(START + self.index);
        let before = self.state.clone();
        let command = Command { at, proposer: NodeId(1), expected: None, action: action.into() };
        let outcome = self.state.apply(self.index, command);
        if outcome.refusal().is_some() {
            assert_eq!(self.state, before, "a rejected action changed the records");
        }
        assert_eq!(check_state(&self.state), Ok(()));
        outcome
    }

    fn done(&mut self, action: impl Into<Action>) {
        let outcome = self.apply(action);
        assert!(outcome.refusal().is_none(), "{outcome:?}");
    }

    fn code(&mut self, action: impl Into<Action>) -> Code {
        let outcome = self.apply(action);
        outcome.refusal().unwrap_or_else(|| panic!("expected a rejection, got {outcome:?}")).code
    }

    fn health(&mut self, action: HealthAction) -> Outcome {
        self.apply(Action::Capability(action.into()))
    }

    fn judge(&mut self, server: &str, verdict: Option<Verdict>, marked: bool) -> Outcome {
        let changed = self.state.health.servers[&name(server)].changed;
        let verdict = verdict.map(|verdict| (verdict, vec![None]));
        let judged = Judged {
            changed,
            verdict,
            marked,
            unreached: false,
            bad_addresses: BTreeMap::new(),
            evidence: "3 of 4".to_owned(),
        };
        self.health(HealthAction::Judge { results: [(name(server), judged)].into() })
    }
}

fn server(address: &str) -> ServerSpec {
    ServerSpec { address: Some(address.to_owned()), routes: [name("web")].into(), ..ServerSpec::default() }
}

fn add(text: &str, spec: ServerSpec) -> Action {
    Action::Capability(HealthAction::Add { name: name(text), spec: Box::new(spec) }.into())
}

#[test]
fn rejects_servers_that_cannot_be_probed() {
    let good = || server("fra.example.com:443");
    let on = |node| ServerSpec { node: Some(NodeId(node)), ..good() };
    let probe =
        |protocol, path: Option<&str>| ProbeSpec { protocol, path: path.map(str::to_owned), ..ProbeSpec::default() };
    let alpn = |protocol| ProbeSpec { protocol, alpn: Some("doq".to_owned()), ..ProbeSpec::default() };
    let zone = FailureDomain { zone: Some(name("de")), ..FailureDomain::default() };
    let many = |count| (0..count).map(|at| name(&format!("r-{at}"))).collect();
    let mut fleet = Fleet::new();
    for (spec, expected) in [
        (ServerSpec { address: None, ..good() }, code::SERVER_INVALID),
        (server("fra.example.com"), code::ADDRESS_INVALID),
        (on(7), code::NODE_UNKNOWN),
        (ServerSpec { domain: zone.clone(), ..on(2) }, code::SERVER_INVALID),
        (ServerSpec { checker: true, ..good() }, code::SERVER_INVALID),
        (ServerSpec { local: Some("127.0.0.1:1".to_owned()), ..good() }, code::SERVER_INVALID),
        (ServerSpec { probe: probe(Protocol::Relay, None), ..good() }, code::SERVER_INVALID),
        (ServerSpec { probe: probe(Protocol::Tcp, Some("/")), ..good() }, code::SERVER_INVALID),
        (ServerSpec { probe: probe(Protocol::Http, Some("health")), ..good() }, code::SERVER_INVALID),
        (ServerSpec { probe: alpn(Protocol::Https), ..good() }, code::SERVER_INVALID),
        (ServerSpec { routes: many(ROUTES_PER_SERVER_MAX + 1), ..good() }, code::SERVER_INVALID),
    ] {
        assert_eq!(fleet.code(add("fra", spec.clone())), expected, "{spec:?}");
    }
    fleet.done(add("fra", ServerSpec { domain: zone, probe: alpn(Protocol::Quic), ..good() }));
    fleet.done(add("home", ServerSpec { address: None, routes: BTreeSet::new(), checker: true, ..on(2) }));
    assert_eq!(fleet.code(add("fra", server("other:443"))), code::NAME_TAKEN);
    let old = HealthAction::Set { name: name("fra"), spec: Box::new(server("other:443")), changed: Version(1) };
    assert_eq!(fleet.health(old).refusal().unwrap().code, code::SERVER_CHANGED);
    assert_eq!(fleet.code(Action::NodeRemove { node: NodeId(2) }), code::NODE_HAS_SERVERS);
    fleet.health(HealthAction::Remove { name: name("home") });
    fleet.done(Action::NodeRemove { node: NodeId(2) });
    assert_eq!(fleet.health(HealthAction::Remove { name: name("home") }).refusal().unwrap().code, code::SERVER_UNKNOWN);
}

#[test]
fn server_may_have_many_routes_up_to_the_cluster_wide_limit() {
    let sites = |count| ServerSpec { routes: (0..count).map(|at| name(&format!("r-{at}"))).collect(), ..server("a:1") };
    let mut fleet = Fleet::new();
    for number in 0..ROUTE_ENTRIES_MAX / 200 {
        fleet.done(add(&format!("web-{number}"), sites(200)));
    }
    let outcome = fleet.apply(add("more", sites(1)));
    assert_eq!(outcome.refusal().unwrap().code, code::TOO_MANY, "{outcome:?}");
    let changed = fleet.state.health.servers[&name("web-0")].changed;
    let set = |count| HealthAction::Set { name: name("web-0"), spec: Box::new(sites(count)), changed };
    assert_eq!(fleet.health(set(201)).refusal().unwrap().code, code::TOO_MANY);
    assert!(fleet.health(set(199)).refusal().is_none());
}

// MH-20, MH-21: unhealthy servers are removed from their routes, marked servers come last, and a route is never empty.
#[test]
fn route_serves_the_healthiest_available_servers() {
    let mut fleet = Fleet::new();
    for text in ["ams", "fra", "nyc"] {
        fleet.done(add(text, server(&format!("{text}:443"))));
    }
    let served = |fleet: &Fleet| -> Vec<(String, bool, Option<Verdict>)> {
        let servers = routes(&fleet.state.health).remove(&name("web")).unwrap().into_iter();
        servers.map(|RouteServer { name, marked, verdict, .. }| (name.to_string(), marked, verdict)).collect()
    };
    let good = |name: &str| (name.to_owned(), false, None);
    let new = |name: &str| (name.to_owned(), true, None);
    fleet.judge("fra", None, false);
    assert_eq!(served(&fleet), [good("fra"), new("ams"), new("nyc")], "the other servers have not been reached yet");
    fleet.judge("nyc", None, false);
    fleet.judge("ams", None, true);
    assert_eq!(served(&fleet), [good("fra"), good("nyc"), ("ams".to_owned(), true, None)]);
    fleet.judge("fra", Some(Verdict::Unreachable), false);
    assert_eq!(served(&fleet), [good("nyc"), ("ams".to_owned(), true, None)]);
    fleet.judge("ams", Some(Verdict::Unavailable), false);
    fleet.judge("nyc", Some(Verdict::Blocked), false);
    assert_eq!(served(&fleet), [("nyc".to_owned(), false, Some(Verdict::Blocked))]);

    // A new address means a different service, so earlier findings do not apply to it.
    let changed = fleet.state.health.servers[&name("fra")].changed;
    fleet.health(HealthAction::Set { name: name("fra"), spec: Box::new(server("fra-2:443")), changed });
    assert_eq!(served(&fleet), [new("fra")]);
    let late = Judged {
        changed,
        verdict: Some((Verdict::Unreachable, vec![])),
        marked: false,
        unreached: false,
        bad_addresses: BTreeMap::new(),
        evidence: String::new(),
    };
    fleet.health(HealthAction::Judge { results: [(name("fra"), late)].into() });
    assert_eq!(served(&fleet), [new("fra")], "a vote about the former address is outdated");
}

// Each change is an event with its evidence. A flapping server can only fill a limited share of the audit log.
#[test]
fn verdicts_are_logged_as_events_and_do_not_evict_operator_audit_entries() {
    let mut fleet = Fleet::new();
    fleet.done(add("fra", server("fra:443")));
    for round in 0..EVENTS_MAX {
        fleet.judge("fra", (round % 2 == 0).then_some(Verdict::Unreachable), false);
    }
    assert_eq!(fleet.state.health.events.len(), EVENTS_MAX);
    let version = fleet.state.version;
    fleet.judge("fra", None, false);
    assert_eq!(fleet.state.version, version, "a repeated verdict should change nothing");
    let by_vote = fleet.state.audit.iter().filter(|line| line.by == THE_CLUSTER).count();
    assert_eq!(by_vote, AUDIT_LINES_FOUND_MAX);
    assert!(fleet.state.audit.iter().any(|line| line.what.starts_with("server fra added")));
    assert!(fleet.state.health.servers[&name("fra")].hidden.len() <= 5);
}

#[test]
fn the_longest_records_fit_into_one_message() {
    let long = |number: usize| name(&format!("{number:0>63}"));
    let text = |bytes| Some("x".repeat(bytes));
    let at = WallTime(1 << 45);
    let record = |number| ServerRecord {
        spec: ServerSpec {
            node: Some(NodeId(4_000)),
            address: text(ADDRESS_BYTES_MAX),
            probe: ProbeSpec {
                protocol: Protocol::Https,
                name: text(PROBE_TEXT_BYTES_MAX),
                alpn: text(PROBE_TEXT_BYTES_MAX),
                path: text(PROBE_TEXT_BYTES_MAX),
                status: Some(599),
                text: text(PROBE_TEXT_BYTES_MAX),
            },
            local: text(ADDRESS_BYTES_MAX),
            domain: FailureDomain::default(),
            routes: (0..ROUTE_ENTRIES_MAX / SERVERS_MAX).map(|route| long(number * 10 + route)).collect(),
            checker: true,
        },
        made: at,
        changed: Version(1 << 42),
        verdict: Some(VerdictRecord {
            verdict: Verdict::Unreachable,
            accusers: (0..10).map(|zone| Some(long(zone))).collect(),
            since: at,
            evidence: "x".repeat(EVIDENCE_BYTES_MAX),
        }),
        mark: Some(Mark { since: at, evidence: String::new(), unreached: true, bad_addresses: BTreeMap::new() }),
        hidden: vec![at; 5],
    };
    let event = VerdictEvent {
        at,
        server: long(1),
        verdict: None,
        evidence: "x".repeat(EVIDENCE_BYTES_MAX),
        trace: Some(postroad_core::trace::TraceId::sampled(1)),
    };
    let servers: BTreeMap<_, _> = (0..SERVERS_MAX).map(|number| (long(number), record(number))).collect();
    let bytes =
        codec::encode(&HealthRecords { servers, events: vec![event; EVENTS_MAX], ..HealthRecords::default() }).len();
    // The largest state without servers is about 4 MiB.
    assert!(bytes < MESSAGE_BYTES_MAX / 2, "{bytes} bytes");
}
