//! A node that wants the lease, or holds it.
//!
//! It looks at the voters until a majority is free, asks them for one epoch, and starts the replica if a majority
//! promises in time. From then on it renews the promises, and tells the replica's keeper how long they last. It never
//! stops a replica by a timer of its own: the keeper does that. The renewals go on while a replica stops by an order.

use core::time::Duration;
use std::collections::VecDeque;

use postroad_core::{
    behavior::{Behavior, Turn},
    time::MonotonicTime,
};
use serde::{Deserialize, Serialize};

pub use self::event::{Cause, Effect, Event};
use super::{Answer, Ask, Epoch, LeasePolicy, Terms, VoterId, Wanted, keeper::Deadline, promises::Promises};
use crate::{
    id::NodeId,
    workload::limits::{FAILED_FOR, RELOAD_LEASE},
};

mod event;

/// The time between two looks at the voters.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// How long a candidate waits for each candidate that the policy prefers. An answer and a write to disk take less.
const RANK_DELAY: Duration = Duration::from_millis(200);

/// How long a candidate waits for a majority. After that, the voters are split between candidates, or unreachable.
const ASK_TIMEOUT: Duration = Duration::from_millis(500);

/// The wait after a failed election, and the range of the jitter that is added so that two candidates do not collide
/// again.
const RETRY_AFTER: Duration = Duration::from_millis(300);
const RETRY_SPREAD_MS: u64 = 300;

/// After this many unplanned stops within [`FAILURES_WITHIN`], another node gets to try.
const FAILURES_MAX: usize = 3;
const FAILURES_WITHIN: Duration = Duration::from_mins(1);

/// How much later a node asks for the lease for each of its replicas that never became healthy. The preferences and the
/// looks of all candidates take less, so a node that has not tried yet comes first.
const GAVE_WAY_DELAY: Duration = Duration::from_secs(3);

/// The most such replicas that count, so that a takeover is never much later.
const GAVE_WAY_MAX: usize = 5;

/// The state of a node towards one workload.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct Claimant {
    /// This node.
    pub me: NodeId,
    /// The newest policy that it knows.
    pub policy: LeasePolicy,
    /// The terms in force. New terms take effect once a majority has promised under them.
    pub terms: Terms,
    /// What it does.
    pub phase: Phase,
    /// The highest epoch that it ever asked for, as on disk.
    pub asked: Epoch,
    /// What the voters have shown and promised.
    pub promises: Promises,
    /// Until when the keeper lets the replica run.
    pub until: MonotonicTime,
    /// When replicas stopped by themselves lately.
    pub failures: VecDeque<MonotonicTime>,
    /// It does not ask before this time.
    pub waits_until: MonotonicTime,
    /// The number of the newest timer. Earlier timers are ignored.
    pub timer: u64,
    /// When it gave way lately because its replica never became healthy.
    pub gave_way: VecDeque<MonotonicTime>,
    /// Whether its host could not start the workload's containers now. It then keeps a lease, and asks for no new one.
    pub is_unprepared: bool,
    /// Whether the node is about to replace its worker. A holder then asks for at least [`RELOAD_LEASE`].
    pub is_reloading: bool,
}

/// What a node does for a workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum Phase {
    /// Looks whether a majority of the voters is free.
    Looking,
    /// Writes down the epoch that it will ask for.
    Writing { epoch: Epoch },
    /// Asks for the lease.
    Asking { epoch: Epoch },
    /// The replica runs.
    Holding { epoch: Epoch },
    /// The replica is being stopped.
    Ending {
        epoch: Epoch,
        /// The node that is to start the next one, if one is named.
        next: Option<NodeId>,
    },
}

impl Claimant {
    /// A node without a replica. `asked` is the epoch on its disk, and `round` a random number.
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

    /// Whether the replica may get connections, which it may until it has to stop for lack of promises.
    #[must_use]
    pub fn may_serve(&self, now: MonotonicTime) -> bool {
        matches!(self.phase, Phase::Holding { .. }) && now.saturating_add(self.terms.ending()) < self.until
    }

    /// Whether a majority has promised for long enough that the node can replace its worker, or no lease is held.
    #[must_use]
    pub fn outlasts_reload(&self) -> bool {
        !matches!(self.phase, Phase::Holding { .. }) || self.reload_until().is_some()
    }

