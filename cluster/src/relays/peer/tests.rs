//! Table tests of a pair's events and effects.

use postroad_core::{
    codec,
    recording::{RecordedTurn, Recording},
};

use super::*;
use crate::{id::ChannelToken, limits::CHANNELS_OF_A_CIRCUIT_MAX};

const RELAY: NodeId = NodeId(9);
const OTHER: NodeId = NodeId(8);
const TOKENS: ChannelTokens = ChannelTokens { outgoing: ChannelToken(1), incoming: ChannelToken(2) };

fn on(peer: &mut Peer, event: Event) -> Vec<Effect> {
    on_random(peer, 77, event)
}

fn on_random(peer: &mut Peer, random: u64, event: Event) -> Vec<Effect> {
    let mut effects = Vec::new();
    peer.on(Turn { random, ..Turn::default() }, event, &mut effects);
    effects
}

fn opened(relay: NodeId, circuit: CircuitId) -> Event {
    Event::ChannelOpened { relay, circuit, tokens: TOKENS }
}

fn connected() -> (Peer, CircuitId) {
    let mut peer = Peer::new(NodeId(1), NodeId(2));
    let effects = on(&mut peer, Event::RelayUp { relay: RELAY });
    let [Effect::CircuitAdd { circuit }, Effect::ChannelOpen { relay: RELAY, .. }] = effects[..] else {
        panic!("{effects:?}")
    };
    let effects = on(&mut peer, opened(RELAY, circuit));
    assert_eq!(effects, [Effect::ChannelAdd { relay: RELAY, circuit, tokens: TOKENS }, Effect::Dial { circuit }]);
    let effects = on(&mut peer, Event::Connected { circuit, connection: 5 });
    assert_eq!(effects, [Effect::Up { circuit, connection: 5 }]);
    (peer, circuit)
}

fn spread(assignment: &[NodeId], circuits: &[(CircuitId, NodeId, bool)]) -> Event {
    let summary =
        |&(circuit, relay, busy): &(CircuitId, NodeId, bool)| (circuit, CircuitSummary { relay: Some(relay), busy });
    Event::Assigned { relays: assignment.to_vec(), circuits: circuits.iter().map(summary).collect() }
}

/// A pair with a circuit at each of two relays, both of which take new connections.
fn two() -> (Peer, CircuitId, CircuitId) {
    let (mut peer, first) = connected();
    on(&mut peer, Event::RelayUp { relay: OTHER });
    on(&mut peer, opened(OTHER, first));
    let effects = on_random(&mut peer, 78, spread(&[OTHER, RELAY], &[(first, RELAY, true)]));
    let [Effect::CircuitAdd { circuit: second }, Effect::ChannelOpen { relay: OTHER, .. }] = effects[..] else {
        panic!("expected to start on the assigned relay: {effects:?}")
    };
    assert_eq!(incarnation_of(first), incarnation_of(second));
    let [Effect::ChannelAdd { relay: OTHER, .. }, Effect::Dial { .. }, Effect::ChannelOpen { relay: RELAY, .. }] =
        on(&mut peer, opened(OTHER, second))[..]
    else {
        panic!("expected the other channels to be requested next")
    };
    on(&mut peer, opened(RELAY, second));
    let up = [Effect::Up { circuit: second, connection: 6 }];
    assert_eq!(on(&mut peer, Event::Connected { circuit: second, connection: 6 }), up, "no circuit should close");
    let both = spread(&[OTHER, RELAY], &[(first, RELAY, true), (second, OTHER, false)]);
    assert_eq!(on(&mut peer, both), []);
    (peer, first, second)
}

#[test]
fn the_lower_node_opens_channels_and_dials_once() {
    let (mut peer, circuit) = connected();
    // A second relay becomes a second channel of the same circuit.
    let effects = on(&mut peer, Event::RelayUp { relay: OTHER });
    assert_eq!(effects, [Effect::ChannelOpen { relay: OTHER, circuit }]);
    let effects = on(&mut peer, opened(OTHER, circuit));
    assert_eq!(effects, [Effect::ChannelAdd { relay: OTHER, circuit, tokens: TOKENS }]);
}

