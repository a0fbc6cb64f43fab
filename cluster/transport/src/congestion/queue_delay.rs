//! Detects excessive queueing delay on a path.

use std::time::{Duration, Instant};

use postroad_cluster::limits::{
    ACCEPTED_ROUND_TRIP_MAX, CIRCUIT_FIRST_WINDOW_BYTES, MESSAGE_QUEUE_DIVISOR, QUEUE_DELAY_ACCEPTED_AFTER,
    QUEUE_DELAY_MAX, RANDOM_LOSS_QUEUE_MIN,
};

/// How long every round trip must exceed the baseline before the baseline expires. This is enough for a transfer to
/// slow down and for its queue to drain.
const BASE_EXPIRES_AFTER: Duration = Duration::from_secs(5);

/// A period in which no round trip came close to the baseline.
#[derive(Clone, Copy, Debug)]
struct Increase {
    since: Instant,
    shortest: Duration,
    in_flight_max: u64,
    /// Whether the circuit has had little data in flight, or half as much as before.
    has_slowed_down: bool,
}

/// Tracks the round-trip times of one path.
#[derive(Clone, Debug)]
pub(super) struct QueueDelay {
    /// The minimum round-trip time, which is taken as the value without queueing.
    base: Duration,
    /// The start of the current streak of late packets.
    late_since: Option<Instant>,
    increase: Option<Increase>,
}

impl QueueDelay {
    pub(super) const fn new() -> Self {
        Self { base: Duration::MAX, late_since: None, increase: None }
    }

    pub(super) const fn base(&self) -> Duration {
        self.base
    }

    /// Raises the baseline if the path has become longer, and returns whether the baseline has at least doubled.
    ///
    /// The circuit's own queue shrinks when the circuit slows down. A delay that remains belongs to the path, and a new
    /// circuit would measure it too.
    pub(super) fn expire_base(&mut self, now: Instant, round_trip: Duration, in_flight: u64) -> bool {
        let noise = (self.base / MESSAGE_QUEUE_DIVISOR).max(RANDOM_LOSS_QUEUE_MIN);
        if round_trip.saturating_sub(self.base) <= noise {
            self.increase = None;
            return false;
        }
        let first = Increase { since: now, shortest: round_trip, in_flight_max: 0, has_slowed_down: false };
        let increase = self.increase.get_or_insert(first);
        increase.shortest = increase.shortest.min(round_trip);
        increase.in_flight_max = increase.in_flight_max.max(in_flight);
        increase.has_slowed_down |= in_flight <= CIRCUIT_FIRST_WINDOW_BYTES.max(increase.in_flight_max / 2);
        if !increase.has_slowed_down || now.saturating_duration_since(increase.since) < BASE_EXPIRES_AFTER {
            return false;
        }
        let before = self.base;
        self.base = before.max(increase.shortest.min(ACCEPTED_ROUND_TRIP_MAX));
        self.increase = None;
        self.base / 2 >= before
    }

    /// Records a packet's round-trip time and returns whether the packet was late.
    pub(super) fn is_late(&mut self, now: Instant, round_trip: Duration) -> bool {
        self.base = self.base.min(round_trip);
        if round_trip <= self.base + QUEUE_DELAY_MAX {
            self.late_since = None;
            return false;
        }
        if now.saturating_duration_since(*self.late_since.get_or_insert(now)) >= QUEUE_DELAY_ACCEPTED_AFTER {
            self.base = self.base.max(round_trip.min(ACCEPTED_ROUND_TRIP_MAX));
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn baseline_follows_a_longer_path_but_not_the_circuits_own_queue() {
        let start = tokio::time::Instant::now().into_std();
        for (what, round_trips_ms, in_flight_kb, expected_ms) in [
            ("a longer path and a collapsed window", [150, 160], [20, 30], 150),
            ("a slightly longer path", [26, 27], [20, 30], 26),
            ("halving the window has no effect", [150, 160], [900, 400], 150),
            ("a standing queue", [150, 110], [900, 630], 20),
            ("a queue that drains", [150, 21], [60, 10], 20),
            ("a long queue caused by other traffic", [2_000, 2_100], [20, 30], 750),
        ] {
            let mut delay = QueueDelay::new();
            delay.is_late(start, Duration::from_millis(20));
            for second in 0..60 {
                let round_trip = Duration::from_millis(round_trips_ms[second % 2]);
                let now = start + Duration::from_secs(second as u64);
                delay.base = delay.base.min(round_trip);
                delay.expire_base(now, round_trip, in_flight_kb[second % 2] * 1_000);
            }
            assert_eq!(delay.base(), Duration::from_millis(expected_ms), "{what}");
        }
    }

    #[test]
    fn persistent_delay_becomes_the_baseline_up_to_a_limit() {
        let mut delay = QueueDelay::new();
        let start = tokio::time::Instant::now().into_std();
        for (what, second, round_trip_ms, is_late) in [
            ("the path itself", 0, 20, false),
            ("a queue", 1, 300, true),
            ("slowing down has helped", 9, 200, false),
            ("the uplink is a satellite now", 10, 600, true),
            ("just under ten seconds", 19, 600, true),
            ("for ten seconds", 20, 600, true),
            ("the delay becomes the baseline", 21, 800, false),
            ("a long queue caused by other traffic", 22, 2_000, true),
            ("an excessive delay", 40, 2_000, true),
            ("an excessive delay never becomes the baseline", 41, 2_000, true),
            ("the cable is back", 42, 20, false),
            ("a queue on the cable", 43, 300, true),
        ] {
            let found = delay.is_late(start + Duration::from_secs(second), Duration::from_millis(round_trip_ms));
            assert_eq!(found, is_late, "{what}");
        }
    }
}
