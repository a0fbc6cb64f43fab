//! Plans the next step of a rollout: starting it, proving its revision, failing it, or finishing it.
//!
//! The rollout itself is stored in the log, and each node times the trial of its own replica. The leader tracks only
//! how long the rollout has been stalled. An election resets that timer, so it can delay the end of a rollout but never
//! cause it (AV-25).

use core::time::Duration;

use super::{
    answer::Answer,
    command_steps,
    conditions::{Conditions, failure_from_responses, oldest_version},
    facts::Facts,
    preparation,
    reason::Reason,
};
use crate::{
    id::NodeId,
    mutation::{self, RolloutFault},
    printable::cleaned,
    workload::{
        change::{Change, RolloutStep},
        health::{check_plan::START_PERIOD_SECONDS, report::ReplicaFailure},
        limits::{BEFORE_ROLLOUT_TIMEOUT, END_BYTES_MAX, ROLLOUT_STALLS_AFTER, STOP_TIMEOUT_SECONDS},
        record::WorkloadRecord,
        rollout::{Rollout, RolloutState},
    },
};

pub(super) fn judge_rollout(facts: Facts<'_>) -> Answer {
    let Some(rollout) = open_rollout(facts.record) else { return Answer::Nothing };
    let conditions = Conditions::new(facts);
    let step = find_failed_replica(facts.record, rollout, &conditions)
        .or_else(|| find_error_responses(facts, rollout))
        .or_else(|| find_proven_revision(facts.record, &conditions))
        .or_else(|| find_lost_trial(facts, rollout))
        .or_else(|| prepare(facts, rollout))
        .or_else(|| find_stall(facts, &conditions));
    match step {
        Some(step) => Answer::Change(Change::Rollout(step)),
        None => Answer::NotYet(reason_to_wait(facts, rollout)),
    }
}

/// Finishes a rollout whose revision is proven and is healthy on every reachable node. A lost node's replica is
/// replaced when the node returns.
pub(super) fn finish_rollout(facts: Facts<'_>) -> Answer {
    let history = &facts.record.history;
    if open_rollout(facts.record).is_none() || history.awaits_proof() || history.held.is_some() {
        return Answer::Nothing;
    }
    if mutation::has(RolloutFault::Endless) && history.is_updating() {
        return Answer::Nothing;
    }
    if is_healthy_everywhere(facts) { Answer::Change(Change::Rollout(RolloutStep::Finished)) } else { Answer::Nothing }
}

/// The latest rollout, unless it has completed or rolled back. The rollout of a stopped workload waits until the
/// workload starts.
fn open_rollout(record: &WorkloadRecord) -> Option<&Rollout> {
    let rollout = record.history.rollout()?;
    let has_ended = matches!(rollout.state, RolloutState::Done | RolloutState::RolledBack);
    (record.is_wanted() && !has_ended).then_some(rollout)
}

/// Finds an uncounted failure of a replica that the rollout started.
fn find_failed_replica(record: &WorkloadRecord, rollout: &Rollout, conditions: &Conditions<'_>) -> Option<RolloutStep> {
    if !rollout.state.is_under_way() {
        return None;
    }
    let is_new = |node: NodeId, failure: &ReplicaFailure| {
        let is_own =
            record.has_current(node) && failure.version >= oldest_version(record, node).max(record.replica_version);
        let is_counted = rollout.attempts().iter().any(|known| known.node == Some(node) && known.at == failure.at);
        is_own && !is_counted
    };
    let failures = conditions.failures().into_iter().filter(|&(node, failure)| is_new(node, failure));
    let (node, failure) = failures.min_by_key(|(_, failure)| failure.at)?;
    Some(RolloutStep::ReplicaFailed { node, failure: Box::new(failure.clone().bounded()) })
}

/// Returns a failure if the replica on trial has a high error rate. This applies only during the trial, and only if
/// there is a proven revision to roll back to.
fn find_error_responses(facts: Facts<'_>, rollout: &Rollout) -> Option<RolloutStep> {
    if rollout.state != RolloutState::Proving || rollout.fallback.is_none() {
        return None;
    }
    let (node, failure) = failure_from_responses(facts)?;
    Some(RolloutStep::ReplicaFailed { node, failure: Box::new(failure) })
}

/// Finds a revision that a replica has proven: the current revision, or an earlier revision if there is no rollback
/// target yet.
fn find_proven_revision(record: &WorkloadRecord, conditions: &Conditions<'_>) -> Option<RolloutStep> {
    let history = &record.history;
    if !history.awaits_proof() {
        return None;
    }
    let has_proved = |node: &NodeId| conditions.running(*node).is_some_and(|health| health.has_proved);
    let needs_proof = |revision: &u32| {
        if *revision == history.current { !record.is_command_due() } else { history.last_proven().is_none() }
    };
    let revisions = conditions.nodes().filter(has_proved).map(|node| record.revision_on(node));
    // If both revisions are ready to be proven, prove the earlier one first, so that there is a rollback target while
    // the current revision reaches the other replicas.
    revisions.filter(needs_proof).min().map(RolloutStep::Proven)
}

