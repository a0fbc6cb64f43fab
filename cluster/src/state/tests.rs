//! Tests of `apply`: each error code, and that a rejected command changes nothing.

use postroad_core::{codec, level::Level, limits::MESSAGE_BYTES_MAX};
use proptest::prelude::*;

use super::{snapshot::SnapshotSigner, *};
use crate::{
    balancer::{
        epochs::KnownEpoch,
        view::{BalancerRecord, BalancerSpec},
    },
    command::{Enrolment, LinkChange},
    invariant::check_state,
    limits::{
        AUDIT_LINES_MAX, AUDIT_LINES_OF_A_NODE_MAX, AUDIT_LINES_OF_NODES_MAX, CONTROLS_MAX, DRAIN_TIMEOUT,
        REVOCATION_RETENTION, REVOCATIONS_MAX, SPREAD_DEFAULT, SPREAD_MAX, TOKENS_OPEN_MAX, TOKENS_REMEMBERED_MAX,
    },
    refusal::Code,
    relays::{
        grant::{Grant, Right, SignedGrant},
        revocation::{Revocation, RevocationList, SignedRevocations},
    },
    workload::{
        WorkloadAction,
        record::{ProgramSpec, WorkloadSpec},
    },
};

mod certificates;
mod changes;
mod container_links;
mod links;
mod secrets;
mod voters;

const HOUR: u64 = 3_600_000;
const START: u64 = 1_000 * HOUR;
const FIRST: NodeId = NodeId(1);

fn name(text: &str) -> Name {
    text.parse().unwrap()
}

fn enrolment(text: &str, key: u8, advertised: Option<&str>) -> Enrolment {
    let advertised = advertised.map(str::to_owned);
    Enrolment { name: name(text), public: [key; 32], advertised, domain: FailureDomain::default() }
}

fn issuer(key: u8) -> IssuerRecord {
    IssuerRecord { certificate: vec![1; 300], snapshot_key: [key; 32], snapshot_key_signature: vec![2; 64] }
}

fn found() -> Action {
    let first = enrolment("ams-1", 1, Some("192.0.2.1:9443"));
    Action::ClusterInit {
        cluster: name("harbour"),
        authority: vec![1; 300],
        first,
        issuer: issuer(101),
        level: Level::NEWEST,
    }
}

fn create(token: u64, roles: &[Role]) -> Action {
    Action::TokenCreate {
        token: TokenId(token),
        verifier: VerifierBytes([token as u8; 32]),
        roles: roles.iter().copied().collect(),
        expires: WallTime(START + 24 * HOUR),
    }
}

fn enrol(token: u64, enrolment: Enrolment) -> Action {
    Action::Enrol { token: TokenId(token), enrolment }
}

fn spec(consumers: &[(u64, &str)], target: u64) -> LinkSpec {
    LinkSpec {
        consumers: consumers.iter().map(|(node, listen)| (NodeId(*node), (*listen).to_owned())).collect(),
        target: NodeId(target),
        target_address: "127.0.0.1:5432".to_owned(),
        spread: SPREAD_DEFAULT,
    }
}

fn link(text: &str, spec: LinkSpec) -> Action {
    Action::LinkAdd { name: name(text), link: spec }
}

/// A state to which the tests apply entries in sequence.
struct Fleet {
    state: ClusterState,
    index: u64,
    at: u64,
}

impl Fleet {
    /// Control node 1, relay 2, nodes 3 and 4, operator 5.
    fn new() -> Self {
        let mut fleet = Self { state: ClusterState::default(), index: 0, at: START };
        fleet.done(found());
        let joins: [(&str, Role, Option<&str>); 4] = [
            ("fra-1", Role::Relay, Some("192.0.2.2:9443")),
            ("web-1", Role::Node, None),
            ("db-1", Role::Node, None),
            ("ann", Role::Operator, None),
        ];
        for (number, (text, role, advertised)) in joins.into_iter().enumerate() {
            let number = number as u8 + 2;
            fleet.done(create(u64::from(number), &[role]));
            fleet.done(enrol(u64::from(number), enrolment(text, number, advertised)));
        }
        fleet
    }

    fn apply(&mut self, proposer: NodeId, action: Action) -> Outcome {
        self.index += 1;
        let command = Command { at: WallTime(self.at), proposer, expected: None, action };
        let before = self.state.clone();
        let outcome = self.state.apply(self.index, command);
        if outcome.refusal().is_some() {
            assert_eq!(self.state, before, "a rejected command changed the state");
        }
        check_state(&self.state).unwrap();
        outcome
    }

    /// Applies without the checks, for thousands of entries.
    fn quick(&mut self, action: Action) {
        self.index += 1;
        let outcome =
            self.state.apply(self.index, Command { at: WallTime(self.at), proposer: FIRST, expected: None, action });
        assert_eq!(outcome.refusal(), None);
    }

    fn done(&mut self, action: Action) -> Outcome {
        let outcome = self.apply(FIRST, action);
        assert_eq!(outcome.refusal(), None);
        outcome
    }

    fn code(&mut self, action: Action) -> Code {
        self.apply(FIRST, action).refusal().expect("the action should be rejected").code
    }
}

#[test]
fn a_new_cluster_has_its_first_control_node() {
    let fleet = Fleet::new();
    let first = &fleet.state.nodes[&FIRST];
    // Its host runs a local relay.
    assert_eq!(first.roles, BTreeSet::from([Role::Control, Role::Relay, Role::Node]));
    // Pending until its address was reached.
    assert!(!first.ready);
    assert_eq!(fleet.state.nodes[&NodeId(2)].roles, BTreeSet::from([Role::Relay, Role::Node]));
    assert_eq!(fleet.state.grants_issued, WallTime(START));
    assert_eq!(fleet.state.version, Version(9));
}

#[test]
fn a_cluster_is_created_before_anything_else_and_only_once() {
    let mut fleet = Fleet { state: ClusterState::default(), index: 0, at: START };
    assert_eq!(fleet.code(Action::PolicyLeaseRenew), code::NOT_FOUNDED);
    let mut fleet = Fleet::new();
    assert_eq!(fleet.code(found()), code::ALREADY_FOUNDED);
}

#[test]
fn rejects_old_entries_and_version_mismatches() {
    let mut fleet = Fleet::new();
    let version = fleet.state.version;
    let renew = |expected| Command { at: WallTime(START), proposer: FIRST, expected, action: Action::PolicyLeaseRenew };
    let refused = |outcome: Outcome| outcome.refusal().map(|refusal| refusal.code);
    assert_eq!(refused(fleet.state.apply(version.0, renew(None))), Some(code::ENTRY_OLD));
    let other = Some(Version(version.0 - 1));
    assert_eq!(refused(fleet.state.apply(50, renew(other))), Some(code::VERSION_CHANGED));
    assert_eq!(fleet.state.apply(50, renew(Some(version))), Outcome::Done { version: Version(50) });
}

#[test]
fn time_never_goes_back() {
    let mut fleet = Fleet::new();
    fleet.at = START + HOUR;
    fleet.done(Action::PolicyLeaseRenew);
    fleet.at = START;
    fleet.done(Action::PolicyLeaseRenew);
    assert_eq!(fleet.state.time, WallTime(START + HOUR));
}

#[test]
fn non_control_nodes_can_change_only_themselves() {
    let mut fleet = Fleet::new();
    let describe = |node| Action::NodeUpdate {
        node: NodeId(node),
        advertised: None,
        domain: FailureDomain { zone: Some(name("eu")), ..FailureDomain::default() },
    };
    let mut code = |by, action| fleet.apply(NodeId(by), action).refusal().map(|refusal| refusal.code);
    assert_eq!(code(3, describe(3)), None);
    assert_eq!(code(3, describe(4)), Some(code::NOT_ALLOWED));
    assert_eq!(code(2, create(9, &[Role::Node])), Some(code::NOT_ALLOWED));
    assert_eq!(code(5, create(9, &[Role::Node])), None);
    assert_eq!(code(77, Action::PolicyLeaseRenew), Some(code::NOT_ALLOWED));
    // A node may leave, and may change nothing afterwards.
    assert_eq!(code(3, Action::NodeRemove { node: NodeId(3) }), None);
    assert_eq!(code(3, describe(3)), Some(code::NOT_ALLOWED));
}

