//! Tests how a session is dialed, established, maintained and closed.

use super::*;
use crate::refusal::code;

fn on(session: &mut Session, event: Event) -> Vec<Effect> {
    let mut effects = Vec::new();
    session.on(Turn::default(), event, &mut effects);
    effects
}

fn grant() -> SignedGrant {
    SignedGrant { grant: vec![], signer: NodeId(1), key: [0; 32], signature: vec![], key_signature: Vec::new() }
}

fn up() -> Session {
    let mut session = Session::new(NodeId(4), 3);
    assert_eq!(
        on(&mut session, Event::Target { address: "fra:9443".into() }),
        [Effect::Dial { address: "fra:9443".into() }]
    );
    let hello = on(&mut session, Event::Connected { connection: 1 });
    assert_eq!(hello, [Effect::Hello { connection: 1, session: Generation((3 << 32) + 1) }]);
    let welcome = on(&mut session, Event::Welcomed { connection: 1, policy: Version(9) });
    let applied = Effect::Applied { version: Version(9) };
    assert_eq!(welcome, [Effect::Up { connection: 1 }, start_ping(), applied]);
    session
}

#[test]
fn closed_session_reconnects_and_reregisters_its_endpoints() {
    let mut session = up();
    let wanted = BTreeMap::from([(LinkId(1), (Generation(2), grant()))]);
    assert!(matches!(
        &on(&mut session, Event::Endpoints { wanted: wanted.clone() })[..],
        [Effect::Register { link: LinkId(1), generation: Generation(2), .. }]
    ));
    on(&mut session, Event::Registered { connection: 1, link: LinkId(1), generation: Generation(2), refusal: None });
    assert_eq!(on(&mut session, Event::Endpoints { wanted }), [], "unchanged endpoints need no request");

    let effects = on(&mut session, Event::Closed { connection: 1, reason: "timed out".into() });
    assert!(matches!(&effects[..], [Effect::Down { .. }, Effect::StartTimer { timer: Timer::Retry, .. }]));
    assert!(matches!(&on(&mut session, Event::Timer(Timer::Retry))[..], [Effect::Dial { .. }]));
    on(&mut session, Event::Connected { connection: 2 });
    let effects = on(&mut session, Event::Welcomed { connection: 2, policy: Version(9) });
    assert!(effects.iter().any(|effect| matches!(effect, Effect::Register { connection: 2, .. })));
    assert_eq!(session.generation, Generation((3 << 32) + 2));
}

#[test]
fn dropped_session_reconnects_to_the_new_relay_address() {
    let mut session = up();
    let address = "fra-2:9443".to_owned();
    let closed = Event::Closed { connection: 1, reason: "timed out".into() };
    let events = [Event::Target { address: address.clone() }, closed, Event::Timer(Timer::Retry)];
    let effects = events.into_iter().flat_map(|event| on(&mut session, event));
    let dials: Vec<Effect> = effects.filter(|effect| matches!(effect, Effect::Dial { .. })).collect();
    assert_eq!(dials, [Effect::Dial { address }]);
}

#[test]
fn a_ping_is_overdue_when_the_next_one_is_sent() {
    let mut session = up();
    let is_overdue =
        |session: &mut Session| on(session, Event::Timer(Timer::Ping)).contains(&Effect::PingOverdue { connection: 1 });
    assert!(!is_overdue(&mut session));
    on(&mut session, Event::Pong { connection: 1, round_trip_us: 5 });
    assert!(!is_overdue(&mut session));
    assert!(is_overdue(&mut session));
}

