//! The next step of a restart without a lease. Its first replica is on trial, and the first failure halts it.

use core::time::Duration;

use postroad_core::time::MonotonicTime;

use super::{
    Planner,
    rollout_steps::{is_healthy, running, staying},
};
use crate::{
    id::{Name, NodeId},
    workload::{
        change::RolloutStep,
        health::report::{ReplicaFailure, ReplicaHealth},
        limits::RESTART_PROVE_AFTER_SECONDS,
        record::WorkloadRecord,
        rollout::{Failure, FailureKind, RestartState},
    },
};

impl Planner {
    pub(super) fn restart_step(&self, now: MonotonicTime, name: &Name, record: &WorkloadRecord) -> Option<RolloutStep> {
        let state = record.restart_state()?;
        let conditions = self.conditions(now, name, record);
        if !matches!(state, RestartState::Halted(_)) {
            let failures = conditions.iter().filter_map(|(node, it)| Some((*node, it.failure.clone()?)));
            let own = failures.filter(|(_, failure)| failure.version >= record.restarted());
            let first = own.min_by_key(|(_, failure)| failure.at);
            if let Some((node, failure)) = first.or_else(|| self.failed_by_answers(now, name, record)) {
                let ReplicaFailure { at, reason, .. } = failure.bounded();
                let failure = Failure { kind: FailureKind::Replica, node: Some(node), at, reason };
                return Some(RolloutStep::Restart(Some(RestartState::Halted(failure))));
            }
        }
        let is_well = |node: NodeId, is: fn(&ReplicaHealth) -> bool| {
            !record.is_outdated(node)
                && is_healthy(record, &conditions, node)
                && running(record, &conditions, node).is_some_and(is)
        };
        let mut present = staying(record).filter(|node| !self.is_lost(now, record, *node));
        match state {
            RestartState::Proving => {
                let seconds = record.spec.prove_after_seconds.unwrap_or(RESTART_PROVE_AFTER_SECONDS);
                let is_proven = self.tried_for(now, name)? >= Duration::from_secs(seconds.into())
                    && present.any(|node| is_well(node, |health| health.failed_check.is_none()));
                is_proven.then_some(Some(RestartState::Replacing))
            }
            RestartState::Replacing => present.all(|node| is_well(node, |_| true)).then_some(None),
            // It ends by itself only when no replica is left to spare, and the failure has passed.
            RestartState::Halted(_) => present.all(|node| is_well(node, |health| health.has_proved)).then_some(None),
        }
        .map(RolloutStep::Restart)
    }
}

/// How many more replicas the restart may take now.
pub(super) fn restart_room(record: &WorkloadRecord) -> usize {
    match record.restart_state() {
        None | Some(RestartState::Replacing) => usize::MAX,
        Some(RestartState::Proving) => usize::from(staying(record).all(|node| record.is_outdated(node))),
        Some(RestartState::Halted(_)) => 0,
    }
}

/// Whether the restart has halted because the replica on this node failed.
pub(super) fn has_halted_restart(record: &WorkloadRecord, node: NodeId) -> bool {
    matches!(record.restart_state(), Some(RestartState::Halted(failure)) if failure.node == Some(node))
}

/// Whether a restarted replica must not take the place of one that still waits for its restart.
pub(super) fn is_unproven_restart(record: &WorkloadRecord, node: NodeId) -> bool {
    (record.restart_state() == Some(&RestartState::Proving) || has_halted_restart(record, node))
        && !record.is_outdated(node)
        && staying(record).any(|other| record.awaits_restart(other))
}
