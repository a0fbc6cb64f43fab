//! Chooses the spares, which replace lost replicas while there is no leader, and handles spares that have taken over.
//!
//! A spare may have taken over without the leader's knowledge. It is therefore removed only with proof that it is not
//! running a replica, either from its own report or from a majority of its voters. Without that proof, the spare
//! becomes a placement, and is kept or stopped like any replica.

use std::collections::BTreeSet;

use postroad_core::{collect::Collect, time::MonotonicTime};

use super::{answer::Answer, facts::Facts, knowledge::Planner, node_choice, reason::Reason};
use crate::{
    id::NodeId,
    workload::{
        change::Change,
        limits::{REPORT_LASTS, STANDBYS, VOTERS_MIN},
        spare::{SpareRecord, SpareStep, voter::SpareVotes},
        voters,
    },
};

/// Removes the dismissed spares that are proven to be idle, and converts a spare that is or may be running a replica
/// into a placement.
pub(super) fn settle_spares(facts: Facts<'_>) -> Answer {
    let record = facts.record;
    let spares = &record.spares.nodes;
    let dismissed = spares.iter().filter(|spare| !record.may_step_in(spare)).map(|spare| spare.node);
    let empty: Vec<NodeId> =
        dismissed.filter(|node| facts.is_proved_empty(*node) || was_never_elected(facts, *node)).collect();
    if !empty.is_empty() {
        return Answer::Change(Change::Spares(SpareStep::Forgotten(empty)));
    }
    if let Some(spare) = spares.iter().find(|spare| may_run_replica(facts, spare)) {
        return Answer::Change(Change::Spares(SpareStep::Placed(spare.node)));
    }
    // The proofs that precede a stop or a new lease consider only placements, so block the later concerns until all
    // spares are gone.
    match spares.first() {
        Some(spare) if !record.may_have_spares() => Answer::Wait(Reason::SpareMayRun { node: spare.node }),
        _ => Answer::Nothing,
    }
}

/// Whether a spare must count as a replica, because it runs a replica or has not proven otherwise in time.
fn may_run_replica(facts: Facts<'_>, spare: &SpareRecord) -> bool {
    let Facts { planner, now, name, record } = facts;
    let node = spare.node;
    let revision = record.lease.revision;
    if record.may_step_in(spare) {
        if let Some(report) = planner.current_report(now, node) {
            return report.stand_ins.contains(name);
        }
        return facts.silence(node) >= REPORT_LASTS && do_most_voters_show(facts, |votes| votes.voted.contains(&node));
    }
    // If the spare and its voters are unreachable, wait for the voters to return, because they may be able to prove
    // that the spare never took over. That proof is no longer accepted once the spare is a placement.
    let awaits_voters = planner.is_member(node)
        && !facts.is_heard(node)
        && !do_most_voters_show(facts, |votes| votes.revision >= revision);
    let is_late = !awaits_voters && facts.is_policy_as_old_as(REPORT_LASTS);
    is_late || facts.placement_report(node).is_some_and(|report| report.revision >= revision)
}

fn do_most_voters_show(facts: Facts<'_>, condition: impl Fn(&SpareVotes) -> bool) -> bool {
    let voters = &facts.record.spares.voters;
    let reports = voters.iter().filter_map(|voter| facts.planner.last_report(*voter)?.spare_votes.get(facts.name));
    reports.filter(|votes| condition(votes)).count() > voters.len() / 2
}

/// Whether a majority of the voters knows the current policy, and has never voted for this spare.
fn was_never_elected(facts: Facts<'_>, node: NodeId) -> bool {
    do_most_voters_show(facts, |votes| votes.revision >= facts.record.lease.revision && !votes.voted.contains(&node))
}

