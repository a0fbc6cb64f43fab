//! Plans strict workloads that run on a single node without a lease.
//!
//! If a strict workload lists only one node, no other node could start it, so it needs no lease. It is placed like one
//! of several replicas, but only after it is proven that no other replica is running. The same applies to any other
//! strict workload without a lease while there are too few relays for a lease.

use super::{answer::Answer, facts::Facts, knowledge::Planner, node_choice, reason::Reason};
use crate::{
    id::NodeId,
    workload::{change::Change, record::WorkloadRecord},
};

/// Places the replica on its only node, once every other placement has been proven empty and removed.
pub(super) fn keep_on_only_node(facts: Facts<'_>) -> Answer {
    if facts.record.has_lease() {
        return Answer::Nothing;
    }
    let Some(only) = chosen_node(facts) else { return Answer::Nothing };
    let could_start = !node_choice::ready_nodes(facts, &[], 1).is_empty();
    if could_start && facts.record.placements.is_empty() {
        return Answer::Change(Change::Placed(vec![only]));
    }
    let is_placed = facts.staying().any(|node| node == only);
    if !could_start && !is_placed {
        return Answer::NotYet(Reason::OnlyNodeCannotStart { node: only });
    }
    facts.staying().find(|node| *node != only).map(Change::Leaving).into()
}

/// The node on which a strict workload runs without a lease, or will run once it has given up its lease.
pub(super) fn settled_node(planner: &Planner, record: &WorkloadRecord) -> Option<NodeId> {
    let node = match record.spec.only_node() {
        Some(named) if planner.agreed.allows_strict_placement => named,
        _ => record.unleased.filter(|node| awaits_relays(planner, record) && stays_on(planner, record, *node))?,
    };
    record.ownership.as_ref().is_none_or(|ownership| ownership.is_settled_on(node)).then_some(node)
}

/// Like [`settled_node`], but falls back to the best node for a workload that is waiting for relays. A node that
/// already has a replica is preferred.
pub(super) fn chosen_node(facts: Facts<'_>) -> Option<NodeId> {
    let Facts { planner, record, .. } = facts;
    if let Some(node) = settled_node(planner, record) {
        return Some(node);
    }
    let is_owner_settled = record.ownership.as_ref().is_none_or(|ownership| ownership.is_settled_on(ownership.owner));
    if !awaits_relays(planner, record) || !is_owner_settled {
        return None;
    }
    facts.staying().find(|node| facts.may_stay(*node)).or_else(|| node_choice::best_node(facts, &[]))
}

/// Whether a workload without a lease needs one, and there are enough relays for it.
pub(super) fn is_due_for_lease(facts: Facts<'_>) -> bool {
    facts.record.spec.policy.mode().needs_lease()
        && chosen_node(facts).is_none()
        && facts.planner.has_relays_for_lease()
}

fn stays_on(planner: &Planner, record: &WorkloadRecord, node: NodeId) -> bool {
    record.placements.get(&node).is_some_and(|placement| !placement.is_leaving) && planner.may_stay(record, node)
}

fn awaits_relays(planner: &Planner, record: &WorkloadRecord) -> bool {
    let agreed = &planner.agreed;
    let is_free = record.spec.is_strict_anywhere() && record.ownership.is_none();
    // A workload that lists several nodes can only be added with a lease, but may lose the lease along with its relays.
    let lists_nodes = record.spec.policy.mode().needs_lease() && record.spec.on.len() > 1;
    let may_run_without_lease = is_free && agreed.allows_strict_placement || lists_nodes && agreed.allows_giving_up;
    may_run_without_lease && !record.has_lease() && !planner.has_relays_for_lease()
}
