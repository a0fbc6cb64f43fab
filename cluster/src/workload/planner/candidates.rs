//! Which nodes may run the only replica of a workload. One that is taken from them stops its replica, and gives its
//! promises back once that is proved, so that the next one starts at once.

use postroad_core::{collect::StableSort, time::MonotonicTime};

use super::Planner;
use crate::{
    id::{Name, NodeId},
    workload::{
        change::Change,
        limits::{CANDIDATES_INTERVAL, CANDIDATES_MAX},
        record::WorkloadRecord,
    },
};

impl Planner {
    /// Whether the replicas of a node are to go to others.
    #[must_use]
    pub fn is_drained(&self, node: NodeId) -> bool {
        self.agreed.nodes.get(&node).is_some_and(|facts| facts.is_drained)
    }

    /// Changes are rate-limited, so that a node that keeps turning workloads on and off does not change every policy
    /// each time.
    pub(super) fn may_change_candidates(&self, now: MonotonicTime, name: &Name, record: &WorkloadRecord) -> bool {
        let since = self.progress.get(name).map_or(now, |known| known.since);
        let present = &record.lease.candidates;
        let is_asked_for = !record.spec.on.is_empty()
            || record.moves_to.is_some()
            || present.iter().any(|node| self.is_drained(*node));
        is_asked_for || present.len() < 2 || now.duration_since(since) >= CANDIDATES_INTERVAL
    }

    /// The nodes that may run the workload, if they have to change.
    pub(super) fn candidates(&self, now: MonotonicTime, name: &Name, record: &WorkloadRecord) -> Option<Change> {
        let present = &record.lease.candidates;
        let is_host = |node: &NodeId| self.is_host_for(record, *node);
        let mut wanted = record.spec.on.clone();
        if wanted.is_empty() {
            let may = |node: &NodeId| {
                self.agreed.nodes.get(node).is_some_and(|facts| facts.may_run) && !self.is_gone(now, *node)
            };
            wanted.extend(present.iter().filter(|node| may(node) && is_host(node) != Some(false)));
            let mut others: Vec<NodeId> = self.agreed.nodes.keys().copied().filter(may).collect();
            others.retain(|node| is_host(node) == Some(true) && !wanted.contains(node));
            // Prefer nodes that are the first candidate of fewer workloads, so that not all run on one node.
            others.stable_sort_by_key(|node| (self.preferred_by(*node), *node));
            wanted.extend(others);
            wanted.truncate(CANDIDATES_MAX);
        }
        wanted.retain(|node| !self.is_drained(*node));
        // A drained node keeps its replica until another one could run it.
        let has_successor = wanted.iter().any(|node| self.is_heard(now, *node) && is_host(node) == Some(true));
        if !has_successor && present.iter().any(|node| self.is_drained(*node)) {
            return None;
        }
        if record.needs_preparation() {
            self.add_for_handover(now, name, record, &mut wanted);
        }
        (!wanted.is_empty() && wanted != *present).then_some(Change::Candidates(wanted))
    }

    /// Adds the node to which containers are to move, and keeps the node that runs them until another has the images.
    fn add_for_handover(&self, now: MonotonicTime, name: &Name, record: &WorkloadRecord, wanted: &mut Vec<NodeId>) {
        let (images, present) = (self.images(now, name, record, record.history.active()), &record.lease.candidates);
        let runner = self.runner(now, name, record).filter(|runner| present.contains(runner));
        let has_successor = wanted.iter().any(|node| present.contains(node) && images.are_on(*node));
        for node in record.moves_to.into_iter().chain(runner.filter(|_| !has_successor)) {
            if wanted.contains(&node) {
                continue;
            }
            let spare = wanted.iter().rposition(|other| ![runner, record.moves_to].contains(&Some(*other)));
            if let Some(spare) = spare.filter(|_| wanted.len() >= CANDIDATES_MAX) {
                wanted.remove(spare);
            }
            wanted.push(node);
        }
    }

    pub(super) fn preferred_by(&self, node: NodeId) -> usize {
        self.agreed.workloads.values().filter(|record| record.lease.candidates.first() == Some(&node)).count()
    }
}
