//! A claimant's record of what each voter has shown and promised, and what follows from that for a majority.
//!
//! A voter *shows* its state when it is polled, and *promises* or refuses when it is asked. One request to all voters
//! is a *round*.

use core::{cmp::Reverse, time::Duration};
use std::collections::{BTreeMap, VecDeque};

use postroad_core::{collect::StableSort, time::MonotonicTime};
use serde::{Deserialize, Serialize};

use super::{Answer, Epoch, LeasePolicy, Mark, Reply, VoterId, VoterView};
use crate::id::NodeId;

/// How long a voter's answer to a poll counts as current. After this time, two further polls have failed.
const VIEW_LASTS: Duration = Duration::from_millis(2_500);

/// How many rounds are kept, so that their answers still count. At any interval they span more time than a promise
/// lasts: 16 s at the shortest.
const ROUNDS_MAX: usize = 32;

/// What a node knows of the voters.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Promises {
    /// The number of the last round. The first number is random, so that no answer from before a restart matches a
    /// round.
    pub round: u64,
    /// The last rounds, the oldest first.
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
    /// The newest mark of each voter that the node knew when it sent the round.
    pub marks: BTreeMap<VoterId, Mark>,
}

/// What a node knows of one voter.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct KnownVoter {
    /// The voter's last answer to a poll.
    pub shown: Option<Shown>,
    /// The newest round in which the voter has promised.
    pub promised: Option<u64>,
    /// The newest round in which the voter has refused.
    pub refused: Option<u64>,
    /// The round of the voter's newest answer, and the mark in that answer.
    pub mark: Option<(u64, Mark)>,
    /// The voter's newest mark after which a majority has confirmed the holder.
    pub covered: Option<Mark>,
}

/// What a voter has shown in its answer to a poll.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shown {
    /// When the answer arrived.
    pub at: MonotonicTime,
    /// The time from which the voter is free to support this node. It may be in the past.
    pub free_at: MonotonicTime,
    /// The highest epoch that the voter has seen.
    pub highest: Epoch,
}

impl KnownVoter {
    /// Whether the voter's newest refusal is newer than its newest promise.
    fn refuses(&self) -> bool {
        let Some(refused) = self.refused else { return false };
        self.promised.is_none_or(|promised| refused > promised)
    }
}

impl Promises {
    /// An empty record. `random` decides the number of the first round.
    #[must_use]
    pub const fn new(random: u64) -> Self {
        Self { round: random >> 1, rounds: VecDeque::new(), voters: BTreeMap::new() }
    }

    /// Notes what a voter has shown to this node.
    pub(super) fn note_view(&mut self, from: VoterId, view: &VoterView, me: NodeId, now: MonotonicTime) {
        let known = self.voters.entry(from).or_default();
        // A promise to this node itself does not block it.
        let left = if view.holder == Some(me) { Duration::ZERO } else { view.left };
        let mut free_at = now.saturating_add(left);
        // A free voter counts as free since the first answer that said so. A candidate waits for a while after that
        // time, and the wait would never end if each poll moved it.
        if left.is_zero()
            && let Some(earlier) = known.shown
        {
            free_at = free_at.min(earlier.free_at);
        }
        known.shown = Some(Shown { at: now, free_at, highest: view.highest });
    }

    /// What a voter has shown, unless that is too old to count.
    fn recently_shown(&self, voter: VoterId, now: MonotonicTime) -> Option<Shown> {
        let shown = self.voters.get(&voter)?.shown?;
        if now.duration_since(shown.at) <= VIEW_LASTS { Some(shown) } else { None }
    }

    /// The epoch that a new one must exceed to get a majority. The highest epoch of all voters is not used, because a
    /// single voter that named the highest possible epoch could then stop the workload for good.
    pub(super) fn highest(&self, policy: &LeasePolicy, now: MonotonicTime) -> Epoch {
        let mut epochs: Vec<Epoch> = Vec::new();
        for voter in &policy.voters {
            if let Some(shown) = self.recently_shown(*voter, now) {
                epochs.push(shown.highest);
            }
        }
        epochs.stable_sort();
        epochs.get(policy.majority() - 1).copied().unwrap_or_default()
    }