// A second host presents a token that is already used.
#[test]
fn token_admits_exactly_one_node() {
    let mut fleet = Fleet::new();
    fleet.done(create(9, &[Role::Node]));
    let joined = fleet.done(enrol(9, enrolment("web-2", 9, None)));
    assert_eq!(joined, Outcome::Enrolled { node: NodeId(6), roles: BTreeSet::from([Role::Node]) });
    let before = fleet.state.clone();
    // Repeating the same token, key and name returns the same response and changes nothing.
    assert_eq!(fleet.done(enrol(9, enrolment("web-2", 9, None))), joined);
    assert_eq!(fleet.state, before);
    assert_eq!(fleet.code(enrol(9, enrolment("web-3", 9, None))), code::TOKEN_USED);
    fleet.at += 180_000;
    let refused = fleet.apply(FIRST, enrol(9, enrolment("web-2", 10, None)));
    let refusal = refused.refusal().unwrap();
    assert_eq!(refusal.code, code::TOKEN_USED);
    assert_eq!(refusal.message, "this token was used 3 min ago by host web-2");
    assert_eq!(refusal.hint, "Create a new token: postroad token create --role node");
    assert_eq!(fleet.code(Action::TokenRevoke { token: TokenId(9) }), code::TOKEN_USED);
    // A removed node cannot rejoin with its old token.
    fleet.done(Action::NodeRemove { node: NodeId(6) });
    assert_eq!(fleet.code(enrol(9, enrolment("web-2", 9, None))), code::TOKEN_USED);
}

#[test]
fn token_bound_to_a_name_rejects_other_names() {
    let mut fleet = Fleet::new();
    let create_for = |token: u64, text: &str| Action::TokenCreateFor {
        token: TokenId(token),
        verifier: VerifierBytes([token as u8; 32]),
        roles: BTreeSet::from([Role::Node]),
        expires: WallTime(START + 24 * HOUR),
        name: name(text),
    };
    fleet.done(create_for(9, "web-2"));
    let refused = fleet.apply(FIRST, enrol(9, enrolment("web-3", 9, None)));
    let refusal = refused.refusal().unwrap();
    assert_eq!((refusal.code, refusal.message.contains("created for web-2")), (code::TOKEN_OTHER_NAME, true));
    assert!(refusal.hint.ends_with("postroad token create --role node --name web-3"), "{refusal}");
    fleet.done(enrol(9, enrolment("web-2", 9, None)));
    fleet.done(enrol(9, enrolment("web-2", 9, None)));
    assert_eq!(fleet.code(create_for(10, "web-2")), code::NAME_TAKEN, "a token for a taken name would be unusable");
}

#[test]
fn tokens_end() {
    let mut fleet = Fleet::new();
    assert_eq!(fleet.code(enrol(9, enrolment("web-2", 9, None))), code::TOKEN_UNKNOWN);
    fleet.done(create(9, &[Role::Node]));
    // To the millisecond.
    fleet.at = START + 24 * HOUR;
    assert_eq!(fleet.code(enrol(9, enrolment("web-2", 9, None))), code::TOKEN_EXPIRED);
    fleet.at -= 1;
    fleet.done(enrol(9, enrolment("web-2", 9, None)));
    fleet.done(create(10, &[Role::Node]));
    fleet.done(Action::TokenRevoke { token: TokenId(10) });
    fleet.done(Action::TokenRevoke { token: TokenId(10) });
    assert_eq!(fleet.code(enrol(10, enrolment("web-3", 10, None))), code::TOKEN_REVOKED);
    assert_eq!(fleet.code(Action::TokenRevoke { token: TokenId(11) }), code::TOKEN_UNKNOWN);
}

#[test]
fn validates_token_lifetime_roles_and_id() {
    let mut fleet = Fleet::new();
    let token = |expires, roles: &[Role]| Action::TokenCreate {
        token: TokenId(9),
        verifier: VerifierBytes([9; 32]),
        roles: roles.iter().copied().collect(),
        expires: WallTime(expires),
    };
    assert_eq!(fleet.code(token(START, &[Role::Node])), code::TOKEN_LIFETIME);
    assert_eq!(fleet.code(token(START + 7 * 24 * HOUR + 1, &[Role::Node])), code::TOKEN_LIFETIME);
    assert_eq!(fleet.code(token(START + HOUR, &[])), code::ROLES_INVALID);
    assert_eq!(fleet.code(token(START + HOUR, &[Role::Node, Role::Operator])), code::ROLES_INVALID);
    fleet.done(token(START + 7 * 24 * HOUR, &[Role::Node]));
    assert_eq!(fleet.code(token(START + HOUR, &[Role::Node])), code::TOKEN_EXISTS);
}

#[test]
fn open_tokens_are_limited_and_closed_tokens_are_pruned() {
    let mut fleet = Fleet::new();
    for token in 0..TOKENS_OPEN_MAX as u64 {
        fleet.quick(create(1_000 + token, &[Role::Node]));
    }
    assert_eq!(fleet.code(create(10, &[Role::Node])), code::TOO_MANY);
    for token in 0..TOKENS_OPEN_MAX as u64 {
        fleet.quick(Action::TokenRevoke { token: TokenId(1_000 + token) });
    }
    for token in 0..TOKENS_OPEN_MAX as u64 {
        fleet.quick(create(9_000 + token, &[Role::Node]));
    }
    check_state(&fleet.state).unwrap();
    assert_eq!(fleet.state.tokens.len(), TOKENS_REMEMBERED_MAX);
    assert!(fleet.state.tokens.values().filter(|token| token.is_open(fleet.state.time)).count() <= TOKENS_OPEN_MAX);
}

// RP-8
#[test]
fn joining_node_needs_a_unique_name_key_and_address() {
    let mut fleet = Fleet::new();
    fleet.done(create(9, &[Role::Relay]));
    let mut code = |text, key, advertised| fleet.code(enrol(9, enrolment(text, key, advertised)));
    assert_eq!(code("web-1", 9, Some("192.0.2.9:9443")), code::NAME_TAKEN);
    assert_eq!(code("fra-2", 3, Some("192.0.2.9:9443")), code::KEY_TAKEN);
    assert_eq!(code("fra-2", 9, None), code::ADDRESS_MISSING);
    assert_eq!(code("fra-2", 9, Some("192.0.2.9")), code::ADDRESS_INVALID);
    assert_eq!(code("fra-2", 9, Some("192.0.2.2:9443")), code::ADDRESS_TAKEN);
    // The error names the first relay and the possible fixes.
    assert_eq!(code("fra-2", 9, Some("192.0.2.2:9444")), code::RELAY_EXISTS);
    let refused = fleet.apply(FIRST, enrol(9, enrolment("fra-2", 9, Some("192.0.2.2:9444"))));
    let refusal = refused.refusal().unwrap();
    assert!(refusal.message.contains("fra-1") && refusal.hint.contains("postroad node remove fra-1"), "{refusal}");
    assert!(refusal.hint.contains("postroad relay re-enroll fra-1"), "{refusal}");
    fleet.done(enrol(9, enrolment("fra-2", 9, Some("192.0.2.9:9443"))));
}

// The hosts that the operator configured take precedence over addresses.
#[test]
fn hosts_that_share_an_ip_address_are_distinguished_by_name() {
    let mut fleet = Fleet::new();
    let at = |host: &str| FailureDomain { host: Some(name(host)), ..FailureDomain::default() };
    let describe = |node, address: &str, host| Action::NodeUpdate {
        node: NodeId(node),
        advertised: Some(address.to_owned()),
        domain: at(host),
    };
    fleet.done(describe(2, "192.0.2.2:9443", "h2"));
    fleet.done(create(9, &[Role::Relay]));
    let newcomer = |address, host| enrol(9, Enrolment { domain: at(host), ..enrolment("fra-2", 9, Some(address)) });
    assert_eq!(fleet.code(newcomer("192.0.2.9:9443", "h2")), code::RELAY_EXISTS);
    fleet.done(newcomer("192.0.2.2:9444", "h9"));
    assert_eq!(fleet.code(describe(6, "192.0.2.2:9444", "h2")), code::RELAY_EXISTS);
}

