//! Images come first: which nodes get them beforehand, and which changes wait for them. A replica is never stopped in
//! favour of one that could not start at once (AV-5, AV-12).

use std::collections::BTreeSet;

use postroad_core::{collect::Collect, time::MonotonicTime};

use super::{
    Planner,
    placements::{Replicas, may_stay},
    rollout_steps::staying,
};
use crate::{
    id::{Name, NodeId},
    printable::cleaned,
    workload::{
        change::{Change, RolloutStep},
        container::preparation::Prepared,
        limits::{END_BYTES_MAX, PREPARATION_WAIT, REPORT_LASTS, ROLLOUT_STALLS_AFTER, STANDBYS, STANDBYS_UNREADY_MAX},
        record::WorkloadRecord,
        rollout::{Rollout, RolloutState},
        spec::mode::Scheduling,
        view::WorkloadReport,
    },
};

/// One revision of a workload, as the reachable nodes have prepared it.
#[derive(Clone, Copy)]
pub(super) struct Images<'a> {
    planner: &'a Planner,
    now: MonotonicTime,
    name: &'a Name,
    record: &'a WorkloadRecord,
    revision: u32,
}

impl<'a> Images<'a> {
    fn report(self, node: NodeId) -> Option<&'a WorkloadReport> {
        let heard = self.planner.reports.get(&node).filter(|_| self.planner.is_heard(self.now, node));
        heard.map(|heard| &heard.report)
    }

    fn state(self, node: NodeId) -> Option<&'a Prepared> {
        self.report(node)?.prepared(self.name, self.record, self.revision)
    }

    /// Whether a node could start the revision at once. A process needs no preparation.
    pub(super) fn are_on(self, node: NodeId) -> bool {
        !self.record.needs_preparation()
            || self.report(node).is_some_and(|report| report.can_start(self.name, self.record, self.revision))
    }

    /// Whether a node is getting them, and may be ready soon.
    pub(super) fn are_coming_to(self, node: NodeId) -> bool {
        let works =
            |report: &WorkloadReport| report.is_host && report.engine.is_some() && report.engine_problem().is_none();
        self.record.needs_preparation()
            && self.report(node).is_some_and(works)
            && !matches!(self.state(node), Some(Prepared::Ready | Prepared::Failed { .. }))
    }

    /// Why a node has been refused them.
    pub(super) fn failure(self, node: NodeId) -> Option<&'a str> {
        if let Prepared::Failed { reason } = self.state(node)? { Some(reason) } else { None }
    }

    /// What is in a node's way, whether or not it will pass.
    pub(super) fn trouble(self, node: NodeId) -> Option<&'a str> {
        self.report(node)?.engine_problem().or_else(|| self.state(node)?.reason())
    }
}

