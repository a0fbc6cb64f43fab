//! Which nodes stand by to replace a lost replica without a leader, and what becomes of those that have done so.
//!
//! A spare may have stepped in without the leader's knowledge. So it is forgotten only with a proof: its own word, or
//! that of a majority of its voters. Any other becomes a placement, and is kept or stopped like every replica.

use std::collections::BTreeSet;

use postroad_core::{collect::Collect, time::MonotonicTime};

use super::{Planner, rollout_steps::staying};
use crate::{
    id::{Name, NodeId},
    workload::{
        change::Change,
        limits::{REPORT_LASTS, STANDBYS, VOTERS_MIN},
        record::WorkloadRecord,
        spare::{SpareRecord, SpareStep, voter::SpareVotes},
        voters,
    },
};

impl Planner {
    /// The next change of a workload. `voters` are the best relays to vote on spares.
    pub(super) fn next_with_spares(
        &self,
        now: MonotonicTime,
        name: &Name,
        record: &WorkloadRecord,
        voters: &BTreeSet<NodeId>,
    ) -> Option<Change> {
        if let Some(step) = self.settle_spares(now, name, record) {
            return Some(Change::Spares(step));
        }
        if record.may_have_spares() {
            let name_spares = || self.name_spares(now, name, record, voters).map(Change::Spares);
            return self.next_with_rollout(now, name, record).or_else(name_spares);
        }
        if let Some(node) = record.unconfirmed() {
            return self.next_unconfirmed(now, name, record, node);
        }
        // The proofs for a stop and for a lease look only at placements.
        if record.spares.nodes.is_empty() { self.next_with_rollout(now, name, record) } else { None }
    }

    /// The best relays to vote on spares; none if there are too few.
    pub(super) fn spare_voters(&self, now: MonotonicTime) -> BTreeSet<NodeId> {
        let relays = self.relays_in_service(|relay| !self.is_gone(now, relay));
        if !self.agreed.allows_strict_placement || relays.len() < VOTERS_MIN {
            return BTreeSet::new();
        }
        voters::choose(&relays).iter().map(|relay| relay.id).collect_set()
    }

    /// Whether the present voters are as good as the `best`. Where too few relays are fit, they stay while they exist.
    fn keeps_voters(&self, now: MonotonicTime, present: &BTreeSet<NodeId>, best: &BTreeSet<NodeId>) -> bool {
        if best.is_empty() {
            return present.iter().all(|voter| self.agreed.nodes.contains_key(voter));
        }
        let fit = self.relays_in_service(|relay| present.contains(&relay) && !self.is_gone(now, relay));
        let best = self.relays_in_service(|relay| best.contains(&relay));
        fit.len() == present.len() && voters::are_as_good(&fit, &best)
    }

    fn most_voters(&self, name: &Name, record: &WorkloadRecord, say: impl Fn(&SpareVotes) -> bool) -> bool {
        let voters = &record.spares.voters;
        let reports = voters.iter().filter_map(|voter| self.reports.get(voter)?.report.spare_votes.get(name));
        reports.filter(|votes| say(votes)).count() > voters.len() / 2
    }

    /// Whether a majority of the voters knows the present policy, and has never voted for this spare.
    fn is_unvoted(&self, name: &Name, record: &WorkloadRecord, node: NodeId) -> bool {
        self.most_voters(name, record, |votes| votes.revision >= record.lease.revision && !votes.voted.contains(&node))
    }

    /// Forgets the spares that have left, and places one that runs a replica or may do so.
    fn settle_spares(&self, now: MonotonicTime, name: &Name, record: &WorkloadRecord) -> Option<SpareStep> {
        let spares = &record.spares.nodes;
        let left = spares.iter().filter(|spare| !record.may_step_in(spare)).map(|spare| spare.node);
        let empty: Vec<NodeId> = left
            .filter(|node| self.is_empty(now, name, record, *node) || self.is_unvoted(name, record, *node))
            .collect();
        if !empty.is_empty() {
            return Some(SpareStep::Forgotten(empty));
        }
        let may_run = |spare: &&SpareRecord| {
            let node = spare.node;
            if !record.may_step_in(spare) {
                // Voters that return can still prove that a silent spare runs nothing. Of a placement nobody could.
                let awaits_voters = self.agreed.nodes.contains_key(&node)
                    && !self.is_heard(now, node)
                    && !self.most_voters(name, record, |it| it.revision >= record.lease.revision);
                let is_late = !awaits_voters
                    && self.progress.get(name).is_some_and(|it| now.duration_since(it.since) >= REPORT_LASTS);
                return is_late || self.placement(name, node).is_some_and(|it| it.revision >= record.lease.revision);
            }
            if self.is_heard(now, node) {
                return self.reports[&node].report.stand_ins.contains(name);
            }
            self.silence(now, node) >= REPORT_LASTS && self.most_voters(name, record, |it| it.voted.contains(&node))
        };
        spares.iter().find(may_run).map(|spare| SpareStep::Placed(spare.node))
    }

