//! Tracks a claimant's responses from each voter, and computes what a majority of the voters supports.
//!
//! A voter responds to a poll with its state ([`Shown`]), and to a request with a promise or a refusal. One request to
//! all voters is a *round*.

use core::{cmp::Reverse, time::Duration};
use std::collections::{BTreeMap, VecDeque};

use postroad_core::{collect::StableSort, time::MonotonicTime};
use serde::{Deserialize, Serialize};

use super::{Answer, Epoch, LeasePolicy, Mark, Reply, VoterId, VoterView};
use crate::id::NodeId;

/// How long a poll response is considered current. After this time, two further polls have failed.
const VIEW_TTL: Duration = Duration::from_millis(2_500);

/// The number of rounds that are retained so that late responses still count. At any renewal interval, they cover more
/// time than a promise lasts, and at least 16 s.
const ROUNDS_MAX: usize = 32;

/// What a node knows of the voters.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Promises {
    /// The number of the last round. The initial value is random, so that no response from before a restart matches a
    /// round.
    pub round: u64,
    /// The most recent rounds, oldest first.
    pub rounds: VecDeque<Round>,
    pub voters: BTreeMap<VoterId, KnownVoter>,
}

/// One request to all voters.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct Round {
    pub number: u64,
    pub sent: MonotonicTime,
    /// The requested duration of the promises.
    pub span: Duration,
    /// The newest timestamp that the node had received from each voter when it sent the round.
    pub marks: BTreeMap<VoterId, Mark>,
}

/// What a node knows of one voter.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct KnownVoter {
    /// The voter's last poll response.
    pub shown: Option<Shown>,
    /// The newest round in which the voter has promised.
    pub promised: Option<u64>,
    /// The newest round in which the voter has refused.
    pub refused: Option<u64>,
    /// The round of the voter's latest response, and the voter's timestamp in that response.
    pub mark: Option<(u64, Mark)>,
    /// The newest timestamp from this voter after which a majority confirmed the holder.
    pub covered: Option<Mark>,
}

/// A voter's response to a poll.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shown {
    /// When the response arrived.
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
    /// Creates an empty record. `random` determines the number of the first round.
    #[must_use]
    pub const fn new(random: u64) -> Self {
        Self { round: random >> 1, rounds: VecDeque::new(), voters: BTreeMap::new() }
    }

    /// Records a voter's poll response.
    pub(super) fn record_view(&mut self, from: VoterId, view: &VoterView, me: NodeId, now: MonotonicTime) {
        let known = self.voters.entry(from).or_default();
        // A promise to this node does not keep this node from requesting the lease.
        let left = if view.holder == Some(me) { Duration::ZERO } else { view.left };
        let mut free_at = now.saturating_add(left);
        // A voter counts as free since the first response that reported it. A candidate waits for a while after that
        // time, and the wait would never end if each poll moved the time forward.
        if left.is_zero()
            && let Some(earlier) = known.shown
        {
            free_at = free_at.min(earlier.free_at);
        }
        known.shown = Some(Shown { at: now, free_at, highest: view.highest });
    }

    /// A voter's last poll response, unless it is stale.
    fn recently_shown(&self, voter: VoterId, now: MonotonicTime) -> Option<Shown> {
        let shown = self.voters.get(&voter)?.shown?;
        if now.duration_since(shown.at) <= VIEW_TTL { Some(shown) } else { None }
    }

    /// The epoch that a new epoch must exceed to win a majority. This is not the maximum over all voters, because a
    /// single voter could then stop the workload permanently by reporting the highest possible epoch.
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

    /// When a majority of the voters will be free for this node. Returns `None` unless a majority has responded to a
    /// recent poll.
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

    /// Records a request to all voters, and returns its round number.
    pub(super) fn start_round(&mut self, policy: &LeasePolicy, now: MonotonicTime, span: Duration) -> u64 {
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

    /// Drops a round once every voter has promised in a later round, because responses to it no longer matter. This
    /// keeps the state small, since it is cloned whenever it is published.
    fn forget_superseded_rounds(&mut self, policy: &LeasePolicy) {
        let promised = policy.voters.iter().map(|voter| self.voters.get(voter)?.promised);
        if let Some(oldest) = promised.min().flatten() {
            self.rounds.retain(|round| round.number >= oldest);
        }
    }

    /// Records a voter's response to a request. Returns false and records nothing if the round is unknown.
    pub(super) fn record_response(&mut self, from: VoterId, answer: &Answer) -> bool {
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
        // Responses may arrive out of order, so keep the higher round.
        let round = Some(answer.round);
        match answer.reply {
            Reply::Yes => voter.promised = voter.promised.max(round),
            Reply::Held { .. } | Reply::Closed | Reply::Lower { .. } => voter.refused = voter.refused.max(round),
            // The node or the voter is only missing the latest policy, which does not count as a refusal.
            Reply::Outdated | Reply::Behind => {}
        }
        true
    }

    /// Whether a majority of the voters have each refused a request since their last promise.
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

    /// Records that a majority promised in this round. The voters' timestamps stored with the round were received
    /// before it was sent, so the majority confirmed the holder after each of them. Later requests send each voter its
    /// own timestamp as evidence of that.
    pub(super) fn cover(&mut self, round: &Round) {
        for (voter, known) in &mut self.voters {
            known.covered = round.marks.get(voter).copied();
        }
    }

    /// Clears all rounds, promises and refusals, but keeps the poll responses.
    pub(super) fn forget(&mut self) {
        self.rounds.clear();
        for voter in self.voters.values_mut() {
            voter.promised = None;
            voter.refused = None;
            voter.covered = None;
        }
    }

    /// Drops the voters that are not in a new policy.
    pub(super) fn retain_voters(&mut self, policy: &LeasePolicy) {
        self.voters.retain(|voter, _| policy.voters.contains(voter));
    }
}
