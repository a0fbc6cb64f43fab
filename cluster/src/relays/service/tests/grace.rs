//! Tests the session timeouts of a relay that is lagging.

use core::time::Duration;

use super::Fixture;
use crate::relays::service::{Effect, Event, Timer};

/// Runs one sweep after the relay was stalled for `ms`.
fn sweep_after(fixture: &mut Fixture, ms: u64) -> Vec<Effect> {
    fixture.now = fixture.now.saturating_add(Duration::from_millis(ms));
    fixture.on(Event::Timer(Timer::Sweep))
}

#[test]
fn a_node_is_pinged_before_it_is_dropped_however_late_the_sweep_is() {
    let ping = |connection| Effect::Ping { connection, sequence: 1 };
    for late_ms in [3_500, 10_000, 600_000] {
        let mut fixture = Fixture::new();
        assert_eq!(sweep_after(&mut fixture, late_ms), [ping(11), ping(12)], "{late_ms} ms");
        assert_eq!(sweep_after(&mut fixture, 1_499), [], "{late_ms} ms");
        fixture.hear(&[12]);
        let effects = sweep_after(&mut fixture, 1);
        assert!(matches!(effects[..], [.., Effect::CloseSession { connection: 11, .. }]), "{effects:?}");
        assert_eq!((fixture.relay.gauges().sessions, fixture.relay.counters.dropped), (1, 1));
    }
}

#[test]
fn grace_period_delays_dropping_an_unresponsive_node() {
    let cases: [(&[u64], u64); 3] = [(&[2_000], 5_500), (&[2_000, 500], 4_000), (&[2_000, 0], 3_500)];
    for (graces, silence_ms) in cases {
        let mut fixture = Fixture::new();
        for ms in graces {
            assert_eq!(fixture.on(Event::Grace { ms: *ms }), []);
        }
        assert_eq!(fixture.wait(silence_ms - 1), [], "{graces:?}");
        fixture.wait(1);
        assert_eq!((fixture.relay.gauges().sessions, fixture.relay.counters.dropped), (0, 2), "{graces:?}");
    }
}
