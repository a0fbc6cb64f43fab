//! The replica that is on trial in an update or a restart: since when it serves, and whether its answers fail it.

use core::time::Duration;

use postroad_core::time::MonotonicTime;

use super::{Planner, rollout_steps::is_healthy};
use crate::{
    id::{Name, NodeId},
    workload::{health::report::ReplicaFailure, record::WorkloadRecord, routing::answers::TrialView},
};

impl Planner {
    /// Notes which replicas on trial are healthy: of all workloads, or of those that a node has just reported on. The
    /// first answers of a replica would be lost while a report waited for the next plan.
    pub(super) fn follow_trials(&mut self, now: MonotonicTime, reporter: Option<NodeId>) {
        let mut trials = core::mem::take(&mut self.trials);
        let reported = reporter.and_then(|node| self.reports.get(&node)).map(|heard| &heard.report.conditions);
        let names: Vec<&Name> = if let Some(conditions) = reported {
            conditions.keys().collect()
        } else {
            trials.retain(|name, _| self.agreed.workloads.contains_key(name));
            self.agreed.workloads.keys().collect()
        };
        for (name, record) in names.into_iter().filter_map(|name| self.agreed.workloads.get_key_value(name)) {
            match record.trial().filter(|trial| self.tried_node(now, name, record, trial).is_some()) {
                Some(trial) if trials.get(name).is_some_and(|(entry, _)| *entry == trial.entry) => {}
                Some(trial) => _ = trials.insert(name.clone(), (trial.entry, now)),
                None => _ = trials.remove(name),
            }
        }
        self.trials = trials;
    }

    /// The node of a healthy replica on trial.
    fn tried_node(
        &self,
        now: MonotonicTime,
        name: &Name,
        record: &WorkloadRecord,
        trial: &TrialView,
    ) -> Option<NodeId> {
        let conditions = self.conditions(now, name, record);
        trial.nodes.iter().copied().find(|node| is_healthy(record, &conditions, *node))
    }

    /// For how long the replica on trial has been healthy.
    pub(super) fn tried_for(&self, now: MonotonicTime, name: &Name) -> Option<Duration> {
        self.trials.get(name).map(|(_, since)| now.duration_since(*since))
    }

    /// The failure of a replica on trial that answers clearly worse than the proven ones. Only the nodes that pass the
    /// workload's requests on are believed.
    pub(super) fn failed_by_answers(
        &self,
        now: MonotonicTime,
        name: &Name,
        record: &WorkloadRecord,
    ) -> Option<(NodeId, ReplicaFailure)> {
        let (entry, since) = *self.trials.get(name)?;
        let (at, reason) = record.spec.http_consumers().find_map(|(ingress, _)| {
            let heard = self.reports.get(&ingress).filter(|heard| heard.last >= since)?;
            let report = heard.report.trials.get(name).filter(|report| report.entry == entry)?;
            Some((report.at, report.verdict(heard.last.duration_since(since))?))
        })?;
        let node = self.tried_node(now, name, record, &record.trial()?)?;
        Some((node, ReplicaFailure { version: record.replica_version, at, reason, output: Vec::new(), count: 1 }))
    }
}
