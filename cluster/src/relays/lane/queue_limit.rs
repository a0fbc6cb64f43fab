//! Limits a lane's bytes in flight so that it cannot build up seconds of queuing delay.
//!
//! The delay is measured on one record at a time.

use core::time::Duration;

use postroad_core::time::MonotonicTime;

use crate::limits::{LANE_IN_FLIGHT_BYTES_MIN, LANE_QUEUE_DELAY_MAX};

/// The record being timed, which is awaiting acknowledgement.
#[derive(Clone, Copy, Debug)]
struct TimedRecord {
    sealed_at: MonotonicTime,
    /// The record's end offset.
    end: u64,
    /// The acknowledged offset when the record was sealed.
    acknowledged: u64,
}

/// The limit on a lane's bytes in flight. It is at its minimum until the receiver starts, since nothing can be timed
/// before. From then on there is no limit until a record takes too long.
#[derive(Debug)]
pub(super) struct QueueLimit {
    delay_max: Duration,
    in_flight_max: u64,
    timed: Option<TimedRecord>,
}

impl QueueLimit {
    pub(super) fn new(round_trip: Duration) -> Self {
        Self { delay_max: round_trip + LANE_QUEUE_DELAY_MAX, in_flight_max: LANE_IN_FLIGHT_BYTES_MIN, timed: None }
    }

    pub(super) fn set_round_trip(&mut self, round_trip: Duration) {
        self.delay_max = round_trip + LANE_QUEUE_DELAY_MAX;
    }

    /// Lifts the initial limit once the receiver starts reading the lane.
    pub(super) const fn start(&mut self) {
        self.in_flight_max = u64::MAX;
        self.timed = None;
    }

    /// Whether another record may be sent with `in_flight` bytes outstanding.
    pub(super) const fn allows(&self, in_flight: u64) -> bool {
        in_flight < self.in_flight_max
    }

    /// Notes that a record ending at `end` was sealed.
    pub(super) fn sealed(&mut self, now: MonotonicTime, end: u64, acknowledged: u64) {
        self.timed.get_or_insert(TimedRecord { sealed_at: now, end, acknowledged });
    }

    /// Discards the current measurement. The data was waiting for the receiving application, so its delay says nothing
    /// about the path.
    pub(super) const fn forget_timed(&mut self) {
        self.timed = None;
    }

    /// Updates the limit after everything before `offset` was acknowledged.
    pub(super) fn acknowledged(&mut self, now: MonotonicTime, offset: u64) {
        let Some(timed) = self.timed.take_if(|timed| timed.end <= offset) else { return };
        let delay = now.duration_since(timed.sealed_at);
        let arrived = offset - timed.acknowledged;
        let fitting = (arrived as f64 * self.delay_max.div_duration_f64(delay)) as u64;
        // A record that arrives on time never lowers the limit, because the application may have had little to send.
        let least = if delay > self.delay_max { LANE_IN_FLIGHT_BYTES_MIN } else { self.in_flight_max };
        self.in_flight_max = fitting.max(least);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_tracks_the_bytes_delivered_in_half_a_second() {
        let mut limit = QueueLimit::new(Duration::ZERO);
        let mut now = MonotonicTime::ZERO;
        assert!(!limit.allows(LANE_IN_FLIGHT_BYTES_MIN));
        limit.start();
        for (what, arrived, delay_ms, expected) in [
            ("a fast path", 2_000_000, 5, u64::MAX),
            ("a queue of 2 s", 2_000_000, 2_000, 500_000),
            ("a flow with little to send", 100, 25, 500_000),
            ("a queue caused by other traffic", 500_000, 4_000, LANE_IN_FLIGHT_BYTES_MIN),
            ("the queue has drained", 250_000, 125, 1_000_000),
            ("zero delay", 100, 0, u64::MAX),
        ] {
            limit.sealed(now, 9, 0);
            now = now.saturating_add(Duration::from_millis(delay_ms));
            limit.acknowledged(now, arrived);
            assert!(limit.allows(expected - 1) && !limit.allows(expected), "{what}: {limit:?}");
        }
    }
}
