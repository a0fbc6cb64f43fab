//! The health of a workload's replicas, as seen by the planner.
//!
//! A node's report is trusted only for a replica that the log, or a majority of the voters, assigns to that node.

use std::collections::BTreeMap;

use super::facts::Facts;
use crate::{
    id::{NodeId, Version},
    workload::{
        health::report::{ReplicaCondition, ReplicaFailure, ReplicaHealth},
        record::WorkloadRecord,
        routing::answers::TrialView,
    },
};

/// The reachable nodes that should run a replica, with their reports on it.
pub(super) struct Conditions<'a> {
    record: &'a WorkloadRecord,
    by_node: BTreeMap<NodeId, &'a ReplicaCondition>,
}

impl<'a> Conditions<'a> {
    pub(super) fn new(facts: Facts<'a>) -> Self {
        let elected = facts.record.lease.candidates.iter().copied().filter(|node| has_majority(facts, *node));
        let mut by_node = BTreeMap::new();
        for node in facts.staying().chain(elected) {
            let report = facts.planner.current_report(facts.now, node);
            if let Some(condition) = report.and_then(|report| report.conditions.get(facts.name)) {
                by_node.insert(node, condition);
            }
        }
        Self { record: facts.record, by_node }
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.by_node.keys().copied()
    }

    /// The latest failure on each node that has had a failure.
    pub(super) fn failures(&self) -> Vec<(NodeId, &'a ReplicaFailure)> {
        let mut failures = Vec::new();
        for (&node, &condition) in &self.by_node {
            if let Some(failure) = &condition.failure {
                failures.push((node, failure));
            }
        }
        failures
    }

    /// The health of a node's replica, unless that replica is older than the node's placement.
    pub(super) fn running(&self, node: NodeId) -> Option<&'a ReplicaHealth> {
        let health = self.by_node.get(&node).copied()?.running.as_ref()?;
        (health.version >= oldest_version(self.record, node)).then_some(health)
    }

    /// Whether a node runs a healthy replica of the current revision.
    pub(super) fn is_healthy(&self, node: NodeId) -> bool {
        self.record.has_current(node) && self.running(node).is_some_and(|health| health.healthy_since.is_some())
    }
}

fn has_majority(facts: Facts<'_>, node: NodeId) -> bool {
    let voters = &facts.record.lease.voters;
    let votes = voters.iter().filter_map(|voter| facts.vote(*voter));
    votes.filter(|vote| vote.holder == Some(node)).count() > voters.len() / 2
}

/// The lowest version that a replica on this node must have in order to be running the revision assigned to the node.
pub(super) fn oldest_version(record: &WorkloadRecord, node: NodeId) -> Version {
    record.placements.get(&node).map_or(record.replica_version, |placement| placement.replica_version)
}

/// The node of a healthy replica that is on trial in an update or a restart.
pub(super) fn healthy_node_on_trial(facts: Facts<'_>, trial: &TrialView) -> Option<NodeId> {
    let conditions = Conditions::new(facts);
    trial.nodes.iter().copied().find(|node| conditions.is_healthy(*node))
}

/// Returns a failure if the replica on trial has a clearly higher error rate than the proven replicas. Only the nodes
/// that forward the workload's requests are trusted to report this.
pub(super) fn failure_from_responses(facts: Facts<'_>) -> Option<(NodeId, ReplicaFailure)> {
    let Facts { planner, name, record, .. } = facts;
    let (entry, healthy_since) = *planner.trials.get(name)?;
    for (ingress, _) in record.spec.http_consumers() {
        if let Some(heard) = planner.reports.get(&ingress)
            && heard.last >= healthy_since
            && let Some(report) = heard.report.trials.get(name)
            && report.entry == entry
            && let Some(reason) = report.verdict(heard.last.duration_since(healthy_since))
        {
            let node = healthy_node_on_trial(facts, &record.trial()?)?;
            let version = record.replica_version;
            return Some((node, ReplicaFailure { version, at: report.at, reason, output: Vec::new(), count: 1 }));
        }
    }
    None
}