#[test]
fn dial_is_cancelled_when_its_last_channel_closes() {
    let mut dialling = Peer::new(NodeId(1), NodeId(2));
    on(&mut dialling, Event::RelayUp { relay: RELAY });
    on(&mut dialling, Event::RelayUp { relay: OTHER });
    let circuit = *dialling.circuits.keys().next().unwrap();
    assert!(on(&mut dialling, opened(RELAY, circuit)).contains(&Effect::Dial { circuit }));
    on(&mut dialling, opened(OTHER, circuit));

    let closed = |relay| Event::ChannelClosed { relay, circuit, reason: "gone".into() };
    let connected = Event::Connected { circuit, connection: 5 };
    let failed = Event::DialFailed { circuit, reason: "refused".into() };
    let asked_again = Event::Timer(Timer::Channel(RELAY, circuit));
    // The number is the index of the event that cancels the dial.
    let cases = [
        (vec![closed(RELAY), closed(OTHER), closed(OTHER)], Some(1)),
        (vec![closed(OTHER), Event::RelayDown { relay: RELAY }], Some(1)),
        (vec![closed(RELAY), asked_again, opened(RELAY, circuit), closed(OTHER)], None),
        (vec![connected, closed(RELAY), closed(OTHER)], None),
        (vec![failed, closed(RELAY), closed(OTHER)], None),
    ];
    for (events, cancelling) in cases {
        let mut peer = dialling.clone();
        for (number, event) in events.iter().enumerate() {
            let is_cancelled = on(&mut peer, event.clone()).contains(&Effect::DialCancel { circuit });
            assert_eq!(is_cancelled, cancelling == Some(number), "event {number} of {events:?}");
        }
    }
}

// Losing a relay leaves the circuit as it is.
#[test]
fn losing_a_relay_removes_only_its_channel() {
    let (mut peer, circuit) = connected();
    let effects = on(&mut peer, Event::RelayDown { relay: RELAY });
    assert_eq!(effects, [Effect::ChannelRemove { relay: RELAY, circuit }]);
    assert!(peer.circuits[&circuit].serves());
    let effects = on(&mut peer, Event::RelayUp { relay: RELAY });
    assert_eq!(effects, [Effect::ChannelOpen { relay: RELAY, circuit }]);
}

#[test]
fn closed_circuit_is_reopened_with_a_new_id() {
    let (mut peer, circuit) = connected();
    let closed = Event::Closed { circuit, connection: 5, reason: "timed out".into() };
    let effects = on_random(&mut peer, 78, closed);
    assert!(matches!(effects[0], Effect::ChannelClose { .. }), "{effects:?}");
    assert!(effects.iter().any(|effect| matches!(effect, Effect::Down { .. })));
    assert!(effects.iter().any(|effect| matches!(effect, Effect::CircuitAdd { circuit: new } if *new != circuit)));
    assert_eq!(on(&mut peer, opened(RELAY, circuit)), [Effect::ChannelClose { relay: RELAY, circuit }]);
}

// A pair has a circuit for each relay that takes its new connections. Circuits from a restarted dialer replace all
// earlier ones.
#[test]
fn the_higher_node_accepts_circuits_of_one_incarnation_of_the_dialler() {
    let mut peer = Peer::new(NodeId(2), NodeId(1));
    assert_eq!(on(&mut peer, Event::RelayUp { relay: RELAY }), []);
    let number = |life: u64, number: u64| CircuitId(life << 32 | number);
    let offer = |circuit| Event::ChannelOffered { relay: RELAY, circuit, tokens: TOKENS };
    let [first, second, newer] = [number(1, 1), number(1, 2), number(2, 1)];
    assert!(matches!(on(&mut peer, offer(first))[..], [Effect::CircuitAdd { .. }, Effect::ChannelAdd { .. }]));
    on(&mut peer, Event::Connected { circuit: first, connection: 5 });
    on(&mut peer, offer(second));
    let effects = on(&mut peer, Event::Connected { circuit: second, connection: 6 });
    assert_eq!(effects, [Effect::Up { circuit: second, connection: 6 }], "both circuits should be in use");
    on(&mut peer, offer(newer));
    assert!(peer.circuits[&first].serves(), "old circuits stay in use until the new one is up");
    let effects = on(&mut peer, Event::Connected { circuit: newer, connection: 7 });
    let removed = |effect: &Effect| matches!(effect, Effect::CircuitRemove { .. });
    assert_eq!(effects.iter().filter(|effect| removed(effect)).count(), 2, "{effects:?}");
    assert_eq!(peer.circuits.keys().copied().collect::<Vec<_>>(), [newer]);
    for more in 3..60 {
        on(&mut peer, offer(number(3, more)));
        assert!(peer.circuits.len() <= CIRCUITS_TAKEN_MAX);
        assert!(peer.circuits[&newer].serves());
    }
}

