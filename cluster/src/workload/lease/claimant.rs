//! The claimant: the behavior of a node that is a candidate for a workload's lease, or holds it.
//!
//! The claimant polls the voters until a majority is *free*, which means that they have no active promise to another
//! node. It then requests a new epoch. If a majority promises in time, it starts the replica. It then keeps renewing
//! the promises, and passes each new deadline to the replica's keeper (the watchdog process). Renewals continue during
//! a planned stop. The claimant has no timer that stops a replica, because the keeper enforces the deadline.
//!
//! This file contains the state, renewals and policy changes. `election` contains the steps before the replica starts,
//! and `restart` decides what happens after the replica is gone.

use core::time::Duration;
use std::collections::VecDeque;

use postroad_core::{
    behavior::{Behavior, Turn},
    time::MonotonicTime,
};
use serde::{Deserialize, Serialize};

pub use self::event::{Cause, Effect, Event};
use super::{Answer, Ask, Epoch, LeasePolicy, Terms, VoterId, Wanted, keeper::Deadline, promises::Promises};
use crate::{id::NodeId, workload::limits::RELOAD_LEASE};

mod election;
mod event;
mod restart;

/// The time between two polls of the voters.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long a candidate waits for each higher-ranked candidate. This exceeds the time for a response and a disk write.
const RANK_DELAY: Duration = Duration::from_millis(200);

/// A node's state for the lease of one workload.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct Claimant {
    /// This node.
    pub me: NodeId,
    /// The newest policy that this node knows.
    pub policy: LeasePolicy,
    /// The terms in effect. New terms take effect once a majority has promised under them.
    pub terms: Terms,
    pub phase: Phase,
    /// The highest epoch that this node has ever requested. It is also stored on disk.
    pub asked: Epoch,
    /// The voters' poll responses and promises.
    pub promises: Promises,
    /// The keeper's current deadline for the replica.
    pub until: MonotonicTime,
    /// The times of the recent unplanned stops of replicas on this node.
    pub failures: VecDeque<MonotonicTime>,
    /// This node does not ask for the lease before this time.
    pub waits_until: MonotonicTime,
    /// The number of the newest timer. Earlier timers are ignored.
    pub timer: u64,
    /// The recent times at which this node yielded the lease to others because its replica never became healthy.
    pub gave_way: VecDeque<MonotonicTime>,
    /// Whether this host is missing something that a start needs, such as images or data. If so, the node keeps a lease
    /// that it holds, but does not request a new lease.
    pub is_unprepared: bool,
    /// Whether the node is about to replace its worker. A holder then asks for at least [`RELOAD_LEASE`].
    pub is_reloading: bool,
}

/// A claimant's current phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum Phase {
    /// The node polls the voters until a majority is free.
    Looking,
    /// The node writes the epoch that it will ask for to disk.
    Writing { epoch: Epoch },
    /// The node has asked for the lease, and waits for a majority.
    Asking { epoch: Epoch },
    /// The replica runs.
    Holding { epoch: Epoch },
    /// The replica is being stopped.
    Ending {
        epoch: Epoch,
        /// The node that should start the next replica, if the policy specifies one.
        next: Option<NodeId>,
    },
}

impl Claimant {
    /// The claimant of a node that has no replica. `asked` is the epoch on the node's disk, and `round` is a random
    /// number.
    #[must_use]
    pub fn new(me: NodeId, policy: LeasePolicy, asked: Epoch, round: u64) -> Self {
        Self {
            me,
            terms: policy.terms,
            policy,
            phase: Phase::Looking,
            asked,
            promises: Promises::new(round),
            until: MonotonicTime::ZERO,
            failures: VecDeque::new(),
            waits_until: MonotonicTime::ZERO,
            timer: 0,
            gave_way: VecDeque::new(),
            is_unprepared: false,
            is_reloading: false,
        }
    }

