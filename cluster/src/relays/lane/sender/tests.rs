//! Table tests of the events and effects of a lane's sending end.

use Effect::{Disconnect, Release, Resend, Send, Stalled};
use Event::{Acknowledged, ApplicationEnded, Broken, Sealed, Tick};
use Message::{Abort, Busy, End, Received, Started};

use super::*;
use crate::limits::LANE_AFTER_BYTES;

const HEALTHY: RelayState = RelayState { answers: true, drains: false, is_shared: false };
const MIB: usize = 1 << 20;

const fn at(ms: u64) -> MonotonicTime {
    MonotonicTime(ms * 1_000_000)
}

fn new(round_trip_ms: u64) -> Sender {
    Sender::new(at(0), 0, Duration::from_millis(round_trip_ms), LANE_AFTER_BYTES, &mut Vec::new())
}

fn on(sender: &mut Sender, ms: u64, event: Event) -> Vec<Effect> {
    let mut effects = Vec::new();
    sender.on(at(ms), event, &mut effects).unwrap();
    effects
}

/// Returns a started sender with `bytes` in flight.
fn sending(bytes: usize) -> Sender {
    let mut sender = new(1);
    on(&mut sender, 0, Sealed(bytes));
    on(&mut sender, 0, Event::Message(Started));
    sender
}

#[test]
fn resends_undelivered_data_however_the_lane_closes() {
    let received = |offset| Event::Message(Received(offset));
    let cut = vec![Send(End(90)), Send(Abort), Disconnect, Resend(90)];
    let lost = [&cut[..3], &[Stalled(LaneEnd::Broken, Duration::from_millis(1)), Resend(40)]].concat();
    let whole = vec![Send(End(90)), Resend(90)];
    let drains = Tick(RelayState { drains: true, ..HEALTHY });
    let shared = Tick(RelayState { is_shared: true, ..HEALTHY });
    let cases = [
        ("the last acknowledgement is lost", vec![ApplicationEnded, received(90)], whole.clone(), LaneEnd::Finished),
        ("the circuit moves to the lane's relay", vec![shared, received(90)], whole.clone(), LaneEnd::Moved),
        ("the relay drains", vec![drains, received(90)], whole, LaneEnd::Draining),
        ("the receiver notices a loss", vec![received(40)], lost.clone(), LaneEnd::Broken),
        ("both ends detect the loss simultaneously", vec![Broken, received(40)], lost.clone(), LaneEnd::Broken),
        ("the lane is truncated at the end", vec![ApplicationEnded, received(40)], lost, LaneEnd::Broken),
        ("nothing was in flight", vec![received(90)], cut, LaneEnd::Broken),
    ];
    for (name, events, expected, end) in cases {
        let mut sender = sending(90);
        let effects: Vec<Effect> = events.into_iter().flat_map(|event| on(&mut sender, 1, event)).collect();
        assert_eq!((effects, sender.end(), sender.record_bytes()), (expected, Some(end), None), "{name}");
    }
}

#[test]
fn lane_opened_under_overload_uses_the_measured_round_trip_to_close() {
    for (measured_ms, ends_ms) in [(10, 1_250), (900, 5_500), (3_000, 5_500)] {
        let mut sender = new(1_500);
        on(&mut sender, 0, Event::Message(Started));
        sender.measured(Duration::from_millis(measured_ms));
        let ended = (250..20_000).step_by(250).find(|ms| {
            // Send a little data, because an empty lane ends regardless of its round-trip time.
            on(&mut sender, *ms, Sealed(100));
            let sealed = sender.sealed;
            on(&mut sender, *ms, Acknowledged(sealed));
            on(&mut sender, *ms, Tick(HEALTHY)) == [Send(End(sealed))]
        });
        assert_eq!(ended, Some(ends_ms), "{measured_ms} ms");
    }
}