#[test]
fn closes_offers_beyond_the_per_pair_circuit_limit() {
    let mut peer = Peer::new(NodeId(2), NodeId(1));
    for number in 1..=CIRCUITS_TAKEN_MAX as u64 {
        let circuit = CircuitId(number);
        on(&mut peer, Event::ChannelOffered { relay: RELAY, circuit, tokens: TOKENS });
        on(&mut peer, Event::Connected { circuit, connection: number });
    }
    let circuit = CircuitId(99);
    let effects = on(&mut peer, Event::ChannelOffered { relay: RELAY, circuit, tokens: TOKENS });
    assert_eq!(effects, [Effect::ChannelClose { relay: RELAY, circuit }]);
}

// While no relay is reachable, flows wait until a timeout and then end.
#[test]
fn circuit_without_a_relay_times_out_unless_a_relay_returns() {
    let (mut peer, circuit) = connected();
    let wait = [Effect::StartTimer { timer: Timer::Stranded(circuit), after_ms: 60_000 }];
    assert_eq!(on(&mut peer, Event::NoRelay { circuit, wait_ms: 60_000 }), wait);
    assert_eq!(
        on(&mut peer, Event::NoRelay { circuit, wait_ms: 60_000 }),
        [],
        "a second event must not restart the timer"
    );
    on(&mut peer, Event::Rerouted { circuit });
    assert_eq!(on(&mut peer, Event::Timer(Timer::Stranded(circuit))), []);
    assert_eq!(on(&mut peer, Event::NoRelay { circuit, wait_ms: 60_000 }), wait, "the timer should restart");
    let effects = on(&mut peer, Event::Timer(Timer::Stranded(circuit)));
    assert!(effects.iter().any(|effect| matches!(effect, Effect::CircuitRemove { .. })), "{effects:?}");
}

// A dial that was abandoned early leaves a connection at this end, which is reset later.
#[test]
fn higher_node_notifies_relays_when_a_circuit_closes_locally() {
    let mut peer = Peer::new(NodeId(2), NodeId(1));
    on(&mut peer, Event::RelayUp { relay: RELAY });
    let circuit = CircuitId(1);
    on(&mut peer, Event::ChannelOffered { relay: RELAY, circuit, tokens: TOKENS });
    on(&mut peer, Event::Connected { circuit, connection: 5 });
    let effects = on(&mut peer, Event::Closed { circuit, connection: 5, reason: "reset".into() });
    assert_eq!(effects[0], Effect::ChannelClose { relay: RELAY, circuit });
    assert!(effects.iter().any(|effect| matches!(effect, Effect::Down { .. })));
    let offer = Event::ChannelOffered { relay: RELAY, circuit, tokens: TOKENS };
    assert!(matches!(on(&mut peer, offer)[..], [Effect::CircuitAdd { .. }, Effect::ChannelAdd { .. }]));
}

#[test]
fn an_offer_that_arrives_before_its_session_is_accepted() {
    let mut peer = Peer::new(NodeId(2), NodeId(1));
    let offer = Event::ChannelOffered { relay: RELAY, circuit: CircuitId(1), tokens: TOKENS };
    assert!(matches!(on(&mut peer, offer)[..], [Effect::CircuitAdd { .. }, Effect::ChannelAdd { .. }]));
    assert_eq!(on(&mut peer, Event::RelayUp { relay: RELAY }), []);
    let circuit = CircuitId(1);
    let timer = Timer::Surplus(CircuitId(1));
    let removed = [Effect::ChannelRemove { relay: RELAY, circuit }, Effect::StartTimer { timer, after_ms: 60_000 }];
    assert_eq!(on(&mut peer, Event::RelayDown { relay: RELAY }), removed);
    let effects = on(&mut peer, Event::Timer(timer));
    assert!(
        matches!(effects[..], [Effect::CircuitRemove { .. }]),
        "an unestablished circuit should leave no state: {effects:?}"
    );
}

#[test]
fn a_refused_channel_is_requested_again() {
    let mut peer = Peer::new(NodeId(1), NodeId(2));
    on(&mut peer, Event::RelayUp { relay: RELAY });
    let circuit = *peer.circuits.keys().next().unwrap();
    let effects = on(&mut peer, Event::ChannelRefused { relay: RELAY, circuit, reason: "not connected".into() });
    let timer = Timer::Channel(RELAY, circuit);
    assert!(matches!(effects[..], [Effect::StartTimer { timer: started, .. }] if started == timer));
    assert_eq!(on(&mut peer, Event::Timer(timer)), [Effect::ChannelOpen { relay: RELAY, circuit }]);
    assert_eq!(on(&mut peer, Event::Timer(timer)), [], "the request is already in progress");
}

