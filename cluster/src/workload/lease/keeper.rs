//! The keeper: a watchdog process beside a replica. It stops the replica by the last deadline that it was given, even
//! if its node no longer talks to it.
//!
//! A stop that the node has ordered may last for the workload's stop timeout, and the deadline can be extended
//! meanwhile. Once the deadline itself has begun a stop, no extension is accepted.
//!
//! A replica without a lease has a *distant* deadline, beyond the reach of any lease. When it gets a lease,
//! [`Order::Shorten`] revokes the distant deadlines that its node has given so far. It revokes no later one, and none
//! that a lease could have given. So it may arrive late, twice, or before an extension that was sent earlier.

use core::time::Duration;

use postroad_core::{
    behavior::{Behavior, DeliveryClass, Turn},
    time::MonotonicTime,
};
use serde::{Deserialize, Serialize};

use super::Terms;

/// No voter promises for longer.
const LEASE_MAX: Duration = Terms::SLOW.duration;

/// How often it tries again to kill what is left.
const KILL_AGAIN: Duration = Duration::from_millis(10);

/// How long a keeper may hang once it has killed its replica. Meanwhile its node waits for the proof that the replica
/// is gone.
const PROOF_PAUSE_MAX: Duration = Duration::from_secs(10);

/// How long a replica may run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deadline {
    /// When every process of the replica must be gone; never, if it needs no lease.
    pub until: MonotonicTime,
    /// How long it has to stop by itself before it is killed.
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

/// Whether a deadline is further away than any lease reaches.
#[doc(hidden)]
#[must_use]
pub const fn is_distant(until: MonotonicTime, now: MonotonicTime) -> bool {
    until.0 > now.saturating_add(LEASE_MAX).0
}

/// A keeper's answer to [`Order::Shorten`].
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shortened {
    /// The distant deadlines below this time are revoked.
    pub below: MonotonicTime,
    /// The keeper's deadline afterwards.
    pub until: MonotonicTime,
}

impl Shortened {
    /// How long the replica may run without a renewal, if `given` is the latest distant deadline that its keeper may
    /// have got. The answer says nothing about a deadline that was given after the order.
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
    /// How far the stop of the replica has come. The phase never goes back.
    pub phase: Phase,
    /// How long the replica has for a stop that is ordered. Nodes of release 0.1.0 send none, and the deadline's
    /// `grace` applies then.
    pub stop_timeout: Option<Duration>,
    /// The distant deadlines below this time are revoked.
    #[doc(hidden)]
    #[serde(default)]
    pub revoked_below: MonotonicTime,
}

/// How far the stop of a replica has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Phase {
    /// It runs.
    Running,
    /// It was asked to stop by an order, and its deadline may still be extended.
    Stopping {
        since: MonotonicTime,
        /// When its stop timeout ends.
        by: MonotonicTime,
    },
    /// It was asked to stop, and has no more than its grace.
    Terminating,
    /// It is being killed.
    Killing,
    /// Nothing of it is left.
    Gone,
}

/// What happens.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    /// It is time to look at the clock.
    Timer,
    /// The lease lasts longer.
    Extended {
        /// Its new end.
        deadline: Deadline,
    },
    /// The workload has this stop timeout.
    StopTimeoutSet { timeout: Duration },
    /// The replica shall stop, within its stop timeout.
    Stop,
    /// The replica shall stop at once.
    Kill,
    /// The replica goes on without a lease.
    Released,
    /// Every process of the replica is gone, and no new one can start in its place.
    Emptied,
    /// The distant deadlines below this time are revoked.
    #[doc(hidden)]
    Shorten { below: MonotonicTime },
}

/// What a keeper is told while the replica runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Order {
    /// The replica may run for longer. An earlier deadline than the present one changes nothing.
    Extend(Deadline),
    /// Stop it, within its stop timeout.
    Stop,
    /// Stop it at once.
    Kill,
    /// It goes on without a deadline.
    Release,
    /// A later stop may take so long. Keepers of release 0.1.0 ignore this, and stop within the grace.
    StopTimeout(Duration),
    /// The replica has got a lease, and the distant deadlines below this time are revoked. Keepers of releases up to
    /// 0.3.0 ignore this, so it counts only with the keeper's answer.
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

/// What the process is to do.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Effect {
    /// Ask everything of the replica to stop.
    Terminate,
    /// Kill every process of the replica, and check whether any is left.
    Kill,
    /// Send [`Event::Timer`] at this time, in place of any earlier request.
    WakeAt { at: MonotonicTime },
    /// Give the node this answer, once the kernel's timer is set by [`Keeper::killed_at`].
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
    /// The keeper of a replica that is about to start. Returns `None` if the deadline is too near for a start.
    #[must_use]
    pub fn new(now: MonotonicTime, deadline: Deadline) -> Option<Self> {
        let keeper = Self { deadline, phase: Phase::Running, stop_timeout: None, revoked_below: MonotonicTime::ZERO };
        (now < deadline.ends_from()).then_some(keeper)
    }

    /// When the kernel is to kill the keeper, and with it the replica, in case the keeper hangs. The caller asks again
    /// after it has carried out the effects of each event.
    #[must_use]
    pub fn killed_at(&self, now: MonotonicTime) -> MonotonicTime {
        if self.phase >= Phase::Killing {
            return now.saturating_add(PROOF_PAUSE_MAX);
        }
        // Half of the time for killing is the keeper's, and half is the kernel's.
        before(self.deadline.until, self.deadline.kill / 2)
    }

    fn is_revoked(&self, until: MonotonicTime, now: MonotonicTime) -> bool {
        until < self.revoked_below && is_distant(until, now)
    }

    fn shorten(&mut self, now: MonotonicTime, below: MonotonicTime, effects: &mut Vec<Effect>) {
        self.revoked_below = self.revoked_below.max(below);
        if self.is_revoked(self.deadline.until, now) {
            // With a longer grace, the stop would begin before a renewal of a fast lease reaches past this deadline.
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
                now.saturating_add(KILL_AGAIN)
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
