//! Tests when a node considers itself late, and how it spreads its retries.

use std::time::Duration;

use postroad_cluster::{
    limits::{GRACE_MAX, LATENESS_VALID_FOR, RETRIES_PER_SLOT, RETRY_DELAY_MAX, RETRY_SLOT},
    relays::{
        lateness::{BaseRoundTrip, Lateness},
        retries::Retries,
    },
};
use postroad_core::time::MonotonicTime;

const START: MonotonicTime = MonotonicTime::ZERO;

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn after_pings(late_ms: &[u64]) -> Lateness {
    let mut lateness = Lateness::default();
    for late in late_ms {
        lateness.note(START, ms(*late));
    }
    lateness
}

#[test]
fn a_node_is_late_only_if_most_of_its_last_pings_are() {
    let cases: [(&str, &[u64], Duration); 10] = [
        ("no ping yet", &[], ms(0)),
        ("too few to tell", &[900; 4], ms(0)),
        ("just enough", &[100; 5], ms(400)),
        ("noise", &[24; 7], ms(0)),
        ("the minimum delay", &[25; 7], ms(100)),
        ("one slow relay of two", &[900, 0, 900, 0, 900, 0, 900, 0, 900], ms(0)),
        ("outliers do not count", &[9_000, 50, 0, 9_000, 60, 70, 0], ms(200)),
        ("two timely pings do not end the grace", &[100, 100, 100, 100, 100, 100, 100, 0, 0], ms(400)),
        ("three timely pings end the grace", &[100, 100, 100, 100, 100, 100, 100, 0, 0, 0], ms(0)),
        ("the grace has a limit", &[3_600_000; 7], GRACE_MAX),
    ];
    for (case, late_ms, grace) in cases {
        assert_eq!(after_pings(late_ms).grace(START), grace, "{case}");
    }
}

#[test]
fn grace_period_expires_without_ping_responses() {
    let lateness = after_pings(&[100; 7]);
    let ends = START.saturating_add(LATENESS_VALID_FOR);
    assert_eq!(lateness.grace(MonotonicTime(ends.0 - 1)), ms(400));
    assert_eq!(lateness.grace(ends), Duration::ZERO);
}

#[test]
fn higher_path_latency_counts_as_lateness_for_at_most_a_minute() {
    let mut base = BaseRoundTrip::new(START, ms(50));
    // For each ping: its time in seconds, its round trip, and how much of that was queueing delay.
    let pings = [(1, 50, 0), (2, 80, 30), (3, 40, 0), (4, 50, 10), (30, 140, 100), (59, 140, 100), (60, 140, 0)];
    for (second, round_trip, excess) in pings {
        let now = START.saturating_add(Duration::from_secs(second));
        assert_eq!(base.excess(now, ms(round_trip)), ms(excess), "at {second} s");
    }
}

#[test]
fn retries_below_the_rate_limit_keep_their_delays() {
    let mut retries = Retries::default();
    for wait in [ms(0), ms(237), ms(15_000)] {
        for _ in 0..RETRIES_PER_SLOT {
            assert_eq!(retries.plan(START, wait, Duration::ZERO), wait);
        }
    }
}

#[test]
fn retries_are_spread_out_and_slow_down_when_node_is_late() {
    for (grace, per_slot) in [(Duration::ZERO, RETRIES_PER_SLOT), (ms(400), 2)] {
        let mut retries = Retries::default();
        for number in 0..500 {
            let wanted = ms(200) + grace + RETRY_SLOT * (number / per_slot);
            assert_eq!(retries.plan(START, ms(200), grace), wanted, "retry {number} with a grace of {grace:?}");
        }
    }
}

#[test]
fn retries_due_at_the_same_time_share_one_rate_limit() {
    let mut retries = Retries::default();
    for _ in 0..RETRIES_PER_SLOT {
        retries.plan(START, ms(1_000), Duration::ZERO);
    }
    let later = START.saturating_add(ms(800));
    assert_eq!(retries.plan(later, ms(250), Duration::ZERO), ms(250) + RETRY_SLOT);
    assert_eq!(
        retries.plan(later, ms(100), Duration::ZERO),
        ms(100),
        "an earlier retry must not queue behind later ones"
    );
}

#[test]
fn retry_delay_is_capped_and_leaves_no_backlog() {
    let mut retries = Retries::default();
    let wait = ms(200);
    let grace = ms(400);
    let longest = (0..1_500).map(|_| retries.plan(START, wait, grace)).max();
    assert_eq!(longest, Some(wait + grace + RETRY_DELAY_MAX));
    assert_eq!(retries.plan(START.saturating_add(RETRY_DELAY_MAX + ms(1_000)), wait, Duration::ZERO), wait);
}