#[test]
fn channel_is_retried_whether_the_response_or_the_close_arrives_first() {
    for closing_is_first in [false, true] {
        let (mut peer, circuit) = connected();
        on(&mut peer, Event::RelayUp { relay: OTHER });
        let closed = Event::ChannelClosed { relay: OTHER, circuit, reason: "the peer has left".into() };
        let mut events = [opened(OTHER, circuit), closed];
        if closing_is_first {
            events.reverse();
        }
        for event in events {
            on(&mut peer, event);
        }
        assert_eq!(peer.circuits[&circuit].added().collect::<Vec<_>>(), [RELAY]);
        let effects = on(&mut peer, Event::Timer(Timer::Channel(OTHER, circuit)));
        assert_eq!(effects, [Effect::ChannelOpen { relay: OTHER, circuit }]);
        let effects = on(&mut peer, opened(OTHER, circuit));
        assert_eq!(effects, [Effect::ChannelAdd { relay: OTHER, circuit, tokens: TOKENS }]);
    }
}

// Each relay that takes new connections gets a circuit that starts on that relay.
#[test]
fn each_assigned_relay_gets_a_circuit_of_its_own() {
    let (mut peer, first, second) = two();
    // A circuit with flows stays where it is, while an idle, unneeded circuit is moved.
    let third = NodeId(7);
    on(&mut peer, Event::RelayUp { relay: third });
    let circuits = [(first, RELAY, true), (second, RELAY, false)];
    let moved = [Effect::Move { circuit: second, relay: third }];
    assert_eq!(on(&mut peer, spread(&[RELAY, third], &circuits)), moved);
    let busy = [(first, RELAY, true), (second, RELAY, true)];
    let effects = on_random(&mut peer, 79, spread(&[RELAY, third], &busy));
    assert!(matches!(effects[..], [Effect::CircuitAdd { .. }, Effect::ChannelOpen { .. }]), "{effects:?}");
    assert_eq!(on(&mut peer, spread(&[RELAY, third], &busy)), [], "the request is already in progress");
}

// A relay that was briefly down gets its circuit back, even though nothing else changed.
#[test]
fn an_assigned_relay_that_returns_gets_a_circuit_again() {
    let (mut peer, first, second) = two();
    on(&mut peer, Event::RelayDown { relay: OTHER });
    let circuits = [(first, RELAY, true), (second, RELAY, false)];
    let surplus = [Effect::StartTimer { timer: Timer::Surplus(second), after_ms: 60_000 }];
    assert_eq!(on(&mut peer, spread(&[OTHER, RELAY], &circuits)), surplus, "the relay has no session");
    let effects = on(&mut peer, Event::RelayUp { relay: OTHER });
    assert_eq!(effects.last(), Some(&Effect::Move { circuit: second, relay: OTHER }));
}

#[test]
fn relay_that_rejects_a_channel_is_retried_without_affecting_other_circuits() {
    let (mut peer, first) = connected();
    on(&mut peer, Event::RelayUp { relay: OTHER });
    on(&mut peer, opened(OTHER, first));
    on(&mut peer, spread(&[OTHER, RELAY], &[(first, RELAY, true)]));
    let circuit = *peer.circuits.keys().find(|circuit| **circuit != first).unwrap();
    let effects = on(&mut peer, Event::ChannelRefused { relay: OTHER, circuit, reason: "full".into() });
    let [Effect::CircuitRemove { .. }, Effect::StartTimer { timer: Timer::Spread, .. }] = effects[..] else {
        panic!("{effects:?}")
    };
    let effects = on_random(&mut peer, 80, Event::Timer(Timer::Spread));
    assert!(matches!(effects[..], [Effect::CircuitAdd { .. }, Effect::ChannelOpen { relay: OTHER, .. }]));
    assert!(peer.circuits[&first].serves());
}

