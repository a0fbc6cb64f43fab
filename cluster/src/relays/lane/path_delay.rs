//! Detects that the path of a lane has become longer.
//!
//! A longer path looks the same as the lane's own queue. To tell them apart, the lane lets its data in flight drain
//! once, and times the next record.

use core::time::Duration;

use postroad_core::time::MonotonicTime;

use crate::limits::LANE_ACK_DELAY;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Idle,
    Draining,
    Timing {
        since: MonotonicTime,
    },
}

#[derive(Debug, Default)]
pub(super) struct PathDelay {
    phase: Phase,
    /// The circuit's round-trip time at the last check. A queue that stays the same is checked only once.
    checked: Duration,
}

impl PathDelay {
    /// Starts a check if the circuit has `measured` half as much again as the lane's `round_trip`.
    pub(super) fn compare(&mut self, round_trip: Duration, measured: Duration) {
        if measured < self.checked / 2 {
            self.checked = measured;
        }
        let known = round_trip.max(self.checked);
        if self.phase == Phase::Idle && measured > known + known / 2 + LANE_ACK_DELAY {
            self.phase = Phase::Draining;
            self.checked = measured;
        }
    }

    pub(super) fn is_draining(&self) -> bool {
        self.phase == Phase::Draining
    }

    /// Notes that a record was sealed while the lane was empty.
    pub(super) fn sealed_first(&mut self, now: MonotonicTime) {
        if self.is_draining() {
            self.phase = Phase::Timing { since: now };
        }
    }

    /// Returns the path's round-trip time if this acknowledgement completes a check.
    pub(super) fn acknowledged(&mut self, now: MonotonicTime) -> Option<Duration> {
        let Phase::Timing { since } = self.phase else { return None };
        self.phase = Phase::Idle;
        // A slow reader delays the acknowledgement too, so the circuit's measurement limits the result.
        Some(now.duration_since(since).saturating_sub(LANE_ACK_DELAY).min(self.checked * 2))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_large_increase_is_checked_once_on_an_empty_lane() {
        let mut delay = PathDelay::default();
        let ms = Duration::from_millis;
        for (what, measured_ms, took_ms, expected_ms) in [
            ("jitter", 20, 0, None),
            ("the lane's own queue", 100, 27, Some(2)),
            ("the same queue", 120, 0, None),
            ("the queue is gone", 2, 0, None),
            ("a longer path", 150, 175, Some(150)),
            ("a slow reader", 300, 9_000, Some(600)),
        ] {
            delay.compare(ms(2), ms(measured_ms));
            assert_eq!(delay.is_draining(), expected_ms.is_some(), "{what}");
            delay.sealed_first(MonotonicTime::ZERO);
            let found = delay.acknowledged(MonotonicTime::ZERO.saturating_add(ms(took_ms)));
            assert_eq!(found, expected_ms.map(ms), "{what}");
        }
    }
}