#[test]
fn changing_a_relay_address_makes_the_relay_pending_again() {
    let mut fleet = Fleet::new();
    let verified = |ready| Action::RelayVerified { relay: NodeId(2), ready, reason: "2 of 2 nodes".to_owned() };
    fleet.done(verified(true));
    assert!(fleet.state.nodes[&NodeId(2)].ready);
    let version = fleet.state.version;
    assert_eq!(fleet.done(verified(true)), Outcome::Done { version });
    let describe = |advertised: Option<&str>| Action::NodeUpdate {
        node: NodeId(2),
        advertised: advertised.map(str::to_owned),
        domain: FailureDomain::default(),
    };
    assert_eq!(fleet.code(describe(None)), code::ADDRESS_MISSING);
    fleet.done(describe(Some("relay.example.org:9443")));
    assert!(!fleet.state.nodes[&NodeId(2)].ready);
    assert_eq!(
        fleet.code(Action::RelayVerified { relay: NodeId(3), ready: true, reason: String::new() }),
        code::ROLE_MISSING
    );
    let long = "x".repeat(201);
    assert_eq!(fleet.code(Action::RelayVerified { relay: NodeId(2), ready: true, reason: long }), code::TEXT_INVALID);
    fleet.done(Action::RelayDrain { relay: NodeId(2), draining: true });
    let drain = fleet.state.nodes[&NodeId(2)].drain.unwrap();
    assert_eq!((drain.version, drain.ends.since(drain.since)), (fleet.state.version, DRAIN_TIMEOUT));
    assert_eq!(fleet.state.policy(NodeId(2)).drain, Some(drain), "the relay itself is notified");
    assert_eq!(fleet.state.policy(FIRST).drain, None);
    fleet.done(Action::RelayDrain { relay: NodeId(2), draining: true });
    assert_eq!(fleet.state.nodes[&NodeId(2)].drain, Some(drain), "repeating the action should change nothing");
    fleet.done(Action::RelayDisconnect { relay: NodeId(2) });
    assert!(fleet.state.nodes[&NodeId(2)].drain.is_some_and(|forced| forced.ends <= fleet.state.time));
    let cut = |flows| Action::AuditDrainEnded { relay: NodeId(2), began: drain.version, circuits: 2, flows };
    let lines = fleet.state.audit.len();
    for flows in [4, 9, 0] {
        fleet.done(cut(flows));
        assert_eq!(fleet.state.audit.len(), lines + 1, "disconnected flows should be audited once");
    }
    assert_eq!(fleet.state.nodes[&NodeId(2)].drain.map(|drain| drain.audited), Some(true));
    let expected_line =
        "relay fra-1 was drained and its time has run out: it cuts 4 flows on 2 circuits that could not move";
    assert_eq!(fleet.state.audit.last().unwrap().what, expected_line);
    fleet.done(Action::RelayDrain { relay: NodeId(2), draining: false });
    assert_eq!(fleet.state.nodes[&NodeId(2)].drain, None);
    assert_eq!(fleet.code(Action::RelayDisconnect { relay: NodeId(2) }), code::RELAY_NOT_DRAINING);
    assert_eq!(fleet.code(Action::RelayDisconnect { relay: NodeId(4) }), code::ROLE_MISSING);
    assert_eq!(fleet.code(Action::RelayDrain { relay: NodeId(4), draining: true }), code::ROLE_MISSING);
}

// The end of each drain is recorded once, with an audit line unless it is known that nothing was dropped.
#[test]
fn drain_completion_is_recorded_once() {
    let mut fleet = Fleet::new();
    let relay = NodeId(2);
    for (flows, line) in [(Some(0), None), (Some(1), Some("it cuts 1 flow on 1 circuit")), (None, Some("was not seen"))]
    {
        fleet.done(Action::RelayDrain { relay, draining: true });
        let began = fleet.state.version;
        let expected_line = || match flows {
            Some(flows) => Action::AuditDrainEnded { relay, began, circuits: 1, flows },
            None => Action::AuditDrainUnreported { relay, began },
        };
        fleet.done(expected_line());
        assert!(
            fleet.state.nodes[&relay].drain.is_some_and(|drain| !drain.audited),
            "the drain deadline has not passed"
        );
        fleet.done(Action::RelayDisconnect { relay });
        fleet.done(Action::AuditDrainUnreported { relay, began: Version(1) });
        let lines = fleet.state.audit.len();
        for _ in 0..2 {
            fleet.done(expected_line());
            assert!(fleet.state.nodes[&relay].drain.is_some_and(|drain| drain.audited));
            assert_eq!(fleet.state.audit.len(), lines + usize::from(line.is_some()));
        }
        assert!(line.is_none_or(|line| fleet.state.audit.last().unwrap().what.contains(line)), "{flows:?}");
        fleet.done(Action::RelayDrain { relay, draining: false });
    }
}

#[test]
fn links_connect_existing_nodes() {
    let mut fleet = Fleet::new();
    let mut code = |spec| fleet.code(link("db", spec));
    let listen = "127.0.0.1:5432";
    assert_eq!(code(spec(&[], 4)), code::LINK_INVALID);
    assert_eq!(code(spec(&[(4, listen)], 4)), code::LINK_INVALID);
    assert_eq!(code(spec(&[(3, listen)], 77)), code::NODE_UNKNOWN);
    assert_eq!(code(spec(&[(77, listen)], 4)), code::NODE_UNKNOWN);
    assert_eq!(code(spec(&[(5, listen)], 4)), code::ROLE_MISSING);
    assert_eq!(code(spec(&[(3, listen)], 5)), code::ROLE_MISSING);
    assert_eq!(code(spec(&[(3, "web.example:5432")], 4)), code::ADDRESS_INVALID);
    let nowhere = LinkSpec { target_address: "nowhere".to_owned(), ..spec(&[(3, listen)], 4) };
    assert_eq!(code(nowhere), code::ADDRESS_INVALID);
    let added = fleet.done(link("db", spec(&[(3, listen)], 4)));
    assert_eq!(added, Outcome::LinkAdded { link: LinkId(1), generation: Generation(1) });
    assert_eq!(fleet.done(link("db", spec(&[(3, listen)], 4))), added);
    assert_eq!(fleet.code(link("db", spec(&[(3, "127.0.0.1:1")], 4))), code::NAME_TAKEN);
    assert_eq!(fleet.code(link("db-2", spec(&[(3, "0.0.0.0:5432")], 4))), code::LISTEN_TAKEN);
    fleet.done(link("db-2", spec(&[(1, listen)], 4)));
}

#[test]
fn removal_reports_last_control_node_error_before_link_errors() {
    let mut fleet = Fleet::new();
    fleet.done(link("db", spec(&[(FIRST.0, "127.0.0.1:5432")], 4)));
    assert_eq!(fleet.code(Action::NodeRemove { node: FIRST }), code::LAST_CONTROL);
}

#[test]
fn rejects_removing_a_node_that_has_links() {
    let mut fleet = Fleet::new();
    fleet.done(link("db", spec(&[(3, "127.0.0.1:5432")], 4)));
    for (node, advice) in [(3, "postroad link remove db"), (4, "postroad link set db --to NODE")] {
        let refused = fleet.apply(FIRST, Action::NodeRemove { node: NodeId(node) });
        let refusal = refused.refusal().unwrap();
        assert_eq!(refusal.code, code::NODE_HAS_LINKS);
        assert!(refusal.message.contains("db") && refusal.hint.contains(advice));
    }
    let remove = Action::LinkRemove { link: LinkId(1) };
    fleet.done(remove.clone());
    assert_eq!(fleet.code(remove), code::LINK_UNKNOWN);
    fleet.done(Action::NodeRemove { node: NodeId(3) });
    assert!(fleet.state.revoked_nodes.contains(&NodeId(3)));
    assert_eq!(fleet.code(Action::NodeRemove { node: NodeId(3) }), code::NODE_UNKNOWN);
    // IDs are never reused.
    fleet.done(create(9, &[Role::Node]));
    let joined = fleet.done(enrol(9, enrolment("web-1", 3, None)));
    assert!(matches!(joined, Outcome::Enrolled { node: NodeId(6), .. }));
    fleet.done(link("db", spec(&[(6, "127.0.0.1:5432")], 4)));
    assert!(fleet.state.links.contains_key(&LinkId(2)));
}

fn balanced(databases: &[(&str, &str)], on: &[u64]) -> BalancerSpec {
    let databases = databases.iter().map(|(id, address)| ((*id).to_owned(), (*address).to_owned()));
    BalancerSpec { databases: databases.collect(), on: on.iter().map(|node| NodeId(*node)).collect() }
}

fn balancer_add(text: &str, spec: BalancerSpec) -> Action {
    Action::BalancerAdd { name: name(text), spec }
}

