//! Table tests of the relay service, and property tests over arbitrary event orders.

mod duplicate;
mod grace;
mod returning;

use core::time::Duration;

use proptest::prelude::*;

use super::*;
use crate::{
    id::{CircuitId, Generation, TunnelId},
    invariant::{check_relay, check_replies_once, registrations_guarded},
    refusal::Code,
    relays::{
        drain::Drain,
        grant::{Grant, Right, SignedGrant},
        revocation::{Revocation, Revocations},
        view::PolicyRoute,
    },
    verified::Verified,
};

const HOUR: u64 = 3_600_000;
const WALL: u64 = 1_000 * HOUR;
const CONSUMER: NodeId = NodeId(2);
const TARGET: NodeId = NodeId(3);
const LINK: LinkId = LinkId(1);

fn cluster() -> Name {
    "harbour".parse().unwrap()
}

fn grant(link: LinkId, generation: u64, holder: NodeId, right: Right) -> Grant {
    Grant {
        cluster: cluster(),
        link,
        generation: Generation(generation),
        holder,
        target: TARGET,
        right,
        issued: WallTime(WALL - HOUR),
        expires: WallTime(WALL + 90 * HOUR),
    }
}

fn signed() -> SignedGrant {
    SignedGrant { grant: Vec::new(), signer: NodeId(1), key: [1; 32], signature: Vec::new(), key_signature: Vec::new() }
}

/// Builds a policy with the given routes, for nodes 2 to 5. Each node's key is derived from its ID.
fn policy(version: u64, routes: &[(u64, u64, u64, u64)]) -> Event {
    let route = |&(link, generation, consumer, target): &(u64, u64, u64, u64)| {
        let consumers = BTreeSet::from([NodeId(consumer)]);
        let generation = Generation(generation);
        let target = NodeId(target);
        (LinkId(link), PolicyRoute { generation, consumers, target, is_reserved: false })
    };
    let nodes = (2..=5).map(|node| (NodeId(node), [node as u8; 32])).collect();
    Event::Policy {
        cluster: cluster(),
        version: Version(version),
        issued: WallTime(WALL),
        ends: WallTime(WALL + 72 * HOUR),
        policy: Box::new(RelayPolicy { nodes, routes: routes.iter().map(route).collect(), drain: None }),
    }
}

/// Builds the policy for a draining relay, whose deadline is `ends_ms` after the start.
fn draining(version: u64, ends_ms: u64) -> Event {
    let Event::Policy { cluster, version, issued, ends, mut policy } = policy(version, &[(1, 1, 2, 3)]) else {
        unreachable!("expected a policy event")
    };
    policy.drain = Some(Drain { version, since: WallTime(WALL), ends: WallTime(WALL + ends_ms), audited: false });
    Event::Policy { cluster, version, issued, ends, policy }
}

struct Fixture {
    relay: Relay,
    now: MonotonicTime,
    next: u64,
    /// Requests that have not received a reply yet.
    asked: BTreeSet<ReplyId>,
}

impl Fixture {
    fn bare() -> Self {
        Self { relay: Relay::default(), now: MonotonicTime(1), next: 0, asked: BTreeSet::new() }
    }

    /// Creates a relay with policy v7, the target on connection 11, the consumer on connection 12, and link 1
    /// registered.
    fn new() -> Self {
        let mut fixture = Self::bare();
        fixture.on(policy(7, &[(1, 1, 2, 3)]));
        fixture.join(11, TARGET, 1);
        fixture.join(12, CONSUMER, 1);
        assert_eq!(fixture.register(11, 1), [done()]);
        fixture
    }

    fn turn(&self) -> Turn {
        Turn { now: self.now, wall: WallTime(WALL + self.now.0 / 1_000_000), random: 7 }
    }

    /// The effects of an event, without the timer of the next sweep.
    fn on(&mut self, event: Event) -> Vec<Effect> {
        let mut effects = self.timed(event);
        effects.retain(|effect| !matches!(effect, Effect::StartTimer { .. }));
        effects
    }

    fn timed(&mut self, event: Event) -> Vec<Effect> {
        let before = self.relay.clone();
        let mut effects = Vec::new();
        if let Event::Request { reply, .. } = &event {
            assert!(self.asked.insert(*reply));
        }
        self.relay.on(self.turn(), event, &mut effects);
        check_relay(&self.relay).unwrap();
        registrations_guarded(&before, &self.relay).unwrap();
        check_replies_once(&self.asked, &effects, &self.relay).unwrap();
        self.asked = self.relay.unanswered();
        effects
    }

    fn wait(&mut self, millis: u64) -> Vec<Effect> {
        let until = self.now.saturating_add(Duration::from_millis(millis));
        let mut effects = Vec::new();
        while self.now < until {
            self.now = self.now.saturating_add(Duration::from_millis(250)).min(until);
            effects.extend(self.on(Event::Timer(Timer::Sweep)));
        }
        effects.retain(|effect| !matches!(effect, Effect::Ping { .. }));
        effects
    }

    fn hear(&mut self, connections: &[u64]) {
        for connection in connections {
            self.on(Event::Activity { connection: *connection });
        }
    }

    fn connect(&mut self, connection: u64, node: NodeId) -> Vec<Effect> {
        self.on(Event::Connected { connection, node, public: [node.0 as u8; 32] })
    }

    fn join(&mut self, connection: u64, node: NodeId, session: u64) {
        self.connect(connection, node);
        let effects = self.ask(connection, hello(session), GrantVerification::Absent);
        assert!(
            matches!(effects.last(), Some(Effect::Reply { response: NodeResponse::Welcome { .. }, .. })),
            "{effects:?}"
        );
    }

    fn ask(&mut self, connection: u64, request: NodeRequest, grant: GrantVerification) -> Vec<Effect> {
        self.next += 1;
        let draws = [1, 2, 3, 4].map(|draw| ChannelToken(self.next * 10 + draw));
        self.on(Event::Request { connection, reply: ReplyId(self.next), request, grant, draws })
    }

