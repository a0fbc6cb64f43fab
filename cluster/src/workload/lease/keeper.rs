//! The keeper: a watchdog process that runs alongside a replica. It stops the replica by the last deadline that it
//! received, even if the node no longer communicates with it.
//!
//! A stop that the node orders may take as long as the workload's stop timeout, and the deadline can be extended during
//! that time. Once the deadline itself has triggered a stop, extensions are no longer accepted.
//!
//! A replica without a lease has a *distant* deadline, which is further away than any lease could grant. When the
//! replica gets a lease, [`Order::Shorten`] revokes the distant deadlines that the node has issued so far. It never
//! revokes a later deadline, or a deadline that a lease could have granted. The order may therefore safely arrive late,
//! twice, or before an extension that was sent earlier.

use core::time::Duration;

use postroad_core::{
    behavior::{Behavior, DeliveryClass, Turn},
    time::MonotonicTime,
};
use serde::{Deserialize, Serialize};

use super::Terms;

/// The longest promise that any voter gives.
const LEASE_MAX: Duration = Terms::SLOW.duration;

/// The interval between attempts to kill any remaining processes.
const KILL_RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// How long a keeper may hang after it has killed its replica, before the kernel kills the keeper too. During this
/// time, the node is waiting for proof that the replica is gone.
const PROOF_PAUSE_MAX: Duration = Duration::from_secs(10);

/// How long a replica may run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deadline {
    /// The time by which every process of the replica must be gone. `NEVER` if the replica needs no lease.
    pub until: MonotonicTime,
    /// How long the replica has to exit gracefully before it is killed.
    pub grace: Duration,
    /// How long killing may take.
    pub kill: Duration,
}

impl Deadline {
    /// When the replica is asked to stop.
    #[must_use]
    pub const fn ends_from(&self) -> MonotonicTime {
        before(self.kills_from(), self.grace)
    }

    const fn kills_from(&self) -> MonotonicTime {
        before(self.until, self.kill)
    }
}

const fn before(time: MonotonicTime, by: Duration) -> MonotonicTime {
    if time.0 == MonotonicTime::NEVER.0 { time } else { MonotonicTime(time.0.saturating_sub(by.as_nanos() as u64)) }
}

/// Whether a deadline is further away than any lease could grant.
#[doc(hidden)]
#[must_use]
pub const fn is_distant(until: MonotonicTime, now: MonotonicTime) -> bool {
    until.0 > now.saturating_add(LEASE_MAX).0
}

/// A keeper's response to [`Order::Shorten`].
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shortened {
    /// Distant deadlines before this time are revoked.
    pub below: MonotonicTime,
    /// The keeper's resulting deadline.
    pub until: MonotonicTime,
}

impl Shortened {
    /// Returns the time until which the replica may run without a renewal. `given` is the latest distant deadline that
    /// the keeper may have received. If that deadline was issued after the order, it was not revoked and still applies.
    #[must_use]
    pub fn applied_to(self, given: MonotonicTime) -> MonotonicTime {
        if given < self.below { self.until } else { given }
    }
}

/// The state of a keeper.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Keeper {
    /// How long the replica may run.
    pub deadline: Deadline,
    /// The progress of the replica's stop. The phase only moves forward.
    pub phase: Phase,
    /// The timeout for an ordered stop. Nodes running release 0.1.0 do not send it, in which case the deadline's
    /// `grace` applies.
    pub stop_timeout: Option<Duration>,
    /// Distant deadlines before this time are revoked.
    #[doc(hidden)]
    #[serde(default)]
    pub revoked_below: MonotonicTime,
}

/// The progress of a replica's stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Phase {
    /// The replica is running.
    Running,
    /// The node has ordered a stop. The deadline may still be extended.
    Stopping {
        since: MonotonicTime,
        /// When its stop timeout ends.
        by: MonotonicTime,
    },
    /// The replica has been asked to stop, and has at most its grace period left.
    Terminating,
    /// It is being killed.
    Killing,
    /// No process of the replica is left.
    Gone,
}

/// An input to the keeper.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    /// The timer has fired.
    Timer,
    /// The lease has been extended.
    Extended {
        /// The new deadline.
        deadline: Deadline,
    },
    /// The workload has this stop timeout.
    StopTimeoutSet { timeout: Duration },
    /// Stop the replica within its stop timeout.
    Stop,
    /// Kill the replica immediately.
    Kill,
    /// The replica continues without a lease.
    Released,
    /// Every process of the replica is gone, and no new one can start in its place.
    Emptied,
    /// Distant deadlines before this time are revoked.
    #[doc(hidden)]
    Shorten { below: MonotonicTime },
}

/// A message from the node to the keeper of a running replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Order {
    /// Extends the deadline. A deadline that is earlier than the current deadline is ignored.
    Extend(Deadline),
    /// Stops the replica within its stop timeout.
    Stop,
    /// Kills the replica immediately.
    Kill,
    /// Lets the replica continue without a deadline.
    Release,
    /// Sets the timeout for a later stop. Keepers from release 0.1.0 ignore this, and stop within the grace period.
    StopTimeout(Duration),
    /// Revokes the distant deadlines before this time, because the replica now has a lease. Keepers from releases up to
    /// 0.3.0 ignore this order, so the node may rely on it only after the keeper has responded.
    #[doc(hidden)]
    Shorten { below: MonotonicTime },
}

