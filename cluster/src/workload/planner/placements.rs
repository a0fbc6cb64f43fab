//! Places the replicas of workloads without a lease as nodes fail and return.
//!
//! A lost node's replica may keep running unnoticed, which is harmless because multiple replicas are normal here. The
//! planner therefore places a replacement first, and stops a serving replica only once enough others are serving.

use super::{
    answer::Answer,
    facts::Facts,
    lease_changes, node_choice, only_node,
    reason::Reason,
    replicas::{Replicas, has_halted_restart},
};
use crate::{
    id::NodeId,
    workload::{change::Change, lease::Wanted, limits::REPLACED_AFTER, rollout::RestartState, voters::shared_with},
};

/// Removes the placement of a node that was told to stop its replica, once the node has proven the stop.
pub(super) fn forget_stopped_replica(facts: Facts<'_>) -> Answer {
    if let Some(node) = facts.leaving().find(|node| facts.is_proved_empty(*node)) {
        return Answer::Change(Change::Vacated(node));
    }
    match facts.leaving().next() {
        Some(node) => Answer::NotYet(Reason::ReplicaMayStillRun { node }),
        None => Answer::Nothing,
    }
}

/// Stops a replica if there are too many. A move to another node ends when no surplus replica remains.
pub(super) fn stop_surplus_replica(facts: Facts<'_>) -> Answer {
    let record = facts.record;
    if record.has_lease() || only_node::chosen_node(facts).is_some() || lease_changes::awaits_successor(facts) {
        return Answer::Nothing;
    }
    let has_surplus = facts.staying().count() > facts.desired_replicas();
    if has_surplus && let Some(node) = least_needed_replica(facts) {
        return Answer::Change(Change::Leaving(node));
    }
    if let Wanted::OnlyOn(moved_to) = record.lease.wanted {
        let has_failed = facts.staying().all(|node| node != moved_to);
        let has_succeeded = facts.serves(moved_to) && !has_surplus;
        if has_failed || has_succeeded {
            return Answer::Change(Change::AnyNode);
        }
    }
    if has_surplus { Answer::NotYet(Reason::SurplusStillNeeded) } else { Answer::Nothing }
}

/// Places replicas until there are enough. This skips strict workloads, which get a new replica only once all their
/// other replicas are proven to have stopped.
pub(super) fn place_missing_replicas(facts: Facts<'_>) -> Answer {
    if !facts.may_overlap() {
        return Answer::Nothing;
    }
    let replicas = Replicas::new(facts);
    let missing = facts.desired_replicas().saturating_sub(replicas.fit.len());
    if missing > 0 {
        if awaits_best_nodes(facts) {
            return Answer::NotYet(Reason::ImagesOnTheirWay);
        }
        let found = node_choice::ready_nodes(facts, &replicas.fit, missing);
        if found.is_empty() {
            return Answer::NotYet(Reason::NoFreeNode { missing });
        }
        return Answer::Change(Change::Placed(found));
    }
    match replicas.fit.iter().copied().find(|node| !replicas.serving.contains(node)) {
        Some(node) if facts.is_heard(node) => Answer::NotYet(Reason::ReplicaNotServing { node }),
        Some(node) => Answer::NotYet(Reason::ReplicaNodeSilent { node }),
        None => Answer::Nothing,
    }
}

/// Whether to delay the first replicas until the best nodes have the images. Otherwise, they would run on whichever
/// nodes pull fastest.
fn awaits_best_nodes(facts: Facts<'_>) -> bool {
    let record = facts.record;
    if !record.needs_preparation() || !record.placements.is_empty() || !facts.waits_for_optional_nodes() {
        return false;
    }
    let images = facts.images(record.revision_to_place());
    let best = node_choice::best_nodes(facts, &[], facts.desired_replicas(), |node| record.standbys.contains(&node));
    best.into_iter().any(|node| images.are_coming_to(node))
}

/// The least needed of the replicas that could stop now.
fn least_needed_replica(facts: Facts<'_>) -> Option<NodeId> {
    let record = facts.record;
    let wanted = facts.desired_replicas();
    let replicas = Replicas::new(facts);
    // A surge replica does not replace another replica until it has proven its revision or its restart.
    let is_held_back = facts.is_held_back();
    let is_extra = |node: NodeId| {
        let is_on_trial = is_held_back && record.has_current(node) || is_unproven_restart(facts, node);
        record.spec.surge() > 0 && is_on_trial
    };
    let proven_serving = replicas.serving.iter().filter(|node| !is_extra(**node)).count();
    let could_stop = |node: &NodeId| {
        let is_fit = replicas.fit.contains(node);
        if !replicas.serving.contains(node) {
            // Keep an eligible replica that is still starting, because it is meant to replace another replica. The
            // exception is a replica whose revision was abandoned.
            let is_abandoned = record.history.is_abandoned(record.revision_on(*node));
            !is_fit || is_abandoned && facts.is_heard(*node)
        } else if is_extra(*node) {
            proven_serving >= wanted && !is_fit
        } else {
            proven_serving > wanted
        }
    };
    let stoppable = replicas.staying.iter().copied().filter(could_stop);
    stoppable.max_by_key(|node| rate_replica(facts, &replicas, *node))
}

/// Whether this node's replica has restarted but is on trial or has failed. Such a replica must not displace a replica
/// that has not restarted yet.
fn is_unproven_restart(facts: Facts<'_>, node: NodeId) -> bool {
    let record = facts.record;
    (record.restart_state() == Some(&RestartState::Proving) || has_halted_restart(record, node))
        && !record.is_outdated(node)
        && facts.staying().any(|other| record.awaits_restart(other))
}

/// The reasons to stop a replica, in order of precedence. The replica with the greatest value stops first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct StopPriority {
    does_not_serve: bool,
    may_not_stay: bool,
    is_abandoned: bool,
    is_moving_away: bool,
    is_outdated: bool,
    /// The node's place in the operator's list, for a workload that fails back.
    position: Option<usize>,
    /// A node that was recently unreachable may soon become unreachable again.
    was_recently_unreachable: bool,
    /// How much the node's failure domain overlaps with the failure domains of the other replicas.
    shared: Option<usize>,
    node: NodeId,
}

fn rate_replica(facts: Facts<'_>, replicas: &Replicas, node: NodeId) -> StopPriority {
    let Facts { planner, record, .. } = facts;
    let others = node_choice::failure_domains(planner, replicas.staying.iter().copied().filter(|other| *other != node));
    let fails_back = record.spec.policy.failback_delay_seconds.is_some();
    StopPriority {
        does_not_serve: !replicas.serving.contains(&node),
        may_not_stay: !facts.may_stay(node),
        is_abandoned: record.history.is_abandoned(record.revision_on(node)),
        is_moving_away: matches!(record.lease.wanted, Wanted::OnlyOn(other) if other != node),
        is_outdated: record.is_outdated(node),
        position: if fails_back { record.spec.on.iter().position(|listed| *listed == node) } else { None },
        was_recently_unreachable: planner
            .reports
            .get(&node)
            .is_none_or(|heard| facts.time_since(heard.since) < REPLACED_AFTER),
        shared: planner.agreed.nodes.get(&node).map(|known| shared_with(&known.domain, &others)),
        node,
    }
}