    /// The responses among these effects.
    fn responses(effects: Vec<Effect>) -> Vec<NodeResponse> {
        let response = |effect| match effect {
            Effect::Reply { response, .. } => Some(response),
            _ => None,
        };
        effects.into_iter().filter_map(response).collect()
    }

    fn register(&mut self, connection: u64, generation: u64) -> Vec<NodeResponse> {
        let good = GrantVerification::Good(Verified::new_unchecked(grant(LINK, generation, TARGET, Right::Register)));
        let effects = self.ask(connection, register(generation), good);
        Self::responses(effects)
    }

    fn admit(&mut self, generation: u64) -> Vec<Effect> {
        let good = GrantVerification::Good(Verified::new_unchecked(grant(LINK, generation, CONSUMER, Right::Open)));
        self.ask(12, admit(generation), good)
    }

    fn respond_to_last(&mut self, response: Result<RelayResponse, String>) -> Vec<Effect> {
        let ask = self.relay.last_ask;
        self.on(Event::Answered { ask, response })
    }
}

fn hello(session: u64) -> NodeRequest {
    NodeRequest::Hello { session: Generation(session) }
}

fn register(generation: u64) -> NodeRequest {
    NodeRequest::Register { link: LINK, generation: Generation(generation), grant: signed() }
}

fn admit(generation: u64) -> NodeRequest {
    NodeRequest::Admit { tunnel: TunnelId(9), link: LINK, generation: Generation(generation), grant: signed() }
}

fn open(circuit: u64, peer: NodeId) -> NodeRequest {
    NodeRequest::ChannelOpen { circuit: CircuitId(circuit), peer }
}

fn done() -> NodeResponse {
    NodeResponse::Done
}

fn codes(effects: Vec<Effect>) -> Vec<Code> {
    let code = |response| match response {
        NodeResponse::Refused(refusal) => refusal.code,
        other => panic!("expected a rejection, got {other:?}"),
    };
    Fixture::responses(effects).into_iter().map(code).collect()
}

#[test]
fn a_tunnel_is_admitted_once_its_target_is_notified() {
    let mut fixture = Fixture::new();
    let effects = fixture.admit(1);
    let request =
        RelayRequest::Admission { tunnel: TunnelId(9), link: LINK, generation: Generation(1), consumer: CONSUMER };
    assert_eq!(effects, [Effect::Ask { connection: 11, ask: 1, request }]);
    let effects = fixture.respond_to_last(Ok(RelayResponse::Done));
    assert_eq!(Fixture::responses(effects), [NodeResponse::Admitted { target: TARGET }]);
    assert_eq!(fixture.relay.counters.admitted, 1);
    fixture.admit(1);
    assert_eq!(codes(fixture.respond_to_last(Err("too late".to_owned()))), [code::PEER_ABSENT]);
    fixture.admit(1);
    let refused = Refusal::new(code::PEER_UNKNOWN, "no such link", "");
    assert_eq!(codes(fixture.respond_to_last(Ok(RelayResponse::Refused(refused)))), [code::PEER_REFUSED]);
    assert_eq!(fixture.relay.counters.refused[code::PEER_REFUSED.as_str()], 1);
}

#[test]
fn admits_a_batch_of_tunnels_in_one_request() {
    let mut fixture = Fixture::new();
    let batch = |count| NodeRequest::AdmitBatch {
        tunnels: (0..count).map(TunnelId).collect(),
        link: LINK,
        generation: Generation(1),
        grant: signed(),
    };
    let max = ADMISSION_BATCH_MAX as u64;
    let good = || GrantVerification::Good(Verified::new_unchecked(grant(LINK, 1, CONSUMER, Right::Open)));
    for count in [0, max + 1, 100_000] {
        assert_eq!(codes(fixture.ask(12, batch(count), good())), [code::TOO_MANY], "{count}");
    }
    let effects = fixture.ask(12, batch(max), good());
    let tunnels = (0..max).map(TunnelId).collect();
    let request = RelayRequest::AdmissionBatch { tunnels, link: LINK, generation: Generation(1), consumer: CONSUMER };
    assert_eq!(effects, [Effect::Ask { connection: 11, ask: 1, request }]);
    let effects = fixture.respond_to_last(Ok(RelayResponse::Done));
    assert_eq!(Fixture::responses(effects), [NodeResponse::Admitted { target: TARGET }]);
    assert_eq!(fixture.relay.counters.admitted, max);
    assert_eq!(codes(fixture.ask(12, batch(1), GrantVerification::Bad)), [code::GRANT_UNTRUSTED]);
}

#[test]
fn a_request_before_the_hello_is_refused() {
    let mut fixture = Fixture::new();
    fixture.connect(13, NodeId(4));
    assert_eq!(codes(fixture.ask(13, open(1, TARGET), GrantVerification::Absent)), [code::SESSION_NOT_GREETED]);
    assert_eq!(codes(fixture.ask(99, hello(1), GrantVerification::Absent)), [code::SESSION_REPLACED]);
    // A node that is not in the policy, or has a different key, waits for a new policy and is then rejected.
    fixture.on(Event::Connected { connection: 14, node: NodeId(5), public: [99; 32] });
    assert_eq!(fixture.ask(14, hello(1), GrantVerification::Absent), []);
    for _ in 0..10 {
        fixture.hear(&[11, 12, 13, 14]);
        let effects = fixture.wait(1_000);
        if !effects.is_empty() {
            assert!(matches!(effects.last(), Some(Effect::CloseSession { connection: 14, .. })));
            assert_eq!(codes(effects), [code::SESSION_NOT_ALLOWED]);
        }
    }
    assert!(!fixture.relay.connections.contains_key(&14));
}

