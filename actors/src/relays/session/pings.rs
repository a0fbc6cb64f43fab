//! The pings of one session: when they leave, how long they may take, and what their round trips show.

use std::time::Duration;

use postroad_cluster::{
    id::NodeId,
    limits::{CALL_TIMEOUT, GRACE_FACTOR, GRACE_MAX, OVERLOADED_GRACE, SESSION_PING_INTERVAL},
    relays::{lateness::BaseRoundTrip, round_trip::RoundTripWatch, session::pace},
};
use postroad_core::time::{Clock, MonotonicTime};

use crate::context::NodeContext;

pub(super) struct Pings {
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
    pub(super) fn new(now: MonotonicTime, round_trip: Duration) -> Self {
        let (watch, base) = (RoundTripWatch::new(round_trip), BaseRoundTrip::new(now, Duration::MAX));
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
    pub(super) fn begin(&mut self, now: MonotonicTime, round_trip: Duration) {
        let mut base = self.base;
        base.excess(now, round_trip);
        *self = Self { base, ..Self::new(now, round_trip) };
    }

    /// When the ping leaves that is due after about `wait`. A late node does not hurry after an answer that is missing.
    pub(super) fn plan(&mut self, node: &NodeContext, relay: NodeId, wait: Duration) -> MonotonicTime {
        let is_awaiting = self.left_late.is_some() || wait < SESSION_PING_INTERVAL;
        let grace = if is_awaiting { node.clock.grace() } else { Duration::ZERO };
        (self.due, self.is_put_off) =
            (pace::next_ping(node.now().saturating_add(grace), wait, node.me, relay), !grace.is_zero());
        self.due
    }

    pub(super) const fn is_put_off(&self) -> bool {
        self.is_put_off
    }

    /// A ping leaves. Returns how long it may take: a relay that was slow with the last one is alive, and gets longer.
    pub(super) fn send(&mut self, clock: &dyn Clock) -> Duration {
        let late = clock.now().duration_since(self.due);
        clock.note_wakeup(late);
        self.left_late = Some(late);
        (self.last_round_trip * GRACE_FACTOR).clamp(CALL_TIMEOUT, GRACE_MAX)
    }

    /// An answer has come. Returns whether the relay has become much nearer or farther.
    pub(super) fn answered(&mut self, node: &NodeContext, relay: NodeId, round_trip: Duration) -> bool {
        let clock = &node.clock;
        self.last_round_trip = round_trip;
        let excess = self.base.excess(clock.now(), round_trip);
        // The answers that come together after an outage count as one.
        match self.left_late.take() {
            Some(left_late) if relay == node.me => clock.patience.note_own(left_late + excess),
            Some(left_late) => clock.patience.note(left_late + excess),
            None => {}
        }
        // An overloaded node would only add to its load by choosing other relays now.
        self.has_changed |= self.watch.note(round_trip);
        clock.grace() < OVERLOADED_GRACE && std::mem::take(&mut self.has_changed)
    }
}
