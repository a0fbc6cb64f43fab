//! Compares the nodes' reports with the replicas that are recorded in each workload's timeline.
//!
//! A node is trusted only about a replica that the log or a majority of the voters has assigned to it. The times come
//! from the reports, so they do not depend on when the leader notices a change.

use std::collections::BTreeMap;

use postroad_core::{behavior::Turn, time::WallTime};

use super::{conditions::Conditions, facts::Facts, knowledge::Planner};
use crate::{
    id::{Name, NodeId},
    workload::{
        lease::Wanted,
        limits::{OBSERVATIONS_PROPOSED_MAX, REPORT_LASTS, REPORT_PAUSE},
        report::ReplicaCondition,
        timeline::{KnownReplica, Observation, ReplicaState, TimelineSummary, bounded_reason},
        view::{RunningReport, WorkloadReport},
    },
};

/// Returns the observations that the timelines are missing. Those that do not fit into one proposal are found again in
/// the next round.
pub(super) fn observe_all(planner: &Planner, turn: Turn) -> BTreeMap<Name, Vec<Observation>> {
    let mut all = BTreeMap::new();
    let Some(timelines) = &planner.agreed.timelines else { return all };
    let empty = TimelineSummary::default();
    let mut capacity = OBSERVATIONS_PROPOSED_MAX;
    for (name, record) in planner.agreed.workloads.iter().filter(|(_, record)| record.is_wanted()) {
        let facts = Facts { planner, now: turn.now, name, record };
        let mut observations = observe(facts, turn.wall, timelines.get(name).unwrap_or(&empty));
        observations.truncate(capacity);
        capacity -= observations.len();
        if !observations.is_empty() {
            all.insert(name.clone(), observations);
        }
    }
    all
}

/// Lost replicas come first, so that the timeline can match each new replica with the one that it replaces.
fn observe(facts: Facts<'_>, wall: WallTime, timeline: &TimelineSummary) -> Vec<Observation> {
    let arrivals = arrivals(facts, timeline);
    let has_new_replica = arrivals.iter().any(|arrival| matches!(arrival, Observation::Running { .. }));
    let mut observations = Vec::new();
    for (&node, known) in &timeline.replicas {
        if is_silent(facts, node) {
            let is_lost = has_new_replica || facts.silence(node) >= REPORT_LASTS || facts.is_lost(node);
            if known.is_running() && is_lost {
                let since = wall.before(facts.silence(node));
                let has_reported = facts.planner.reports.contains_key(&node);
                observations.push(Observation::Unreachable { node, epoch: known.epoch, since, has_reported });
            }
        } else if known.is_running() && is_outcome_unknown(facts, node, known) {
            return Vec::new();
        } else if let Some(report) = facts.planner.last_report(node) {
            observations.extend(departure(facts.name, node, known, report));
        }
    }
    if let Some(to) = timeline.pending_move.filter(|to| is_move_abandoned(facts, *to)) {
        observations.push(Observation::MoveAbandoned { to });
    }
    observations.extend(arrivals);
    observations
}

/// Whether a node has missed a report.
fn is_silent(facts: Facts<'_>, node: NodeId) -> bool {
    facts.silence(node) >= REPORT_PAUSE || facts.is_lost(node)
}

fn running<'a>(report: &'a WorkloadReport, name: &Name) -> Option<&'a RunningReport> {
    report.replicas.get(name)?.running.as_ref()
}

/// Whether it is too early to tell what happened to a node's replica. A failover is often faster than the interval
/// between two reports, so the leader has to wait for the node's next report, or for that report to be missed.
fn is_outcome_unknown(facts: Facts<'_>, node: NodeId, known: &KnownReplica) -> bool {
    let Some(report) = facts.planner.last_report(node) else { return true };
    let runner = facts.planner.runners.get(facts.name);
    let was_just_replaced =
        runner.is_some_and(|(runner, since)| *runner != node && facts.time_since(*since) < REPORT_LASTS);
    was_just_replaced && running(report, facts.name).is_some_and(|running| running.epoch == known.epoch)
}