/// Abandons the trial on a node that counts as lost, so that another node can try.
fn find_lost_trial(facts: Facts<'_>, rollout: &Rollout) -> Option<RolloutStep> {
    if !rollout.state.is_under_way() || !facts.is_held_back() {
        return None;
    }
    facts.staying().find(|node| facts.record.has_current(*node) && facts.is_lost(*node)).map(RolloutStep::NodeLost)
}

/// The steps before the first replica starts: the images, and then the `--before-rollout` command.
fn prepare(facts: Facts<'_>, rollout: &Rollout) -> Option<RolloutStep> {
    let record = facts.record;
    let image_step = preparation::judge_images(facts, rollout);
    if !record.is_command_due() || matches!(image_step, Some(RolloutStep::Unprepared { .. })) {
        return image_step;
    }
    let is_missing_images = record.history.held.is_some() && record.needs_preparation() && image_step.is_none();
    if is_missing_images { None } else { command_steps::begin_run(facts) }
}

/// Ends a rollout that has made no progress for too long, and reports what to investigate (AV-24, AV-36).
fn find_stall(facts: Facts<'_>, conditions: &Conditions<'_>) -> Option<RolloutStep> {
    let waited = facts.time_since(facts.planner.rollouts.get(facts.name)?.since);
    if waited < ROLLOUT_STALLS_AFTER + time_for_one_step(facts.record) {
        return None;
    }
    let (node, why) = cause_of_stall(facts, conditions);
    Some(RolloutStep::Stalled { node, reason: format!("no progress for {} min: {why}", waited.as_secs() / 60) })
}

/// The time that the workload's own settings allow for replacing and proving one replica, plus any running command.
fn time_for_one_step(record: &WorkloadRecord) -> Duration {
    let spec = &record.spec;
    let start = spec.check.as_ref().and_then(|check| check.start_period_seconds).unwrap_or(START_PERIOD_SECONDS);
    // Any replica may have to stop first, and each has the stop timeout of its own revision.
    let revisions = record.revisions_in_use().filter_map(|number| record.history.revision(number));
    let stops = revisions.map(|revision| revision.template.stop_timeout_seconds.unwrap_or(STOP_TIMEOUT_SECONDS));
    let stop = stops.max().unwrap_or(0);
    let command = if record.history.command.run.is_some() { BEFORE_ROLLOUT_TIMEOUT } else { Duration::ZERO };
    Duration::from_secs((spec.policy.drain_seconds + stop + start).into()) + spec.prove_after() + command
}

fn cause_of_stall(facts: Facts<'_>, conditions: &Conditions<'_>) -> (Option<NodeId>, String) {
    let record = facts.record;
    if let Some(run) = record.history.command.run {
        return (Some(run.node), "the command of --before-rollout has not ended; look at that node".to_owned());
    }
    if let Some(node) = preparation::unprepared_node(facts) {
        let trouble = facts.images(record.history.current).blocking_error(node);
        let why = trouble.unwrap_or("its images are still on their way; look at that node's network");
        return (Some(node), cleaned(why, END_BYTES_MAX));
    }
    if let Some(node) = conditions.nodes().find(|node| record.has_current(*node) && !conditions.is_healthy(*node)) {
        return (Some(node), "its replica did not become healthy; look at its output and its health check".to_owned());
    }
    let running = conditions.nodes().count();
    if running == 0 {
        return (None, "no reachable node runs a replica; look at the nodes and the relays".to_owned());
    }
    if let Some(node) = facts.staying().find(|node| !facts.serves(*node)) {
        return (Some(node), "its replica does not serve, so no other may be replaced; look at that node".to_owned());
    }
    (None, format!("{running} of {} replicas run; look at the nodes that may run one", record.spec.policy.replicas))
}

fn reason_to_wait(facts: Facts<'_>, rollout: &Rollout) -> Reason {
    let record = facts.record;
    let history = &record.history;
    if let Some(run) = history.command.run {
        Reason::CommandRunning { node: run.node }
    } else if record.is_command_due() && !record.may_run_command() {
        Reason::CommandFailed
    } else if !rollout.state.is_under_way() {
        Reason::RolloutFailed
    } else if let Some(node) = preparation::unprepared_node(facts) {
        Reason::NoImages { node }
    } else if record.is_command_due() {
        Reason::NoNodeForCommand
    } else if history.held.is_some() {
        Reason::ImagesOnTheirWay
    } else if history.awaits_proof() {
        Reason::RevisionOnTrial { revision: history.current }
    } else {
        Reason::RevisionSpreading { revision: history.current }
    }
}

fn is_healthy_everywhere(facts: Facts<'_>) -> bool {
    let record = facts.record;
    let conditions = Conditions::new(facts);
    let healthy = conditions.nodes().filter(|node| conditions.is_healthy(*node)).count();
    if healthy == 0 {
        return false;
    }
    if record.has_lease() {
        return true;
    }
    for (&node, placement) in &record.placements {
        let is_not_host = facts.planner.last_report(node).is_some_and(|report| !report.is_host);
        let is_done = if placement.is_leaving {
            record.has_current(node)
        } else {
            conditions.is_healthy(node) && facts.serves(node)
        };
        if !is_done && !is_not_host && !facts.is_lost(node) {
            return false;
        }
    }
    let possible = facts.staying().count().min(facts.desired_replicas());
    healthy + record.spec.policy.max_unavailable as usize >= possible
}