    /// When a majority of the voters will be free for this node. Returns `None` unless a majority has answered a recent
    /// poll.
    pub(super) fn free_at(&self, policy: &LeasePolicy, now: MonotonicTime) -> Option<MonotonicTime> {
        let mut times: Vec<MonotonicTime> = Vec::new();
        for voter in &policy.voters {
            if let Some(shown) = self.recently_shown(*voter, now) {
                times.push(shown.free_at);
            }
        }
        times.stable_sort();
        times.get(policy.majority() - 1).copied()
    }

    /// Notes a request to all voters, and returns the number of its round.
    pub(super) fn begin_round(&mut self, policy: &LeasePolicy, now: MonotonicTime, span: Duration) -> u64 {
        self.forget_superseded_rounds(policy);
        self.round += 1;
        let mut marks = BTreeMap::new();
        for voter in &policy.voters {
            if let Some(known) = self.voters.get(voter)
                && let Some((_, mark)) = known.mark
            {
                marks.insert(*voter, mark);
            }
        }
        self.rounds.push_back(Round { number: self.round, sent: now, span, marks });
        if self.rounds.len() > ROUNDS_MAX {
            self.rounds.pop_front();
        }
        self.round
    }

    /// Forgets the rounds after which every voter has promised again, since no answer to them could count. The state is
    /// copied whenever it is published.
    fn forget_superseded_rounds(&mut self, policy: &LeasePolicy) {
        let promised = policy.voters.iter().map(|voter| self.voters.get(voter)?.promised);
        if let Some(oldest) = promised.min().flatten() {
            self.rounds.retain(|round| round.number >= oldest);
        }
    }

    /// Notes a voter's answer to a request. Returns false, and notes nothing, if the answer belongs to no known round.
    pub(super) fn note_answer(&mut self, from: VoterId, answer: &Answer) -> bool {
        if !self.rounds.iter().any(|round| round.number == answer.round) {
            return false;
        }
        let voter = self.voters.entry(from).or_default();
        if voter.mark.is_none_or(|(round, _)| round < answer.round) {
            voter.mark = Some((answer.round, answer.mark));
        }
        if let Reply::Lower { highest } = answer.reply
            && let Some(shown) = &mut voter.shown
        {
            shown.highest = highest;
        }
        // Answers may arrive out of order, so the higher round is kept.
        let round = Some(answer.round);
        match answer.reply {
            Reply::Yes => voter.promised = voter.promised.max(round),
            Reply::Held { .. } | Reply::Closed | Reply::Lower { .. } => voter.refused = voter.refused.max(round),
            // The node or the voter only lacks the newest policy, which is no refusal.
            Reply::Outdated | Reply::Behind => {}
        }
        true
    }

    /// Whether a majority of the voters has refused since its last promise.
    pub(super) fn are_refused(&self, policy: &LeasePolicy) -> bool {
        let known = policy.voters.iter().filter_map(|voter| self.voters.get(voter));
        let refusing = known.filter(|voter| voter.refuses()).count();
        refusing >= policy.majority()
    }

    /// The round from which the lease is counted. It is the newest round such that a majority has promised at least
    /// `span`, in that round or in a later one.
    pub(super) fn majority_round(&self, policy: &LeasePolicy, span: Duration) -> Option<&Round> {
        let mut rounds: Vec<&Round> = Vec::new();
        for voter in &policy.voters {
            if let Some(round) = self.last_promised_round(*voter)
                && round.span >= span
            {
                rounds.push(round);
            }
        }
        rounds.stable_sort_by_key(|round| Reverse(round.number));
        rounds.get(policy.majority() - 1).copied()
    }

    /// The newest round in which a voter has promised, if that round is still kept.
    fn last_promised_round(&self, voter: VoterId) -> Option<&Round> {
        let number = self.voters.get(&voter)?.promised?;
        self.rounds.iter().rfind(|round| round.number == number)
    }

    /// Notes that a majority has promised in this round. That majority has confirmed the holder after each mark that
    /// the round carries, and later requests tell each voter so.
    pub(super) fn cover(&mut self, round: &Round) {
        for (voter, known) in &mut self.voters {
            known.covered = round.marks.get(voter).copied();
        }
    }

    /// Forgets all rounds, promises and refusals, but not what the voters have shown.
    pub(super) fn forget(&mut self) {
        self.rounds.clear();
        for voter in self.voters.values_mut() {
            voter.promised = None;
            voter.refused = None;
            voter.covered = None;
        }
    }

    /// Forgets the voters that a new policy does not have.
    pub(super) fn retain_voters(&mut self, policy: &LeasePolicy) {
        self.voters.retain(|voter, _| policy.voters.contains(voter));
    }
}
