//! Recovers a lease when most of its voters have left the cluster, for example after a restore.
//!
//! Voters normally change one at a time, which requires a majority of them. Here the lease instead gets an entirely new
//! voter set, or ends if there are too few relays.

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

/// Replaces the voters, or ends the lease, if too few voters remain for a majority. This waits until the last promise
/// has expired, after which the lease cannot be held. A candidate must also have been reporting for that long, because
/// after a cluster restore it may have been using a different voter set.
pub(super) fn replace_lost_voters(facts: Facts<'_>) -> Answer {
    let Facts { planner, record, .. } = facts;
    let voters_left = record.lease.voters.iter().filter(|voter| planner.is_member(voter.relay())).count();
    if !record.has_lease() || voters_left >= record.lease.majority() {
        return Answer::Nothing;
    }
    let candidates: Vec<NodeId> =
        record.lease.candidates.iter().copied().filter(|node| planner.has_host(*node)).collect();
    if is_majority_switched_off(facts) && is_every_host_accounted_for(facts) {
        return abandon_lease(facts, candidates);
    }
    let promise_lifetime = Terms::SLOW.duration + VOTERS_WAIT;
    let is_steady = |node: &NodeId| {
        let heard = planner.reports.get(node);
        facts.is_heard(*node) && heard.is_some_and(|heard| facts.time_since(heard.since) >= promise_lifetime)
    };
    let has_steady_candidate = candidates.is_empty() || candidates.iter().any(is_steady);
    if !facts.is_policy_as_old_as(promise_lifetime) || !has_steady_candidate {
        return Answer::NotYet(Reason::VotersRemoved);
    }
    let relays = planner.relays_for_new_voters(|relay| facts.is_heard(relay));
    if relays.len() >= VOTERS_MIN {
        let chosen = voters::choose(&relays).iter().map(|relay| VoterId::of(relay.id)).collect();
        return Answer::Change(Change::VotersReplaced(chosen));
    }
    if planner.has_relays_for_lease() || !planner.agreed.allows_giving_up {
        return Answer::NotYet(Reason::TooFewRelays);
    }
    // An unreachable candidate does not have to prove that its replica has stopped, because the lease has expired and
    // its keeper (the watchdog process) has stopped the replica by now.
    abandon_lease(facts, candidates.into_iter().filter(|node| facts.is_heard(*node)).collect())
}

/// Whether the operator has marked so many voters as lost (`--off`) that the remaining voters cannot form a majority.
fn is_majority_switched_off(facts: Facts<'_>) -> bool {
    let lease = &facts.record.lease;
    let switched_off = &facts.planner.agreed.switched_off;
    lease.voters.iter().filter(|voter| !switched_off.contains(&voter.relay())).count() < lease.majority()
}

/// Whether every node that could still be running a replica on old promises is a reachable candidate. If so, the leader
/// need not wait for the promises to expire, because each candidate can confirm its own stop. A node that is not a
/// candidate now may have been one when it last contacted a control node, so it must have reported since the last
/// policy change, without a replica.
fn is_every_host_accounted_for(facts: Facts<'_>) -> bool {
    let Facts { planner, name, record, .. } = facts;
    let Some(progress) = planner.progress.get(name) else { return false };
    let candidates = &record.lease.candidates;
    let is_accounted_for = |node: &NodeId| {
        let Some(heard) = planner.reports.get(node) else { return false };
        if candidates.contains(node) {
            return facts.is_heard(*node);
        }
        heard.last >= progress.since && !heard.report.replicas.contains_key(name)
    };
    let mut hosts = planner.agreed.nodes.keys().chain(candidates).filter(|node| !planner.agreed.vacant.contains(node));
    hosts.all(is_accounted_for)
}

fn abandon_lease(facts: Facts<'_>, mut may_run: Vec<NodeId>) -> Answer {
    if let Some(node) = facts.record.unconfirmed()
        && !may_run.contains(&node)
    {
        may_run.push(node);
    }
    Answer::Change(Change::LeaseGivenUp(may_run))
}
