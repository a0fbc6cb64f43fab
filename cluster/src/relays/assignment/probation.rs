//! Probation for failed relays, tracked for each pair of nodes.
//!
//! A relay that has failed must stay healthy for a while before it is assigned again. The wait doubles with each
//! further failure.

use core::time::Duration;

use postroad_core::time::MonotonicTime;
use serde::{Deserialize, Serialize};

use crate::limits::{PROBATION_FORGOTTEN_AFTER, REBALANCE_AFTER, REBALANCE_RETRY_MAX, SPREAD_CHECKS_STABLE};

/// Why a relay may be missing from a pair's paths.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Absence {
    /// There is no known reason, so the relay or a path to it has failed.
    Unexplained,
    /// The relay just shut down or reloaded gracefully.
    Stopped,
    /// The relay is not at fault: it is draining, or the peer itself is unreachable.
    Excused,
    /// The pair may have closed its channel through the relay. This excuses an outage only if the outage started that
    /// way.
    Unselected,
    /// The relay has left the cluster.
    Removed,
}

/// Returns the wait after this many consecutive setbacks: 30 s, doubling up to 5 min (RP-17).
pub(super) fn wait_after(setbacks: u32) -> Duration {
    REBALANCE_AFTER.saturating_mul(1 << setbacks.saturating_sub(1).min(16)).min(REBALANCE_RETRY_MAX)
}

/// The failure history of one relay.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setbacks {
    /// How many times the relay failed, or lost its role because it rejected tunnels or its latency rose.
    pub count: u32,
    /// Whether the last setback was a failure, in which case open flows should also leave the relay.
    pub has_failed: bool,
    /// When the relay may be assigned again.
    pub wait_ends: MonotonicTime,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Probation {
    pub(super) setbacks: Setbacks,
    last_stop: Option<MonotonicTime>,
    outage: Option<Outage>,
}

/// An outage in progress. It is evaluated when it ends, because only then is it known whether the peer itself was down.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Outage {
    checks: u32,
    is_excused: bool,
    is_stop: bool,
}

impl Probation {
    /// Restores saved setbacks. The wait is capped, so a clock that was set back in the meantime cannot extend it.
    pub(super) fn restored(now: MonotonicTime, setbacks: Setbacks) -> Self {
        let wait_ends = setbacks.wait_ends.min(now.saturating_add(wait_after(setbacks.count)));
        Self { setbacks: Setbacks { wait_ends, ..setbacks }, ..Self::default() }
    }

    /// Returns how much longer the relay must stay healthy before it can be assigned.
    pub(super) const fn left(&self, now: MonotonicTime) -> Duration {
        self.setbacks.wait_ends.duration_since(now)
    }

    pub(super) const fn has_failed_recently(&self, now: MonotonicTime) -> bool {
        self.setbacks.has_failed && !self.left(now).is_zero()
    }

    pub(super) fn record_setback(&mut self, now: MonotonicTime, has_failed: bool) {
        let is_forgotten = now.duration_since(self.setbacks.wait_ends) > PROBATION_FORGOTTEN_AFTER;
        let count = if is_forgotten { 1 } else { self.setbacks.count.saturating_add(1) };
        self.setbacks = Setbacks { count, has_failed, wait_ends: now.saturating_add(wait_after(count)) };
    }

    /// Records a check that found no path through the relay. A single miss may be just a lost probe, unless a circuit
    /// had to leave the relay.
    pub(super) fn missed(&mut self, absence: Absence, has_lost_circuit: bool) {
        let outage =
            self.outage.get_or_insert(Outage { is_excused: absence == Absence::Unselected, ..Outage::default() });
        outage.checks = outage.checks.saturating_add(if has_lost_circuit { SPREAD_CHECKS_STABLE } else { 1 });
        outage.is_excused |= absence == Absence::Excused;
        outage.is_stop |= absence == Absence::Stopped;
    }

    /// Records a check that found a path through the relay.
    pub(super) fn reached(&mut self, now: MonotonicTime) {
        let Some(outage) =
            self.outage.take().filter(|outage| outage.checks >= SPREAD_CHECKS_STABLE && !outage.is_excused)
        else {
            return;
        };
        if outage.is_stop {
            // A relay that is stopped repeatedly is as disruptive as one that crashes.
            let before = self.last_stop.replace(now);
            if before.is_none_or(|before| now.duration_since(before) > REBALANCE_RETRY_MAX) {
                return;
            }
        }
        self.record_setback(now, true);
    }
}