impl From<Order> for Event {
    fn from(order: Order) -> Self {
        match order {
            Order::Extend(deadline) => Self::Extended { deadline },
            Order::Stop => Self::Stop,
            Order::Kill => Self::Kill,
            Order::Release => Self::Released,
            Order::StopTimeout(timeout) => Self::StopTimeoutSet { timeout },
            Order::Shorten { below } => Self::Shorten { below },
        }
    }
}

/// An action for the keeper process to perform.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Effect {
    /// Ask all processes of the replica to stop.
    Terminate,
    /// Kill every process of the replica, and check whether any is left.
    Kill,
    /// Send [`Event::Timer`] at this time. Replaces any earlier timer.
    WakeAt { at: MonotonicTime },
    /// Send this response to the node, after setting the kernel timer to [`Keeper::killed_at`].
    #[doc(hidden)]
    Confirm(Shortened),
}

impl postroad_core::behavior::Event for Event {
    fn kind(&self) -> &'static str {
        match self {
            Self::Timer => "timer",
            Self::Extended { .. } => "extended",
            Self::StopTimeoutSet { .. } => "stop-timeout-set",
            Self::Stop => "stop",
            Self::Kill => "kill",
            Self::Released => "released",
            Self::Emptied => "emptied",
            Self::Shorten { .. } => "shorten",
        }
    }

    fn class(&self) -> DeliveryClass {
        DeliveryClass::Internal
    }
}

impl Keeper {
    /// Creates the keeper for a replica that is about to start. Returns `None` if the deadline is too close for a
    /// start.
    #[must_use]
    pub fn new(now: MonotonicTime, deadline: Deadline) -> Option<Self> {
        let keeper = Self { deadline, phase: Phase::Running, stop_timeout: None, revoked_below: MonotonicTime::ZERO };
        (now < deadline.ends_from()).then_some(keeper)
    }

    /// The time at which the kernel should kill the keeper, and with it the replica, in case the keeper hangs. The
    /// caller must call this again after executing the effects of each event.
    #[must_use]
    pub fn killed_at(&self, now: MonotonicTime) -> MonotonicTime {
        if self.phase >= Phase::Killing {
            return now.saturating_add(PROOF_PAUSE_MAX);
        }
        // The keeper gets the first half of the kill time, and the kernel gets the second half.
        before(self.deadline.until, self.deadline.kill / 2)
    }

    fn is_revoked(&self, until: MonotonicTime, now: MonotonicTime) -> bool {
        until < self.revoked_below && is_distant(until, now)
    }

    fn shorten(&mut self, now: MonotonicTime, below: MonotonicTime, effects: &mut Vec<Effect>) {
        self.revoked_below = self.revoked_below.max(below);
        if self.is_revoked(self.deadline.until, now) {
            // Use the fast terms. With a longer grace period, the keeper would start stopping the replica before a
            // renewal of a fast lease could extend this deadline.
            let Terms { grace, kill, .. } = Terms::FAST;
            self.deadline = Deadline { until: now.saturating_add(LEASE_MAX), grace, kill };
        }
        effects.push(Effect::Confirm(Shortened { below: self.revoked_below, until: self.deadline.until }));
    }

    fn stop(&mut self, now: MonotonicTime, effects: &mut Vec<Effect>) {
        let Deadline { until, grace, kill } = self.deadline;
        match self.stop_timeout {
            Some(timeout) => {
                self.phase = Phase::Stopping { since: now, by: now.saturating_add(timeout) };
                effects.push(Effect::Terminate);
            }
            None => self.deadline.until = until.min(now.saturating_add(grace + kill)),
        }
    }

    fn advance(&mut self, now: MonotonicTime, effects: &mut Vec<Effect>) {
        if self.phase == Phase::Running && now >= self.deadline.ends_from() {
            self.phase = Phase::Terminating;
            effects.push(Effect::Terminate);
        }
        let kills_from = match self.phase {
            Phase::Stopping { by, .. } => by.min(self.deadline.kills_from()),
            _ => self.deadline.kills_from(),
        };
        if now >= kills_from {
            self.phase = self.phase.max(Phase::Killing);
        }
        let at = match self.phase {
            Phase::Running => self.deadline.ends_from(),
            Phase::Stopping { .. } | Phase::Terminating => kills_from,
            // The replica may have started new processes meanwhile, so it is killed again.
            Phase::Killing => {
                effects.push(Effect::Kill);
                now.saturating_add(KILL_RETRY_INTERVAL)
            }
            Phase::Gone => return,
        };
        effects.push(Effect::WakeAt { at });
    }
}

impl Behavior for Keeper {
    const NAME: &'static str = "keeper";
    type Event = Event;
    type Effect = Effect;

    fn on(&mut self, turn: Turn, event: Event, effects: &mut Vec<Effect>) {
        match event {
            Event::Shorten { below } => self.shorten(turn.now, below, effects),
            Event::Extended { deadline } if self.is_revoked(deadline.until, turn.now) => {}
            Event::Extended { deadline } if self.phase < Phase::Terminating && deadline.until > self.deadline.until => {
                self.deadline = deadline;
            }
            Event::Released if self.phase == Phase::Running => self.deadline.until = MonotonicTime::NEVER,
            Event::StopTimeoutSet { timeout } => self.stop_timeout = Some(timeout),
            Event::Stop if self.phase == Phase::Running => self.stop(turn.now, effects),
            Event::Timer | Event::Extended { .. } | Event::Released | Event::Stop => {}
            Event::Kill => self.phase = self.phase.max(Phase::Killing),
            Event::Emptied => self.phase = Phase::Gone,
        }
        self.advance(turn.now, effects);
    }
}