    /// When the promises end that a majority has given for a reload.
    fn reload_until(&self) -> Option<MonotonicTime> {
        let round = self.promises.counted(&self.policy, RELOAD_LEASE).filter(|_| self.is_reloading)?;
        Some(round.sent.saturating_add(Terms { duration: RELOAD_LEASE, ..self.terms }.usable()))
    }

    fn may_start(&self) -> bool {
        self.policy.admits(self.me) && !self.is_unprepared
    }

    fn wake_after(&mut self, after: Duration, effects: &mut Vec<Effect>) {
        self.timer += 1;
        effects.push(Effect::TimerAfter { number: self.timer, after });
    }

    fn wake(&mut self, turn: Turn, effects: &mut Vec<Effect>) {
        match self.phase {
            Phase::Looking => self.look(turn.now, effects),
            Phase::Asking { .. } => self.give_up(turn, effects),
            Phase::Holding { epoch } | Phase::Ending { epoch, .. } => {
                self.ask(turn.now, epoch, false, effects);
                self.wake_after(self.terms.interval, effects);
            }
            Phase::Writing { .. } => {}
        }
    }

    fn rank(&self) -> u32 {
        self.policy.candidates.iter().position(|node| *node == self.me).unwrap_or(0) as u32
    }

    /// Asks for the lease once a majority is free. Asking earlier would keep taking votes from a healthy holder.
    fn look(&mut self, now: MonotonicTime, effects: &mut Vec<Effect>) {
        let free_at = self.promises.free_at(&self.policy, now).filter(|_| self.may_start());
        self.gave_way.retain(|at| now.duration_since(*at) < FAILED_FOR);
        let delay = RANK_DELAY * self.rank() + GAVE_WAY_DELAY * self.gave_way.len() as u32;
        let may_ask = free_at.map(|at| at.saturating_add(delay).max(self.waits_until));
        if may_ask.is_some_and(|at| at <= now) {
            return self.claim(now, effects);
        }
        // A node polls even when it may not ask yet, so that it knows the voters' state when a new policy admits it.
        let revision = self.policy.revision;
        effects.extend(self.policy.voters.iter().map(|voter| Effect::Look { to: *voter, revision }));
        let after = may_ask.map_or(LOOK_INTERVAL, |at| at.duration_since(now).clamp(RANK_DELAY / 10, LOOK_INTERVAL));
        self.wake_after(after, effects);
    }

    /// Begins to ask for a new epoch. The epoch is stored first: if it were asked for twice, it could be won after it
    /// was given back.
    fn claim(&mut self, now: MonotonicTime, effects: &mut Vec<Effect>) {
        let highest = self.promises.highest(&self.policy, now).max(self.asked);
        let epoch = highest.max(Epoch::of_voters(self.policy.voters_version)).next();
        self.phase = Phase::Writing { epoch };
        effects.push(Effect::Write { epoch });
    }

    fn written(&mut self, now: MonotonicTime, epoch: Epoch, effects: &mut Vec<Effect>) {
        self.asked = self.asked.max(epoch);
        if self.phase != (Phase::Writing { epoch }) {
            return;
        }
        if !self.may_start() {
            return self.leave(now, epoch, Duration::ZERO, effects);
        }
        self.phase = Phase::Asking { epoch };
        self.terms = self.policy.terms;
        self.forget_answers();
        self.ask(now, epoch, true, effects);
        self.wake_after(ASK_TIMEOUT, effects);
    }

    /// Nothing that was answered for an earlier epoch counts for the next one.
    fn forget_answers(&mut self) {
        self.promises.forget();
        self.until = MonotonicTime::ZERO;
    }