// The replicated state of a database balancer, and each error code.
#[test]
fn balancers_route_to_databases_and_run_on_existing_nodes() {
    let mut fleet = Fleet::new();
    let good = || balanced(&[("db-1", "10.0.0.1:5432"), ("db-2", "10.0.0.2:5432")], &[3]);
    let many = |count: usize| BalancerSpec {
        databases: (0..count).map(|at| (format!("db-{at}"), format!("10.0.{}.{}:1", at / 250, at % 250))).collect(),
        ..good()
    };
    let table = [
        (balanced(&[], &[3]), code::BALANCER_INVALID),
        (balanced(&[("db-1", "10.0.0.1:5432")], &[]), code::BALANCER_INVALID),
        (balanced(&[("a/b", "10.0.0.1:5432")], &[3]), code::BALANCER_INVALID),
        (balanced(&[("a", "Db.example:1"), ("b", "db.example:1")], &[3]), code::BALANCER_INVALID),
        (balanced(&[("db-1", "10.0.0.1")], &[3]), code::ADDRESS_INVALID),
        (balanced(&[("db-1", "10.0.0.1:5432")], &[5]), code::ROLE_MISSING),
        (balanced(&[("db-1", "10.0.0.1:5432")], &[77]), code::NODE_UNKNOWN),
        (many(65), code::TOO_MANY),
    ];
    for (spec, expected) in table {
        assert_eq!(fleet.code(balancer_add("orders", spec.clone())), expected, "{spec:?}");
    }
    fleet.done(balancer_add("orders", good()));
    let first = fleet.state.balancers[&name("orders")].changed;
    fleet.done(balancer_add("orders", good()));
    assert_eq!(fleet.state.balancers[&name("orders")].changed, first, "repeating the action should change nothing");
    assert_eq!(fleet.code(balancer_add("orders", many(3))), code::NAME_TAKEN);
    let set = |spec, changed| Action::BalancerSet { name: name("orders"), spec, changed };
    fleet.done(set(many(3), first));
    assert_eq!(fleet.code(set(good(), first)), code::BALANCER_CHANGED, "a stale write must be rejected");
    fleet.done(set(many(3), first));
    let refused = fleet.apply(FIRST, Action::NodeRemove { node: NodeId(3) });
    assert_eq!(refused.refusal().map(|refusal| refusal.code), Some(code::NODE_HAS_BALANCERS));
    // Only the nodes that run it see it.
    let sees = |fleet: &Fleet, node| {
        let content = fleet.state.snapshot_for(NodeId(node), &mut unsigned(&mut Vec::new())).unwrap();
        content.balancers.values().map(|view| view.databases.len()).sum::<usize>()
    };
    assert_eq!([sees(&fleet, 3), sees(&fleet, 4), sees(&fleet, 1)], [3, 0, 0]);
    fleet.done(Action::BalancerRemove { name: name("orders") });
    assert_eq!(fleet.code(Action::BalancerRemove { name: name("orders") }), code::BALANCER_UNKNOWN);
    assert_eq!(fleet.code(set(good(), first)), code::BALANCER_UNKNOWN);
    assert_eq!(sees(&fleet, 3), 0);
    fleet.done(Action::NodeRemove { node: NodeId(3) });
    assert_eq!(fleet.apply(NodeId(4), balancer_add("x", good())).refusal().unwrap().code, code::NOT_ALLOWED);
}

#[test]
fn only_nodes_that_run_a_balancer_can_raise_its_database_epochs() {
    let mut fleet = Fleet::new();
    fleet.done(balancer_add("orders", balanced(&[("a", "a:1")], &[3])));
    let raise = |listed: &str, epoch| {
        let known = KnownEpoch { listed: listed.to_owned(), cluster: Some("7".to_owned()), epoch };
        let epochs = KnownEpochs::from([("a".to_owned(), known)]);
        Action::DatabaseEpochs { balancer: name("orders"), epochs }
    };
    let known = |fleet: &Fleet| fleet.state.database_epochs.get(&name("orders"))?.get("a").map(|known| known.epoch);
    assert_eq!(fleet.apply(NodeId(4), raise("a:1", 9)).refusal().unwrap().code, code::NOT_ALLOWED);
    for (listed, epoch, expected) in [("a:2", 9, None), ("a:1", 2, Some(2)), ("a:1", 1, Some(2)), ("a:1", 3, Some(3))] {
        assert!(fleet.apply(NodeId(3), raise(listed, epoch)).refusal().is_none());
        assert_eq!(known(&fleet), expected, "{listed} {epoch}");
    }
    fleet.done(Action::BalancerRemove { name: name("orders") });
    assert_eq!(fleet.state.database_epochs.len(), 0);
}

#[test]
fn balancers_are_bounded() {
    use crate::balancer::limits::{BALANCER_DATABASES_MAX, BALANCERS_MAX, BALANCERS_PER_NODE_MAX};
    let mut fleet = Fleet::new();
    for number in 0..BALANCERS_PER_NODE_MAX {
        fleet.done(balancer_add(&format!("of-{number}"), balanced(&[("a", "a:1")], &[3])));
    }
    assert_eq!(fleet.code(balancer_add("one-more", balanced(&[("a", "a:1")], &[3, 4]))), code::TOO_MANY);
    let wide = |number: usize| balanced(&[("a", &format!("a-{number}:1"))], &[4]);
    let mut state = fleet.state.clone();
    let record_with = |spec: BalancerSpec| BalancerRecord { spec, made: WallTime(1), changed: Version(1) };
    state.balancers = (0..BALANCERS_MAX).map(|at| (name(&format!("b-{at}")), record_with(wide(at)))).collect();
    fleet.state = state;
    assert_eq!(fleet.code(balancer_add("one-more", balanced(&[("a", "a:1")], &[3]))), code::TOO_MANY);
    let databases = |count: usize| (0..count).map(|at| (format!("d-{at}"), format!("d-{at}:1"))).collect();
    let full = |count| record_with(BalancerSpec { databases: databases(count), on: BTreeSet::from([NodeId(4)]) });
    fleet.state.balancers = (0..BALANCER_DATABASES_MAX / 64).map(|at| (name(&format!("b-{at}")), full(64))).collect();
    assert_eq!(fleet.code(balancer_add("one-more", balanced(&[("a", "a:1")], &[3]))), code::TOO_MANY);
}

#[test]
fn a_retargeted_link_has_a_new_generation() {
    let mut fleet = Fleet::new();
    fleet.done(link("db", spec(&[(3, "127.0.0.1:5432")], 4)));
    let retarget = |text: &str| Action::LinkRetarget { link: LinkId(1), target_address: text.to_owned() };
    fleet.done(retarget("db.local:5433"));
    assert_eq!(fleet.state.links[&LinkId(1)].generation, Generation(2));
    fleet.done(retarget("db.local:5433"));
    assert_eq!(fleet.state.links[&LinkId(1)].generation, Generation(2));
    assert_eq!(fleet.code(retarget("db.local")), code::ADDRESS_INVALID);
    let other = Action::LinkRetarget { link: LinkId(7), target_address: "db.local:1".to_owned() };
    assert_eq!(fleet.code(other), code::LINK_UNKNOWN);
}

// The spread ranges from 1 to 8. Changing it does not affect the route or the grants.
#[test]
fn link_spread_must_be_within_bounds() {
    let mut fleet = Fleet::new();
    let add = |name: &str, spread| link(name, LinkSpec { spread, ..spec(&[(3, "127.0.0.1:5432")], 4) });
    for spread in [0, 9, 255] {
        assert_eq!(fleet.code(add("db", spread)), code::SETTING_OUT_OF_BOUNDS);
    }
    fleet.done(add("db", 1));
    let set = |link, spread| Action::LinkSpread { link: LinkId(link), spread };
    let before = fleet.state.links[&LinkId(1)].clone();
    for spread in [0, 9] {
        assert_eq!(fleet.code(set(1, spread)), code::SETTING_OUT_OF_BOUNDS);
    }
    assert_eq!(fleet.code(set(7, 3)), code::LINK_UNKNOWN);
    fleet.done(set(1, 8));
    let spec = LinkSpec { spread: 8, ..before.spec.clone() };
    assert_eq!(fleet.state.links[&LinkId(1)], LinkRecord { spec, ..before });
    assert_eq!(fleet.state.audit.last().unwrap().what, "new connections of link db are spread over 8 relays");
    let version = fleet.state.version;
    assert_eq!(fleet.done(set(1, 8)), Outcome::Done { version }, "repeating the action should change nothing");
    for node in [3, 4] {
        let view =
            fleet.state.snapshot_for(NodeId(node), &mut unsigned(&mut Vec::new())).unwrap().links[&LinkId(1)].clone();
        assert_eq!((view.spread, view.generation), (8, Generation(1)), "both ends are notified");
    }
}

// Retargeting a link revokes its older routes, and deleting it revokes all routes. Nodes receive signed revocations,
// which are pruned once no valid grant can remain.
#[test]
fn revocations_are_cumulative() {
    let mut fleet = Fleet::new();
    fleet.done(link("db", spec(&[(3, "127.0.0.1:5432")], 4)));
    fleet.done(link("other", spec(&[(1, "127.0.0.1:80")], 2)));
    assert_eq!(fleet.state.revocations_to_sign(), None);
    fleet.done(Action::LinkRetarget { link: LinkId(1), target_address: "db.local:1".to_owned() });
    let retargeted = fleet.state.version;
    assert!(fleet.state.revocations.is_revoked(LinkId(1), Generation(1)));
    assert!(!fleet.state.revocations.is_revoked(LinkId(1), Generation(2)), "the new grant works");
    fleet.done(Action::LinkRemove { link: LinkId(2) });
    assert!(fleet.state.revocations.is_revoked(LinkId(2), Generation(99)));
    assert_eq!(fleet.state.revocations.version, fleet.state.version);
    assert_eq!(fleet.state.revocations.routes[&LinkId(1)].version, retargeted);
    let content = fleet.state.snapshot_for(NodeId(3), &mut unsigned(&mut Vec::new())).unwrap();
    let list: RevocationList = codec::decode(&content.revocations.unwrap().list).unwrap();
    assert_eq!(Some(list), fleet.state.revocations_to_sign());
    fleet.at += REVOCATION_RETENTION.as_millis() as u64 + 1;
    fleet.done(Action::PolicyLeaseRenew);
    assert_eq!(fleet.state.revocations_to_sign(), None);
    assert_eq!(fleet.state.revocations.version, Version(fleet.index - 1), "the version must never decrease");
}

