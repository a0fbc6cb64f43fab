//! The pings of one session: when they leave, how long they may take, and what their round trips show.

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
    /// Whether the watch has found a change that nobody was told of.
    has_changed: bool,
    base: BaseRoundTrip,
    last_round_trip: Duration,
    /// When the next one is to leave, and whether the node's grace has put that off.
    due: MonotonicTime,
    is_put_off: bool,
    /// How late the last one has left, until an answer has come.
    left_late: Option<Duration>,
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
            is_put_off: false,
            left_late: None,
        }
    }

    /// Another session begins. The path is the same, and its handshake may have been late too.
    pub fn begin(&mut self, now: MonotonicTime, round_trip: Duration) {
        let mut base = self.base;
        base.excess(now, round_trip);
        *self = Self { base, ..Self::new(now, round_trip) };
    }

    /// When the ping leaves that is due after about `wait`. A late node does not hurry after an answer that is missing.
    pub fn plan(
        &mut self,
        now: MonotonicTime,
        grace: Duration,
        [node, relay]: [NodeId; 2],
        wait: Duration,
    ) -> MonotonicTime {
        let is_awaiting = self.left_late.is_some() || wait < SESSION_PING_INTERVAL;
        let grace = if is_awaiting { grace } else { Duration::ZERO };
        self.due = pace::next_ping(now.saturating_add(grace), wait, node, relay);
        self.is_put_off = !grace.is_zero();
        self.due
    }

    #[must_use]
    pub const fn is_put_off(&self) -> bool {
        self.is_put_off
    }

    /// A ping leaves. Returns how late that is.
    pub fn send(&mut self, now: MonotonicTime) -> Duration {
        *self.left_late.insert(now.duration_since(self.due))
    }

    /// How long a ping may take. A relay that was slow with the last one is alive, and gets longer.
    #[must_use]
    pub fn timeout(&self) -> Duration {
        (self.last_round_trip * GRACE_FACTOR).clamp(CALL_TIMEOUT, GRACE_MAX)
    }

    /// An answer has come. Returns how late it is. The answers that come together after an outage count as one.
    pub fn answered(&mut self, now: MonotonicTime, round_trip: Duration) -> Option<Duration> {
        self.last_round_trip = round_trip;
        self.has_changed |= self.watch.note(round_trip);
        let excess = self.base.excess(now, round_trip);
        self.left_late.take().map(|left_late| left_late + excess)
    }

    /// Whether the relay has become much nearer or farther. An overloaded node is told later, since it would only add to its
    /// load by choosing other relays now.
    pub fn take_change(&mut self, grace: Duration) -> bool {
        grace < OVERLOADED_GRACE && core::mem::take(&mut self.has_changed)
    }
}