// A draining relay notifies every session, rejects new tunnels, and keeps its channels until the deadline. Once it is
// back in service, it admits tunnels again.
#[test]
fn draining_relay_rejects_new_work_and_eventually_disconnects() {
    let mut fixture = Fixture::new();
    fixture.ask(12, open(5, TARGET), GrantVerification::Absent);
    fixture.respond_to_last(Ok(RelayResponse::Done));
    let notified = |connection, version, draining| Effect::Notify {
        connection,
        request: RelayRequest::Drain { version: Version(version), draining },
    };
    let effects = fixture.on(draining(8, 2_000));
    assert_eq!(effects, [notified(12, 8, true), notified(11, 8, true)]);
    assert_eq!(fixture.on(draining(9, 2_000)), [], "nodes should be notified only once");
    assert_eq!(codes(fixture.admit(1)), [code::RELAY_DRAINING]);
    fixture.connect(13, NodeId(4));
    let effects = fixture.ask(13, hello(1), GrantVerification::Absent);
    assert_eq!(effects[0], notified(13, 9, true), "later sessions are notified too");
    fixture.hear(&[11, 12, 13]);
    assert_eq!(fixture.wait(1_750), []);
    assert_eq!(fixture.relay.channels.len(), 1, "the channel should stay open until the deadline");
    let effects = fixture.wait(250);
    assert!(effects.iter().any(|effect| matches!(effect, Effect::SwitchClose { .. })), "{effects:?}");
    assert!(fixture.relay.channels.is_empty());
    assert_eq!(codes(fixture.ask(12, open(6, TARGET), GrantVerification::Absent)), [code::RELAY_DRAINING]);
    fixture.hear(&[11, 12, 13]);
    let effects = fixture.on(policy(10, &[(1, 1, 2, 3)]));
    assert_eq!(effects, [notified(12, 10, false), notified(11, 10, false), notified(13, 10, false)]);
    assert!(matches!(fixture.admit(1)[..], [Effect::Ask { connection: 11, .. }]));
    assert_eq!(fixture.ask(12, open(7, TARGET), GrantVerification::Absent).len(), 2);
}

fn revoked(version: u64, routes: &[(u64, u64)]) -> Event {
    let mut revocations = Revocations::default();
    for (link, below) in routes {
        let revocation =
            Revocation { below_generation: Generation(*below), version: Version(version), at: WallTime(WALL) };
        revocations.revoke(LinkId(*link), revocation);
    }
    Event::Revoked { revocations: Some(Verified::new_unchecked(revocations)) }
}

// Revocations override the policy. They are cumulative, and every session is notified of them.
#[test]
fn rejects_a_revoked_route_that_is_still_in_the_policy() {
    let mut fixture = Fixture::new();
    let notified = |connection, version, revocations| Effect::Notify {
        connection,
        request: RelayRequest::Applied { version: Version(version), revocations: Version(revocations) },
    };
    let effects = fixture.on(revoked(9, &[(1, u64::MAX)]));
    assert_eq!(effects, [notified(12, 9, 9), notified(11, 9, 9)]);
    assert!(fixture.relay.registrations.is_empty());
    assert_eq!(codes(fixture.admit(1)), [code::POLICY_MISMATCH]);
    assert!(matches!(&fixture.register(11, 1)[..], [NodeResponse::Refused(_)]));
    assert_eq!(fixture.on(revoked(9, &[(1, u64::MAX)])), [], "no node is notified twice");
    fixture.connect(13, NodeId(4));
    assert!(
        fixture.ask(13, hello(1), GrantVerification::Absent).contains(&notified(13, 9, 9)),
        "later sessions are notified too"
    );
    fixture.on(policy(12, &[(1, 1, 2, 3)]));
    assert_eq!(codes(fixture.admit(1)), [code::POLICY_MISMATCH], "an older policy must not restore the route");
}

// A compromised control node revoked a live route, using a version so high that no later entry reaches it. Once that
// node is removed, its revocation is discarded and legitimate revocations apply.
#[test]
fn new_revocation_list_replaces_the_previous_list() {
    let mut fixture = Fixture::new();
    fixture.on(revoked(u64::MAX, &[(1, u64::MAX)]));
    assert_eq!(codes(fixture.admit(1)), [code::POLICY_MISMATCH]);
    fixture.on(revoked(9, &[(2, u64::MAX)]));
    assert!(matches!(&fixture.register(11, 1)[..], [NodeResponse::Done]));
    assert!(matches!(fixture.admit(1)[..], [Effect::Ask { connection: 11, .. }]));
    assert_eq!(fixture.relay.revocations.version, Version(9));
    fixture.on(Event::Revoked { revocations: None });
    assert_eq!(fixture.relay.revocations, Revocations::default());
}

// The registration of a retargeted link stays until the new one arrives, but admits no tunnels.
#[test]
fn old_registration_is_kept_until_the_new_one_arrives() {
    let mut fixture = Fixture::new();
    fixture.on(policy(9, &[(1, 2, 2, 3)]));
    fixture.on(revoked(9, &[(1, 2)]));
    assert_eq!(fixture.relay.registrations[&LINK].generation, Generation(1));
    assert_eq!(codes(fixture.admit(1)), [code::POLICY_MISMATCH]);
    assert_eq!(fixture.admit(2), [], "a tunnel of the new route waits for its endpoint");
    let good = GrantVerification::Good(Verified::new_unchecked(grant(LINK, 2, TARGET, Right::Register)));
    let effects = fixture.ask(11, register(2), good);
    assert_eq!(effects.len(), 2, "{effects:?}");
    assert!(matches!(effects[1], Effect::Ask { connection: 11, .. }), "the waiting tunnel proceeds: {effects:?}");
    assert_eq!(fixture.relay.registrations[&LINK].generation, Generation(2));
}