/// Assigns the spares, if they or their revision must change. The voters change only after all spares have left.
pub(super) fn name_spares(facts: Facts<'_>) -> Answer {
    let Facts { planner, record, .. } = facts;
    if !record.may_have_spares() || facts.staying().next().is_none() {
        return Answer::Nothing;
    }
    let spares = &record.spares;
    let active: Vec<&SpareRecord> = spares.nodes.iter().filter(|spare| record.may_step_in(spare)).collect();
    let present: Vec<NodeId> = active.iter().map(|spare| spare.node).collect();
    let mut doubtful = Vec::new();
    for node in present.iter().copied().filter(|node| !facts.is_heard(*node)) {
        // A new leader may not have heard from a stand-in yet.
        if facts.silence(node) < REPORT_LASTS {
            return Answer::NotYet(Reason::NoReport { node });
        }
        // Keep an unreachable spare that may have taken over. Dismissing it would remove its links while it may be
        // serving connections.
        if planner.is_member(node) && !facts.is_gone(node) && !was_never_elected(facts, node) {
            doubtful.push(node);
        }
    }

    let keeps_voters = are_voters_good_enough(facts);
    let takes_new_voters = !keeps_voters && spares.nodes.is_empty();
    let voters = if takes_new_voters { &planner.spare_voters } else { &spares.voters };
    let has_voters = !voters.is_empty() && (keeps_voters || takes_new_voters);
    let count = if has_voters { STANDBYS.saturating_sub(doubtful.len()) } else { 0 };
    let mut nodes = best_spares(facts, &present, count);
    nodes.extend(doubtful);
    let is_outdated = active.iter().any(|spare| record.is_spare_outdated(spare));
    if nodes == present && !is_outdated {
        return Answer::Nothing;
    }
    Answer::Change(Change::Spares(SpareStep::Named { nodes, voters: voters.clone() }))
}

/// The best relays to vote on spares, or an empty set if there are too few.
pub(super) fn best_voters(planner: &Planner, now: MonotonicTime) -> BTreeSet<NodeId> {
    let relays = planner.relays_for_new_voters(|relay| !planner.is_gone(now, relay));
    if !planner.agreed.allows_strict_placement || relays.len() < VOTERS_MIN {
        return BTreeSet::new();
    }
    voters::choose(&relays).iter().map(|relay| relay.id).collect_set()
}

/// Whether the current voters are as good as the best set. If there are too few eligible relays for a new set, the
/// current voters are good enough as long as they are all cluster members.
fn are_voters_good_enough(facts: Facts<'_>) -> bool {
    let planner = facts.planner;
    let present = &facts.record.spares.voters;
    if planner.spare_voters.is_empty() {
        return present.iter().all(|voter| planner.is_member(*voter));
    }
    // A voter that nodes cannot reach may stay only if it is needed to fill the best set.
    let may_stay = |relay: NodeId| planner.is_reached_by_nodes(relay) || planner.spare_voters.contains(&relay);
    let fit = planner.relays_in_service(|relay| present.contains(&relay) && !facts.is_gone(relay) && may_stay(relay));
    let best = planner.relays_in_service(|relay| planner.spare_voters.contains(&relay));
    fit.len() == present.len() && voters::are_as_good(&fit, &best)
}

/// Chooses up to `count` spares. If the nodes are ordered, these are the first free nodes. Otherwise, the current
/// spares are kept, unless the first spare has run out of capacity.
fn best_spares(facts: Facts<'_>, present: &[NodeId], count: usize) -> Vec<NodeId> {
    let Facts { planner, name, record, .. } = facts;
    let images = facts.images(record.spare_revision());
    let is_ready = |node: NodeId| {
        node_choice::may_get_replica(facts, node)
            && facts.is_live_host(node)
            && images.are_on(node)
            && (!record.needs_preparation() || record.standbys.contains(&node))
            && record.spare(node).is_none_or(|spare| !spare.is_leaving)
    };
    let order = record.spec.order();
    if !order.is_empty() {
        return order.iter().copied().filter(|node| is_ready(*node)).take(count).collect();
    }

    let mut nodes: Vec<NodeId> = present.iter().copied().filter(|node| is_ready(*node)).take(count).collect();
    let mut taken: Vec<NodeId> = facts.staying().collect();
    // The first spare takes over first. It needs capacity for this replica, and also for the other workloads' replicas
    // that it would take over from the same lost host.
    let lost = taken.first().copied();
    let has_capacity = |node: NodeId| is_ready(node) && planner.ledger.has_capacity(name, node, lost);
    let needs_new_first = nodes.first().is_none_or(|first| !has_capacity(*first) && facts.has_cooled_down());
    if needs_new_first && let Some(first) = node_choice::best_nodes(facts, &taken, 1, has_capacity).pop() {
        nodes.retain(|node| *node != first);
        nodes.insert(0, first);
        nodes.truncate(count);
    }
    taken.extend(&nodes);
    let more = node_choice::best_nodes(facts, &taken, count - nodes.len(), is_ready);
    nodes.extend(more);
    nodes
}
