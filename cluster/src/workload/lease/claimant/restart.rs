//! Decides whether a lease holder restarts its replica after the replica is gone, or lets another node try.

use core::time::Duration;

use postroad_core::time::MonotonicTime;

use super::{Cause, Claimant, Effect, POLL_INTERVAL, Phase};
use crate::workload::lease::Epoch;

/// After this many unplanned stops within [`FAILURES_WITHIN`], another node gets to try.
const FAILURES_MAX: usize = 3;
const FAILURES_WITHIN: Duration = Duration::from_mins(1);

/// The maximum length of [`Claimant::gave_way`]. Each entry delays this node's next claim, and a takeover must not be
/// delayed for long.
const YIELD_MAX: usize = 5;

impl Claimant {
    /// Starts the next replica immediately if this node may, and otherwise releases the lease.
    pub(super) fn on_replica_gone(
        &mut self,
        now: MonotonicTime,
        epoch: Epoch,
        cause: Cause,
        effects: &mut Vec<Effect>,
    ) {
        let next = match self.phase {
            Phase::Holding { epoch: held } if held == epoch => None,
            Phase::Ending { epoch: held, next } if held == epoch => next,
            _ => return,
        };
        let was_wanted = matches!(self.phase, Phase::Holding { .. }) && !self.is_unprepared;
        if was_wanted && self.policy.admits(self.me) {
            let should_restart = match cause {
                Cause::Exited => {
                    let fails_often = self.count_failure(now);
                    !fails_often
                }
                Cause::Replaced => true,
                Cause::Kept => false,
            };
            if should_restart {
                // Skip polling the voters. Their promises are to this node, so they do not block its next epoch.
                self.claim_next_epoch(now, effects);
                return;
            }
        }
        // Yield to other nodes if the policy selects another node, or if this node's replica keeps failing.
        let keeps_failing = was_wanted && cause == Cause::Exited;
        let wait = if next.is_some() || keeps_failing { self.yield_delay() } else { Duration::ZERO };
        self.release_lease(now, epoch, wait, effects);
    }

    /// Restarts a failed replica after `wait`, or lets another node try. `never_healthy` means that the replica has not
    /// passed its check since it started.
    pub(super) fn on_replica_failed(
        &mut self,
        now: MonotonicTime,
        epoch: Epoch,
        wait: Duration,
        never_healthy: bool,
        effects: &mut Vec<Effect>,
    ) {
        let is_wanted = self.phase == (Phase::Holding { epoch }) && self.policy.admits(self.me);
        let restarts_immediately = wait.is_zero() && !never_healthy;
        if !is_wanted || restarts_immediately {
            self.on_replica_gone(now, epoch, Cause::Exited, effects);
            return;
        }
        if never_healthy {
            if !self.is_only_candidate() {
                self.gave_way.push_front(now);
                self.gave_way.truncate(YIELD_MAX);
            }
            self.release_lease(now, epoch, wait.max(self.yield_delay()), effects);
            return;
        }
        let fails_often = self.count_failure(now);
        if fails_often {
            self.release_lease(now, epoch, wait.max(self.yield_delay()), effects);
        } else if wait >= self.terms.duration {
            // Release the promises, because they would expire during the wait in any case.
            self.release_lease(now, epoch, wait, effects);
        } else {
            // Do not release the promises. Other nodes then cannot take the lease during the wait, and the workload
            // restarts here if the promises outlast it.
            self.phase = Phase::Looking;
            self.waits_until = now.saturating_add(wait);
            self.forget_responses();
            self.wake_after(Duration::ZERO, effects);
        }
    }

    /// Counts an unplanned stop, and returns whether there have been too many recently. If so, resets the count.
    fn count_failure(&mut self, now: MonotonicTime) -> bool {
        self.failures.push_back(now);
        self.failures.retain(|at| now.duration_since(*at) < FAILURES_WITHIN);
        let fails_often = self.failures.len() >= FAILURES_MAX;
        if fails_often {
            self.failures.clear();
        }
        fails_often
    }

    /// How long a node that yields the lease waits for others to claim it. A sole candidate, such as the owner of a
    /// workload's data, has no other node to wait for.
    fn yield_delay(&self) -> Duration {
        if self.is_only_candidate() { POLL_INTERVAL } else { self.terms.duration * 2 }
    }

    fn is_only_candidate(&self) -> bool {
        self.policy.candidates == [self.me]
    }
}