#[test]
fn window_follows_a_longer_path_but_not_the_lanes_own_queue() {
    for (what, empty_lane_ms, expected) in [("a longer path", 175, 10 * MIB), ("its own queue", 26, 2 * MIB)] {
        let mut sender = sending(MIB);
        sender.measured(Duration::from_millis(150));
        assert_eq!(sender.record_bytes(), None, "{what}: the lane drains");
        on(&mut sender, 150, Acknowledged(MIB as u64));
        assert!(sender.record_bytes().is_some(), "{what}");
        on(&mut sender, 150, Sealed(MIB));
        on(&mut sender, 150 + empty_lane_ms, Acknowledged(2 * MIB as u64));
        let mut window = 0;
        // From here on, 4 MiB arrive every 150 ms.
        for round in 3..12 {
            on(&mut sender, 150 * round, Sealed(4 * MIB));
            let sealed = sender.sealed;
            for effect in on(&mut sender, 150 * (round + 1), Acknowledged(sealed)) {
                if let Effect::Resize(bytes) = effect {
                    window = bytes;
                }
            }
        }
        assert_eq!(window / MIB, expected / MIB, "{what}");
    }
}

#[test]
fn grace_period_keeps_only_lanes_with_pending_work_open() {
    type Step = fn(&mut Sender, u64);
    let cases: [(&str, Step, _); 4] = [
        ("all data has arrived", |sender, ms| _ = on(sender, ms, Acknowledged(MIB as u64)), Some(3_250)),
        ("an acknowledgement is late", |_, _| {}, None),
        (
            "flows are waiting for credit",
            |sender, ms| {
                on(sender, ms, Acknowledged(MIB as u64));
                sender.expect_more(at(ms));
            },
            None,
        ),
        (
            "the application keeps writing",
            |sender, ms| {
                on(sender, ms, Sealed(100));
                on(sender, ms, Acknowledged(sender.sealed));
            },
            None,
        ),
    ];
    for (name, step, expected) in cases {
        let mut sender = sending(MIB);
        sender.set_grace(Duration::from_secs(20));
        let ended = (250..20_000).step_by(250).find(|ms| {
            step(&mut sender, *ms);
            on(&mut sender, *ms, Tick(HEALTHY));
            sender.end().is_some()
        });
        assert_eq!(ended, expected, "{name}");
    }
}

#[test]
fn the_stream_waits_until_the_receiver_has_started() {
    let mut sender = new(1);
    on(&mut sender, 0, Sealed(10));
    on(&mut sender, 0, ApplicationEnded);
    assert_eq!((sender.end(), sender.next_due()), (None, MonotonicTime::NEVER));
    on(&mut sender, 60_000, Event::Message(Started));
    assert_eq!(on(&mut sender, 60_025, Tick(HEALTHY)), []);
    assert_eq!(sender.end(), Some(LaneEnd::Finished));
}

#[test]
fn rejects_protocol_violations() {
    let messages = [Received(91), Received(39), Abort, End(90)].map(Event::Message);
    for event in messages.into_iter().chain([Acknowledged(91)]) {
        let mut sender = sending(90);
        assert_eq!(on(&mut sender, 1, Acknowledged(40)), [Release(40)]);
        assert_eq!(on(&mut sender, 1, Acknowledged(30)), [], "an old acknowledgement should be ignored");
        assert_eq!(sender.on(at(2), event, &mut Vec::new()), Err(Violation), "{event:?}");
    }
}