    /// Whether the replica may receive connections. This becomes false when the keeper has to start stopping the
    /// replica because the promises are about to expire.
    #[must_use]
    pub fn may_serve(&self, now: MonotonicTime) -> bool {
        matches!(self.phase, Phase::Holding { .. }) && now.saturating_add(self.terms.ending()) < self.until
    }

    /// Whether the node can replace its worker without losing the lease. This is true if a majority has promised for
    /// long enough, or if the node does not hold the lease.
    #[must_use]
    pub fn outlasts_reload(&self) -> bool {
        !matches!(self.phase, Phase::Holding { .. }) || self.reload_until().is_some()
    }

    /// The time until which the holder may rely on the extended promises that it requested before a reload. Returns
    /// `None` unless the node is reloading and a majority has granted them.
    fn reload_until(&self) -> Option<MonotonicTime> {
        if !self.is_reloading {
            return None;
        }
        let round = self.promises.majority_round(&self.policy, RELOAD_LEASE)?;
        let terms = Terms { duration: RELOAD_LEASE, ..self.terms };
        Some(round.sent.saturating_add(terms.usable()))
    }

    /// The epoch that this node asks for or holds.
    const fn epoch(&self) -> Option<Epoch> {
        match self.phase {
            Phase::Asking { epoch } | Phase::Holding { epoch } | Phase::Ending { epoch, .. } => Some(epoch),
            Phase::Looking | Phase::Writing { .. } => None,
        }
    }

    /// How many candidates the policy prefers to this node.
    fn rank(&self) -> u32 {
        self.policy.candidates.iter().position(|node| *node == self.me).unwrap_or(0) as u32
    }

    /// Sets the claimant's only timer, which cancels the previous one.
    fn wake_after(&mut self, after: Duration, effects: &mut Vec<Effect>) {
        self.timer += 1;
        effects.push(Effect::TimerAfter { number: self.timer, after });
    }

    fn on_timer(&mut self, turn: Turn, effects: &mut Vec<Effect>) {
        match self.phase {
            Phase::Looking => self.claim_or_poll(turn.now, effects),
            Phase::Asking { .. } => self.abort_election(turn, effects),
            Phase::Holding { epoch } | Phase::Ending { epoch, .. } => {
                self.renew(turn.now, epoch, effects);
                self.wake_after(self.terms.interval, effects);
            }
            Phase::Writing { .. } => {}
        }
    }

    /// Asks all voters to extend their promises for a running replica.
    fn renew(&mut self, now: MonotonicTime, epoch: Epoch, effects: &mut Vec<Effect>) {
        self.request_votes(now, epoch, false, effects);
    }

    /// Sends one round of requests to all voters. `is_first` is true for an election, and false for a renewal.
    fn request_votes(&mut self, now: MonotonicTime, epoch: Epoch, is_first: bool, effects: &mut Vec<Effect>) {
        // While the terms change, a promise has to be long enough for both the old and the new ones.
        let mut span = self.terms.duration.max(self.policy.terms.duration);
        if self.is_reloading && matches!(self.phase, Phase::Holding { .. }) {
            span = span.max(RELOAD_LEASE);
        }
        let round = self.promises.start_round(&self.policy, now, span);
        // Zero tells the voters that the replica is stopping.
        let usable = if matches!(self.phase, Phase::Ending { .. }) { Duration::ZERO } else { self.terms.usable() };
        for to in &self.policy.voters {
            let known = self.promises.voters.get(to);
            let ask = Ask {
                revision: self.policy.revision,
                node: self.me,
                epoch,
                round,
                is_first,
                span,
                usable,
                covered: known.and_then(|known| known.covered),
            };
            effects.push(Effect::Ask { to: *to, ask: Box::new(ask) });
        }
    }

    fn on_response(&mut self, turn: Turn, from: VoterId, answer: &Answer, effects: &mut Vec<Effect>) {
        if self.epoch() != Some(answer.epoch) || !self.policy.voters.contains(&from) {
            return;
        }
        let is_known_round = self.promises.record_response(from, answer);
        if !is_known_round {
            return;
        }
        if self.promises.are_refused(&self.policy) {
            self.on_majority_rejected(turn, effects);
        } else {
            self.update_deadline(turn.now, effects);
        }
    }

