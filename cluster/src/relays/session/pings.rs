//! Tracks the pings of one session: their send times, their timeout, and changes in their round-trip time.

use core::time::Duration;

use postroad_core::time::MonotonicTime;

use super::pace;
use crate::{
    id::NodeId,
    limits::{
        CALL_TIMEOUT, GRACE_FACTOR, GRACE_MAX, LATENESS_MIN, OVERLOADED_GRACE, PROBE_GRACE_FACTOR, PROBE_GRACE_MAX,
        SESSION_PING_INTERVAL,
    },
    relays::{lateness::BaseRoundTrip, round_trip::RoundTripWatch},
};

#[derive(Debug)]
pub struct Pings {
    watch: RoundTripWatch,
    /// Whether `watch` has detected a change that has not been reported yet.
    has_changed: bool,
    base: BaseRoundTrip,
    last_round_trip: Duration,
    /// The part of `last_round_trip` that was spent in queues.
    last_delay: Duration,
    /// When the next ping is due, and whether the node's grace postponed it.
    due: MonotonicTime,
    is_postponed: bool,
    /// How late the last ping was sent. Cleared when a reply arrives.
    send_delay: Option<Duration>,
}

impl Pings {
    #[must_use]
    pub fn new(now: MonotonicTime, round_trip: Duration) -> Self {
        let watch = RoundTripWatch::new(round_trip);
        let base = BaseRoundTrip::new(now, Duration::MAX);
        Self {
            watch,
            has_changed: false,
            base,
            last_round_trip: round_trip,
            last_delay: Duration::ZERO,
            due: now,
            is_postponed: false,
            send_delay: None,
        }
    }

    /// Resets the state for a new session. The base round-trip time is kept, because the path is the same and the
    /// handshake may also have been delayed.
    pub fn begin(&mut self, now: MonotonicTime, round_trip: Duration) {
        let mut base = self.base;
        base.excess(now, round_trip);
        *self = Self { base, ..Self::new(now, round_trip) };
    }

    /// Schedules the ping that is due after about `wait`. If a reply is outstanding, a lagging node postpones the ping
    /// by its grace.
    pub fn plan(
        &mut self,
        now: MonotonicTime,
        grace: Duration,
        [node, relay]: [NodeId; 2],
        wait: Duration,
    ) -> MonotonicTime {
        let is_awaiting = self.send_delay.is_some() || wait < SESSION_PING_INTERVAL;
        let grace = if is_awaiting { grace } else { Duration::ZERO };
        self.due = pace::next_ping(now.saturating_add(grace), wait, node, relay);
        self.is_postponed = !grace.is_zero();
        self.due
    }

    #[must_use]
    pub const fn is_put_off(&self) -> bool {
        self.is_postponed
    }

    /// Records that a ping is being sent, and returns how late it is.
    pub fn send(&mut self, now: MonotonicTime) -> Duration {
        *self.send_delay.insert(now.duration_since(self.due))
    }

    /// Returns the ping timeout. A relay that was slow to reply to the last ping is alive, so it gets more time.
    ///
    /// A queue can grow beyond the usual timeout before enough pings have returned to give the node a grace period. The
    /// first delayed reply therefore extends the timeout of its own session.
    #[must_use]
    pub fn timeout(&self) -> Duration {
        let mut shortest = CALL_TIMEOUT;
        if self.last_delay >= LATENESS_MIN && !crate::mutation::ignores_lateness() {
            shortest += (self.last_delay * PROBE_GRACE_FACTOR).min(PROBE_GRACE_MAX);
        }
        (self.last_round_trip * GRACE_FACTOR).clamp(shortest, GRACE_MAX)
    }

    /// Records a reply and returns how late it is. Replies that arrive together after an outage count as one.
    pub fn answered(&mut self, now: MonotonicTime, round_trip: Duration) -> Option<Duration> {
        self.last_round_trip = round_trip;
        self.has_changed |= self.watch.note(round_trip);
        self.last_delay = self.base.excess(now, round_trip);
        self.send_delay.take().map(|send_delay| send_delay + self.last_delay)
    }

    /// Whether the latency to the relay has changed significantly. The change is withheld while the node is overloaded,
    /// because switching relays would only add load.
    pub fn take_change(&mut self, grace: Duration) -> bool {
        grace < OVERLOADED_GRACE && core::mem::take(&mut self.has_changed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delayed_reply_extends_the_next_timeout() {
        let now = MonotonicTime::default();
        let mut pings = Pings::new(now, Duration::ZERO);
        pings.begin(now, Duration::from_millis(100));
        // Each row has a round-trip time and the resulting timeout, in milliseconds.
        for (round_trip, timeout) in
            [(100, 3_000), (124, 3_000), (150, 3_800), (600, 5_000), (2_000, 8_000), (100, 3_000)]
        {
            pings.answered(now, Duration::from_millis(round_trip));
            assert_eq!(pings.timeout(), Duration::from_millis(timeout), "after {round_trip} ms");
        }
    }
}
