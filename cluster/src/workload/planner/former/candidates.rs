//! Which nodes may run the only replica of a workload. One that is taken from them stops its replica, and gives its
//! promises back once that is proved, so that the next one starts at once.

use postroad_core::time::MonotonicTime;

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
    /// each time. The only candidate of a workload with data is the owner.
    pub(super) fn may_change_candidates(&self, now: MonotonicTime, name: &Name, record: &WorkloadRecord) -> bool {
        if record.ownership.is_some() {
            return false;
        }
        let present = &record.lease.candidates;
        let is_asked_for = !record.spec.on.is_empty()
            || record.moves_to.is_some()
            || present.iter().any(|node| self.is_drained(*node));
        is_asked_for || present.len() < 2 || self.has_rested(now, name)
    }

    /// Whether the workload's last change is old enough for one that nobody has asked for.
    pub(super) fn has_rested(&self, now: MonotonicTime, name: &Name) -> bool {
        self.progress.get(name).is_some_and(|known| now.duration_since(known.since) >= CANDIDATES_INTERVAL)
    }

    /// The nodes that may run the workload, if they have to change.
    pub(super) fn candidates(&self, now: MonotonicTime, name: &Name, record: &WorkloadRecord) -> Option<Change> {
        let present = &record.lease.candidates;
        let is_host = |node: &NodeId| self.is_host_for(record, *node);
        let order = record.spec.order();
        let mut wanted = if order.is_empty() { self.ranked_by_room(now, name, record) } else { order.to_vec() };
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

    /// The candidates of a workload whose nodes have no order. They ask for the lease in turn, also without a leader, so
    /// the room for a takeover is chosen here. The present ranks stay while the first spare has room, or no node has.
    fn ranked_by_room(&self, now: MonotonicTime, name: &Name, record: &WorkloadRecord) -> Vec<NodeId> {
        let (present, runner) = (&record.lease.candidates, self.runner(now, name, record));
        let mut others = record.spec.on.clone();
        if others.is_empty() {
            let may = self.agreed.nodes.iter().filter(|(node, facts)| facts.may_run && !self.is_gone(now, **node));
            let is_host = |node: &NodeId| self.is_host_for(record, *node).unwrap_or_else(|| present.contains(node));
            others.extend(may.map(|(node, _)| *node).filter(is_host));
        }
        others.retain(|node| !self.is_drained(*node));
        let mut wanted: Vec<NodeId> = present.iter().copied().filter(|node| others.contains(node)).collect();
        let is_spare =
            |node| Some(node) != runner && self.is_heard(now, node) && self.is_host_for(record, node) == Some(true);
        let has_room = |node| !self.ledger.lacks_room(name, node, runner);
        let take_best = |nodes: &mut Vec<NodeId>| {
            self.ledger.take_best(name, nodes, runner, |node| !is_spare(node), |node| self.preferred_by(node))
        };
        if runner.is_some()
            && self.has_rested(now, name)
            && let Some(first) = wanted.iter().position(|node| is_spare(*node))
            && !has_room(wanted[first])
            && others.iter().any(|node| is_spare(*node) && has_room(*node))
            && let Some(best) = take_best(&mut others)
        {
            wanted.retain(|node| *node != best && Some(*node) != runner);
            wanted.splice(..0, runner.filter(|runner| others.contains(runner)).into_iter().chain([best]));
        }
        others.retain(|node| !wanted.contains(node));
        wanted.truncate(CANDIDATES_MAX);
        wanted.extend(core::iter::from_fn(|| take_best(&mut others)).take(CANDIDATES_MAX - wanted.len()));
        wanted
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