#[test]
fn time_goes_back_only_on_request() {
    let mut fleet = Fleet::new();
    let before = fleet.state.time;
    fleet.at += 400 * 24 * 3_600_000;
    fleet.done(Action::PolicyLeaseRenew);
    fleet.at = before.0 + 1;
    fleet.done(Action::PolicyLeaseRenew);
    assert_eq!(fleet.state.time, before.after(Duration::from_hours(400 * 24)));
    fleet.done(Action::TimeReset);
    assert_eq!((fleet.state.time.0, fleet.state.grants_issued.0), (before.0 + 1, before.0 + 1));
    assert!(fleet.state.audit.last().unwrap().what.contains("set back"));
    let version = fleet.state.version;
    fleet.at += 1;
    fleet.done(Action::TimeReset);
    assert_eq!(fleet.state.version, version, "the time needed no reset");
}

#[test]
fn rejects_removing_the_last_issuer() {
    let mut fleet = Fleet::new();
    assert_eq!(fleet.code(Action::IssuerRemove { node: FIRST }), code::LAST_CONTROL);
    assert_eq!(fleet.code(Action::NodeRemove { node: FIRST }), code::LAST_CONTROL);
    let certify = |node, key| Action::IssuerAdd { node: NodeId(node), issuer: issuer(key) };
    assert_eq!(fleet.code(certify(2, 102)), code::ROLE_MISSING);
    fleet.done(create(9, &[Role::Control]));
    fleet.done(enrol(9, enrolment("ams-2", 9, Some("192.0.2.6:9443"))));
    assert_eq!(fleet.code(certify(6, 101)), code::KEY_TAKEN);
    let broken = IssuerRecord { snapshot_key_signature: vec![1; 63], ..issuer(102) };
    assert_eq!(fleet.code(Action::IssuerAdd { node: NodeId(6), issuer: broken }), code::CERTIFICATE_INVALID);
    let broken = IssuerRecord { certificate: vec![1; 5_000], ..issuer(102) };
    assert_eq!(fleet.code(Action::IssuerAdd { node: NodeId(6), issuer: broken }), code::CERTIFICATE_INVALID);
    fleet.done(certify(6, 102));
    fleet.done(Action::IssuerRemove { node: FIRST });
    assert!(fleet.state.issuers.contains_key(&NodeId(6)));
    // A control node's rights come from the authority, not from its role.
    assert_eq!(fleet.code(Action::PolicyLeaseRenew), code::NOT_ALLOWED);
    assert_eq!(fleet.apply(NodeId(6), Action::PolicyLeaseRenew).refusal(), None);
}

#[test]
fn control_nodes_are_bounded() {
    let mut fleet = Fleet::new();
    for number in 1..=CONTROLS_MAX as u64 {
        fleet.done(create(100 + number, &[Role::Control]));
        let address = format!("192.0.2.{}:9443", 100 + number);
        let joiner = enrolment(&format!("c-{number}"), 100 + number as u8, Some(&address));
        let outcome = fleet.apply(FIRST, enrol(100 + number, joiner));
        let refused = outcome.refusal().map(|refusal| refusal.code);
        assert_eq!(refused, (number == CONTROLS_MAX as u64).then_some(code::TOO_MANY), "{number}");
    }
}

#[test]
fn settings_are_range_checked_and_defaults_are_not_stored() {
    let mut fleet = Fleet::new();
    fleet.at = START + HOUR;
    let set = |setting| Action::SettingSet { setting };
    for (valid, beyond) in [(1, 0), (168, 169)] {
        assert!(Setting::PolicyLeaseHours(valid).is_valid());
        assert_eq!(fleet.code(set(Setting::PolicyLeaseHours(beyond))), code::SETTING_OUT_OF_BOUNDS);
    }
    fleet.done(set(Setting::FlowWaitSeconds(90)));
    assert_eq!(fleet.state.flow_wait_seconds(), 90);
    assert_eq!(fleet.state.grants_issued, WallTime(START));
    fleet.done(set(Setting::FlowWaitSeconds(60)));
    assert!(fleet.state.settings.is_empty());
    // A shorter lifetime does not expire grants that were issued with a longer one.
    fleet.done(set(Setting::PolicyLeaseHours(1)));
    assert_eq!(fleet.state.grants_issued, WallTime(START + HOUR));
}

// 96 h for the defaults, renewed at an age of 6 h.
#[test]
fn a_lease_renewal_renews_grants_only_when_they_are_old() {
    let mut fleet = Fleet::new();
    fleet.at = START + 6 * HOUR - 1;
    fleet.done(Action::PolicyLeaseRenew);
    assert_eq!(fleet.state.grants_issued, WallTime(START));
    let lines = fleet.state.audit.len();
    fleet.at = START + 6 * HOUR;
    let outcome = fleet.done(Action::PolicyLeaseRenew);
    assert_eq!(outcome, Outcome::Done { version: Version(fleet.index) });
    assert_eq!(fleet.state.grants_issued, WallTime(START + 6 * HOUR));
    assert_eq!(fleet.state.audit.len(), lines);
}

#[test]
fn audit_log_is_bounded() {
    let mut fleet = Fleet::new();
    for number in 0..AUDIT_LINES_MAX as u64 + 5 {
        let draining = number % 2 == 0;
        fleet.quick(Action::RelayDrain { relay: NodeId(2), draining });
    }
    assert_eq!(fleet.state.audit.len(), AUDIT_LINES_MAX);
    assert_eq!(fleet.state.audit.last().unwrap().what, "relay fra-1 is taken out of service");
    assert_eq!(fleet.state.audit.last().unwrap().by, FIRST);
}

#[test]
fn console_actions_are_audited_with_their_author_and_bounded_for_other_nodes() {
    let mut fleet = Fleet::new();
    let note =
        |what: &str, reason: &str| Action::AuditNote { who: name("ann"), what: what.into(), reason: reason.into() };
    fleet.done(note("drain relay fra-1", "new disk"));
    let line = fleet.state.audit.last().unwrap();
    assert_eq!(line.what, "ann by the console of ams-1: drain relay fra-1, since new disk");
    assert_eq!((line.by, line.version), (FIRST, fleet.state.version));
    for bad in [note("", "new disk"), note("x", ""), note("x", &"r".repeat(201)), note("x", "two\nlines")] {
        assert_eq!(fleet.code(bad), code::TEXT_INVALID);
    }
    let others = fleet.state.audit.len();
    for number in 0..50 {
        let outcome = fleet.apply(NodeId(3), note(&format!("restart {number}"), "stuck"));
        assert_eq!(outcome.refusal(), None, "a node may audit actions on its own console");
    }
    let own: Vec<&AuditEntry> = fleet.state.audit.iter().filter(|line| line.by == NodeId(3)).collect();
    assert_eq!((own.len(), fleet.state.audit.len()), (AUDIT_LINES_OF_A_NODE_MAX, others + AUDIT_LINES_OF_A_NODE_MAX));
    assert!(own.last().unwrap().what.contains("restart 49"));
    let stranger = fleet.apply(NodeId(99), note("restart", "stuck"));
    assert_eq!(stranger.refusal().unwrap().code, code::NOT_ALLOWED);
}

#[test]
fn node_cannot_evict_the_audit_entries_of_other_nodes() {
    let mut fleet = Fleet::new();
    let others = fleet.state.audit.clone();
    let moved = |node, number: u64| {
        let host = Some(name(&format!("rack-{number}")));
        Action::NodeUpdate { node, advertised: None, domain: FailureDomain { host, ..FailureDomain::default() } }
    };
    for number in 0..AUDIT_LINES_MAX as u64 {
        assert_eq!(fleet.apply(NodeId(3), moved(NodeId(3), number)).refusal(), None);
    }
    assert_eq!(fleet.state.audit[..others.len()], others);
    assert_eq!(fleet.state.audit.len(), others.len() + AUDIT_LINES_OF_A_NODE_MAX);
    // Together, many such nodes can fill only half of the audit log.
    for node in 10..50_u8 {
        fleet.done(create(u64::from(node), &[Role::Node]));
        fleet.done(enrol(u64::from(node), enrolment(&format!("web-{node}"), node, None)));
        let id = fleet.state.last_node;
        for number in 0..AUDIT_LINES_OF_A_NODE_MAX as u64 {
            assert_eq!(fleet.apply(id, moved(id, number)).refusal(), None);
        }
    }
    let node_lines = fleet.state.audit.iter().filter(|line| line.by != FIRST).count();
    assert_eq!(node_lines, AUDIT_LINES_OF_NODES_MAX);
    assert_eq!(fleet.state.audit[..others.len()], others);
}

/// Records the grants instead of signing them.
struct Unsigned<'a>(&'a mut Vec<Grant>);