// A surplus circuit closes after 60 s without a flow, but the last circuit never does.
#[test]
fn an_empty_surplus_circuit_closes_after_a_minute() {
    let (mut peer, first, second) = two();
    let alone = |busy| spread(&[RELAY], &[(first, RELAY, true), (second, OTHER, busy)]);
    let timer = Timer::Surplus(second);
    assert_eq!(on(&mut peer, alone(true)), [], "the circuit still has flows");
    assert_eq!(on(&mut peer, alone(false)), [Effect::StartTimer { timer, after_ms: 60_000 }]);
    assert_eq!(on(&mut peer, alone(true)), []);
    assert_eq!(on(&mut peer, Event::Timer(timer)), [], "a flow opened in the meantime");
    assert_eq!(on(&mut peer, alone(false)), [Effect::StartTimer { timer, after_ms: 60_000 }]);
    assert_eq!(on(&mut peer, Event::Timer(timer)), [Effect::ProposeClose { circuit: second }]);
    assert!(!peer.circuits[&second].serves() && peer.is_usable());
    on(&mut peer, Event::CloseRejected { circuit: second });
    assert!(peer.circuits[&second].serves());
    assert_eq!(on(&mut peer, alone(false)), [Effect::StartTimer { timer, after_ms: 60_000 }]);
    on(&mut peer, Event::Timer(timer));
    let effects = on(&mut peer, Event::CloseAgreed { circuit: second });
    assert!(effects.contains(&Effect::ChannelClose { relay: OTHER, circuit: second }), "{effects:?}");
    assert!(matches!(effects.last(), Some(Effect::Down { circuit, .. }) if *circuit == second));
    for circuits in [[(first, OTHER, false)], [(first, RELAY, false)]] {
        on(&mut peer, spread(&[], &circuits));
        on(&mut peer, Event::Timer(Timer::Surplus(first)));
        assert!(peer.is_usable(), "the last circuit should stay open");
    }
}

// 8 circuits with 8 channels each reach the pair's limit of 64 channels.
#[test]
fn circuits_and_channels_of_a_pair_are_bounded() {
    let (mut peer, first) = connected();
    let relays: Vec<NodeId> = (20..40).map(NodeId).collect();
    for relay in &relays {
        on(&mut peer, Event::RelayUp { relay: *relay });
    }
    assert_eq!(peer.circuits[&first].channels.len(), CHANNELS_OF_A_CIRCUIT_MAX);
    let mut circuits = vec![(first, RELAY, true)];
    for round in 0..40 {
        on_random(&mut peer, 1_000 + round, spread(&relays, &circuits));
        let open: Vec<(CircuitId, NodeId)> =
            peer.circuits.iter().filter_map(|(circuit, known)| Some((*circuit, known.assigned_relay?))).collect();
        for (circuit, home) in open {
            on(&mut peer, opened(home, circuit));
            on(&mut peer, Event::Connected { circuit, connection: circuit.0 });
            if circuits.iter().all(|(known, ..)| *known != circuit) {
                circuits.push((circuit, home, true));
            }
        }
    }
    assert_eq!(peer.circuits.len(), CIRCUITS_OF_A_PAIR_MAX);
    let channels: usize = peer.circuits.values().map(|known| known.channels.len()).sum();
    assert_eq!(channels, 64);
    let spare = peer.circuits[&first].channels.keys().copied().find(|relay| *relay != RELAY).unwrap();
    on(&mut peer, Event::RelayDown { relay: spare });
    assert_eq!(
        peer.circuits[&first].channels.len(),
        CHANNELS_OF_A_CIRCUIT_MAX,
        "another relay should replace the lost one"
    );
}

// Any member can fetch a recording, and recordings get shared.
#[test]
fn recording_redacts_tokens_and_still_replays() {
    let (mut peer, circuit) = connected();
    let secret = ChannelToken(0x5ec2_e75e_c2e7_5ec2);
    let tokens = ChannelTokens { outgoing: secret, incoming: ChannelToken(0x0dd5_0dd5_0dd5_0dd5) };
    let base = peer.clone();
    let turn = Turn::default();
    let turns = [Event::RelayUp { relay: OTHER }, Event::ChannelOpened { relay: OTHER, circuit, tokens }];
    let record = |(number, event): (usize, Event)| {
        let mut effects = Vec::new();
        peer.on(turn, event.clone(), &mut effects);
        RecordedTurn { number: number as u64, turn, sender: String::new(), event, effects, failure: None }
    };
    let recording = Recording { base, turns: turns.into_iter().enumerate().map(record).collect() };
    let bytes = recording.to_bytes();
    assert!(!bytes.windows(8).any(|part| part == secret.0.to_le_bytes()));
    let read: Recording<Peer> = codec::decode(&bytes).unwrap();
    read.replay(|recorded, _, effects| {
        assert_eq!(recorded.effects, effects);
        true
    });
    let added = Effect::ChannelAdd {
        relay: OTHER,
        circuit,
        tokens: ChannelTokens { outgoing: ChannelToken(1), incoming: ChannelToken(2) },
    };
    assert_eq!(read.turns[1].effects, [added], "redaction should preserve token equality");
    assert!(
        codec::encode(&recording).windows(8).any(|part| part == secret.0.to_le_bytes()),
        "the unredacted encoding should contain the token"
    );
}