    /// Sends one request to all voters.
    fn ask(&mut self, now: MonotonicTime, epoch: Epoch, is_first: bool, effects: &mut Vec<Effect>) {
        let bridges = self.is_reloading && matches!(self.phase, Phase::Holding { .. });
        let shortest = if bridges { RELOAD_LEASE } else { Duration::ZERO };
        let span = self.terms.duration.max(self.policy.terms.duration).max(shortest);
        let round = self.promises.begin_round(&self.policy, now, span);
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

    /// The epoch that is asked for or held.
    const fn epoch(&self) -> Option<Epoch> {
        match self.phase {
            Phase::Asking { epoch } | Phase::Holding { epoch } | Phase::Ending { epoch, .. } => Some(epoch),
            _ => None,
        }
    }

    fn answered(&mut self, turn: Turn, from: VoterId, answer: &Answer, effects: &mut Vec<Effect>) {
        if self.epoch() != Some(answer.epoch)
            || !self.policy.voters.contains(&from)
            || !self.promises.hear(from, answer)
        {
            return;
        }
        if self.promises.are_refused(&self.policy) {
            return self.lose(turn, effects);
        }
        self.count(turn.now, effects);
    }

    /// Computes how long the lease lasts now, and acts on the result.
    fn count(&mut self, now: MonotonicTime, effects: &mut Vec<Effect>) {
        let new = self.policy.terms;
        let by_new = self.promises.counted(&self.policy, new.duration);
        if by_new.is_some_and(|round| round.sent.saturating_add(new.usable()) > now.saturating_add(new.ending())) {
            self.terms = new;
        }
        let Some(round) = self.promises.counted(&self.policy, self.terms.duration).cloned() else { return };
        self.promises.cover(&round);
        let until = round.sent.saturating_add(self.terms.usable());
        let until = self.reload_until().map_or(until, |longer| longer.max(until));
        let deadline = Deadline { until, grace: self.terms.grace, kill: self.terms.kill };
        match self.phase {
            Phase::Asking { epoch } if now < deadline.ends_from() => {
                (self.phase, self.until) = (Phase::Holding { epoch }, until);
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

    /// A candidate without a majority gives its votes back, and tries again later with another epoch.
    fn give_up(&mut self, turn: Turn, effects: &mut Vec<Effect>) {
        let Phase::Asking { epoch } = self.phase else { return };
        let after = RETRY_AFTER + Duration::from_millis(turn.random_below(0, RETRY_SPREAD_MS));
        self.leave(turn.now, epoch, after, effects);
    }

    /// A majority supports another epoch: a replica of this one must not run a moment longer.
    fn lose(&mut self, turn: Turn, effects: &mut Vec<Effect>) {
        match self.phase {
            Phase::Holding { epoch } => self.phase = Phase::Ending { epoch, next: None },
            Phase::Ending { .. } => {}
            _ => return self.give_up(turn, effects),
        }
        // Nothing is renewed any more, since that would take votes from the other epoch.
        self.timer += 1;
        self.promises.forget();
        effects.push(Effect::Kill);
    }

    /// Returns to polling the voters, once no replica of the epoch runs.
    fn leave(&mut self, now: MonotonicTime, epoch: Epoch, after: Duration, effects: &mut Vec<Effect>) {
        effects.push(Effect::SayEnded { epoch });
        self.phase = Phase::Looking;
        self.waits_until = now.saturating_add(after);
        self.forget_answers();
        self.wake_after(after.min(LOOK_INTERVAL), effects);
    }

    fn follow(&mut self, turn: Turn, policy: LeasePolicy, effects: &mut Vec<Effect>) {
        let is_opened = (self.policy.wanted, policy.wanted) == (Wanted::Stopped, Wanted::Running);
        self.policy = policy;
        self.promises.follow(&self.policy);
        match self.phase {
            Phase::Holding { epoch } if self.policy.admits(self.me) => self.ask(turn.now, epoch, false, effects),
            Phase::Holding { .. } => self.give_away(effects),
            // Voters that have promised refuse the same epoch a second time.
            Phase::Asking { epoch } => self.leave(turn.now, epoch, Duration::ZERO, effects),
            // The program has changed, so earlier failures no longer count.
            Phase::Looking => {
                self.failures.clear();
                self.gave_way.clear();
                // The voters have long been free, so whoever looked next would win, whatever its rank.
                let turns = if is_opened { self.rank() } else { 0 };
                self.waits_until = turn.now.saturating_add((LOOK_INTERVAL + RANK_DELAY) * turns);
            }
            _ => {}
        }
    }

    /// Stops a replica that the policy does not want here any more.
    fn give_away(&mut self, effects: &mut Vec<Effect>) {
        let next = match self.policy.wanted {
            Wanted::OnlyOn(next) => Some(next),
            _ => None,
        };
        if let Phase::Holding { epoch } = self.phase {
            self.phase = Phase::Ending { epoch, next };
            effects.push(Effect::Stop);
        }
    }

    fn gone(&mut self, turn: Turn, epoch: Epoch, cause: Cause, effects: &mut Vec<Effect>) {
        let next = match self.phase {
            Phase::Holding { epoch: own } if own == epoch => None,
            Phase::Ending { epoch: own, next } if own == epoch => next,
            _ => return,
        };
        let was_wanted = matches!(self.phase, Phase::Holding { .. }) && !self.is_unprepared;
        let starts_again = was_wanted
            && self.policy.admits(self.me)
            && match cause {
                Cause::Exited => !self.fails_often(turn.now),
                Cause::Replaced => true,
                Cause::Kept => false,
            };
        if starts_again {
            // A promise to this node does not block its next epoch.
            return self.claim(turn.now, effects);
        }
        // Another node takes over: the named one, or any node if the replica keeps failing here.
        let gives_way = next.is_some() || was_wanted && cause == Cause::Exited;
        let after = if gives_way { self.turn_of_others() } else { Duration::ZERO };
        self.leave(turn.now, epoch, after, effects);
    }

    /// Restarts a failed replica after a wait, or lets another node try.
    fn failed(&mut self, turn: Turn, epoch: Epoch, wait: Duration, moves: bool, effects: &mut Vec<Effect>) {
        let is_wanted = self.phase == (Phase::Holding { epoch }) && self.policy.admits(self.me);
        if !is_wanted || wait.is_zero() && !moves {
            return self.gone(turn, epoch, Cause::Exited, effects);
        }
        if moves && !self.is_alone() {
            self.gave_way.push_front(turn.now);
            self.gave_way.truncate(GAVE_WAY_MAX);
        }
        if moves || self.fails_often(turn.now) {
            return self.leave(turn.now, epoch, wait.max(self.turn_of_others()), effects);
        }
        if wait >= self.terms.duration {
            return self.leave(turn.now, epoch, wait, effects);
        }
        // The promises are not given back, so the workload stays here if they outlast the wait.
        (self.phase, self.waits_until) = (Phase::Looking, turn.now.saturating_add(wait));
        self.forget_answers();
        self.wake_after(Duration::ZERO, effects);
    }

    fn is_alone(&self) -> bool {
        self.policy.candidates == [self.me]
    }

    /// How long a node that gives way leaves the lease to others. The only candidate, such as the owner of a workload's
    /// data, would wait for nobody.
    fn turn_of_others(&self) -> Duration {
        if self.is_alone() { LOOK_INTERVAL } else { self.terms.duration * 2 }
    }

    fn fails_often(&mut self, now: MonotonicTime) -> bool {
        self.failures.push_back(now);
        self.failures.retain(|at| now.duration_since(*at) < FAILURES_WITHIN);
        let often = self.failures.len() >= FAILURES_MAX;
        if often {
            self.failures.clear();
        }
        often
    }
}

impl Behavior for Claimant {
    const NAME: &'static str = "lease-claimant";
    type Event = Event;
    type Effect = Effect;

    fn on(&mut self, turn: Turn, event: Event, effects: &mut Vec<Effect>) {
        match event {
            Event::Timer { number } if number == self.timer => self.wake(turn, effects),
            Event::Written { epoch } => self.written(turn.now, epoch, effects),
            Event::Viewed { from, view } if self.policy.voters.contains(&from) => {
                self.promises.see(from, &view, self.me, turn.now);
            }
            Event::Answered { from, answer } => self.answered(turn, from, &answer, effects),
            Event::PolicyChanged { policy } if policy.revision > self.policy.revision => {
                self.follow(turn, *policy, effects);
            }
            // The revision stays: it tells the voters which of their changes this node knows.
            Event::Withdrawn { version } if version >= self.policy.revision => {
                self.follow(turn, LeasePolicy { wanted: Wanted::Stopped, ..self.policy.clone() }, effects);
            }
            Event::Timer { .. }
            | Event::Viewed { .. }
            | Event::PolicyChanged { .. }
            | Event::Withdrawn { .. }
            | Event::Checked { .. } => {}
            Event::Found { epoch } => {
                self.asked = self.asked.max(epoch);
                self.phase = Phase::Holding { epoch };
                if !self.policy.admits(self.me) {
                    self.give_away(effects);
                }
                self.wake_after(Duration::ZERO, effects);
            }
            Event::Prepared { is_prepared } => {
                let was_unprepared = core::mem::replace(&mut self.is_unprepared, !is_prepared);
                if was_unprepared && is_prepared && self.phase == Phase::Looking {
                    self.wake_after(Duration::ZERO, effects);
                }
            }
            Event::Reloading { is_reloading } => {
                self.is_reloading = is_reloading;
                if is_reloading && let Phase::Holding { epoch } = self.phase {
                    self.ask(turn.now, epoch, false, effects);
                }
            }
            Event::Failed { epoch, wait, moves } => self.failed(turn, epoch, wait, moves, effects),
            Event::Gone { epoch, cause } => self.gone(turn, epoch, cause, effects),
        }
    }
}