impl SnapshotSigner for Unsigned<'_> {
    fn grant(&mut self, grant: &Grant) -> SignedGrant {
        self.0.push(grant.clone());
        SignedGrant {
            grant: codec::encode(grant),
            signer: FIRST,
            key: [101; 32],
            signature: vec![0; 64],
            key_signature: Vec::new(),
        }
    }

    fn revocations(&mut self, list: &RevocationList) -> SignedRevocations {
        let list = codec::encode(list);
        SignedRevocations { list, signer: FIRST, key: [0; 32], key_signature: Vec::new(), signature: Vec::new() }
    }
}

const fn unsigned(grants: &mut Vec<Grant>) -> Unsigned<'_> {
    Unsigned(grants)
}

#[test]
fn a_snapshot_has_what_its_recipient_needs() {
    let mut fleet = Fleet::new();
    fleet.at = START + HOUR;
    fleet.done(link("db", spec(&[(3, "127.0.0.1:5432"), (1, "127.0.0.1:5432")], 4)));
    fleet.done(link("other", spec(&[(1, "127.0.0.1:80")], 2)));
    let state = &fleet.state;
    let mut grants = Vec::new();
    let consumer = state.snapshot_for(NodeId(3), &mut unsigned(&mut grants)).unwrap();
    assert_eq!(consumer.links.keys().collect::<Vec<_>>(), [&LinkId(1)]);
    let view = &consumer.links[&LinkId(1)];
    assert_eq!((view.listen.as_deref(), view.target_address.as_deref()), (Some("127.0.0.1:5432"), None));
    assert_eq!(consumer.peers.keys().collect::<Vec<_>>(), [&NodeId(4)]);
    assert_eq!(consumer.controls, BTreeMap::from([(FIRST, "192.0.2.1:9443".to_owned())]));
    // Relays: pending ones too, and the control node's is local.
    let relays: Vec<_> = consumer.relays.iter().map(|(node, relay)| (*node, relay.local, relay.ready)).collect();
    assert_eq!(relays, [(FIRST, true, false), (NodeId(2), false, false)]);
    assert_eq!(consumer.policy, None);
    // The link is younger than the grants of the rest.
    let issued = WallTime(START + HOUR);
    let expected = Grant {
        cluster: name("harbour"),
        link: LinkId(1),
        generation: Generation(1),
        holder: NodeId(3),
        target: NodeId(4),
        right: Right::Open,
        issued,
        expires: issued.after(Duration::from_hours(96)),
    };
    assert_eq!(grants, std::slice::from_ref(&expected));

    let mut grants = Vec::new();
    let target = state.snapshot_for(NodeId(4), &mut unsigned(&mut grants)).unwrap();
    assert_eq!(target.links[&LinkId(1)].target_address.as_deref(), Some("127.0.0.1:5432"));
    assert_eq!(target.peers.keys().collect::<Vec<_>>(), [&FIRST, &NodeId(3)]);
    assert_eq!(grants, [Grant { holder: NodeId(4), right: Right::Register, ..expected }]);

    let relay = state.snapshot_for(NodeId(2), &mut unsigned(&mut Vec::new())).unwrap();
    let policy = relay.policy.unwrap();
    assert!(
        policy.is_allowed(NodeId(3), NodeId(4))
            && policy.is_allowed(FIRST, NodeId(2))
            && !policy.is_allowed(FIRST, NodeId(3))
    );
    // Operators hold no sessions.
    assert_eq!(policy.nodes.keys().copied().collect::<Vec<_>>(), [1, 2, 3, 4].map(NodeId));
    assert!(state.snapshot_for(NodeId(77), &mut unsigned(&mut Vec::new())).is_none());
    let header = state.header_for(NodeId(3), [7; 32]).unwrap();
    assert_eq!((header.version, header.issued, header.lease), (state.version, state.time, Duration::from_hours(72)));
}

#[test]
fn lease_renewal_does_not_change_snapshot_content() {
    let mut fleet = Fleet::new();
    fleet.done(link("db", spec(&[(3, "127.0.0.1:5432")], 4)));
    let bytes = |state: &ClusterState| {
        let content = |node| state.snapshot_for(NodeId(node), &mut unsigned(&mut Vec::new())).unwrap();
        [1, 2, 3, 4].map(|node| codec::encode(&content(node)))
    };
    let before = bytes(&fleet.state);
    fleet.at += 60_000;
    fleet.done(Action::PolicyLeaseRenew);
    assert_eq!(bytes(&fleet.state), before);
    fleet.at += 6 * HOUR;
    fleet.done(Action::PolicyLeaseRenew);
    assert_ne!(bytes(&fleet.state), before);
}

// The whole state is sent and stored as one message, regardless of what users put in it.
#[test]
fn the_largest_state_fits_one_message() {
    use crate::balancer::limits::{BALANCER_DATABASES_MAX, BALANCER_RUNNERS_MAX, BALANCERS_MAX};
    use crate::limits::{ADDRESS_BYTES_MAX, CLUSTER_NODES_MAX, LINK_CONSUMERS_MAX, LINKS_MAX, REASON_BYTES_MAX};
    let long = |number: usize| name(&format!("{number:0>63}"));
    let domain =
        FailureDomain { host: Some(long(1)), power: Some(long(2)), network: Some(long(3)), zone: Some(long(4)) };
    let far = WallTime(1 << 42);
    let record = NodeRecord {
        name: long(1),
        public: [7; 32],
        roles: BTreeSet::from([Role::Control, Role::Relay, Role::Node]),
        advertised: Some("x".repeat(ADDRESS_BYTES_MAX)),
        domain,
        joined: far,
        ready: true,
        ready_reason: "x".repeat(REASON_BYTES_MAX),
        drain: Some(Drain::new(Version(1 << 42), far)),
        policy_ends: Some(far),
        is_unreachable: true,
        awaits_promotion: true,
        was_demoted: true,
    };
    let listen = "[ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff]:65535".to_owned();
    let consumers = |link: usize| (0..LINK_CONSUMERS_MAX / LINKS_MAX).map(move |node| NodeId((link + node) as u64));
    let link = |link: usize| LinkRecord {
        name: long(link),
        spec: LinkSpec {
            consumers: consumers(link).map(|node| (node, listen.clone())).collect(),
            target: NodeId(CLUSTER_NODES_MAX as u64),
            target_address: "x".repeat(ADDRESS_BYTES_MAX),
            spread: SPREAD_MAX,
        },
        generation: Generation(9),
        made: far,
        is_reserved: true,
    };
    let roles = record.roles.clone();
    let holder = TokenHolder::Named(long(0));
    let token = TokenRecord { verifier: VerifierBytes([1; 32]), roles, expires: far, holder, revoked: Some(far) };
    let line = AuditEntry { version: Version(1 << 40), at: far, by: NodeId(9_999), what: "x".repeat(500) };
    let mut state =
        ClusterState { cluster: Some(long(0)), authorities: vec![vec![1; 4_096]; 2], ..ClusterState::default() };
    state.level = Level::NEWEST;
    state.nodes = (1..=CLUSTER_NODES_MAX as u64).map(|node| (NodeId(node), record.clone())).collect();
    state.links = (1..=LINKS_MAX).map(|number| (LinkId(number as u64), link(number))).collect();
    state.tokens =
        (0..TOKENS_REMEMBERED_MAX as u64).map(|number| (TokenId(u64::MAX - number), token.clone())).collect();
    let issuer = IssuerRecord { certificate: vec![1; 4_096], ..issuer(1) };
    state.issuers = (1..=CONTROLS_MAX as u64).map(|node| (NodeId(node), issuer.clone())).collect();
    state.revoked_nodes = (0..crate::limits::REVOKED_NODES_MAX as u64).map(NodeId).collect();
    state.audit = vec![line; AUDIT_LINES_MAX];
    for link in 0..REVOCATIONS_MAX as u64 {
        let revocation = Revocation { below_generation: Generation(u64::MAX), version: Version(1 << 42), at: far };
        state.revocations.revoke(LinkId(1 << 40 | link), revocation);
    }
    let databases = |balancer: usize| {
        let each = BALANCER_DATABASES_MAX / BALANCERS_MAX;
        (0..each).map(move |at| (format!("{balancer:0>30}{at:0>33}"), "x".repeat(ADDRESS_BYTES_MAX))).collect()
    };
    let on: BTreeSet<NodeId> =
        (0..BALANCER_RUNNERS_MAX as u64).map(|at| NodeId(CLUSTER_NODES_MAX as u64 - at)).collect();
    let balancer = |number: usize| BalancerRecord {
        spec: BalancerSpec { databases: databases(number), on: on.clone() },
        made: far,
        changed: Version(1 << 42),
    };
    state.balancers = (0..BALANCERS_MAX).map(|number| (long(number), balancer(number))).collect();
    let bytes = codec::encode(&state);
    assert!(bytes.len() < MESSAGE_BYTES_MAX, "{} bytes", bytes.len());
    assert!(codec::decode::<ClusterState>(&bytes) == Ok(state), "the state should round-trip");
}