    /// Computes how long the lease lasts. A candidate then starts its replica, and a holder extends the keeper's
    /// deadline.
    fn update_deadline(&mut self, now: MonotonicTime, effects: &mut Vec<Effect>) {
        self.adopt_terms_if_promised(now);
        let Some(round) = self.promises.majority_round(&self.policy, self.terms.duration).cloned() else { return };
        self.promises.cover(&round);
        // The lease is counted from when the node asked, because no voter can have promised earlier than that.
        let mut until = round.sent.saturating_add(self.terms.usable());
        if let Some(reload_until) = self.reload_until() {
            until = until.max(reload_until);
        }
        let deadline = Deadline { until, grace: self.terms.grace, kill: self.terms.kill };
        match self.phase {
            Phase::Asking { epoch } if now < deadline.ends_from() => {
                self.phase = Phase::Holding { epoch };
                self.until = until;
                effects.push(Effect::Start { epoch, deadline });
                self.wake_after(Duration::ZERO, effects);
            }
            Phase::Holding { .. } | Phase::Ending { .. } if until > self.until => {
                self.until = until;
                effects.push(Effect::Extend { deadline });
            }
            _ => {}
        }
    }

    /// Adopts the policy's terms once a majority has promised under them. Those promises must last long enough that the
    /// new terms do not stop the replica immediately.
    fn adopt_terms_if_promised(&mut self, now: MonotonicTime) {
        let terms = self.policy.terms;
        let Some(round) = self.promises.majority_round(&self.policy, terms.duration) else { return };
        let until = round.sent.saturating_add(terms.usable());
        if until > now.saturating_add(terms.ending()) {
            self.terms = terms;
        }
    }

    /// Kills this epoch's replica immediately, because a majority rejects the epoch and may support another.
    fn on_majority_rejected(&mut self, turn: Turn, effects: &mut Vec<Effect>) {
        match self.phase {
            Phase::Holding { epoch } => self.phase = Phase::Ending { epoch, next: None },
            Phase::Ending { .. } => {}
            Phase::Looking | Phase::Writing { .. } | Phase::Asking { .. } => {
                self.abort_election(turn, effects);
                return;
            }
        }
        // Cancel the timer, because further renewals would take votes away from the other epoch.
        self.timer += 1;
        self.promises.forget();
        effects.push(Effect::Kill);
    }

    /// Releases the voters from their promises, and returns to polling. The node requests the lease again no earlier
    /// than `wait` from now. No replica of the epoch may be running when this is called.
    fn release_lease(&mut self, now: MonotonicTime, epoch: Epoch, wait: Duration, effects: &mut Vec<Effect>) {
        effects.push(Effect::SayEnded { epoch });
        self.phase = Phase::Looking;
        self.waits_until = now.saturating_add(wait);
        self.forget_responses();
        self.wake_after(wait.min(POLL_INTERVAL), effects);
    }

    /// Clears the voters' responses, because responses for an earlier epoch do not count for the next epoch.
    fn forget_responses(&mut self) {
        self.promises.forget();
        self.until = MonotonicTime::ZERO;
    }

    fn adopt_policy(&mut self, now: MonotonicTime, policy: LeasePolicy, effects: &mut Vec<Effect>) {
        let starts_workload = self.policy.wanted == Wanted::Stopped && policy.wanted == Wanted::Running;
        self.policy = policy;
        self.promises.retain_voters(&self.policy);
        match self.phase {
            Phase::Holding { epoch } if self.policy.admits(self.me) => self.renew(now, epoch, effects),
            Phase::Holding { epoch } => self.stop_unwanted_replica(epoch, effects),
            // The policy changed during an election. Abort it instead of asking again, because voters that have already
            // promised would reject a second election with the same epoch.
            Phase::Asking { epoch } => self.release_lease(now, epoch, Duration::ZERO, effects),
            Phase::Looking => {
                // Earlier failures no longer count, because a new policy may come with a new program.
                self.failures.clear();
                self.gave_way.clear();
                // When a stopped workload starts, each preferred candidate gets a head start of one full poll. The
                // voters have been free for a long time, so the next node to poll would otherwise win regardless of its
                // rank.
                let candidates_ahead = if starts_workload { self.rank() } else { 0 };
                self.waits_until = now.saturating_add((POLL_INTERVAL + RANK_DELAY) * candidates_ahead);
            }
            Phase::Writing { .. } | Phase::Ending { .. } => {}
        }
    }

