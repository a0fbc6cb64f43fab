//! What a pair remembers of one relay: a relay that has failed must work for a while before it is assigned again, and
//! for twice as long after each further failure.

use core::time::Duration;

use postroad_core::time::MonotonicTime;

use crate::limits::{PROBATION_FORGOTTEN_AFTER, REBALANCE_AFTER, REBALANCE_RETRY_MAX, SPREAD_CHECKS_STABLE};

/// Why a relay may be missing from a pair's paths.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Absence {
    /// Nothing explains it, so the relay or a path to it has failed.
    Unexplained,
    /// The relay has just stopped or reloaded in order.
    Stopped,
    /// The relay is not to blame: it drains, or the peer itself is away.
    Excused,
    /// The pair may have closed its channel. That excuses only an outage that begins so.
    Unselected,
    /// The relay has left the cluster.
    Removed,
}

/// The wait after so many setbacks in a row: 30 s, doubling to 5 min (RP-17).
pub(super) fn wait_after(setbacks: u32) -> Duration {
    REBALANCE_AFTER.saturating_mul(1 << setbacks.saturating_sub(1).min(16)).min(REBALANCE_RETRY_MAX)
}

/// What speaks against one relay.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Setbacks {
    /// How often the relay has failed, or lost its role because it refused or became far.
    pub count: u32,
    /// Whether the last setback was a failure, so that open flows should not stay on the relay either.
    pub has_failed: bool,
    /// When the relay may be assigned again.
    pub wait_ends: MonotonicTime,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Probation {
    pub(super) setbacks: Setbacks,
    last_stop: Option<MonotonicTime>,
    outage: Option<Outage>,
}

/// An outage is judged at its end, because only then is it known whether the peer itself was away.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Outage {
    checks: u32,
    is_excused: bool,
    is_stop: bool,
}

impl Probation {
    /// A clock that was set back meanwhile does not lengthen the wait.
    pub(super) fn restored(now: MonotonicTime, setbacks: Setbacks) -> Self {
        let wait_ends = setbacks.wait_ends.min(now.saturating_add(wait_after(setbacks.count)));
        Self { setbacks: Setbacks { wait_ends, ..setbacks }, ..Self::default() }
    }

    /// How much longer the relay has to work before it is assigned.
    pub(super) const fn left(&self, now: MonotonicTime) -> Duration {
        self.setbacks.wait_ends.duration_since(now)
    }

    pub(super) const fn has_failed_lately(&self, now: MonotonicTime) -> bool {
        self.setbacks.has_failed && !self.left(now).is_zero()
    }

    pub(super) fn set_back(&mut self, now: MonotonicTime, has_failed: bool) {
        let is_forgotten = now.duration_since(self.setbacks.wait_ends) > PROBATION_FORGOTTEN_AFTER;
        let count = if is_forgotten { 1 } else { self.setbacks.count.saturating_add(1) };
        self.setbacks = Setbacks { count, has_failed, wait_ends: now.saturating_add(wait_after(count)) };
    }

    /// A check has found no path through the relay. One such check may only be a lost probe, unless a circuit had to
    /// leave the relay.
    pub(super) fn missed(&mut self, absence: Absence, has_lost_circuit: bool) {
        let outage =
            self.outage.get_or_insert(Outage { is_excused: absence == Absence::Unselected, ..Outage::default() });
        outage.checks = outage.checks.saturating_add(if has_lost_circuit { SPREAD_CHECKS_STABLE } else { 1 });
        outage.is_excused |= absence == Absence::Excused;
        outage.is_stop |= absence == Absence::Stopped;
    }

    /// A check has found a path through the relay.
    pub(super) fn reached(&mut self, now: MonotonicTime) {
        let Some(outage) =
            self.outage.take().filter(|outage| outage.checks >= SPREAD_CHECKS_STABLE && !outage.is_excused)
        else {
            return;
        };
        if outage.is_stop {
            // A relay that is stopped again and again is as bad as one that dies.
            let before = self.last_stop.replace(now);
            if before.is_none_or(|before| now.duration_since(before) > REBALANCE_RETRY_MAX) {
                return;
            }
        }
        self.set_back(now, true);
    }
}