impl Planner {
    pub(super) const fn images<'a>(
        &'a self,
        now: MonotonicTime,
        name: &'a Name,
        record: &'a WorkloadRecord,
        revision: u32,
    ) -> Images<'a> {
        Images { planner: self, now, name, record, revision }
    }

    /// Whether a node's host can run the workload at all; nothing if the node has not reported.
    pub(super) fn is_host_for(&self, record: &WorkloadRecord, node: NodeId) -> Option<bool> {
        let running = record.history.revision(record.history.active());
        let program = running.map_or(&record.spec.program, |revision| &revision.template.program);
        Some(self.reports.get(&node)?.report.obstacle(program).is_none())
    }

    /// Whether the present change of a workload still waits for nodes that it could do without.
    pub(super) fn is_patient(&self, now: MonotonicTime, name: &Name) -> bool {
        let since = self.rollouts.get(name).map(|seen| seen.since);
        let since = since.or_else(|| Some(self.progress.get(name)?.since));
        since.is_some_and(|since| now.duration_since(since) < PREPARATION_WAIT)
    }

    /// The nodes whose replicas an update would stop.
    fn updated_nodes(&self, now: MonotonicTime, name: &Name, record: &WorkloadRecord) -> Vec<NodeId> {
        let stays = |node: &NodeId| {
            may_stay(self, record, *node)
                && !self.is_lost(now, record, *node)
                && self.is_host_for(record, *node) != Some(false)
        };
        staying(record).filter(stays).chain(self.runner(now, name, record)).collect()
    }

    /// Lets a rollout begin once the images are there, or ends it because they are refused.
    pub(super) fn preparation_step(
        &self,
        now: MonotonicTime,
        name: &Name,
        record: &WorkloadRecord,
        rollout: &Rollout,
    ) -> Option<RolloutStep> {
        let is_held = record.history.held.is_some();
        if !record.needs_preparation() || !is_held && rollout.state != RolloutState::Proving {
            return None;
        }
        let (images, updated) =
            (self.images(now, name, record, record.history.current), self.updated_nodes(now, name, record));
        let is_there =
            |node: &NodeId| self.silence(now, *node) < REPORT_LASTS && self.is_host_for(record, *node) != Some(false);
        let hosts: BTreeSet<NodeId> = record.hosts().filter(is_there).collect_set();
        let refusal = |node: &NodeId| Some((*node, images.failure(*node)?));
        // A node that only has a copy of the data cannot stand in.
        let able = || hosts.iter().filter(|node| record.may_use_data_on(**node));
        let refused = if updated.is_empty() {
            able().find_map(refusal).filter(|_| able().all(|node| refusal(node).is_some()))
        } else {
            updated.iter().find_map(refusal).filter(|_| is_held)
        };
        if let Some((node, reason)) = refused.filter(|_| rollout.state.is_under_way()) {
            return Some(RolloutStep::Unprepared { node, reason: cleaned(reason, END_BYTES_MAX) });
        }
        let can_begin = if updated.is_empty() {
            // A new leader may not have heard of the replica that runs.
            now.duration_since(self.since) >= REPORT_LASTS
                && !self.is_holder_silent(now, name, record)
                && able().any(|node| images.are_on(*node))
        } else {
            updated.iter().all(|node| images.are_on(*node))
        };
        let awaits_standby = self.is_patient(now, name) && hosts.iter().any(|node| images.are_coming_to(*node));
        (is_held && can_begin && !awaits_standby).then_some(RolloutStep::Prepared)
    }

    /// The node whose images or engine a stalled rollout has waited for, and what that node says (AV-36).
    pub(super) fn unprepared_node(
        &self,
        now: MonotonicTime,
        name: &Name,
        record: &WorkloadRecord,
    ) -> Option<(NodeId, String)> {
        let images = self.images(now, name, record, record.history.current);
        let mut nodes = self.updated_nodes(now, name, record);
        let able = || record.hosts().filter(|node| record.may_use_data_on(*node));
        if nodes.is_empty() && !able().any(|node| images.are_on(node)) {
            nodes = able().collect();
        }
        let node = nodes.into_iter().find(|node| self.is_heard(now, *node) && !images.are_on(*node))?;
        let why = images.trouble(node).unwrap_or("its images are still on their way; look at that node's network");
        Some((node, cleaned(why, END_BYTES_MAX)))
    }

    /// Carries out a move once its node has the images, or gives it up.
    pub(super) fn move_step(&self, now: MonotonicTime, name: &Name, record: &WorkloadRecord) -> Option<Change> {
        let node = record.moves_to?;
        let revision = match record.scheduling() {
            Scheduling::Lease => record.history.active(),
            Scheduling::Placements => record.revision_to_place(),
        };
        let images = self.images(now, name, record, revision);
        let is_possible = record.spec.policy.mode().can_be_moved()
            && !record.is_switching_scheduling()
            && may_stay(self, record, node)
            && self.agreed.nodes.contains_key(&node)
            && self.is_host_for(record, node) != Some(false)
            && images.failure(node).is_none();
        if is_possible && images.are_on(node) && record.hosts().any(|host| host == node) {
            return Some(Change::MoveBegun);
        }
        let is_late = self.progress.get(name).is_some_and(|it| now.duration_since(it.since) >= ROLLOUT_STALLS_AFTER);
        (!is_possible || is_late).then_some(Change::MoveGivenUp)
    }

    /// The nodes that get the images of a workload without a lease beforehand, if they have to change.
    pub(super) fn standbys(
        &self,
        now: MonotonicTime,
        name: &Name,
        record: &WorkloadRecord,
        replicas: &Replicas,
    ) -> Option<Change> {
        if !record.needs_preparation() {
            return None;
        }
        let (spec, images) = (&record.spec, self.images(now, name, record, record.revision_to_place()));
        let may = |node: &NodeId| {
            self.may_get_replica(name, record, *node)
                && !self.is_gone(now, *node)
                && self.is_host_for(record, *node) != Some(false)
        };
        let is_usable = |node: &NodeId| !self.is_lost(now, record, *node) && images.trouble(*node).is_none();
        let last = spec.on.iter().rposition(|node| replicas.staying.contains(node));
        let preferred = &spec.on[..last.filter(|_| spec.policy.failback_delay_seconds.is_some()).unwrap_or(0)];
        let failback = preferred.iter().copied().find(|node| may(node) && is_usable(node));
        let named: BTreeSet<NodeId> = record.moves_to.filter(may).into_iter().chain(failback).collect_set();

        let mut wanted: Vec<NodeId> = record.standbys.iter().copied().filter(may).collect();
        wanted.extend(named.iter().filter(|node| !record.standbys.contains(node)));
        let missing = (spec.policy.replicas as usize).saturating_sub(replicas.fit.len());
        let count = missing + STANDBYS.max(spec.surge() as usize);
        let usable = wanted.iter().filter(|node| is_usable(node)).count();
        for _ in count..usable {
            if let Some(spare) = wanted.iter().rposition(|node| is_usable(node) && !named.contains(node)) {
                wanted.remove(spare);
            }
        }
        let more = count.saturating_sub(usable).min((count + STANDBYS_UNREADY_MAX).saturating_sub(wanted.len()));
        if more > 0 {
            let taken: Vec<NodeId> = replicas.fit.iter().chain(&wanted).copied().collect();
            wanted.extend(self.best_nodes(now, name, record, &taken, more, |node| is_usable(&node)));
        }
        // The standbys may have filled up since they were chosen. The last one gives way in the next round.
        let has_room = |node: NodeId| is_usable(&node) && !self.ledger.lacks_room(name, node, None);
        if spec.order().is_empty()
            && wanted.len() < count + STANDBYS_UNREADY_MAX
            && self.has_rested(now, name)
            && !wanted.iter().copied().any(has_room)
        {
            wanted.splice(..0, self.best_nodes(now, name, record, &replicas.fit, 1, has_room));
        }
        (wanted != record.standbys).then_some(Change::Standbys(wanted))
    }

    /// Whether the first replicas wait for the best nodes, so that the fastest pull does not decide where they run.
    pub(super) fn awaits_best_nodes(&self, now: MonotonicTime, name: &Name, record: &WorkloadRecord) -> bool {
        if !record.needs_preparation() || !record.placements.is_empty() || !self.is_patient(now, name) {
            return false;
        }
        let images = self.images(now, name, record, record.revision_to_place());
        let (count, stands_by) = (record.spec.policy.replicas as usize, |node| record.standbys.contains(&node));
        self.best_nodes(now, name, record, &[], count, stands_by).into_iter().any(|node| images.are_coming_to(node))
    }
}
