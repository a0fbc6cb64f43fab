//! Tests the session timeouts of a relay that is lagging.

use core::time::Duration;

use super::Bench;
use crate::relays::service::{Effect, Event, Timer};

/// Runs one sweep after the relay was stalled for `ms`.
fn sweep_after(bench: &mut Bench, ms: u64) -> Vec<Effect> {
    bench.now = bench.now.saturating_add(Duration::from_millis(ms));
    bench.on(Event::Timer(Timer::Sweep))
}

#[test]
fn a_node_is_pinged_before_it_is_dropped_however_late_the_sweep_is() {
    let ping = |connection| Effect::Ping { connection, sequence: 1 };
    for late_ms in [3_500, 10_000, 600_000] {
        let mut bench = Bench::new();
        assert_eq!(sweep_after(&mut bench, late_ms), [ping(11), ping(12)], "{late_ms} ms");
        assert_eq!(sweep_after(&mut bench, 1_499), [], "{late_ms} ms");
        bench.hear(&[12]);
        let effects = sweep_after(&mut bench, 1);
        assert!(matches!(effects[..], [.., Effect::CloseSession { connection: 11, .. }]), "{effects:?}");
        assert_eq!((bench.relay.gauges().sessions, bench.relay.counters.dropped), (1, 1));
    }
}

#[test]
fn grace_period_delays_dropping_an_unresponsive_node() {
    let cases: [(&[u64], u64); 3] = [(&[2_000], 5_500), (&[2_000, 500], 4_000), (&[2_000, 0], 3_500)];
    for (graces, silence_ms) in cases {
        let mut bench = Bench::new();
        for ms in graces {
            assert_eq!(bench.on(Event::Grace { ms: *ms }), []);
        }
        assert_eq!(bench.wait(silence_ms - 1), [], "{graces:?}");
        bench.wait(1);
        assert_eq!((bench.relay.gauges().sessions, bench.relay.counters.dropped), (0, 2), "{graces:?}");
    }
}