#[test]
fn suspect_session_is_pinged_immediately_then_every_second_until_it_responds() {
    let mut session = up();
    let ping_in = |after_ms| Effect::StartTimer { timer: Timer::Ping, after_ms };
    let ping = || Effect::RarePing { connection: 1, seconds: 10 };
    let pong = || Event::Pong { connection: 1, round_trip_us: 5 };
    let measured = || Effect::Measured { round_trip_us: 5 };
    let steps = [
        (Event::Doubt, vec![]),
        (Event::Pace { seconds: 10 }, vec![]),
        (Event::Timer(Timer::Ping), vec![ping(), ping_in(1_000)]),
        (pong(), vec![measured(), ping_in(10_000)]),
        (Event::Pace { seconds: 10 }, vec![]),
        (Event::Doubt, vec![ping_in(0)]),
        (Event::Timer(Timer::Ping), vec![ping(), ping_in(1_000)]),
        (Event::Doubt, vec![]),
        (Event::Timer(Timer::Ping), vec![Effect::PingOverdue { connection: 1 }, ping(), ping_in(1_000)]),
        (pong(), vec![measured(), ping_in(10_000)]),
        (Event::Pace { seconds: 1 }, vec![ping_in(0)]),
        (Event::Timer(Timer::Ping), vec![Effect::Ping { connection: 1, sequence: 4 }, ping_in(1_000)]),
        (pong(), vec![measured()]),
    ];
    for (step, (event, effects)) in steps.into_iter().enumerate() {
        assert_eq!(on(&mut session, event), effects, "step {step}");
    }
}

#[test]
fn reconnects_to_a_lost_relay_are_jittered_in_a_large_pool() {
    let mut per_tenth_second = BTreeMap::<u64, usize>::new();
    for random in 0..500 {
        let mut session = up();
        let mut effects = Vec::new();
        on(&mut session, Event::Pace { seconds: 10 });
        session.on(Turn { random, ..Turn::default() }, Event::Silent { connection: 1 }, &mut effects);
        let Some(Effect::StartTimer { timer: Timer::Retry, after_ms }) = effects.last() else { panic!("{effects:?}") };
        *per_tenth_second.entry(after_ms / 100).or_default() += 1;
    }
    assert!(per_tenth_second.values().all(|dials| *dials < crate::limits::HANDSHAKES_RETRY), "{per_tenth_second:?}");
}

#[test]
fn ignores_events_from_an_old_connection() {
    let mut session = up();
    let before = session.clone();
    for event in [
        Event::Closed { connection: 7, reason: "late".into() },
        Event::Welcomed { connection: 7, policy: Version(1) },
        Event::Pong { connection: 7, round_trip_us: 5 },
        Event::DialFailed { reason: "late".into() },
        Event::Timer(Timer::Retry),
    ] {
        assert_eq!(on(&mut session, event.clone()), [], "{event:?}");
    }
    assert_eq!(session, before);
    assert!(matches!(&on(&mut session, Event::Connected { connection: 8 })[..], [Effect::Close { .. }]));
}

// Pings need both directions, so they detect a path that is down in only one.
#[test]
fn disconnects_from_an_unresponsive_relay() {
    let mut session = up();
    let effects = on(&mut session, Event::Silent { connection: 1 });
    assert!(matches!(
        effects[..],
        [Effect::Close { connection: 1, .. }, Effect::Down { .. }, Effect::StartTimer { timer: Timer::Retry, .. }]
    ));
    assert_eq!(on(&mut session, Event::Silent { connection: 1 }), []);
}

