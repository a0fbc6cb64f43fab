//! Lease elections: a candidate polls the voters, writes a new epoch to disk, and requests votes for that epoch.

use core::time::Duration;

use postroad_core::{behavior::Turn, time::MonotonicTime};

use super::{Claimant, Effect, POLL_INTERVAL, Phase, RANK_DELAY};
use crate::workload::{lease::Epoch, limits::FAILED_FOR};

/// How long a candidate waits for a majority. A timeout means that the vote is split or the voters are unreachable.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);

/// The delay after a failed election, and the range of the jitter that keeps two candidates from colliding again.
const RETRY_AFTER: Duration = Duration::from_millis(300);
const RETRY_SPREAD_MS: u64 = 300;

/// The extra delay before a node requests the lease, for each of its replicas that never became healthy. It exceeds the
/// rank delays and polls of all candidates, so a node that has not tried yet goes first.
const YIELD_DELAY: Duration = Duration::from_secs(3);

impl Claimant {
    /// Claims the lease if this node may request it now, and otherwise polls the voters again.
    pub(super) fn claim_or_poll(&mut self, now: MonotonicTime, effects: &mut Vec<Effect>) {
        self.gave_way.retain(|at| now.duration_since(*at) < FAILED_FOR);
        let may_ask_at = self.may_ask_at(now);
        if may_ask_at.is_some_and(|at| at <= now) {
            self.claim_next_epoch(now, effects);
            return;
        }
        // A node polls even when it may not ask yet, so that it knows the voters' state when a new policy admits it.
        for voter in &self.policy.voters {
            effects.push(Effect::Look { to: *voter, revision: self.policy.revision });
        }
        let after = match may_ask_at {
            Some(at) => at.duration_since(now).clamp(RANK_DELAY / 10, POLL_INTERVAL),
            None => POLL_INTERVAL,
        };
        self.wake_after(after, effects);
    }

    /// Returns when this node may request the lease, or `None` if it may not start a replica or too few voters have
    /// responded to its polls.
    ///
    /// A node requests the lease only once a majority is free. Otherwise, it would keep taking votes away from a
    /// healthy holder.
    fn may_ask_at(&self, now: MonotonicTime) -> Option<MonotonicTime> {
        if !self.may_start() {
            return None;
        }
        let free_at = self.promises.free_at(&self.policy, now)?;
        let delay = RANK_DELAY * self.rank() + YIELD_DELAY * self.gave_way.len() as u32;
        Some(free_at.saturating_add(delay).max(self.waits_until))
    }

    fn may_start(&self) -> bool {
        self.policy.admits(self.me) && !self.is_unprepared
    }

    /// Chooses a new epoch, and persists it before contacting the voters. Otherwise, a node that restarts could request
    /// the same epoch again, and win it after it had told the voters that this epoch had ended.
    pub(super) fn claim_next_epoch(&mut self, now: MonotonicTime, effects: &mut Vec<Effect>) {
        let highest_shown = self.promises.highest(&self.policy, now);
        let lowest_of_voters = Epoch::of_voters(self.policy.voters_version);
        let epoch = highest_shown.max(self.asked).max(lowest_of_voters).next();
        self.phase = Phase::Writing { epoch };
        effects.push(Effect::Write { epoch });
    }

    /// Asks the voters for an epoch that has reached the disk, if the node still wants it.
    pub(super) fn on_epoch_written(&mut self, now: MonotonicTime, epoch: Epoch, effects: &mut Vec<Effect>) {
        self.asked = self.asked.max(epoch);
        if self.phase != (Phase::Writing { epoch }) {
            return;
        }
        if !self.may_start() {
            self.release_lease(now, epoch, Duration::ZERO, effects);
            return;
        }
        self.phase = Phase::Asking { epoch };
        self.terms = self.policy.terms;
        self.forget_responses();
        self.request_votes(now, epoch, true, effects);
        self.wake_after(REQUEST_TIMEOUT, effects);
    }

    /// Releases the votes of a candidate that got no majority. The candidate retries later with a new epoch.
    pub(super) fn abort_election(&mut self, turn: Turn, effects: &mut Vec<Effect>) {
        let Phase::Asking { epoch } = self.phase else { return };
        let jitter = Duration::from_millis(turn.random_below(0, RETRY_SPREAD_MS));
        self.release_lease(turn.now, epoch, RETRY_AFTER + jitter, effects);
    }
}