// A forced disconnect ends the wait immediately.
#[test]
fn forced_drain_disconnects_immediately() {
    let mut fixture = Fixture::new();
    fixture.ask(12, open(5, TARGET), GrantVerification::Absent);
    fixture.respond_to_last(Ok(RelayResponse::Done));
    fixture.on(draining(8, 600_000));
    assert_eq!(fixture.relay.channels.len(), 1);
    let effects = fixture.on(draining(9, 0));
    let closed = |effect: &Effect| matches!(effect, Effect::Notify { request: RelayRequest::ChannelClosed { .. }, .. });
    assert_eq!(effects.iter().filter(|effect| closed(effect)).count(), 2, "{effects:?}");
    assert_eq!(fixture.relay.gauges().channels, 0);
}

// Generation 7 registers and freezes, and generation 8 registers. Then the goodbye from 7 arrives, after a short or
// long delay.
#[test]
fn late_goodbye_does_not_close_a_newer_session() {
    let mut fixture = Fixture::bare();
    fixture.on(policy(7, &[(1, 1, 2, 3)]));
    fixture.join(11, TARGET, 7);
    fixture.join(12, CONSUMER, 1);
    fixture.register(11, 1);
    fixture.connect(21, TARGET);
    let effects = fixture.ask(21, hello(8), GrantVerification::Absent);
    assert!(effects.iter().any(|effect| matches!(effect, Effect::CloseSession { connection: 11, .. })));
    // The registration stays usable throughout, both before and after it is renewed.
    assert!(matches!(fixture.admit(1)[..], [Effect::Ask { connection: 21, .. }]));
    fixture.register(21, 1);
    for connection in [11, 21] {
        let goodbye = NodeRequest::Goodbye { session: Generation(7) };
        fixture.ask(connection, goodbye, GrantVerification::Absent);
        fixture.on(Event::Disconnected { connection: 11, reason: "late".to_owned() });
        assert!(matches!(fixture.admit(1)[..], [Effect::Ask { connection: 21, .. }]));
        for _ in 0..30 {
            fixture.hear(&[12, 21]);
            fixture.wait(1_000);
        }
    }
    // An older session does not come back.
    fixture.connect(31, TARGET);
    assert_eq!(codes(fixture.ask(31, hello(7), GrantVerification::Absent)), [code::SESSION_REPLACED]);
    assert_eq!(fixture.relay.sessions[&TARGET], 21);
}

// A node that is repeatedly killed and restarted uses one slot, and is admitted each time.
#[test]
fn restarted_node_replaces_its_previous_session() {
    let mut fixture = Fixture::new();
    for session in 2..100 {
        fixture.join(100 + session, TARGET, session << 32);
        assert_eq!(fixture.relay.sessions.len(), 2);
        fixture.hear(&[12, 100 + session]);
        fixture.wait(600);
    }
    assert_eq!(fixture.relay.connections.len(), 2);
    assert_eq!(fixture.relay.counters.replaced, 98);
    assert_eq!((fixture.relay.counters.welcomed, fixture.relay.counters.reconnects), (100, 98));
}

#[test]
fn connections_per_node_are_limited() {
    let mut fixture = Fixture::new();
    for connection in 0..7 {
        assert_eq!(fixture.connect(100 + connection, TARGET), []);
    }
    assert!(matches!(fixture.connect(200, TARGET)[..], [Effect::CloseSession { connection: 200, .. }]));
}

// RP-33, with `longer_ping_interval_extends_the_idle_timeout_up_to_a_limit` and
// `relay_drops_dead_host_but_keeps_briefly_frozen_one`.
#[test]
fn unresponsive_node_is_dropped_with_its_tunnels() {
    let mut fixture = Fixture::new();
    fixture.ask(12, open(5, TARGET), GrantVerification::Absent);
    fixture.respond_to_last(Ok(RelayResponse::Done));
    fixture.admit(1);
    fixture.wait(3_000);
    fixture.hear(&[12]);
    let effects = fixture.wait(500);
    assert!(effects.iter().any(|effect| matches!(effect, Effect::SwitchClose { .. })));
    let closed = RelayRequest::ChannelClosed {
        circuit: CircuitId(5),
        peer: TARGET,
        reason: "received nothing from the node for 3500 ms".to_owned(),
    };
    assert!(effects.contains(&Effect::Notify { connection: 12, request: closed }));
    assert_eq!(codes(effects), [code::PEER_ABSENT]);
    assert_eq!(fixture.relay.gauges(), RelayGauges { sessions: 1, registrations: 0, channels: 0, waiting: 0 });
    assert_eq!(fixture.relay.counters.dropped, 1);
}

#[test]
fn sweep_pings_only_idle_sessions_and_runs_at_the_earliest_deadline() {
    let mut fixture = Fixture::new();
    let ping = |connection| Effect::Ping { connection, sequence: 1 };
    let sweep = |after_ms| Effect::StartTimer { timer: Timer::Sweep, after_ms };
    let steps = [
        (1_000, &[12][..], vec![sweep(500)]),
        (500, &[], vec![ping(11), sweep(1_000)]),
        (900, &[], vec![sweep(250)]),
        (250, &[12], vec![sweep(850)]),
        (100, &[11, 12], vec![sweep(1_500)]),
    ];
    for (step, (ms, heard, effects)) in steps.into_iter().enumerate() {
        fixture.now = fixture.now.saturating_add(Duration::from_millis(ms));
        fixture.hear(heard);
        assert_eq!(fixture.timed(Event::Timer(Timer::Sweep)), effects, "step {step}");
    }
    let stranger = Event::Connected { connection: 13, node: NodeId(9), public: [9; 32] };
    assert_eq!(fixture.timed(stranger), []);
    fixture.ask(13, hello(1), GrantVerification::Absent);
    assert_eq!(
        fixture.relay.next_sweep.duration_since(fixture.now),
        Duration::from_millis(250),
        "a request is pending"
    );
    for connection in [11, 12, 13] {
        fixture.on(Event::Disconnected { connection, reason: "gone".to_owned() });
    }
    assert_eq!(fixture.timed(Event::Timer(Timer::Sweep)), []);
}