    /// The spares, if they or their revision have to change. Other voters come once all spares have left.
    fn name_spares(
        &self,
        now: MonotonicTime,
        name: &Name,
        record: &WorkloadRecord,
        best: &BTreeSet<NodeId>,
    ) -> Option<SpareStep> {
        let (spares, keeps_voters) = (&record.spares, self.keeps_voters(now, &record.spares.voters, best));
        let present: Vec<NodeId> = spares.nodes.iter().filter(|it| record.may_step_in(it)).map(|it| it.node).collect();
        let silent = || present.iter().copied().filter(|node| !self.is_heard(now, *node));
        // A new leader may not have heard a stand-in yet.
        if staying(record).next().is_none() || silent().any(|node| self.silence(now, node) < REPORT_LASTS) {
            return None;
        }
        let voters = if keeps_voters || !spares.nodes.is_empty() { &spares.voters } else { best };
        // One that may be serving connections keeps its links until more is known.
        let is_doubtful = |node: &NodeId| {
            self.agreed.nodes.contains_key(node) && !self.is_gone(now, *node) && !self.is_unvoted(name, record, *node)
        };
        let doubtful: Vec<NodeId> = silent().filter(is_doubtful).collect();
        let has_voters = !voters.is_empty() && (keeps_voters || spares.nodes.is_empty());
        let count = if has_voters { STANDBYS.saturating_sub(doubtful.len()) } else { 0 };
        let mut nodes = self.best_spares(now, name, record, &present, count);
        nodes.extend(doubtful);
        let is_outdated = spares.nodes.iter().any(|it| record.may_step_in(it) && record.is_spare_outdated(it));
        (nodes != present || is_outdated).then(|| SpareStep::Named { nodes, voters: voters.clone() })
    }

    /// The first free nodes of an ordered list. Otherwise the present spares stay, unless the first has filled up.
    fn best_spares(
        &self,
        now: MonotonicTime,
        name: &Name,
        record: &WorkloadRecord,
        present: &[NodeId],
        count: usize,
    ) -> Vec<NodeId> {
        let (images, order) = (self.images(now, name, record, record.spare_revision()), record.spec.order());
        let is_ready = |node: NodeId| {
            self.may_get_replica(name, record, node)
                && self.is_heard(now, node)
                && self.is_host_for(record, node) == Some(true)
                && images.are_on(node)
                && (!record.needs_preparation() || record.standbys.contains(&node))
                && record.spare(node).is_none_or(|spare| !spare.is_leaving)
        };
        let known = if order.is_empty() { present } else { order };
        let mut nodes: Vec<NodeId> = known.iter().copied().filter(|node| is_ready(*node)).take(count).collect();
        if order.is_empty() {
            let mut taken: Vec<NodeId> = staying(record).collect();
            // The first spare steps in first, so it needs room beside the others that would come from the same host.
            let lost = taken.first().copied();
            let has_room = |node: NodeId| is_ready(node) && !self.ledger.lacks_room(name, node, lost);
            if nodes.first().is_none_or(|first| !has_room(*first) && self.has_rested(now, name)) {
                let first = self.best_nodes(now, name, record, &taken, 1, has_room);
                nodes.retain(|node| !first.contains(node));
                nodes.splice(..0, first);
                nodes.truncate(count);
            }
            taken.extend(&nodes);
            nodes.extend(self.best_nodes(now, name, record, &taken, count - nodes.len(), is_ready));
        }
        nodes
    }
}
