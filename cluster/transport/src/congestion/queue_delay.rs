//! Detects excessive queueing delay on a path.

use std::time::{Duration, Instant};

use postroad_cluster::limits::{ACCEPTED_ROUND_TRIP_MAX, QUEUE_DELAY_ACCEPTED_AFTER, QUEUE_DELAY_MAX};

/// Tracks the round-trip times of one path.
#[derive(Clone, Debug)]
pub(super) struct QueueDelay {
    /// The minimum round-trip time, which is taken as the value without queueing.
    base: Duration,
    /// The start of the current streak of late packets.
    late_since: Option<Instant>,
}

impl QueueDelay {
    pub(super) const fn new() -> Self {
        Self { base: Duration::MAX, late_since: None }
    }

    pub(super) const fn base(&self) -> Duration {
        self.base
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
    fn persistent_delay_becomes_the_baseline_up_to_a_limit() {
        let mut delay = QueueDelay::new();
        let start = tokio::time::Instant::now().into_std();
        for (what, second, round_trip_ms, is_late) in [
            ("the path itself", 0, 20, false),
            ("a queue", 1, 300, true),
            ("slowing down has helped", 9, 200, false),
            ("the uplink is a satellite now", 10, 600, true),
            ("not for long yet", 19, 600, true),
            ("for ten seconds", 20, 600, true),
            ("that is the path", 21, 800, false),
            ("a long queue of somebody else", 22, 2_000, true),
            ("it stays", 40, 2_000, true),
            ("and is never accepted", 41, 2_000, true),
            ("the cable is back", 42, 20, false),
            ("a queue there", 43, 300, true),
        ] {
            let found = delay.is_late(start + Duration::from_secs(second), Duration::from_millis(round_trip_ms));
            assert_eq!(found, is_late, "{what}");
        }
    }
}
