//! Plans the next step of a rolling restart for a workload without a lease. The first restarted replica is on trial,
//! and any failure halts the restart.

use core::time::Duration;

use super::{
    answer::Answer,
    conditions::{Conditions, failure_from_responses},
    facts::Facts,
    reason::Reason,
};
use crate::{
    id::NodeId,
    workload::{
        change::{Change, RolloutStep},
        health::report::{ReplicaFailure, ReplicaHealth},
        limits::RESTART_PROVE_AFTER_SECONDS,
        rollout::{Failure, FailureKind, RestartState},
    },
};

pub(super) fn judge_restart(facts: Facts<'_>) -> Answer {
    let Some(state) = facts.record.restart_state() else { return Answer::Nothing };
    let conditions = Conditions::new(facts);
    let enter = |next: Option<RestartState>| Answer::Change(Change::Rollout(RolloutStep::Restart(next)));
    if !matches!(state, RestartState::Halted(_))
        && let Some(failure) = first_failure(facts, &conditions)
    {
        return enter(Some(RestartState::Halted(failure)));
    }

    // One entry for each replica that is not lost: its health, if it has restarted and is healthy.
    let mut restarted: Vec<Option<&ReplicaHealth>> = Vec::new();
    for node in facts.staying().filter(|node| !facts.is_lost(*node)) {
        restarted.push(health_after_restart(facts, &conditions, node));
    }
    let passes_checks = restarted.iter().flatten().any(|health| health.failed_check.is_none());
    let all_are_healthy = restarted.iter().all(Option::is_some);
    let all_have_proved = all_are_healthy && restarted.iter().flatten().all(|health| health.has_proved);
    match state {
        RestartState::Proving if passes_checks && is_trial_over(facts) => enter(Some(RestartState::Replacing)),
        RestartState::Proving => Answer::NotYet(Reason::RestartOnTrial),
        RestartState::Replacing if all_are_healthy => enter(None),
        RestartState::Replacing => Answer::NotYet(Reason::RestartSpreading),
        // A halted restart ends automatically only when every replica has restarted and the failure has cleared.
        RestartState::Halted(_) if all_have_proved => enter(None),
        RestartState::Halted(_) => Answer::NotYet(Reason::RestartHalted),
    }
}

/// The first failure of a restarted replica.
fn first_failure(facts: Facts<'_>, conditions: &Conditions<'_>) -> Option<Failure> {
    let mut failures = conditions.failures();
    failures.retain(|(_, failure)| failure.version >= facts.record.restarted());
    let (node, failure) = match failures.into_iter().min_by_key(|(_, failure)| failure.at) {
        Some((node, failure)) => (node, failure.clone()),
        None => failure_from_responses(facts)?,
    };
    let ReplicaFailure { at, reason, .. } = failure.bounded();
    Some(Failure { kind: FailureKind::Replica, node: Some(node), at, reason })
}

fn health_after_restart<'a>(facts: Facts<'_>, conditions: &Conditions<'a>, node: NodeId) -> Option<&'a ReplicaHealth> {
    if facts.record.is_outdated(node) || !conditions.is_healthy(node) {
        return None;
    }
    conditions.running(node)
}

/// Whether the first replica has been healthy for long enough.
fn is_trial_over(facts: Facts<'_>) -> bool {
    let seconds = facts.record.spec.prove_after_seconds.unwrap_or(RESTART_PROVE_AFTER_SECONDS);
    let trial = facts.planner.trials.get(facts.name);
    trial.is_some_and(|&(_, healthy_since)| facts.time_since(healthy_since) >= Duration::from_secs(seconds.into()))
}
