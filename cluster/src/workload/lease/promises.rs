//! What the voters have shown and promised to one node, and what a majority of them makes of it.

use core::{cmp::Reverse, time::Duration};
use std::collections::{BTreeMap, VecDeque};

use postroad_core::{
    collect::{Collect, StableSort},
    time::MonotonicTime,
};
use serde::{Deserialize, Serialize};

use super::{Answer, Epoch, LeasePolicy, Mark, Reply, VoterId, VoterView};
use crate::id::NodeId;

/// How long a voter's answer counts as current. After this time, two polls have failed.
const VIEW_LASTS: Duration = Duration::from_millis(2_500);

/// Rounds whose answers still count: at the shortest interval these are 16 s, more than any promise that is renewed lasts.
const ROUNDS_MAX: usize = 32;

/// What a node knows of the voters.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Promises {
    /// The number of the last round. It begins at a random one, so that answers to an earlier start match none.
    pub round: u64,
    /// The last rounds.
    pub rounds: VecDeque<Round>,
    pub voters: BTreeMap<VoterId, KnownVoter>,
}

/// One request to all voters.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct Round {
    pub number: u64,
    pub sent: MonotonicTime,
    /// How long the promises were to last.
    pub span: Duration,
    /// The voters' marks that were known then.
    pub marks: BTreeMap<VoterId, Mark>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct KnownVoter {
    pub shown: Option<Shown>,
    /// The newest round that it has promised in.
    pub promised: Option<u64>,
    /// The newest round that it has refused.
    pub refused: Option<u64>,
    /// Its newest mark, with the round of that answer.
    pub mark: Option<(u64, Mark)>,
    /// The voter's newest mark after which a majority has confirmed the holder.
    pub covered: Option<Mark>,
}

/// When a voter is free to support the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shown {
    /// When it has shown that.
    pub at: MonotonicTime,
    /// Since when it is free, or from when on.
    pub free_at: MonotonicTime,
    /// The highest epoch that it has seen.
    pub highest: Epoch,
}

impl Promises {
    /// None yet; `random` is for the number of the first round.
    #[must_use]
    pub const fn new(random: u64) -> Self {
        Self { round: random >> 1, rounds: VecDeque::new(), voters: BTreeMap::new() }
    }

    /// Notes what a voter has shown to this node.
    pub(super) fn see(&mut self, from: VoterId, view: &VoterView, me: NodeId, now: MonotonicTime) {
        let known = self.voters.entry(from).or_default();
        let left = if view.holder == Some(me) { Duration::ZERO } else { view.left };
        let free_at = now.saturating_add(left);
        // A free voter counts as free from its first such answer. Counted from its last answer, the wait would never
        // end.
        let before = known.shown.filter(|_| left.is_zero()).map(|shown| shown.free_at);
        let free_at = before.map_or(free_at, |before| before.min(free_at));
        known.shown = Some(Shown { at: now, free_at, highest: view.highest });
    }

    /// The epoch that a new one must exceed to get a majority. No single voter decides this: a voter that named the
    /// highest possible epoch would stop the workload for good.
    pub(super) fn highest(&self, policy: &LeasePolicy, now: MonotonicTime) -> Epoch {
        let shown = policy.voters.iter().filter_map(|voter| self.voters.get(voter)?.shown);
        let present = shown.filter(|shown| now.duration_since(shown.at) <= VIEW_LASTS);
        let mut highest: Vec<Epoch> = present.map(|shown| shown.highest).collect();
        highest.stable_sort();
        highest.get(policy.majority() - 1).copied().unwrap_or_default()
    }

    /// When a majority of the voters will be free for a node, as far as they have shown.
    pub(super) fn free_at(&self, policy: &LeasePolicy, now: MonotonicTime) -> Option<MonotonicTime> {
        let free_at = |voter: &VoterId| {
            let shown = self.voters.get(voter)?.shown?;
            (now.duration_since(shown.at) <= VIEW_LASTS).then_some(shown.free_at)
        };
        let mut free: Vec<MonotonicTime> = policy.voters.iter().filter_map(free_at).collect();
        free.stable_sort();
        free.get(policy.majority() - 1).copied()
    }

    /// Notes a request to all voters, and returns its number.
    pub(super) fn begin_round(&mut self, policy: &LeasePolicy, now: MonotonicTime, span: Duration) -> u64 {
        self.round += 1;
        let marks = policy.voters.iter().filter_map(|voter| Some((*voter, self.voters.get(voter)?.mark?.1)));
        let marks = marks.collect_map();
        self.rounds.push_back(Round { number: self.round, sent: now, span, marks });
        if self.rounds.len() > ROUNDS_MAX {
            self.rounds.pop_front();
        }
        self.round
    }

    /// Notes an answer. False if it belongs to no known round.
    pub(super) fn hear(&mut self, from: VoterId, answer: &Answer) -> bool {
        if !self.rounds.iter().any(|round| round.number == answer.round) {
            return false;
        }
        let voter = self.voters.entry(from).or_default();
        if voter.mark.is_none_or(|(round, _)| round < answer.round) {
            voter.mark = Some((answer.round, answer.mark));
        }
        if let (Reply::Lower { highest }, Some(shown)) = (&answer.reply, &mut voter.shown) {
            shown.highest = *highest;
        }
        let newest = match answer.reply {
            Reply::Yes => &mut voter.promised,
            Reply::Held { .. } | Reply::Closed | Reply::Lower { .. } => &mut voter.refused,
            Reply::Outdated | Reply::Behind => return true,
        };
        *newest = (*newest).max(Some(answer.round));
        true
    }

    /// Whether the latest answer of a majority is a refusal.
    pub(super) fn are_refused(&self, policy: &LeasePolicy) -> bool {
        let refuses = |known: &KnownVoter| known.refused.is_some() && known.refused > known.promised;
        let refusing = policy.voters.iter().filter(|voter| self.voters.get(voter).is_some_and(refuses));
        refusing.count() >= policy.majority()
    }

    /// The newest round for which a majority has promised at least this long, in that round or a later one.
    pub(super) fn counted(&self, policy: &LeasePolicy, span: Duration) -> Option<&Round> {
        let promised = |voter: &VoterId| {
            let newest = self.voters.get(voter)?.promised?;
            self.rounds.iter().rfind(|round| round.number == newest && round.span >= span)
        };
        let mut rounds: Vec<&Round> = policy.voters.iter().filter_map(promised).collect();
        rounds.stable_sort_by_key(|round| Reverse(round.number));
        rounds.get(policy.majority() - 1).copied()
    }

    /// A majority has confirmed what was known when this round was sent.
    pub(super) fn cover(&mut self, round: &Round) {
        for (voter, known) in &mut self.voters {
            known.covered = round.marks.get(voter).copied();
        }
    }

    /// Forgets what was answered, but not what the voters have shown.
    pub(super) fn forget(&mut self) {
        self.rounds.clear();
        for voter in self.voters.values_mut() {
            (voter.promised, voter.refused, voter.covered) = (None, None, None);
        }
    }

    /// Keeps to the voters of a new policy.
    pub(super) fn follow(&mut self, policy: &LeasePolicy) {
        self.voters.retain(|voter, _| policy.voters.contains(voter));
    }
}