#[test]
fn longer_ping_interval_extends_the_idle_timeout_up_to_a_limit() {
    let rare = |seconds| NodeRequest::RarePing { seconds };
    let cases = [
        (11, vec![rare(10)], 17_000),
        (11, vec![rare(255)], 20_000),
        (11, vec![rare(0)], 3_500),
        (11, vec![rare(10), NodeRequest::Ping { sequence: 1 }], 3_500),
        (13, vec![rare(10)], 3_500),
    ];
    for (connection, pings, silence_ms) in cases {
        let mut fixture = Fixture::new();
        fixture.connect(13, NodeId(4));
        for ping in &pings {
            fixture.ask(connection, ping.clone(), GrantVerification::Absent);
        }
        fixture.wait(silence_ms - 250);
        assert!(fixture.relay.connections.contains_key(&connection), "{pings:?} on {connection}");
        fixture.wait(250);
        assert!(!fixture.relay.connections.contains_key(&connection), "{pings:?} on {connection}");
    }
}

#[test]
fn a_channel_joins_two_sessions() {
    let mut fixture = Fixture::new();
    let effects = fixture.ask(12, open(5, TARGET), GrantVerification::Absent);
    let [Effect::SwitchOpen { ends: [one, other] }, Effect::Ask { connection: 11, request, .. }] = &effects[..] else {
        panic!("{effects:?}");
    };
    assert_eq!((one.connection, other.connection), (12, 11));
    let circuit = CircuitId(5);
    let token_out = other.token_out;
    let token_in = other.token_in;
    assert_eq!(*request, RelayRequest::ChannelOffer { circuit, peer: CONSUMER, token_out, token_in });
    // Meanwhile, the peer requests the same channel.
    assert_eq!(fixture.ask(11, open(5, CONSUMER), GrantVerification::Absent), []);
    let opened = |end: &ChannelEnd| NodeResponse::ChannelOpened { token_out: end.token_out, token_in: end.token_in };
    let responses = Fixture::responses(fixture.respond_to_last(Ok(RelayResponse::Done)));
    assert_eq!(responses, [opened(one), opened(other)]);
    assert_eq!(Fixture::responses(fixture.ask(12, open(5, TARGET), GrantVerification::Absent)), [opened(one)]);
    // Closing the channel at one end closes it at both.
    let close = NodeRequest::ChannelClose { circuit, peer: CONSUMER };
    let effects = fixture.ask(11, close.clone(), GrantVerification::Absent);
    assert!(effects.contains(&Effect::SwitchClose { tokens: [one.token_out, other.token_out] }));
    assert!(effects.iter().any(|effect| matches!(effect, Effect::Notify { connection: 12, .. })));
    assert!(!effects.iter().any(|effect| matches!(effect, Effect::Notify { connection: 11, .. })));
    assert_eq!(Fixture::responses(fixture.ask(11, close, GrantVerification::Absent)), [done()]);
}

#[test]
fn a_channel_is_refused_without_route_or_peer() {
    let mut fixture = Fixture::new();
    fixture.join(14, NodeId(4), 1);
    assert_eq!(codes(fixture.ask(12, open(5, NodeId(4)), GrantVerification::Absent)), [code::POLICY_MISMATCH]);
    assert_eq!(codes(fixture.ask(12, open(5, CONSUMER), GrantVerification::Absent)), [code::POLICY_MISMATCH]);
    let effects = fixture.ask(12, open(5, TARGET), GrantVerification::Absent);
    assert!(matches!(effects[0], Effect::SwitchOpen { .. }));
    let refusal = Refusal::new(code::TOO_MANY, "no room", "");
    let effects = fixture.respond_to_last(Ok(RelayResponse::Refused(refusal)));
    assert!(matches!(effects[0], Effect::SwitchClose { .. }));
    assert_eq!(codes(effects), [code::PEER_REFUSED]);
    // A peer that timed out is told that the channel is gone.
    fixture.ask(12, open(6, TARGET), GrantVerification::Absent);
    let effects = fixture.respond_to_last(Err("too late".to_owned()));
    assert!(effects.iter().any(|effect| matches!(effect, Effect::Notify { connection: 11, .. })));
    assert_eq!(codes(effects), [code::PEER_ABSENT]);
    fixture.on(Event::Disconnected { connection: 11, reason: "gone".to_owned() });
    assert_eq!(codes(fixture.ask(12, open(5, TARGET), GrantVerification::Absent)), [code::PEER_ABSENT]);
}

#[test]
fn channels_of_a_pair_are_bounded() {
    let mut fixture = Fixture::new();
    for circuit in 0..64 {
        fixture.ask(12, open(circuit, TARGET), GrantVerification::Absent);
        fixture.respond_to_last(Ok(RelayResponse::Done));
    }
    assert_eq!(codes(fixture.ask(12, open(64, TARGET), GrantVerification::Absent)), [code::TOO_MANY]);
    assert_eq!(fixture.relay.counters.channels_opened, 64);
}

#[test]
fn pending_requests_per_session_are_limited() {
    let mut fixture = Fixture::new();
    for _ in 0..256 {
        assert!(matches!(fixture.admit(1)[..], [Effect::Ask { .. }]));
    }
    assert_eq!(codes(fixture.admit(1)), [code::TOO_MANY]);
    fixture.respond_to_last(Ok(RelayResponse::Done));
    assert!(matches!(fixture.admit(1)[..], [Effect::Ask { .. }]));
}

