//! Adds or removes a workload's lease when its mode, its nodes or the relays change. The replica keeps running during
//! the change where possible.

use super::{answer::Answer, facts::Facts, node_choice, only_node, reason::Reason};
use crate::{
    id::NodeId,
    workload::{
        change::Change,
        limits::{ONLY_NODE_WAITS, VOTERS_MIN},
    },
};

/// Gives a strict workload a lease, once at most one of its replicas can be running.
pub(super) fn begin_lease(facts: Facts<'_>) -> Answer {
    let record = facts.record;
    if record.has_lease() || !record.spec.policy.mode().needs_lease() || only_node::chosen_node(facts).is_some() {
        return Answer::Nothing;
    }
    if !facts.planner.has_relays_for_lease() {
        return Answer::NotYet(Reason::TooFewRelays);
    }
    // Wait until later planning steps have stopped the surplus replicas.
    if record.placements.len() > 1 {
        return Answer::Nothing;
    }
    match record.placements.first_key_value() {
        None => Answer::Change(Change::Leased(None)),
        Some((&node, placement)) if placement.is_leaving => lease_after_stop(facts, node),
        Some((&node, _)) if may_keep_replica(facts, node) => lease_in_place(facts, node),
        Some((&node, _)) => stop_last_replica(facts, node),
    }
}

fn lease_after_stop(facts: Facts<'_>, node: NodeId) -> Answer {
    if facts.is_proved_empty(node) {
        Answer::Change(Change::Leased(Some(node)))
    } else if facts.is_heard(node) {
        Answer::Wait(Reason::ReplicaMayStillRun { node })
    } else {
        // The node is unreachable, so proving that its replica stopped may take a long time. Let the later concerns run
        // in the meantime, as they would for a workload with several replicas.
        Answer::NotYet(Reason::ReplicaMayStillRun { node })
    }
}

/// Whether the last replica can get the lease while it runs.
fn may_keep_replica(facts: Facts<'_>, node: NodeId) -> bool {
    let record = facts.record;
    let may_be_placed_as_strict = facts.planner.agreed.allows_strict_placement
        && facts.is_live_host(node)
        && record.ownership.as_ref().is_none_or(|ownership| ownership.is_settled_on(node));
    facts.may_stay(node) && (record.unleased == Some(node) || may_be_placed_as_strict)
}

/// Gives a running replica a lease without restarting it. This waits until enough voters are reachable, because the
/// replica needs their promises immediately to keep serving.
fn lease_in_place(facts: Facts<'_>, node: NodeId) -> Answer {
    let record = facts.record;
    let is_stable = !record.history.is_updating() && !record.is_outdated(node) && record.adoption_under_way().is_none();
    let voters = facts.planner.possible_voters().filter(|relay| facts.is_heard(*relay)).count();
    if !is_stable || !facts.is_heard(node) || voters < VOTERS_MIN {
        Answer::NotYet(Reason::ReplicaNotReadyForLease { node })
    } else if record.unleased == Some(node) {
        Answer::Change(Change::LeasedInPlace)
    } else {
        // The replica was adopted, or was placed in another mode. Placing it again leaves it running, and records it
        // as the strict replica that `LeasedInPlace` applies to.
        Answer::Change(Change::Placed(vec![node]))
    }
}

fn stop_last_replica(facts: Facts<'_>, node: NodeId) -> Answer {
    if !facts.is_heard(node) && !facts.is_proved_empty(node) {
        Answer::NotYet(Reason::NoReport { node })
    } else if awaits_successor(facts) {
        Answer::NotYet(Reason::NoSuccessorWithImages { node })
    } else {
        Answer::Change(Change::Leaving(node))
    }
}

/// Whether the last replica of a workload that is getting a lease must stay for now. Containers stay on a node that is
/// no longer listed until another node has their images.
pub(super) fn awaits_successor(facts: Facts<'_>) -> bool {
    let record = facts.record;
    let Some(node) = facts.staying().next() else { return false };
    let is_listed = record.spec.on.is_empty() || record.spec.on.contains(&node);
    record.placements.len() == 1
        && record.needs_preparation()
        && !is_listed
        && facts.serves(node)
        && only_node::is_due_for_lease(facts)
        && node_choice::ready_nodes(facts, &[], 1).is_empty()
}

/// Waits for the node to confirm a lease that was added to a running replica. Until then, the replica may outlive the
/// lease.
pub(super) fn confirm_new_lease(facts: Facts<'_>) -> Answer {
    let Some(node) = facts.record.unconfirmed() else { return Answer::Nothing };
    let confirmed = facts.planner.last_report(node).and_then(|report| report.confirmed.get(facts.name));
    if confirmed == Some(&facts.record.lease.revision) || facts.is_long_removed(node) {
        Answer::Change(Change::LeaseConfirmed)
    } else if facts.is_heard(node) {
        Answer::NotYet(Reason::LeaseUnconfirmed { node })
    } else {
        Answer::Wait(Reason::UnconfirmedNodeSilent { node })
    }
}

/// Ends the lease of a workload that lists a single node, once the voters' reports show that no other node can be
/// running it. An expired promise to another node does not prove that, because a voter still renews the promise of a
/// node that is stopping. A new promise to the listed node does, because a voter that knows the policy never gives a
/// new promise to a node that is not a candidate.
pub(super) fn end_lease_on_only_node(facts: Facts<'_>) -> Answer {
    let Facts { planner, record, .. } = facts;
    if !record.has_lease() || !record.is_wanted() {
        return Answer::Nothing;
    }
    let Some(only) = only_node::settled_node(planner, record) else { return Answer::Nothing };
    let is_own_replica = |holder: NodeId| holder == only && facts.runs_on(only);
    let is_closed_to_others = record.lease.candidates == [only]
        && record.lease.admits(only)
        && facts.does_majority_show(|vote| vote.holder.is_none_or(is_own_replica));
    // The node must be reachable. If it were cut off from the control nodes, it would lose its voters without learning
    // that it no longer needs them, and would stop its replica.
    if facts.is_live_host(only) && is_closed_to_others {
        Answer::Change(Change::Placed(vec![only]))
    } else {
        Answer::NotYet(Reason::LeaseStillNeeded { node: only })
    }
}

/// Converts the only replica into one of several replicas, on the same node and without downtime (AV-10).
pub(super) fn end_lease_for_placements(facts: Facts<'_>) -> Answer {
    let record = facts.record;
    if !record.has_lease() || facts.keeps_lease() {
        return Answer::Nothing;
    }
    let runner = facts.runner();
    // A workload that has not run anywhere for a full lease duration can start directly with several replicas.
    if runner.is_none() && !facts.is_policy_as_old_as(record.lease.terms.duration + ONLY_NODE_WAITS) {
        return Answer::NotYet(Reason::NoNodeForPlacements);
    }
    // Keep the running replica even if its node is no longer allowed, because it must run until another replica serves.
    let mut nodes: Vec<NodeId> = runner.into_iter().collect();
    let missing = facts.desired_replicas().saturating_sub(nodes.len());
    let others = node_choice::ready_nodes(facts, &nodes, missing);
    nodes.extend(others);
    if nodes.is_empty() { Answer::NotYet(Reason::NoNodeForPlacements) } else { Answer::Change(Change::Placed(nodes)) }
}
