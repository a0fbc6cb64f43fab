//! Decides which nodes pull images in advance, and which changes wait for them.
//!
//! A replica is stopped only if its replacement could start immediately (AV-5, AV-12).

use std::collections::BTreeSet;

use postroad_core::collect::Collect;

use super::{answer::Answer, facts::Facts, lease_changes, node_choice, only_node, reason::Reason, replicas::Replicas};
use crate::{
    id::NodeId,
    printable::cleaned,
    workload::{
        change::{Change, RolloutStep},
        limits::{END_BYTES_MAX, REPORT_LASTS, ROLLOUT_STALLS_AFTER, STANDBYS, STANDBYS_UNREADY_MAX},
        rollout::{Rollout, RolloutState},
        spec::mode::Scheduling,
    },
};

/// Starts a move once its destination has the images, or aborts the move.
pub(super) fn begin_move(facts: Facts<'_>) -> Answer {
    let record = facts.record;
    let Some(node) = record.moves_to else { return Answer::Nothing };
    let images = facts.images(match record.scheduling() {
        Scheduling::Lease => record.history.active(),
        Scheduling::Placements => record.revision_to_place(),
    });
    let is_possible = record.spec.policy.mode().can_be_moved()
        && !record.is_switching_scheduling()
        && facts.may_stay(node)
        && facts.planner.is_member(node)
        && facts.may_be_host(node)
        && images.failure(node).is_none();
    if is_possible && images.are_on(node) && record.hosts().any(|host| host == node) {
        Answer::Change(Change::MoveBegun)
    } else if !is_possible || facts.is_policy_as_old_as(ROLLOUT_STALLS_AFTER) {
        Answer::Change(Change::MoveGivenUp)
    } else {
        Answer::NotYet(Reason::NoImages { node })
    }
}

/// Chooses the nodes that pull the images of a workload without a lease in advance. The record calls them `standbys`.
pub(super) fn choose_image_nodes(facts: Facts<'_>) -> Answer {
    let Facts { planner, name, record, .. } = facts;
    if record.has_lease() || !record.needs_preparation() {
        return Answer::Nothing;
    }
    // A strict workload that is getting a lease needs standbys only if it has to move off a node that is no longer
    // listed.
    if !facts.may_overlap() && only_node::chosen_node(facts).is_none() && !lease_changes::awaits_successor(facts) {
        return Answer::Nothing;
    }
    let replicas = Replicas::new(facts);
    let images = facts.images(record.revision_to_place());
    let is_allowed =
        |node: NodeId| node_choice::may_get_replica(facts, node) && !facts.is_gone(node) && facts.may_be_host(node);
    let is_usable = |node: NodeId| !facts.is_lost(node) && images.blocking_error(node).is_none();

    // The target of a move and the target of a failback always get the images.
    let move_target = record.moves_to.filter(|node| is_allowed(*node));
    let failback_target = preferred_nodes(facts).iter().copied().find(|node| is_allowed(*node) && is_usable(*node));
    let targets: BTreeSet<NodeId> = move_target.into_iter().chain(failback_target).collect_set();
    let mut wanted: Vec<NodeId> = record.standbys.iter().copied().filter(|node| is_allowed(*node)).collect();
    wanted.extend(targets.iter().filter(|node| !record.standbys.contains(node)));

    let missing_replicas = facts.desired_replicas().saturating_sub(replicas.fit.len());
    let needed = missing_replicas + STANDBYS.max(record.spec.surge() as usize);
    let most = needed + STANDBYS_UNREADY_MAX;
    let usable = wanted.iter().filter(|node| is_usable(**node)).count();
    for _ in needed..usable {
        if let Some(surplus) = wanted.iter().rposition(|node| is_usable(*node) && !targets.contains(node)) {
            wanted.remove(surplus);
        }
    }
    let to_add = needed.saturating_sub(usable).min(most.saturating_sub(wanted.len()));
    if to_add > 0 {
        let taken: Vec<NodeId> = replicas.fit.iter().chain(&wanted).copied().collect();
        wanted.extend(node_choice::best_nodes(facts, &taken, to_add, is_usable));
    }

    // If all chosen nodes have run out of capacity since they were chosen, put a node with capacity first. The next
    // round then drops the last node as surplus.
    let has_capacity = |node: NodeId| is_usable(node) && planner.ledger.has_capacity(name, node, None);
    if record.spec.order().is_empty()
        && wanted.len() < most
        && facts.has_cooled_down()
        && !wanted.iter().any(|node| has_capacity(*node))
        && let Some(with_capacity) = node_choice::best_nodes(facts, &replicas.fit, 1, has_capacity).pop()
    {
        wanted.insert(0, with_capacity);
    }
    if wanted == record.standbys { Answer::Nothing } else { Answer::Change(Change::Standbys(wanted)) }
}