// A revoked route loses its registration and its channels.
#[test]
fn revoking_a_route_closes_its_channels_and_registrations() {
    let mut fixture = Fixture::new();
    fixture.ask(12, open(5, TARGET), GrantVerification::Absent);
    fixture.respond_to_last(Ok(RelayResponse::Done));
    // A renewed lease with the same content has no effect.
    assert_eq!(fixture.on(policy(8, &[(1, 1, 2, 3)])), []);
    let effects = fixture.on(policy(9, &[]));
    assert!(matches!(effects[0], Effect::SwitchClose { .. }));
    let notified = effects.iter().filter(|effect| matches!(effect, Effect::Notify { .. })).count();
    assert_eq!((notified, fixture.relay.registrations.len(), fixture.relay.channels.len()), (2, 0, 0));
    // The grant predates this policy and its route is not in it, so it was revoked and is rejected immediately.
    assert_eq!(codes(fixture.admit(1)), [code::POLICY_MISMATCH]);
    // An older policy changes nothing.
    fixture.on(policy(7, &[(1, 1, 2, 3)]));
    assert_eq!(fixture.relay.policy.as_ref().unwrap().version, Version(9));
}

// The previous generation stays in service until the new one is registered. RP-31, with
// `new_generation_closes_flows_of_older_generations`, `a_connection_waits_for_its_new_route` and
// `relay_reports_failed_renewal_and_renews_automatically_without_closing_flows`.
#[test]
fn a_new_generation_replaces_the_old_one_when_it_is_registered() {
    let mut fixture = Fixture::new();
    // A registration that is ahead of the policy waits, while the old one stays in service.
    assert_eq!(fixture.register(11, 2), []);
    assert!(matches!(fixture.admit(1)[..], [Effect::Ask { .. }]));
    let effects = fixture.on(policy(8, &[(1, 2, 2, 3)]));
    assert_eq!(Fixture::responses(effects), [done()]);
    assert_eq!(fixture.relay.registrations[&LINK].generation, Generation(2));
    // The old generation is revoked now, for tunnels and registrations.
    assert_eq!(codes(fixture.admit(1)), [code::POLICY_MISMATCH]);
    assert!(matches!(fixture.register(11, 1)[..], [NodeResponse::Refused(_)]));
    // A late `Unregister` for the old generation has no effect.
    let old = NodeRequest::Unregister { link: LINK, generation: Generation(1) };
    assert_eq!(Fixture::responses(fixture.ask(11, old, GrantVerification::Absent)), [done()]);
    assert!(matches!(fixture.admit(2)[..], [Effect::Ask { .. }]));
    let new = NodeRequest::Unregister { link: LINK, generation: Generation(2) };
    fixture.ask(11, new, GrantVerification::Absent);
    assert!(fixture.relay.registrations.is_empty());
}

// A tunnel whose generation is ahead of the policy waits for the policy and then for the registration.
// RP-32, with `relay_waits_for_policy_when_grant_arrives_first` and
// `rejected_registration_is_retried_until_accepted_or_removed`.
#[test]
fn a_tunnel_waits_for_its_policy_and_its_endpoint() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.admit(2), []);
    fixture.on(policy(8, &[(1, 2, 2, 3)]));
    assert_eq!(fixture.relay.gauges().waiting, 1);
    let good = GrantVerification::Good(Verified::new_unchecked(grant(LINK, 2, TARGET, Right::Register)));
    let effects = fixture.ask(11, register(2), good);
    assert!(matches!(effects[..], [Effect::Reply { .. }, Effect::Ask { connection: 11, .. }]));
    // A tunnel is rejected after 10 s if its policy never arrives, and after 1 s if there is no endpoint.
    assert_eq!(fixture.admit(3), []);
    let mut refused = Vec::new();
    for _ in 0..11 {
        fixture.hear(&[11, 12]);
        refused.push(codes(fixture.wait(1_000)));
    }
    assert_eq!(refused.concat(), [code::POLICY_MISMATCH]);
    assert_eq!(refused[9], [code::POLICY_MISMATCH]);
    fixture.ask(11, NodeRequest::Unregister { link: LINK, generation: Generation(2) }, GrantVerification::Absent);
    assert_eq!(fixture.admit(2), []);
    assert_eq!(codes(fixture.wait(1_000)), [code::ENDPOINT_ABSENT]);
}

#[test]
fn a_grant_of_an_unknown_signer_is_checked_against_the_next_policy() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.ask(12, admit(1), GrantVerification::Unknown), []);
    let effects = fixture.on(policy(8, &[(1, 1, 2, 3)]));
    let [Effect::VerifyGrant { waiting, .. }] = effects[..] else { panic!("{effects:?}") };
    let good = GrantVerification::Good(Verified::new_unchecked(grant(LINK, 1, CONSUMER, Right::Open)));
    let effects = fixture.on(Event::GrantVerified { waiting, grant: good });
    assert!(matches!(effects[..], [Effect::Ask { connection: 11, .. }]));
    assert_eq!(codes(fixture.ask(12, admit(1), GrantVerification::Bad)), [code::GRANT_UNTRUSTED]);
    assert_eq!(codes(fixture.ask(12, admit(1), GrantVerification::Absent)), [code::GRANT_UNTRUSTED]);
}

#[test]
fn a_grant_of_another_node_is_refused() {
    let mut fixture = Fixture::new();
    let good = |grant| GrantVerification::Good(Verified::new_unchecked(grant));
    let other = good(grant(LINK, 1, NodeId(4), Right::Open));
    assert_eq!(codes(fixture.ask(12, admit(1), other)), [code::POLICY_MISMATCH]);
    let right = good(grant(LINK, 1, CONSUMER, Right::Register));
    assert_eq!(codes(fixture.ask(12, admit(1), right)), [code::POLICY_MISMATCH]);
    // The consumer has a grant, but the policy now lists a different consumer.
    fixture.on(policy(8, &[(1, 1, 4, 3)]));
    assert_eq!(codes(fixture.admit(1)), [code::POLICY_MISMATCH]);
    let ended = Grant { expires: WallTime(WALL), ..grant(LINK, 1, CONSUMER, Right::Open) };
    assert_eq!(codes(fixture.ask(12, admit(1), good(ended))), [code::GRANT_EXPIRED]);
}

