//! One planning round: makes a decision for each workload, and applies the limits that span all workloads.

use std::collections::{BTreeMap, BTreeSet};

use postroad_core::time::MonotonicTime;

use super::{
    answer::Decision, facts::Facts, knowledge::Planner, ledger::Ledger, precedence, reason::Reason, room, spares,
    voter_changes,
};
use crate::{
    id::Name,
    workload::{
        before_rollout::CommandOutcome,
        change::{Change, RolloutStep, Step},
        limits::{CHANGING_FOR, CHANGING_MAX, FAILURES_PROPOSED_MAX, VOTER_RETRY_AFTER},
        record::WorkloadRecord,
        rollout::RolloutState,
    },
};

/// Returns a decision for each workload that has pending work.
pub(super) fn decide_all(planner: &mut Planner, now: MonotonicTime) -> BTreeMap<Name, Decision> {
    planner.ledger = room::new_ledger(planner, now);
    planner.spare_voters = spares::best_voters(planner, now);
    let mut decisions = BTreeMap::new();
    for (name, record) in &planner.agreed.workloads {
        let facts = Facts { planner: &*planner, now, name, record };
        let decision = precedence::decide(facts);
        if let Some(change) = decision.change() {
            // Book the change now, because workloads in the same round would otherwise all rely on the same free
            // capacity.
            let booking = room::booking(facts, Some(change));
            planner.ledger.book(name, booking);
        }
        if decision.has_findings() {
            decisions.insert(name.clone(), decision);
        }
    }
    planner.ledger = Ledger::default();
    planner.spare_voters = BTreeSet::new();
    limit_starts(planner, now, &mut decisions);
    limit_failures(&mut decisions);
    decisions
}

pub(super) fn steps_to_propose(planner: &Planner, decisions: &BTreeMap<Name, Decision>) -> BTreeMap<Name, Step> {
    let mut steps = BTreeMap::new();
    for (name, decision) in decisions {
        if let Some(change) = decision.change()
            && let Some(record) = planner.agreed.workloads.get(name)
        {
            steps.insert(name.clone(), Step { revision: record.lease.revision, change: change.clone() });
        }
    }
    steps
}

/// Remembers the steps that must not be repeated or undone soon.
pub(super) fn remember_steps(planner: &mut Planner, now: MonotonicTime, steps: &BTreeMap<Name, Step>) {
    planner.unreached_voters.retain(|_, relays| {
        relays.retain(|_, since| now.duration_since(*since) < VOTER_RETRY_AFTER);
        !relays.is_empty()
    });
    for (name, step) in steps {
        match step.change {
            Change::Returned(_) => {
                planner.returned.insert(name.clone(), now);
            }
            Change::VoterRemoved(voter) => {
                let relay = voter.relay();
                let facts = Facts::find(planner, now, name);
                if facts.is_some_and(|facts| voter_changes::is_unreached_by_holder(facts, relay)) {
                    planner.unreached_voters.entry(name.clone()).or_default().insert(relay, now);
                }
            }
            _ => {}
        }
    }
}

/// Postpones changes that would start the replicas of too many workloads at the same time (AV-62).
fn limit_starts(planner: &mut Planner, now: MonotonicTime, decisions: &mut BTreeMap<Name, Decision>) {
    let starting = planner.agreed.workloads.keys().filter(|name| is_starting(planner, now, name)).count();
    let mut free_slots = CHANGING_MAX.saturating_sub(starting);
    for (name, decision) in decisions {
        let Some(record) = planner.agreed.workloads.get(name) else { continue };
        let Some(change) = decision.change() else { continue };
        if !is_throttled(record, change) {
            continue;
        }
        if !is_starting(planner, now, name) {
            if free_slots == 0 {
                decision.postpone(Reason::TooManyStarting);
                // A rollout that waits for its turn has not stalled (AV-33).
                if let Some(rollout) = planner.rollouts.get_mut(name) {
                    rollout.since = now;
                }
                continue;
            }
            free_slots -= 1;
        }
        planner.replicas.entry(name.clone()).or_default().changed = Some(now);
    }
}

/// Whether a change starts replicas and is subject to the limit on concurrent starts. Restarts and rollbacks are
/// exempt.
fn is_throttled(record: &WorkloadRecord, change: &Change) -> bool {
    if record.history.rollout().is_some_and(|rollout| rollout.state == RolloutState::RollingBack) {
        return false;
    }
    let was_restarted = record.restarted() > record.changed;
    match change {
        Change::Placed(_) => true,
        Change::Renewed(_) => !was_restarted,
        _ => false,
    }
}

/// Whether replicas of a workload are starting because this leader has placed them.
fn is_starting(planner: &Planner, now: MonotonicTime, name: &Name) -> bool {
    let Some(seen) = planner.replicas.get(name) else { return false };
    let is_recent = seen.changed.is_some_and(|at| now.duration_since(at) < CHANGING_FOR);
    is_recent && seen.idle.keys().any(|node| planner.is_heard(now, *node))
}

/// Postpones the failures that do not fit into this proposal until the next proposal.
fn limit_failures(decisions: &mut BTreeMap<Name, Decision>) {
    let failures = decisions.values_mut().filter(|decision| decision.change().is_some_and(is_failure));
    for decision in failures.skip(FAILURES_PROPOSED_MAX) {
        decision.postpone(Reason::ProposalFull);
    }
}

fn is_failure(change: &Change) -> bool {
    matches!(
        change,
        Change::Rollout(
            RolloutStep::ReplicaFailed { .. } | RolloutStep::CommandEnded { outcome: CommandOutcome::Failed(_), .. }
        )
    )
}
