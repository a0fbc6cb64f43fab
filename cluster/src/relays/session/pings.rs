//! Tracks the pings of one session: their send times, their timeout, and changes in their round-trip time.

use core::time::Duration;

use postroad_core::time::MonotonicTime;

use super::pace;
use crate::{
    id::NodeId,
    limits::{CALL_TIMEOUT, GRACE_FACTOR, GRACE_MAX, OVERLOADED_GRACE, SESSION_PING_INTERVAL},
    relays::{lateness::BaseRoundTrip, round_trip::RoundTripWatch},
};

#[derive(Debug)]
pub struct Pings {
    watch: RoundTripWatch,
    /// Whether `watch` has detected a change that has not been reported yet.
    has_changed: bool,
    base: BaseRoundTrip,
    last_round_trip: Duration,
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
    #[must_use]
    pub fn timeout(&self) -> Duration {
        (self.last_round_trip * GRACE_FACTOR).clamp(CALL_TIMEOUT, GRACE_MAX)
    }

    /// Records a reply and returns how late it is. Replies that arrive together after an outage count as one.
    pub fn answered(&mut self, now: MonotonicTime, round_trip: Duration) -> Option<Duration> {
        self.last_round_trip = round_trip;
        self.has_changed |= self.watch.note(round_trip);
        let excess = self.base.excess(now, round_trip);
        self.send_delay.take().map(|send_delay| send_delay + excess)
    }

    /// Whether the latency to the relay has changed significantly. The change is withheld while the node is overloaded,
    /// because switching relays would only add load.
    pub fn take_change(&mut self, grace: Duration) -> bool {
        grace < OVERLOADED_GRACE && core::mem::take(&mut self.has_changed)
    }
}