#[test]
fn unusable_lane_closes_with_a_reason() {
    let dead = RelayState { answers: false, ..HEALTHY };
    type Heard = fn(u64) -> Event;
    let cases: [(&str, usize, RelayState, Heard, _); 7] = [
        ("a dead relay", MIB, dead, |_| Acknowledged(0), Some((150, LaneEnd::Unreachable))),
        ("a relay that drops data", MIB, HEALTHY, |_| Acknowledged(0), Some((1_025, LaneEnd::Stalled))),
        ("a relay that trickles data", MIB, HEALTHY, Acknowledged, Some((1_025, LaneEnd::Stalled))),
        ("a relay that throttles", MIB, HEALTHY, |ms| Acknowledged(ms * 100), Some((1_025, LaneEnd::Slow))),
        ("an application that reads nothing", MIB, dead, |_| Event::Message(Busy), None),
        ("an application that writes little", 100, HEALTHY, |_| Acknowledged(100), Some((1_025, LaneEnd::Idle))),
        ("only probes are lost", 8 * MIB, dead, |ms| Acknowledged(ms * 1_000), None),
    ];
    for (name, bytes, relay, heard, expected) in cases {
        let mut sender = sending(bytes);
        let ended = (25..5_000).step_by(25).find_map(|ms| {
            on(&mut sender, ms, heard(ms));
            on(&mut sender, ms, Tick(relay));
            Some((ms, sender.end?))
        });
        assert_eq!(ended, expected, "{name}");
    }
}

#[test]
fn window_and_record_size_scale_with_rate_and_round_trip() {
    for (round_trip_ms, bytes_per_ms, window, record) in [
        (1, 1_000, 2 * MIB + 2_000, LANE_RECORD_BYTES_MIN),
        (20, 10_000, 2 * MIB + 400_000, 50_000),
        (20, 100_000, 2 * MIB + 4_000_000, LANE_RECORD_BYTES_FULL),
        (100, 1_000_000, LANE_WINDOW_BYTES_MAX, LANE_RECORD_BYTES_FULL),
    ] {
        let mut sender = new(round_trip_ms);
        on(&mut sender, 0, Event::Message(Started));
        on(&mut sender, 0, Sealed(1 << 30));
        assert_eq!(on(&mut sender, 200, Acknowledged(200 * bytes_per_ms))[1], Effect::Resize(window));
        assert_eq!(sender.record_bytes(), Some(record));
    }
}

#[test]
fn queueing_delay_throttles_records_but_a_busy_application_does_not() {
    for (was_busy, is_held_back) in [(false, true), (true, false)] {
        let mut sender = sending(0);
        on(&mut sender, 0, Sealed(MIB));
        on(&mut sender, 0, Sealed(MIB));
        if was_busy {
            on(&mut sender, 1_000, Event::Message(Busy));
        }
        on(&mut sender, 2_000, Acknowledged(MIB as u64));
        assert_eq!(sender.record_bytes().is_none(), is_held_back);
        on(&mut sender, 4_000, Acknowledged(2 * MIB as u64));
        assert!(sender.record_bytes().is_some());
    }
}

#[test]
fn high_latency_lane_regains_throughput_after_a_delay_spike() {
    let mut sender = new(100);
    let mut ms = 0;
    on(&mut sender, 0, Event::Message(Started));
    // One acknowledgement covers everything that was sent together.
    let mut round = |took_ms: u64| {
        while let Some(bytes) = sender.record_bytes().filter(|_| sender.sealed - sender.acknowledged < 2 * MIB as u64) {
            on(&mut sender, ms, Sealed(bytes));
        }
        let sealed = sender.sealed;
        let in_flight = sender.sealed - sender.acknowledged;
        ms += took_ms;
        on(&mut sender, ms, Acknowledged(sealed));
        in_flight / MIB as u64
    };
    assert_eq!([5_000, 125, 125, 125].map(&mut round), [2, 0, 1, 2]);
}

#[test]
fn only_recently_sent_bytes_count_toward_opening_a_lane() {
    let mut burst = Burst::default();
    burst.pause(at(0));
    let counted = [500, 1_000, 1_900, 2_100].map(|ms| burst.add(at(ms), 10));
    assert_eq!(counted, [0, 10, 20, 10]);
    burst.pause(at(3_000));
    assert_eq!([4_900, 5_000].map(|ms| burst.add(at(ms), 10)), [0, 10], "the second pause is longer");
}