fn any_name() -> impl Strategy<Value = Name> {
    (0_u8..6).prop_map(|number| name(&format!("x-{number}")))
}

fn any_node() -> impl Strategy<Value = NodeId> {
    (0_u64..9).prop_map(NodeId)
}

fn any_enrolment() -> impl Strategy<Value = Enrolment> {
    let address = prop_oneof![Just(None), (0_u8..12).prop_map(|number| Some(format!("192.0.2.{number}:9443")))];
    let host = prop::option::of(any_name());
    (any_name(), 0_u8..9, address, host).prop_map(|(name, key, advertised, host)| Enrolment {
        name,
        public: [key; 32],
        advertised,
        domain: FailureDomain { host, ..FailureDomain::default() },
    })
}

fn any_roles() -> impl Strategy<Value = BTreeSet<Role>> {
    prop::collection::btree_set(prop::sample::select(Role::ALL.to_vec()), 0..3)
}

fn any_link() -> impl Strategy<Value = LinkSpec> {
    let consumers =
        prop::collection::btree_map(any_node(), (0_u8..4).prop_map(|port| format!("127.0.0.1:{port}")), 0..3);
    let address = prop_oneof![Just("db:1".to_owned()), Just("db".to_owned())];
    (consumers, any_node(), address, 0_u8..10).prop_map(|(consumers, target, target_address, spread)| LinkSpec {
        consumers,
        target,
        target_address,
        spread: spread.clamp(1, 9),
    })
}

fn any_balancer() -> impl Strategy<Value = BalancerSpec> {
    let address = prop_oneof![4 => (0_u8..4).prop_map(|at| format!("db-{at}:1")), 1 => Just("db".to_owned())];
    let databases = prop::collection::btree_map((0_u8..5).prop_map(|at| format!("d{at}")), address, 0..3);
    (databases, prop::collection::btree_set(any_node(), 0..3))
        .prop_map(|(databases, on)| BalancerSpec { databases, on })
}