/// If the workload fails back, returns the nodes that come earlier in its node list than the last node with a replica.
fn preferred_nodes(facts: Facts<'_>) -> &[NodeId] {
    let spec = &facts.record.spec;
    if spec.policy.failback_delay_seconds.is_none() {
        return &[];
    }
    let last = spec.on.iter().rposition(|listed| facts.staying().any(|node| node == *listed));
    &spec.on[..last.unwrap_or(0)]
}

/// Lets a rollout start once the images are present, or ends it if their preparation was rejected or has no source.
pub(super) fn judge_images(facts: Facts<'_>, rollout: &Rollout) -> Option<RolloutStep> {
    let record = facts.record;
    let is_held = record.history.held.is_some();
    let needs_images = record.needs_preparation() && (is_held || rollout.state == RolloutState::Proving);
    if !needs_images {
        return None;
    }
    let images = facts.images(record.history.current);
    let updated = updated_nodes(facts);
    let is_available = |node: &NodeId| facts.silence(*node) < REPORT_LASTS && facts.may_be_host(*node);
    let hosts: BTreeSet<NodeId> = record.hosts().filter(is_available).collect_set();
    // A node that only has a copy of the data cannot run the replica.
    let eligible: Vec<NodeId> = hosts.iter().copied().filter(|node| record.may_use_data_on(*node)).collect();

    // A missing image fails the rollout only while the previous revision is still running (held). Once that revision
    // has been replaced, the rollout waits instead, because a restore may provide the image.
    let failure = |node: NodeId| match images.failure(node) {
        None if is_held => images.missing_source(node, &hosts),
        failure => failure,
    };
    // If no replica is running, the rollout fails only if preparation fails on every node. Otherwise, it fails if any
    // node with a replica cannot get the images.
    let is_refused = |node: &NodeId| failure(*node).is_some();
    let refused = if updated.is_empty() && eligible.iter().all(is_refused) {
        eligible.first().copied()
    } else if is_held {
        updated.iter().copied().find(is_refused)
    } else {
        None
    };
    if rollout.state.is_under_way()
        && let Some(node) = refused
        && let Some(reason) = failure(node)
    {
        return Some(RolloutStep::Unprepared { node, reason: cleaned(reason, END_BYTES_MAX) });
    }

    let can_begin = if updated.is_empty() {
        // Wait for all reports first, because a new leader may not know about a running replica yet.
        facts.had_time_for_reports()
            && facts.unreachable_holder().is_none()
            && eligible.iter().any(|node| images.are_on(*node))
    } else {
        updated.iter().all(|node| images.are_on(*node))
    };
    let awaits_other_host = facts.waits_for_optional_nodes() && hosts.iter().any(|node| images.are_coming_to(*node));
    (is_held && can_begin && !awaits_other_host).then_some(RolloutStep::Prepared)
}

/// The node whose images or engine a rollout is waiting for (AV-36).
pub(super) fn unprepared_node(facts: Facts<'_>) -> Option<NodeId> {
    let record = facts.record;
    let images = facts.images(record.history.current);
    let eligible: Vec<NodeId> = record.hosts().filter(|node| record.may_use_data_on(*node)).collect();
    let updated = updated_nodes(facts);
    let is_any_prepared = eligible.iter().any(|node| images.are_on(*node));
    let needed = if updated.is_empty() && !is_any_prepared { eligible } else { updated };
    needed.into_iter().find(|node| facts.is_heard(*node) && !images.are_on(*node))
}

/// The nodes whose replicas an update would stop.
fn updated_nodes(facts: Facts<'_>) -> Vec<NodeId> {
    let stays = |node: &NodeId| facts.may_stay(*node) && !facts.is_lost(*node) && facts.may_be_host(*node);
    facts.staying().filter(stays).chain(facts.runner()).collect()
}
