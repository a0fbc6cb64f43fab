//! New voters for a lease most of whose voters were removed from the cluster, as after a restore. Voters are otherwise
//! changed one at a time, which needs a majority of them.

use super::{answer::Answer, facts::Facts, reason::Reason};
use crate::{
    id::NodeId,
    workload::{
        change::Change,
        lease::{Terms, VoterId},
        limits::{VOTERS_MIN, VOTERS_WAIT},
        voters,
    },
};

/// Nobody can hold such a lease once the last promise has ended. A candidate must have reported for as long, since
/// after a restore it may know other voters.
pub(super) fn replace_lost_voters(facts: Facts<'_>) -> Answer {
    let Facts { planner, record, .. } = facts;
    let voters_left = record.lease.voters.iter().filter(|voter| planner.is_member(voter.relay())).count();
    if !record.has_lease() || voters_left >= record.lease.majority() {
        return Answer::Nothing;
    }
    let promises_last = Terms::SLOW.duration + VOTERS_WAIT;
    let is_steady = |node: NodeId| {
        let heard = planner.reports.get(&node);
        facts.is_heard(node) && heard.is_some_and(|heard| facts.time_since(heard.since) >= promises_last)
    };
    let candidates: Vec<NodeId> =
        record.lease.candidates.iter().copied().filter(|node| planner.is_member(*node)).collect();
    let has_steady_candidate = candidates.is_empty() || candidates.into_iter().any(is_steady);
    if !facts.is_policy_as_old_as(promises_last) || !has_steady_candidate {
        return Answer::NotYet(Reason::VotersRemoved);
    }
    let relays = planner.relays_for_new_voters(|relay| facts.is_heard(relay));
    if relays.len() < VOTERS_MIN {
        return Answer::NotYet(Reason::TooFewRelays);
    }
    let chosen = voters::choose(&relays).iter().map(|relay| VoterId::of(relay.id)).collect();
    Answer::Change(Change::VotersReplaced(chosen))
}