fn any_action() -> impl Strategy<Value = Action> {
    let token = || (0_u64..6).prop_map(TokenId);
    let link = || (0_u64..5).prop_map(LinkId);
    let expires = (0_u64..200).prop_map(|hours| WallTime(START + hours * HOUR));
    prop_oneof![
        1 => Just(found()),
        3 => (token(), any_roles(), expires).prop_map(|(token, roles, expires)| Action::TokenCreate {
            token, verifier: VerifierBytes([1; 32]), roles, expires,
        }),
        1 => token().prop_map(|token| Action::TokenRevoke { token }),
        4 => (token(), any_enrolment()).prop_map(|(token, enrolment)| Action::Enrol { token, enrolment }),
        2 => (any_node(), any_enrolment()).prop_map(|(node, place)| Action::NodeUpdate {
            node, advertised: place.advertised, domain: place.domain,
        }),
        1 => any_node().prop_map(|node| Action::NodeRemove { node }),
        1 => (any_node(), 100_u8..104, 60_usize..68).prop_map(|(node, key, length)| Action::IssuerAdd {
            node, issuer: IssuerRecord { snapshot_key_signature: vec![1; length.max(64)], ..issuer(key) },
        }),
        1 => any_node().prop_map(|node| Action::IssuerRemove { node }),
        1 => (any_node(), any::<bool>()).prop_map(|(relay, ready)| Action::RelayVerified {
            relay, ready, reason: "seen".to_owned(),
        }),
        4 => (any_name(), any_link()).prop_map(|(name, link)| Action::LinkAdd { name, link }),
        1 => (link(), 0_u8..3).prop_map(|(link, host)| Action::LinkRetarget { link, target_address: format!("db-{host}:1") }),
        1 => link().prop_map(|link| Action::LinkRemove { link }),
        2 => (link(), any_link(), any_node(), any::<bool>()).prop_map(|(link, spec, removed, moves)| {
            let add = spec.consumers;
            let remove = [removed].into();
            let target = moves.then_some(spec.target);
            Action::LinkSet { link, change: LinkChange { add, remove, target, ..LinkChange::default() } }
        }),
        1 => (link(), 0_u8..10).prop_map(|(link, spread)| Action::LinkSpread { link, spread }),
        1 => (0_u64..300).prop_map(|hours| Action::SettingSet { setting: Setting::PolicyLeaseHours(hours) }),
        1 => Just(Action::PolicyLeaseRenew),
        1 => (any_node(), any::<bool>()).prop_map(|(relay, draining)| Action::RelayDrain { relay, draining }),
        1 => any_node().prop_map(|relay| Action::RelayDisconnect { relay }),
        1 => (any_node(), 0_u64..40).prop_map(|(relay, began)| Action::AuditDrainUnreported { relay, began: Version(began) }),
        1 => (any_node(), 0_u64..40).prop_map(|(relay, began)| {
            Action::AuditDrainEnded { relay, began: Version(began), circuits: 2, flows: began % 3 }
        }),
        4 => (any_name(), any_balancer()).prop_map(|(name, spec)| Action::BalancerAdd { name, spec }),
        2 => (any_name(), any_balancer(), 1_u64..60).prop_map(|(name, spec, changed)| Action::BalancerSet {
            name, spec, changed: Version(changed),
        }),
        1 => any_name().prop_map(|name| Action::BalancerRemove { name }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    // A rejected command leaves the state byte for byte identical. An accepted command leaves it consistent, decodable
    // and no older. The same commands produce the same state.
    #[test]
    fn rejected_commands_change_nothing_and_accepted_commands_preserve_invariants(
        commands in prop::collection::vec((any_action(), any_node(), 0_u64..3, 0_u64..1_000), 1..60),
    ) {
        let mut fleet = Fleet::new();
        let mut twin = fleet.state.clone();
        for (action, by, step, minutes) in commands {
            // Most commands come from the control node, so that they pass the permission check.
            let by = if by.0 < 6 { FIRST } else { by };
            fleet.index += step;
            let command = Command { at: WallTime(START + minutes * 60_000), proposer: by, expected: None, action };
            let before = codec::encode(&fleet.state);
            let version = fleet.state.version;
            let time = fleet.state.time;
            let granted = fleet.state.grants_issued;
            let outcome = fleet.state.apply(fleet.index, command.clone());
            prop_assert_eq!(twin.apply(fleet.index, command), outcome.clone());
            if outcome.refusal().is_some() || fleet.state.version == version {
                prop_assert_eq!(codec::encode(&fleet.state), before);
            } else {
                prop_assert_eq!(fleet.state.version, Version(fleet.index));
            }
            prop_assert!(fleet.state.time >= time && fleet.state.grants_issued >= granted);
            prop_assert_eq!(check_state(&fleet.state), Ok(()));
        }
        prop_assert_eq!(&twin, &fleet.state);
        prop_assert_eq!(codec::decode::<ClusterState>(&codec::encode(&twin)), Ok(twin));
    }
}

/// A workload with a port, which runs on some nodes and is reached from others.
fn workload(port: u16, on: &[u64], consumers: &[(u64, &str)]) -> Box<WorkloadSpec> {
    Box::new(WorkloadSpec {
        program: ProgramSpec { command: vec!["/srv/api".to_owned()], ..ProgramSpec::default() },
        on: on.iter().copied().map(NodeId).collect(),
        port: Some(port),
        consumers: consumers.iter().map(|(node, listen)| (NodeId(*node), (*listen).to_owned())).collect(),
        ..WorkloadSpec::default()
    })
}

fn workload_add(text: &str, spec: Box<WorkloadSpec>) -> Action {
    Action::Capability(WorkloadAction::Put { name: name(text), spec, changed: None }.into())
}

impl Fleet {
    /// Like `new`, plus the third relay that workloads require.
    fn with_workloads() -> Self {
        let mut fleet = Self::new();
        fleet.done(create(6, &[Role::Relay]));
        fleet.done(enrol(6, enrolment("par-1", 6, Some("192.0.2.6:9443"))));
        fleet
    }
}

// Control nodes of release 0.1.0 apply the same log, so exceeding their limits requires level 2.
#[test]
fn workload_limits_depend_on_the_format_level() {
    let sized = |replicas: u32, variables: usize, bytes: usize| {
        let mut spec = WorkloadSpec { port: None, ..*workload(1, &[], &[]) };
        spec.policy.replicas = replicas;
        spec.program.environment = (0..variables).map(|number| (format!("V{number}"), "x".repeat(bytes))).collect();
        Box::new(spec)
    };
    let mut fleet = Fleet::with_workloads();
    let newest = core::mem::replace(&mut fleet.state.level, Level::FIRST);
    fleet.done(workload_add("small", sized(32, 63, 100)));
    let large = [sized(500, 0, 0), sized(1, 1_000, 1), sized(1, 1, 30_000)];
    for spec in large.clone() {
        assert_eq!(fleet.code(workload_add("large", spec)), code::LEVEL_TOO_LOW);
    }
    fleet.state.level = newest;
    for (number, spec) in large.into_iter().enumerate() {
        fleet.done(workload_add(&format!("large-{number}"), spec));
    }
    let slow = Box::new(WorkloadSpec { stop_timeout_seconds: Some(3_601), ..*sized(1, 0, 0) });
    for spec in [sized(501, 0, 0), sized(1, 1_001, 1), sized(1, 1, 40_000), slow] {
        assert_eq!(fleet.code(workload_add("larger", spec)), code::WORKLOAD_INVALID);
    }
    let mut reached = workload(8080, &[], &[(3, "127.0.0.1:9000")]);
    reached.policy.replicas = 201;
    assert_eq!(fleet.code(workload_add("reached", reached)), code::TOO_MANY);
    fleet.done(workload_add("second", sized(500, 0, 0)));
    fleet.done(workload_add("third", sized(500, 0, 0)));
    assert_eq!(fleet.code(workload_add("fourth", sized(500, 0, 0))), code::TOO_MANY);
}

// Otherwise, a client of one would reach the other.
#[test]
fn workloads_and_links_cannot_share_a_port() {
    let mut fleet = Fleet::with_workloads();
    fleet.done(link("db", spec(&[(3, "127.0.0.1:5432")], 4)));
    fleet.done(workload_add("api", workload(8080, &[4], &[(3, "127.0.0.1:9000")])));
    assert_eq!(fleet.code(workload_add("mail", workload(8080, &[3, 4], &[]))), code::LISTEN_TAKEN);
    fleet.done(workload_add("mail", workload(8080, &[3], &[])));
    for taken in ["127.0.0.1:9000", "127.0.0.1:5432"] {
        assert_eq!(fleet.code(workload_add("web", workload(8081, &[4], &[(3, taken)]))), code::LISTEN_TAKEN, "{taken}");
    }
    assert_eq!(fleet.code(link("db-2", spec(&[(3, "0.0.0.0:9000")], 4))), code::LISTEN_TAKEN);
}

#[test]
fn http_routes_are_typed_and_encoded_as_a_link_at_level_1() {
    let mut fleet = Fleet::with_workloads();
    let text = "https://example.org/shop http://*";
    fleet.done(workload_add("shop", workload(8080, &[4], &[(3, text)])));
    fleet.done(workload_add("api", workload(8081, &[4], &[(3, "127.0.0.1:9000")])));
    fleet.state.level = Level::FIRST;
    let snapshot = fleet.state.snapshot_for(NodeId(3), &mut unsigned(&mut Vec::new())).unwrap();
    assert_eq!(snapshot.workloads.routes.keys().collect::<Vec<_>>(), [&name("shop")]);
    let routes = &snapshot.workloads.routes[&name("shop")];
    let addresses: Vec<_> =
        routes.addresses.iter().map(|address| (address.is_secure, address.host.as_deref(), &*address.path)).collect();
    assert_eq!(addresses, [(true, Some("example.org"), "/shop"), (false, None, "")]);
    assert_eq!(snapshot.links[&routes.own].target, NodeId(3));
    let ports: Vec<_> = snapshot.links.values().filter_map(|link| link.listen.as_deref()).collect();
    assert_eq!(ports, ["127.0.0.1:9000"]);
    assert!(Level::NEWEST.and_below().all(|level| codec::fits(level, &snapshot)));

    // What release 0.1.0 signs. Text that it could not read as routes stays where it is.
    let mut old = snapshot.clone();
    old.workloads.routes.clear();
    old.links.get_mut(&routes.own).unwrap().listen = Some(text.to_owned());
    assert_eq!(codec::encode_at(Level::FIRST, &snapshot), codec::encode_at(Level::FIRST, &old));
    old.links.get_mut(&routes.own).unwrap().listen = Some("ftp://example.org".to_owned());
    assert!(codec::fits(Level::FIRST, &old));
}

// A removed consumer loses its connections. Adding a consumer does not affect the others.
#[test]
fn the_links_of_a_workload_follow_its_consumers() {
    let mut fleet = Fleet::with_workloads();
    let consumers = [(1, "127.0.0.1:9000"), (3, "127.0.0.1:9000")];
    fleet.done(workload_add("api", workload(8080, &[4, 6], &consumers[..1])));
    let mut set = |consumers| {
        let changed = fleet.state.workloads.workloads[&name("api")].changed;
        let action =
            WorkloadAction::Put { name: name("api"), spec: workload(8080, &[4, 6], consumers), changed: Some(changed) };
        fleet.done(Action::Capability(action.into()));
        let routes = fleet.state.policy(NodeId(2)).routes;
        let (_, route) =
            routes.into_iter().find(|(link, _)| link.leads_to_replica()).expect("a link to the replica exists");
        assert_eq!(route.target, NodeId(4));
        (route.generation, route.consumers.len())
    };
    let both = set(&consumers);
    let alone = set(&consumers[1..]);
    assert_eq!((both.1, alone.1), (2, 1));
    assert!(alone.0 > both.0, "{alone:?} after {both:?}");
    assert_eq!(set(&consumers), (alone.0, 2));
}

#[test]
fn format_level_rises_one_step_for_known_members_and_never_falls() {
    let mut fleet = Fleet::new();
    fleet.state.level = Level(1);
    let raise = |level, last| Action::LevelRaise { level: Level(level), last_node: NodeId(last) };
    let written_at = |fleet: &Fleet, action| {
        let command = Command { at: WallTime(START), proposer: FIRST, expected: None, action };
        fleet.state.level_for(&command).map_err(|refusal| refusal.code)
    };
    assert_eq!(written_at(&fleet, Action::PolicyLeaseRenew), Ok(Level(1)));
    assert_eq!(written_at(&fleet, raise(2, 5)), Ok(Level(2)));
    assert_eq!(written_at(&fleet, raise(3, 5)), Err(code::LEVEL_TOO_LOW));
    assert_eq!(fleet.code(raise(3, 5)), code::LEVEL_TOO_LOW);
    assert_eq!(fleet.code(raise(2, 4)), code::LEVEL_TOO_LOW, "node 5 joined after the proposal");
    assert_eq!(fleet.apply(NodeId(3), raise(2, 5)).refusal().unwrap().code, code::NOT_ALLOWED);
    assert_eq!(codec::encode(&fleet.state)[0], 1);
    for level in [2, 2, 1, 0] {
        fleet.done(raise(level, 5));
        assert_eq!(fleet.state.level, Level(2));
    }
    assert_eq!(codec::encode(&fleet.state)[0], 2);
    assert_eq!(written_at(&fleet, Action::PolicyLeaseRenew), Ok(Level(2)));
    fleet.state.level = Level::NEWEST;
    assert_eq!(fleet.code(raise(Level::NEWEST.next().0, 5)), code::LEVEL_UNSUPPORTED);
}

#[test]
fn workload_count_errors_report_the_exceeded_limit() {
    use crate::workload::limits::{LEASED_MAX, WORKLOADS_MAX, level_1};
    let add = |number: usize, replicas: u32| {
        let mut spec = WorkloadSpec { port: None, ..*workload(1, &[], &[]) };
        spec.policy.replicas = replicas;
        workload_add(&format!("w-{number}"), Box::new(spec))
    };
    let is_refused_by = |fleet: &mut Fleet, action, limit: usize| {
        fleet.apply(FIRST, action).refusal().is_some_and(|refusal| refusal.message.contains(&limit.to_string()))
    };
    let mut fleet = Fleet::with_workloads();
    let newest = core::mem::replace(&mut fleet.state.level, Level::FIRST);
    (0..level_1::WORKLOADS_MAX).for_each(|number| fleet.quick(add(number, 1)));
    assert_eq!(fleet.code(add(WORKLOADS_MAX, 1)), code::LEVEL_TOO_LOW);
    fleet.state.level = newest;
    (level_1::WORKLOADS_MAX..LEASED_MAX).for_each(|number| fleet.quick(add(number, 1)));
    assert!(is_refused_by(&mut fleet, add(WORKLOADS_MAX, 1), LEASED_MAX));
    // A strict workload on one node has no lease.
    let pinned = || workload_add("pinned", Box::new(WorkloadSpec { port: None, ..*workload(1, &[3], &[]) }));
    fleet.state.level = Level(4);
    assert!(is_refused_by(&mut fleet, pinned(), LEASED_MAX));
    fleet.state.level = newest;
    fleet.quick(pinned());
    (LEASED_MAX + 1..WORKLOADS_MAX).for_each(|number| fleet.quick(add(number, 2)));
    assert_eq!(fleet.state.workloads.workloads.len(), WORKLOADS_MAX);
    assert!(is_refused_by(&mut fleet, add(WORKLOADS_MAX, 2), WORKLOADS_MAX));
}
