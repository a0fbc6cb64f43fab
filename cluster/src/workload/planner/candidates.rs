//! Chooses the candidates for a lease, which are the nodes that may run the workload's only replica.
//!
//! A node that is removed from the candidates stops its replica. Once the stop is proven, it releases its promises so
//! that the next replica can start immediately.

use super::{answer::Answer, facts::Facts, node_choice::count_first_candidacies, reason::Reason};
use crate::{
    id::NodeId,
    workload::{
        change::Change,
        lease::Wanted,
        limits::{CANDIDATES_MAX, ONLY_NODE_WAITS, PREPARATION_WAIT},
    },
};

/// After a start or a move, only the chosen node may take the lease. The other candidates are allowed again once that
/// node runs the replica or has timed out.
pub(super) fn await_chosen_node(facts: Facts<'_>) -> Answer {
    let record = facts.record;
    let Wanted::OnlyOn(node) = record.lease.wanted else { return Answer::Nothing };
    if !facts.keeps_lease() {
        return Answer::Nothing;
    }
    let is_pulling = facts.images(record.history.active()).are_coming_to(node);
    let allowed = if is_pulling { PREPARATION_WAIT } else { record.lease.terms.duration + ONLY_NODE_WAITS };
    let is_silent = !facts.is_heard(node) && facts.had_time_for_reports();
    if facts.runs_on(node) || facts.is_policy_as_old_as(allowed) || is_silent {
        Answer::Change(Change::AnyNode)
    } else {
        Answer::NotYet(Reason::ChosenNodeNotStarted { node })
    }
}

/// Leaves the lease unchanged while its holder is unreachable. A holder that is cut off from the control nodes cannot
/// learn of a change, and its replica would stop if the voters changed.
pub(super) fn await_holder(facts: Facts<'_>) -> Answer {
    if !facts.is_lease_open() {
        return Answer::Nothing;
    }
    if let Some(holder) = facts.unreachable_holder() {
        return Answer::Wait(Reason::HolderSilent { holder });
    }
    let may_run = !facts.is_owner_uncertain() && !facts.record.starts_after_command();
    if may_run && facts.runner().is_none() { Answer::NotYet(Reason::NoHolder) } else { Answer::Nothing }
}

pub(super) fn choose_candidates(facts: Facts<'_>) -> Answer {
    if !facts.is_lease_open() || !may_change_candidates(facts) {
        return Answer::Nothing;
    }
    let Facts { planner, record, .. } = facts;
    let present = &record.lease.candidates;
    let order = record.spec.order();
    let mut wanted = if order.is_empty() { rank_by_capacity(facts) } else { order.to_vec() };
    wanted.retain(|node| !planner.is_drained(*node));
    // A drained node keeps its replica until another one could run it.
    let has_successor = wanted.iter().any(|node| facts.is_live_host(*node));
    if !has_successor && let Some(&node) = present.iter().find(|node| planner.is_drained(**node)) {
        return Answer::NotYet(Reason::DrainHasNoSuccessor { node });
    }
    if record.needs_preparation() {
        add_nodes_for_handover(facts, &mut wanted);
    }
    if wanted.is_empty() || wanted == *present { Answer::Nothing } else { Answer::Change(Change::Candidates(wanted)) }
}

/// Whether the candidates may change now. Changes that the operator did not request are rate-limited, so that a node
/// that keeps enabling and disabling workloads does not rewrite every lease policy each time. The candidates of a
/// workload with data never change here, because its only candidate is the owner.
fn may_change_candidates(facts: Facts<'_>) -> bool {
    let record = facts.record;
    if record.ownership.is_some() {
        return false;
    }
    let present = &record.lease.candidates;
    let has_drained_node = present.iter().any(|node| facts.planner.is_drained(*node));
    let is_asked_for = !record.spec.on.is_empty() || record.moves_to.is_some() || has_drained_node;
    is_asked_for || present.len() < 2 || facts.has_cooled_down()
}

/// Ranks the candidates of a workload whose nodes are unordered. Candidates request the lease in rank order, even
/// without a leader, so the ranking must account in advance for the capacity that a takeover needs. The ranking changes
/// only if the first successor has too little capacity and another node has enough.
fn rank_by_capacity(facts: Facts<'_>) -> Vec<NodeId> {
    let Facts { planner, name, record, .. } = facts;
    let runner = facts.runner();
    let could_take_over = |node: NodeId| Some(node) != runner && facts.is_live_host(node);
    let has_capacity = |node: NodeId| planner.ledger.has_capacity(name, node, runner);
    let take_best = |nodes: &mut Vec<NodeId>| {
        let rank = |node| !could_take_over(node);
        planner.ledger.take_best(name, nodes, runner, rank, |node| count_first_candidacies(planner, node))
    };

    let mut allowed = allowed_nodes(facts);
    let mut ranked: Vec<NodeId> =
        record.lease.candidates.iter().copied().filter(|node| allowed.contains(node)).collect();
    let first_successor = ranked.iter().copied().find(|node| could_take_over(*node));
    if let Some(runner) = runner
        && facts.has_cooled_down()
        && first_successor.is_some_and(|node| !has_capacity(node))
        && allowed.iter().any(|node| could_take_over(*node) && has_capacity(*node))
        && let Some(best) = take_best(&mut allowed)
    {
        ranked.retain(|node| *node != best && *node != runner);
        ranked.insert(0, best);
        if allowed.contains(&runner) {
            ranked.insert(0, runner);
        }
    }

    allowed.retain(|node| !ranked.contains(node));
    ranked.truncate(CANDIDATES_MAX);
    while ranked.len() < CANDIDATES_MAX {
        let Some(next) = take_best(&mut allowed) else { break };
        ranked.push(next);
    }
    ranked
}

/// The nodes that the workload lists, or otherwise all nodes that could run it. Drained nodes are excluded.
fn allowed_nodes(facts: Facts<'_>) -> Vec<NodeId> {
    let Facts { planner, record, .. } = facts;
    let mut nodes = record.spec.on.clone();
    if nodes.is_empty() {
        for (&node, known) in &planner.agreed.nodes {
            // If a node has not reported to this leader, assume that it can run the workload only if it is already a
            // candidate.
            let is_host = facts.is_host(node).unwrap_or_else(|| record.lease.candidates.contains(&node));
            if known.may_run && !facts.is_gone(node) && is_host {
                nodes.push(node);
            }
        }
    }
    nodes.retain(|node| !planner.is_drained(*node));
    nodes
}

/// Adds the destination of a container move, and keeps the node that runs the containers until another node has the
/// images.
fn add_nodes_for_handover(facts: Facts<'_>, wanted: &mut Vec<NodeId>) {
    let record = facts.record;
    let present = &record.lease.candidates;
    let images = facts.images(record.history.active());
    let runner = facts.runner().filter(|runner| present.contains(runner));
    let has_successor = wanted.iter().any(|node| present.contains(node) && images.are_on(*node));
    let kept_runner = if has_successor { None } else { runner };
    for node in record.moves_to.into_iter().chain(kept_runner) {
        if wanted.contains(&node) {
            continue;
        }
        let last_unneeded = wanted.iter().rposition(|other| Some(*other) != runner && Some(*other) != record.moves_to);
        if wanted.len() >= CANDIDATES_MAX
            && let Some(position) = last_unneeded
        {
            wanted.remove(position);
        }
        wanted.push(node);
    }
}