// Revocations are sent to whichever side has older ones. The relay first gets some time to receive them directly.
#[test]
fn revocations_are_forwarded_to_a_relay_that_has_not_applied_them() {
    let mut session = up();
    assert_eq!(
        on(&mut session, Event::Revocations { version: Version(9) }),
        [],
        "the relay's policy includes the revocations"
    );
    let effects = on(&mut session, Event::Revocations { version: Version(12) });
    assert!(matches!(effects[..], [Effect::StartTimer { timer: Timer::ForwardRevocations, after_ms: 2_000..=10_000 }]));
    let mut notified = session.clone();
    assert_eq!(
        on(&mut session, Event::Timer(Timer::ForwardRevocations)),
        [Effect::ForwardRevocations { connection: 1 }]
    );
    let applied = Event::Applied { version: Version(12), revocations: Version(12) };
    assert_eq!(on(&mut session, applied.clone()), [Effect::Applied { version: Version(12) }]);
    on(&mut notified, applied);
    assert_eq!(on(&mut notified, Event::Timer(Timer::ForwardRevocations)), [], "the relay has already applied them");
    let newer = Event::Applied { version: Version(20), revocations: Version(19) };
    let fetch = [Effect::Applied { version: Version(20) }, Effect::FetchRevocations { connection: 1 }];
    assert_eq!(on(&mut session, newer), fetch);
    on(&mut session, Event::Closed { connection: 1, reason: "gone".into() });
    assert_eq!(session.applied, Version(0), "the applied version should reset with the session");
}

// The goodbye is sent once, and nothing is dialed afterward.
#[test]
fn stopping_node_sends_goodbye() {
    let mut session = up();
    let effects = on(&mut session, Event::Leave);
    let session_generation = Generation((3 << 32) + 1);
    assert_eq!(effects[0], Effect::Goodbye { connection: 1, session: session_generation });
    assert!(matches!(effects[1..], [Effect::Down { .. }]));
    for event in [
        Event::Leave,
        Event::Closed { connection: 1, reason: "goodbye".into() },
        Event::Timer(Timer::Retry),
        Event::Timer(Timer::Ping),
        Event::Target { address: "fra:1".into() },
    ] {
        assert_eq!(on(&mut session, event.clone()), [], "{event:?}");
    }
    let mut waiting = Session::new(NodeId(4), 3);
    on(&mut waiting, Event::Target { address: "fra:9443".into() });
    assert_eq!(on(&mut waiting, Event::Leave), []);
    assert!(matches!(on(&mut waiting, Event::Connected { connection: 2 })[..], [Effect::Close { .. }]));
}

// A rejected registration is retried with a backoff of up to 15 s.
#[test]
fn rejected_registration_is_retried_until_accepted_or_removed() {
    let mut session = up();
    on(&mut session, Event::Endpoints { wanted: BTreeMap::from([(LinkId(1), (Generation(2), grant()))]) });
    let refusal = Some(Refusal::new(code::POLICY_MISMATCH, "does not match policy", ""));
    let event = Event::Registered { connection: 1, link: LinkId(1), generation: Generation(2), refusal };
    let waits = [(); 12].map(|()| {
        let effects = on(&mut session, event.clone());
        let [Effect::StartTimer { timer: Timer::Register, after_ms }] = effects[..] else { panic!("{effects:?}") };
        assert!(matches!(&on(&mut session, Event::Timer(Timer::Register))[..], [Effect::Register { .. }]));
        after_ms
    });
    assert!(waits[0] <= 400 && waits[2] >= 800 && (7_500..=15_000).contains(&waits[11]), "{waits:?}");
    on(&mut session, Event::Endpoints { wanted: BTreeMap::new() });
    assert_eq!(on(&mut session, Event::Timer(Timer::Register)), []);
}

#[test]
fn consecutive_dial_failures_back_off() {
    let mut session = Session::new(NodeId(4), 0);
    on(&mut session, Event::Target { address: "fra:9443".into() });
    let mut waits = Vec::new();
    for _ in 0..12 {
        match &on(&mut session, Event::DialFailed { reason: "refused".into() })[..] {
            [Effect::StartTimer { timer: Timer::Retry, after_ms }] => waits.push(*after_ms),
            other => panic!("{other:?}"),
        }
        on(&mut session, Event::Timer(Timer::Retry));
    }
    assert!(waits[0] <= SESSION_RETRY_MIN.as_millis() as u64);
    assert!(waits[11] <= SESSION_RETRY_MAX.as_millis() as u64);
    assert!(waits[11] >= SESSION_RETRY_MAX.as_millis() as u64 / 2);
}