/// The replicas that have started or become healthy.
fn arrivals(facts: Facts<'_>, timeline: &TimelineSummary) -> Vec<Observation> {
    let mut observations = Vec::new();
    for node in Conditions::new(facts).nodes().filter(|node| !is_silent(facts, *node)) {
        let Some(report) = facts.planner.last_report(node) else { continue };
        let Some(&RunningReport { epoch, since, .. }) = running(report, facts.name) else { continue };
        let Some(condition) = report.conditions.get(facts.name) else { continue };
        let Some(health) = &condition.running else { continue };
        let version = health.version;
        let known = timeline.replicas.get(&node);
        let known = known.filter(|known| known.is_running() && known.epoch == epoch && known.version == version);
        if known.is_none() {
            observations.push(Observation::Running { node, epoch, version, since });
        }
        if let Some(since) = health.healthy_since
            && known.is_none_or(|known| known.state == ReplicaState::Starting || has_recovered(known, condition, since))
        {
            observations.push(Observation::Healthy { node, epoch, since });
        }
    }
    observations
}

/// Whether a replica survived a failure that its node still reports, as a project does when a service is restarted.
fn has_recovered(known: &KnownReplica, condition: &ReplicaCondition, healthy_since: WallTime) -> bool {
    condition.failure.as_ref().is_some_and(|failure| known.since < failure.at && failure.at <= healthy_since)
}

/// How a known replica ended, if its node reports that it is gone. A node may report the failure after the stop.
fn departure(name: &Name, node: NodeId, known: &KnownReplica, report: &WorkloadReport) -> Option<Observation> {
    let epoch = known.epoch;
    let is_recorded = matches!(known.state, ReplicaState::Failed | ReplicaState::Unreachable);
    if is_recorded || running(report, name).is_some_and(|running| running.epoch == epoch) {
        return None;
    }
    let failure = report.conditions.get(name).and_then(|condition| condition.failure.as_ref());
    let program_failure = failure.map(|failure| (failure.version, failure.at, &failure.reason));
    // This also covers a replica that its keeper stopped because the lease was lost.
    let replica_failure = report.replicas.get(name).and_then(|replica| replica.fault());
    let replica_failure = replica_failure.map(|(at, reason)| (known.version, *at, reason));
    match program_failure.into_iter().chain(replica_failure).find(|(_, at, _)| *at > known.since) {
        Some((version, at, reason)) => {
            Some(Observation::Failed { node, epoch, version, at, reason: bounded_reason(reason) })
        }
        None => known.is_running().then_some(Observation::Stopped { node, epoch }),
    }
}

/// Whether the pending move to this node has been abandoned. This ignores moves of workloads with data, because the log
/// already records their outcome.
fn is_move_abandoned(facts: Facts<'_>, to: NodeId) -> bool {
    let record = facts.record;
    let is_planned = record.moves_to == Some(to)
        || record.lease.wanted == Wanted::OnlyOn(to)
        || facts.staying().any(|node| node == to);
    record.ownership.is_none() && !is_planned && facts.had_time_for_reports() && !facts.runs_on(to)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        id::Version,
        workload::{lease::Epoch, report::ReplicaFailure},
    };

    #[test]
    fn failure_that_the_replica_survived_does_not_explain_its_end() {
        let name: Name = "wiki".parse().unwrap();
        let failure = ReplicaFailure { at: WallTime(10), ..ReplicaFailure::default() };
        let condition = ReplicaCondition { running: None, failure: Some(failure) };
        let epoch = Epoch(1);
        let state = ReplicaState::Healthy;
        let mut known = KnownReplica { epoch, version: Version(1), since: WallTime(1), state, is_outgoing: false };
        assert!(!has_recovered(&known, &condition, WallTime(5)));
        assert!(has_recovered(&known, &condition, WallTime(14)));

        let report =
            WorkloadReport { conditions: [(name.clone(), condition.clone())].into(), ..WorkloadReport::default() };
        assert!(matches!(departure(&name, NodeId(1), &known, &report), Some(Observation::Failed { .. })));
        known.since = WallTime(14);
        assert!(!has_recovered(&known, &condition, WallTime(14)), "a recovery is observed only once");
        assert!(matches!(departure(&name, NodeId(1), &known, &report), Some(Observation::Stopped { .. })));
    }
}