    /// Stops the holder's replica, because the policy does not want it on this node.
    fn stop_unwanted_replica(&mut self, epoch: Epoch, effects: &mut Vec<Effect>) {
        let next = match self.policy.wanted {
            Wanted::OnlyOn(next) => Some(next),
            Wanted::Running | Wanted::Stopped => None,
        };
        self.phase = Phase::Ending { epoch, next };
        effects.push(Effect::Stop);
    }

    /// Takes over a replica that was already running when the claimant started, and renews its lease immediately.
    fn on_replica_found(&mut self, epoch: Epoch, effects: &mut Vec<Effect>) {
        self.asked = self.asked.max(epoch);
        self.phase = Phase::Holding { epoch };
        if !self.policy.admits(self.me) {
            self.stop_unwanted_replica(epoch, effects);
        }
        self.wake_after(Duration::ZERO, effects);
    }

    fn on_prepared(&mut self, is_prepared: bool, effects: &mut Vec<Effect>) {
        let becomes_prepared = self.is_unprepared && is_prepared;
        self.is_unprepared = !is_prepared;
        if becomes_prepared && self.phase == Phase::Looking {
            self.wake_after(Duration::ZERO, effects);
        }
    }

    /// Before a reload, a holder immediately requests the extended promises.
    fn on_reloading(&mut self, now: MonotonicTime, is_reloading: bool, effects: &mut Vec<Effect>) {
        self.is_reloading = is_reloading;
        if is_reloading && let Phase::Holding { epoch } = self.phase {
            self.renew(now, epoch, effects);
        }
    }
}

impl Behavior for Claimant {
    const NAME: &'static str = "lease-claimant";
    type Event = Event;
    type Effect = Effect;

    fn on(&mut self, turn: Turn, event: Event, effects: &mut Vec<Effect>) {
        let now = turn.now;
        match event {
            Event::Timer { number } if number == self.timer => self.on_timer(turn, effects),
            Event::Written { epoch } => self.on_epoch_written(now, epoch, effects),
            Event::Viewed { from, view } if self.policy.voters.contains(&from) => {
                self.promises.record_view(from, &view, self.me, now);
            }
            Event::Answered { from, answer } => self.on_response(turn, from, &answer, effects),
            Event::PolicyChanged { policy } if policy.revision > self.policy.revision => {
                self.adopt_policy(now, *policy, effects);
            }
            Event::Withdrawn { version } if version >= self.policy.revision => {
                // Treat the workload as stopped, but keep the policy's revision, because the voters use it to tell
                // which voter changes this node has seen.
                let stopped = LeasePolicy { wanted: Wanted::Stopped, ..self.policy.clone() };
                self.adopt_policy(now, stopped, effects);
            }
            Event::Found { epoch } => self.on_replica_found(epoch, effects),
            Event::Prepared { is_prepared } => self.on_prepared(is_prepared, effects),
            Event::Reloading { is_reloading } => self.on_reloading(now, is_reloading, effects),
            Event::Failed { epoch, wait, moves } => self.on_replica_failed(now, epoch, wait, moves, effects),
            Event::Gone { epoch, cause } => self.on_replica_gone(now, epoch, cause, effects),
            // These events are outdated.
            Event::Timer { .. }
            | Event::Viewed { .. }
            | Event::PolicyChanged { .. }
            | Event::Withdrawn { .. }
            | Event::Checked { .. } => {}
        }
    }
}