// Without a policy, every node waits 10 s and is then rejected with this text. With a policy, it gets a session.
#[test]
fn hello_waits_for_a_policy_and_is_rejected_if_none_arrives() {
    let mut fixture = Fixture::bare();
    fixture.connect(11, TARGET);
    assert_eq!(fixture.ask(11, hello(1), GrantVerification::Absent), []);
    fixture.wait(2_000);
    let effects = fixture.on(policy(7, &[]));
    assert_eq!(Fixture::responses(effects), [NodeResponse::Welcome { policy: Version(7) }]);
    let mut fixture = Fixture::bare();
    fixture.connect(11, TARGET);
    fixture.ask(11, hello(1), GrantVerification::Absent);
    let mut effects = Vec::new();
    for _ in 0..10 {
        fixture.hear(&[11]);
        effects.extend(fixture.wait(1_000));
    }
    let [Effect::Reply { response: NodeResponse::Refused(refusal), .. }, Effect::CloseSession { .. }] = &effects[..]
    else {
        panic!("{effects:?}");
    };
    assert!(refusal.message.contains("policy snapshot is required"));
}

// New flows are admitted until exactly the end of the lease, and open flows continue afterward.
#[test]
fn policy_lease_expiry_blocks_only_new_admissions() {
    let mut fixture = Fixture::new();
    fixture.ask(12, open(5, TARGET), GrantVerification::Absent);
    fixture.respond_to_last(Ok(RelayResponse::Done));
    fixture.now = MonotonicTime(1).saturating_add(Duration::from_hours(72));
    fixture.now = MonotonicTime(fixture.now.0 - 1);
    assert!(matches!(fixture.admit(1)[..], [Effect::Ask { .. }]));
    fixture.now = MonotonicTime(1).saturating_add(Duration::from_hours(72));
    fixture.hear(&[11, 12]);
    assert_eq!(codes(fixture.admit(1)), [code::POLICY_EXPIRED]);
    assert!(
        matches!(&fixture.register(11, 1)[..], [NodeResponse::Refused(refusal)] if refusal.code == code::POLICY_EXPIRED)
    );
    assert_eq!(fixture.relay.gauges(), RelayGauges { sessions: 2, registrations: 1, channels: 1, waiting: 0 });
    // A flow's circuit is still forwarded here, and a session that was lost comes back.
    fixture.join(22, CONSUMER, 2);
    assert!(matches!(
        fixture.ask(22, open(6, TARGET), GrantVerification::Absent)[..],
        [Effect::SwitchOpen { .. }, Effect::Ask { .. }]
    ));
    // The next lease restores admission without a restart.
    let Event::Policy { cluster, policy, .. } = policy(9, &[(1, 1, 2, 3)]) else { unreachable!() };
    let issued = fixture.turn().wall;
    let ends = fixture.turn().wall.after(Duration::from_hours(72));
    fixture.on(Event::Policy { cluster, version: Version(9), issued, ends, policy });
    assert!(matches!(&fixture.register(11, 1)[..], [NodeResponse::Done]));
}

// A node that says goodbye keeps its registrations for a while, and consumers learn that it restarts.
// RP-62, with `grant_is_valid_only_for_its_exact_scope_and_lifetime`,
// `hello_waits_for_a_policy_and_is_rejected_if_none_arrives`,
// `logs_first_relay_rejection_then_a_reminder_each_minute_then_recovery`,
// `pending_and_stale_revocations_are_counted`,
// `link_uses_relay_outside_control_nodes_or_status_warns`,
// `a_relay_that_most_nodes_cannot_reach_is_unreachable_and_unassigned_until_they_do`,
// `transient_error_defers_a_move_with_backoff_and_is_not_a_failure` and
// `an_absent_node_is_skipped_and_offered_the_update_when_it_is_back`.
#[test]
fn relay_waits_for_a_restarting_node() {
    let mut fixture = Fixture::new();
    let goodbye = NodeRequest::Goodbye { session: Generation(1) };
    let effects = fixture.ask(11, goodbye, GrantVerification::Absent);
    assert!(matches!(effects[..], [Effect::Reply { .. }, Effect::CloseSession { connection: 11, .. }]));
    let effects = fixture.admit(1);
    let [Effect::Reply { response: NodeResponse::Refused(refusal), .. }] = &effects[..] else { panic!("{effects:?}") };
    assert_eq!((refusal.code, refusal.message.as_str()), (code::ENDPOINT_RESTARTING, "target endpoint is restarting"));
    fixture.join(21, TARGET, 2);
    assert!(matches!(fixture.admit(1)[..], [Effect::Ask { connection: 21, .. }]));
    fixture.ask(21, NodeRequest::Goodbye { session: Generation(2) }, GrantVerification::Absent);
    fixture.hear(&[12]);
    fixture.on(Event::Disconnected { connection: 12, reason: "gone".to_owned() });
    fixture.wait(15_000);
    assert_eq!(fixture.relay.gauges(), RelayGauges { sessions: 0, registrations: 0, channels: 0, waiting: 0 });
}

// When a new policy omits a removed node or an old identity, the relay disconnects it.
#[test]
fn a_removed_node_loses_its_session() {
    let mut fixture = Fixture::new();
    let Event::Policy { cluster, version, issued, ends, mut policy } = policy(8, &[(1, 1, 2, 3)]) else {
        unreachable!()
    };
    policy.nodes.insert(TARGET, [77; 32]);
    let effects = fixture.on(Event::Policy { cluster, version, issued, ends, policy });
    assert!(matches!(effects[..], [Effect::CloseSession { connection: 11, .. }]));
    assert_eq!(fixture.relay.gauges().sessions, 1);
}

