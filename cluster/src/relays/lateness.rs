//! Measures how much a node and its relays are lagging, and derives the *grace*: extra time that peers get to respond.
//!
//! Under overload, everything is late at the same time. A node that mistook this for failures would move circuits and
//! redial, adding to the load that caused the lag.
//!
//! Pings measure the lag at no extra cost, because they wait for this node's timer, its threads, and the relay's queue.
//! A sudden burst of load lets no ping through, so the node also measures how late its timers fire. Timers reveal a
//! saturated host within milliseconds, before any queue has filled.

use core::time::Duration;
use std::collections::VecDeque;

use postroad_core::time::MonotonicTime;

use crate::limits::{
    GRACE_FACTOR, GRACE_MAX, LATENESS_MIN, LATENESS_PINGS, LATENESS_PINGS_LATE, LATENESS_VALID_FOR,
    OWN_RELAY_GRACE_FOR, ROUND_TRIP_BASE_FOR, SESSION_PING_INTERVAL, WAKEUP_GRACE_FACTOR, WAKEUP_GRACE_FOR,
    WAKEUP_GRACE_MAX, WAKEUP_LATE_MIN,
};

/// The minimum recent round-trip time of a session, used as an estimate of the path's latency without queuing.
#[derive(Clone, Copy, Debug)]
pub struct BaseRoundTrip {
    /// The minimum round-trip times of the previous and current periods.
    shortest: [Duration; 2],
    since: MonotonicTime,
}

impl BaseRoundTrip {
    /// Starts with the round-trip time of a handshake.
    #[must_use]
    pub const fn new(now: MonotonicTime, round_trip: Duration) -> Self {
        Self { shortest: [round_trip; 2], since: now }
    }

    /// Records a ping's round-trip time, and returns how much of it was queuing delay.
    pub fn excess(&mut self, now: MonotonicTime, round_trip: Duration) -> Duration {
        if now.duration_since(self.since) >= ROUND_TRIP_BASE_FOR {
            self.shortest = [self.shortest[1], round_trip];
            self.since = now;
        }
        self.shortest[1] = self.shortest[1].min(round_trip);
        round_trip.saturating_sub(self.shortest[0].min(self.shortest[1]))
    }
}

/// The last few delays of one kind.
#[derive(Clone, Debug, Default)]
struct Recent(VecDeque<Duration>);

impl Recent {
    /// Records a delay, and returns the longest delay that most of the recent samples reach. A single slow relay
    /// therefore adds no grace, because the node should leave that relay rather than wait for it.
    fn note(&mut self, late: Duration) -> Duration {
        if self.0.len() == LATENESS_PINGS {
            self.0.pop_front();
        }
        self.0.push_back(late);
        let is_common = |late: &Duration| self.0.iter().filter(|other| *other >= late).count() >= LATENESS_PINGS_LATE;
        self.0.iter().copied().filter(is_common).max().unwrap_or_default()
    }
}

/// A grace and its expiry time.
#[derive(Clone, Copy, Debug, Default)]
struct Grace {
    duration: Duration,
    until: MonotonicTime,
}

impl Grace {
    fn at(self, now: MonotonicTime) -> Duration {
        if now < self.until { self.duration } else { Duration::ZERO }
    }
}

/// The lateness of a node's recent pings, across all relays, and of its recent timers.
#[derive(Clone, Debug, Default)]
pub struct Lateness {
    pings: Recent,
    /// The lateness of the last two pings to the node's own relay.
    own: [Duration; 2],
    by_pings: Grace,
    by_own_relay: Grace,
    wakeups: Recent,
    by_wakeups: Grace,
}

impl Lateness {
    /// Records how late a ping's reply was. Pings without a reply are ignored, so failover from a dead relay is not
    /// delayed.
    pub fn note(&mut self, now: MonotonicTime, late: Duration) {
        let late = self.pings.note(late).max(self.own[0].min(self.own[1]));
        let duration = if late < LATENESS_MIN { Duration::ZERO } else { late.saturating_mul(GRACE_FACTOR) };
        self.by_pings = Grace { duration: duration.min(GRACE_MAX), until: now.saturating_add(LATENESS_VALID_FOR) };
    }

    /// Like [`Self::note`], for a ping to the node's own relay. Such a ping shows the backlog that all senders to this
    /// node face.
    pub fn note_own(&mut self, now: MonotonicTime, late: Duration) {
        self.own = [self.own[1], late];
        self.note(now, late);
    }

    /// Records the round-trip time of a ping to the node's own relay. A single very slow ping adds grace, because the
    /// session then falls back to TCP and later pings no longer wait in the datagram queue.
    #[doc(hidden)]
    pub fn note_own_round_trip(&mut self, now: MonotonicTime, round_trip: Duration) {
        if round_trip >= SESSION_PING_INTERVAL {
            self.by_own_relay = Grace { duration: WAKEUP_GRACE_MAX, until: now.saturating_add(OWN_RELAY_GRACE_FOR) };
        }
    }

    /// Records how late a timer fired.
    pub fn note_wakeup(&mut self, now: MonotonicTime, late: Duration) {
        let common = self.wakeups.note(late);
        let duration = common.saturating_mul(WAKEUP_GRACE_FACTOR).min(WAKEUP_GRACE_MAX);
        if common >= WAKEUP_LATE_MIN && duration >= self.by_wakeups.at(now) {
            self.by_wakeups = Grace { duration, until: now.saturating_add(WAKEUP_GRACE_FOR) };
        }
    }

    /// Returns the extra time that peers currently get to respond. It is zero unless the node is lagging.
    #[must_use]
    pub fn grace(&self, now: MonotonicTime) -> Duration {
        if crate::mutation::ignores_lateness() {
            return Duration::ZERO;
        }
        self.by_pings.at(now).max(self.by_own_relay.at(now)).max(self.by_wakeups.at(now))
    }
}
