//! Replaces the replicas of a workload without a lease when an update or a restart has made them outdated (AV-15,
//! AV-20).

use core::cmp::Reverse;

use super::{
    answer::Answer, conditions::oldest_version, facts::Facts, lease_changes, node_choice, only_node, reason::Reason,
    replicas::Replicas,
};
use crate::{
    id::NodeId,
    mutation::{self, RolloutFault},
    workload::{change::Change, container::original::OriginalState, rollout::RestartState},
};

/// Replaces outdated replicas. If the policy allows a surge, the new replica serves before the old replica stops.
/// Otherwise, the replica is replaced in place.
pub(super) fn replace_outdated_replica(facts: Facts<'_>) -> Answer {
    let record = facts.record;
    if record.history.held.is_some() || lease_changes::awaits_successor(facts) {
        return Answer::Nothing;
    }
    let Some(outdated) = facts.staying().find(|node| record.is_outdated(*node)) else { return Answer::Nothing };
    let not_yet = Answer::NotYet(Reason::ReplicaOutdated { node: outdated });
    let replicas = Replicas::new(facts);
    let due = count_due_replicas(facts);
    let surge = record.spec.surge() as usize;
    // A strict workload that is getting a lease is only replaced in place.
    let may_surge = surge > 0 && (facts.may_overlap() || only_node::chosen_node(facts).is_some());
    if may_surge && due > 0 {
        let free_slots = (facts.desired_replicas() + surge).saturating_sub(replicas.staying.len());
        let found = node_choice::ready_nodes(facts, &replicas.staying, free_slots.min(due));
        if !found.is_empty() {
            return Answer::Change(Change::Placed(found));
        }
        if awaits_free_node(facts) || has_only_failed(facts, &replicas) {
            return not_yet;
        }
    }
    match choose_replica_to_renew(facts, &replicas) {
        Some(node) => Answer::Change(Change::Renewed(node)),
        None => not_yet,
    }
}

/// How many replicas the rollout and the restart may replace now.
fn count_due_replicas(facts: Facts<'_>) -> usize {
    let record = facts.record;
    if facts.is_held_back() {
        return usize::from(!has_replica_on_trial(facts));
    }
    let outdated_count = facts.staying().filter(|node| !record.has_current(*node)).count();
    let to_restart = facts.staying().filter(|node| record.awaits_restart(*node)).count();
    outdated_count + to_restart.min(restart_budget(facts))
}

/// How many more replicas may be restarted now.
fn restart_budget(facts: Facts<'_>) -> usize {
    match facts.record.restart_state() {
        None | Some(RestartState::Replacing) => usize::MAX,
        Some(RestartState::Proving) => usize::from(facts.staying().all(|node| facts.record.is_outdated(node))),
        Some(RestartState::Halted(_)) => 0,
    }
}

/// Whether a node has been chosen to prove the current revision.
fn has_replica_on_trial(facts: Facts<'_>) -> bool {
    facts.staying().any(|node| facts.record.has_current(node))
}

/// Whether an update should wait for another node instead of replacing a replica in place.
fn awaits_free_node(facts: Facts<'_>) -> bool {
    let record = facts.record;
    let is_node_becoming_free =
        facts.leaving().any(|node| facts.is_heard(node)) || facts.staying().count() > facts.desired_replicas();
    let images = facts.images(record.history.current);
    let is_node_pulling =
        facts.waits_for_optional_nodes() && record.standbys.iter().any(|node| images.are_coming_to(*node));
    // If the only replica is the adopted container or project, do not replace it in place as long as another node may
    // become available (AV-11).
    let keeps_original = record.spec.policy.replicas == 1
        && record.spec.on.len() != 1
        && record.unleased.is_none()
        && !has_replica_on_trial(facts)
        && facts.original_state() == Some(OriginalState::Running);
    is_node_becoming_free || is_node_pulling || keeps_original
}

/// Whether the new program has failed on some node and is not serving on any. If so, it must not replace the working
/// replicas.
fn has_only_failed(facts: Facts<'_>, replicas: &Replicas) -> bool {
    let record = facts.record;
    let Some(seen) = facts.planner.replicas.get(facts.name) else { return false };
    let has_failed = seen.failed.keys().any(|node| !record.is_outdated(*node));
    has_failed && replicas.serving.iter().all(|node| record.is_outdated(*node))
}

/// An outdated replica that may be replaced in place now, because enough others serve meanwhile.
fn choose_replica_to_renew(facts: Facts<'_>, replicas: &Replicas) -> Option<NodeId> {
    let record = facts.record;
    let serves = |node: NodeId| replicas.serving.contains(&node);
    let is_abandoned = |node: NodeId| record.history.is_abandoned(record.revision_on(node));
    let has_restarted =
        |node: NodeId| facts.placement_report(node).is_some_and(|report| record.runs_current(node, report.version));
    let max_unavailable = record.spec.policy.max_unavailable as usize;
    let can_spare_one =
        replicas.serving.len() + max_unavailable > facts.desired_replicas() || mutation::has(RolloutFault::Hasty);
    let awaits_proof = facts.is_held_back() && has_replica_on_trial(facts);
    let may_restart = restart_budget(facts) > 0;
    let images = facts.images(record.history.current);

    let mut renewable = Vec::new();
    for &node in &replicas.staying {
        // Skip a node that has not reported yet, for example after an election, because its replica may still be
        // serving.
        if !record.is_outdated(node) || !facts.is_heard(node) || !images.are_on(node) {
            continue;
        }
        let restart_allows = may_restart || !record.awaits_restart(node) || has_restarted(node);
        let rollout_allows = !awaits_proof || record.has_current(node) || is_abandoned(node) && !serves(node);
        let is_dispensable = can_spare_one || !serves(node) || has_restarted(node);
        if restart_allows && rollout_allows && is_dispensable {
            renewable.push(node);
        }
    }
    renewable.into_iter().max_by_key(|&node| {
        // A repeated restart begins with a replica that the previous restart already replaced. If the restart fails
        // again, the other replicas then stay untouched.
        let last_restart = if record.restart_state().is_some() { Some(oldest_version(record, node)) } else { None };
        (has_restarted(node), is_abandoned(node), !serves(node), last_restart, Reverse(node))
    })
}