fn any_request() -> impl Strategy<Value = (NodeRequest, u8)> {
    let node = || (2_u64..6).prop_map(NodeId);
    let generation = || (1_u64..4).prop_map(Generation);
    let link = || (1_u64..4).prop_map(LinkId);
    let circuit = || (0_u64..3).prop_map(CircuitId);
    let request = prop_oneof![
        3 => (1_u64..6).prop_map(hello),
        1 => Just(NodeRequest::Ping { sequence: 1 }),
        1 => any::<u8>().prop_map(|seconds| NodeRequest::RarePing { seconds }),
        4 => (link(), generation()).prop_map(|(link, generation)| NodeRequest::Register { link, generation, grant: signed() }),
        1 => (link(), generation()).prop_map(|(link, generation)| NodeRequest::Unregister { link, generation }),
        3 => (circuit(), node()).prop_map(|(circuit, peer)| NodeRequest::ChannelOpen { circuit, peer }),
        1 => (circuit(), node()).prop_map(|(circuit, peer)| NodeRequest::ChannelClose { circuit, peer }),
        4 => (link(), generation()).prop_map(|(link, generation)| NodeRequest::Admit {
            tunnel: TunnelId(1), link, generation, grant: signed(),
        }),
        2 => (link(), generation(), 0_u64..40).prop_map(|(link, generation, count)| NodeRequest::AdmitBatch {
            tunnels: (0..count).map(TunnelId).collect(), link, generation, grant: signed(),
        }),
        1 => (1_u64..6).prop_map(|session| NodeRequest::Goodbye { session: Generation(session) }),
    ];
    (request, 0_u8..10)
}

#[derive(Clone, Debug)]
enum Act {
    Policy(Vec<(u64, u64, u64, u64)>),
    Connect(u64, u64),
    Disconnect(u64),
    Request(u64, NodeRequest, u8),
    Answer(u64, bool),
    Check(u64, bool),
    Pass(u64),
}

fn any_act() -> impl Strategy<Value = Act> {
    let route = (1_u64..4, 1_u64..4, 2_u64..4, 4_u64..6);
    prop_oneof![
        1 => prop::collection::vec(route, 0..4).prop_map(Act::Policy),
        2 => (0_u64..8, 2_u64..6).prop_map(|(connection, node)| Act::Connect(connection, node)),
        1 => (0_u64..8).prop_map(Act::Disconnect),
        9 => (0_u64..8, any_request()).prop_map(|(connection, (request, found))| Act::Request(connection, request, found)),
        4 => (0_u64..40, any::<bool>()).prop_map(|(ask, good)| Act::Answer(ask, good)),
        1 => (0_u64..40, any::<bool>()).prop_map(|(waiting, good)| Act::Check(waiting, good)),
        3 => (0_u64..2_000).prop_map(Act::Pass),
    ]
}

/// Returns the matching grant for a request, if the request needs one and has a valid one.
fn presented(relay: &Relay, connection: u64, request: &NodeRequest, found: u8) -> GrantVerification {
    let holder = relay.connections.get(&connection).map_or(NodeId(0), |known| known.node);
    let fitting = |link: LinkId, generation: Generation, right, target| {
        GrantVerification::Good(Verified::new_unchecked(Grant { target, ..grant(link, generation.0, holder, right) }))
    };
    match (found, request) {
        (0, _) => GrantVerification::Unknown,
        (1, _) => GrantVerification::Bad,
        (_, NodeRequest::Register { link, generation, .. }) => fitting(*link, *generation, Right::Register, holder),
        (_, NodeRequest::Admit { link, generation, .. } | NodeRequest::AdmitBatch { link, generation, .. }) => {
            let route = relay.policy.as_ref().and_then(|held| held.policy.routes.get(link));
            fitting(*link, *generation, Right::Open, route.map_or(TARGET, |route| route.target))
        }
        _ => GrantVerification::Absent,
    }
}

impl Fixture {
    fn act(&mut self, act: Act, version: u64) {
        match act {
            Act::Policy(routes) => drop(self.on(policy(version, &routes))),
            Act::Connect(connection, node) => drop(self.connect(connection, NodeId(node))),
            Act::Disconnect(connection) => drop(self.on(Event::Disconnected { connection, reason: "gone".to_owned() })),
            Act::Request(connection, request, found) => {
                let grant = presented(&self.relay, connection, &request, found);
                self.ask(connection, request, grant);
            }
            Act::Answer(back, good) => {
                let refused = || RelayResponse::Refused(Refusal::new(code::OTHER, "no", ""));
                let response = if good { Ok(RelayResponse::Done) } else { Ok(refused()) };
                let ask = self.relay.last_ask.saturating_sub(back);
                self.on(Event::Answered { ask, response });
            }
            Act::Check(back, good) => {
                let waiting = self.relay.last_waiting.saturating_sub(back);
                let found = if good { GrantVerification::Unknown } else { GrantVerification::Bad };
                self.on(Event::GrantVerified { waiting, grant: found });
            }
            Act::Pass(millis) => drop(self.wait(millis)),
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    // After each event, in any order, `Fixture::on` checks the relay's invariants: no registration returns to an older
    // generation, and every request gets exactly one reply.
    #[test]
    fn relay_invariants_hold_for_any_event_order(acts in prop::collection::vec(any_act(), 1..120)) {
        let mut fixture = Fixture::bare();
        fixture.on(policy(1, &[(1, 1, 2, 4), (2, 1, 3, 5)]));
        for (number, act) in acts.into_iter().enumerate() {
            fixture.act(act, 2 + number as u64);
        }
        // Finally every node times out, and no state remains.
        fixture.wait(30_000);
        prop_assert_eq!(fixture.relay.gauges(), RelayGauges { sessions: 0, registrations: 0, channels: 0, waiting: 0 });
        prop_assert!(fixture.relay.unanswered().is_empty());
        prop_assert!(fixture.relay.tokens.is_empty() && fixture.relay.asks.is_empty());
        prop_assert!(fixture.relay.links_of.is_empty() && fixture.relay.channels_of.is_empty());
    }
}
