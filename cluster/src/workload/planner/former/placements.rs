//! Workloads with several replicas: which nodes run them, as nodes fail and return.
//!
//! A lost node's replica may go on without anybody knowing, and does no harm: two replicas are the normal state here.
//! So another one is placed first, and one that serves stops only once enough others do.

use core::time::Duration;
use std::collections::BTreeMap;

use postroad_core::{collect::Collect, time::MonotonicTime};

use super::{
    Heard, Planner,
    restart_steps::{has_halted_restart, is_unproven_restart},
    rollout_steps::{is_held_back, staying},
};
use crate::{
    failure_domain::FailureDomain,
    id::{Name, NodeId, Version},
    workload::{
        change::{Change, Step},
        lease::Wanted,
        limits::{
            CHANGING_FOR, CHANGING_MAX, ENGINE_WAIT, FAILED_FOR, FAILING_AFTER, ONLY_NODE_WAITS, OUTLIVES_REMOVAL,
            REPLACED_AFTER, UNSTARTABLE_AFTER, UNSTARTABLE_FAILURES, VOTERS_MIN,
        },
        record::WorkloadRecord,
        rollout::RolloutState,
        view::PlacementReport,
        voters::shared_with,
    },
};

impl Planner {
    /// Notes which nodes were removed.
    pub(super) fn follow_removed(&mut self, now: MonotonicTime) {
        let placed = self.agreed.workloads.values().flat_map(|record| record.placements.keys().chain(&record.unleased));
        let removed = placed.filter(|node| !self.agreed.nodes.contains_key(node));
        self.removed = removed.map(|node| (*node, self.removed.get(node).copied().unwrap_or(now))).collect_map();
    }

    /// Notes which replicas do not serve although they should.
    pub(super) fn follow_replicas(&mut self, now: MonotonicTime) {
        let mut before = core::mem::take(&mut self.replicas);
        for (name, record) in self.agreed.workloads.iter().filter(|(_, record)| record.is_wanted()) {
            let mut seen = before.remove(name).unwrap_or_default();
            let idle = record.placements.keys().filter(|node| !self.serves(now, name, record, **node));
            let idle = idle.filter(|_| !record.starts_after_command());
            seen.idle = idle.map(|node| (*node, seen.idle.get(node).copied().unwrap_or(now))).collect_map();
            let is_down = staying(record).all(|node| seen.idle.contains_key(&node));
            // Where none serves, the program may have been to blame, and any node is better than none.
            let avoided_for = if !is_down {
                FAILED_FOR
            } else if staying(record).all(|node| self.is_lost(now, record, node)) {
                Duration::ZERO
            } else {
                FAILING_AFTER
            };
            seen.failed.retain(|node, (at, version)| {
                let serves = record.placements.contains_key(node) && !seen.idle.contains_key(node);
                !serves && *version == record.replica_version && now.duration_since(*at) < avoided_for
            });
            let start_period = record.spec.check.as_ref().and_then(|check| check.start_period_seconds);
            let failing_after = FAILING_AFTER.max(Duration::from_secs(start_period.unwrap_or(0).into()));
            let fails = |(node, since): &(&NodeId, &MonotonicTime)| {
                // A replica that waits for its engine or its images has not failed (AV-33).
                let could_start = self.images(now, name, record, record.revision_on(**node)).are_on(**node);
                let limit = if is_down && self.cannot_start(name, **node) { UNSTARTABLE_AFTER } else { failing_after };
                self.is_heard(now, **node) && could_start && now.duration_since(**since) >= limit
            };
            let failing = seen.idle.iter().filter(fails).map(|(node, _)| (*node, (now, record.replica_version)));
            seen.failed.extend(failing);
            self.replicas.insert(name.clone(), seen);
        }
    }

    /// Whether replicas of a workload are starting because this leader has placed them.
    fn is_changing(&self, now: MonotonicTime, name: &Name) -> bool {
        let Some(seen) = self.replicas.get(name) else { return false };
        let is_recent = seen.changed.is_some_and(|at| now.duration_since(at) < CHANGING_FOR);
        is_recent && seen.idle.keys().any(|node| self.is_heard(now, *node))
    }

    /// Drops steps that would start the replicas of too many workloads at once (AV-62). Restarts and rollbacks are
    /// not delayed.
    pub(super) fn limit_changes(&mut self, now: MonotonicTime, steps: &mut BTreeMap<Name, Step>) {
        let changing = self.agreed.workloads.keys().filter(|name| self.is_changing(now, name)).count();
        let mut free = CHANGING_MAX.saturating_sub(changing);
        steps.retain(|name, step| {
            let Some(record) = self.agreed.workloads.get(name) else { return true };
            let was_restarted = record.restarted() > record.changed;
            let rolls_back = record.history.rollout().is_some_and(|rollout| rollout.state == RolloutState::RollingBack);
            let is_limited = match step.change {
                Change::Placed(_) => true,
                Change::Renewed(_) => !was_restarted,
                _ => false,
            };
            if !is_limited || rolls_back {
                return true;
            }
            if !self.is_changing(now, name) {
                if free == 0 {
                    // A rollout that waits for its turn has not stalled (AV-33).
                    self.rollouts.entry(name.clone()).and_modify(|seen| seen.since = now);
                    return false;
                }
                free -= 1;
            }
            self.replicas.entry(name.clone()).or_default().changed = Some(now);
            true
        });
    }

    /// The next change of the nodes that run a workload's replicas.
    pub(super) fn next_placement(&self, now: MonotonicTime, name: &Name, record: &WorkloadRecord) -> Option<Change> {
        let is_proved = record.placements.keys().all(|node| self.is_empty(now, name, record, *node));
        let only_node = self.only_node(record).or_else(|| self.first_node(now, name, record));
        let gets_lease = record.spec.policy.mode().needs_lease() && only_node.is_none() && self.has_voters();
        if record.lease.wanted == Wanted::Stopped {
            return match record.stopped {
                None => is_proved.then_some(Change::StopProved { last: None }),
                Some(_) => gets_lease.then_some(Change::Leased(None)),
            };
        }
        let mut placed = record.placements.iter();
        if let (true, last, None) = (gets_lease, placed.next(), placed.next()) {
            let last = last.map(|(node, placement)| (*node, placement.is_leaving));
            match last {
                #[allow(clippy::collapsible_match, reason = "a replica that has to wait must not reach the next arm")]
                Some((node, false)) if record.unleased == Some(node) && may_stay(self, record, node) => {
                    if self.may_lease_in_place(now, record, node) {
                        return Some(Change::LeasedInPlace);
                    }
                }
                Some((node, false)) if is_proved || self.is_heard(now, node) => {
                    return self.stop_for_lease(now, name, record, node);
                }
                Some((node, true)) if !is_proved && self.is_heard(now, node) => return None,
                None | Some((_, true)) if is_proved => return Some(Change::Leased(last.map(|(node, _)| node))),
                // Without proof that the others have stopped, the workload is planned as if it had several replicas.
                _ => {}
            }
        }
        let mut leaving = record.placements.iter().filter(|(_, placement)| placement.is_leaving);
        if let Some((node, _)) = leaving.find(|(node, _)| self.is_empty(now, name, record, **node)) {
            return Some(Change::Vacated(*node));
        }
        let replicas = Replicas::of(self, now, name, record);
        if let Some(only) = only_node {
            return self.next_on_only_node(now, name, record, &replicas, only);
        }
        let wanted = record.spec.policy.replicas as usize;
        if let Some(node) = replicas.surplus(self, now, record) {
            return Some(Change::Leaving(node));
        }
        if let Wanted::OnlyOn(moved_to) = record.lease.wanted
            && replicas.has_moved(moved_to, wanted)
        {
            return Some(Change::AnyNode);
        }
        // A workload that is getting a lease waits until none of its other replicas can be running.
        if record.spec.policy.mode().needs_lease() {
            return self.next_renewed(now, name, record, &replicas).map(Change::Renewed);
        }
        let missing = wanted.saturating_sub(replicas.fit.len());
        let found = self.free_nodes(now, name, record, &replicas.fit, missing);
        if !found.is_empty() && !self.awaits_best_nodes(now, name, record) {
            return Some(Change::Placed(found));
        }
        let standbys = self.standbys(now, name, record, &replicas);
        if let Some(change) = standbys.or_else(|| self.renewal(now, name, record, &replicas)) {
            return Some(change);
        }
        let is_calm = replicas.staying.len() == wanted && replicas.serving.len() == wanted;
        self.preferred(now, name, record, &replicas.staying, self.since).filter(|_| is_calm).map(Change::Returned)
    }

    /// The relays that could vote on a new lease.
    pub(super) fn possible_voters(&self) -> impl Iterator<Item = NodeId> {
        let fit =
            self.agreed.nodes.iter().filter(|(node, facts)| facts.may_vote && !self.agreed.pending.contains(node));
        fit.map(|(node, _)| *node)
    }

    /// Whether there are enough relays for a lease.
    pub(super) fn has_voters(&self) -> bool {
        self.possible_voters().count() >= VOTERS_MIN
    }

    /// The node that would get a replica if another node were lost, by the current reports. If no other is left, a node
    /// that is stopping a replica is chosen.
    #[must_use]
    pub fn next_node(&self, name: &Name) -> Option<NodeId> {
        let record = self.agreed.workloads.get(name)?;
        let next = |record: &WorkloadRecord| {
            let taken: Vec<NodeId> = record.placements.keys().copied().collect();
            let prepared = self.free_nodes(MonotonicTime::ZERO, name, record, &taken, 1).pop();
            prepared.or_else(|| self.best_nodes(MonotonicTime::ZERO, name, record, &taken, 1, |_| true).pop())
        };
        next(record).or_else(|| {
            let mut later = record.clone();
            later.placements.retain(|_, placement| !placement.is_leaving);
            next(&later)
        })
    }

    /// The only replica becomes one of several, on its node and without a pause (AV-10).
    pub(super) fn first_placements(&self, now: MonotonicTime, name: &Name, record: &WorkloadRecord) -> Option<Change> {
        let running = self.runner(now, name, record);
        let known = self.progress.get(name).map_or(now, |known| known.since);
        // A workload that runs nowhere can start directly with several replicas.
        if running.is_none() && now.duration_since(known) < record.lease.terms.duration + ONLY_NODE_WAITS {
            return None;
        }
        // A replica on a node that is no longer allowed keeps running until another replica serves.
        let mut nodes: Vec<NodeId> = running.into_iter().collect();
        let missing = record.spec.policy.replicas as usize - nodes.len();
        nodes.extend(self.free_nodes(now, name, record, &nodes, missing));
        (!nodes.is_empty()).then_some(Change::Placed(nodes))
    }

    pub(super) fn placement(&self, name: &Name, node: NodeId) -> Option<&PlacementReport> {
        self.reports.get(&node)?.report.placements.get(name)
    }

    /// Whether it is proved that a node runs no replica, and will not.
    pub(super) fn is_empty(&self, now: MonotonicTime, name: &Name, record: &WorkloadRecord, node: NodeId) -> bool {
        let has_left = |report: &PlacementReport| report.is_empty && report.revision >= record.lease.revision;
        // A node that runs no workloads is not told about them, and stops any replica that it finds.
        let runs_none = |heard: &Heard| {
            !heard.report.is_host && heard.report.replicas.get(name).is_none_or(|replica| replica.running.is_none())
        };
        self.removed.get(&node).is_some_and(|since| now.duration_since(*since) >= OUTLIVES_REMOVAL)
            || self.placement(name, node).is_some_and(has_left)
            || self.reports.get(&node).is_some_and(runs_none)
    }

    /// Whether a node's replica gets connections, and runs what it is to run by now.
    pub(super) fn serves(&self, now: MonotonicTime, name: &Name, record: &WorkloadRecord, node: NodeId) -> bool {
        let oldest = record.placements.get(&node).map_or(Version(0), |placement| placement.replica_version);
        self.is_heard(now, node)
            && self.placement(name, node).is_some_and(|report| report.serves && report.version >= oldest)
    }

    /// Whether a node was removed, or has been unreachable for so long that its replica is replaced.
    pub(super) fn is_lost(&self, now: MonotonicTime, record: &WorkloadRecord, node: NodeId) -> bool {
        let replace_after = Duration::from_secs(record.spec.policy.replace_after_seconds.into());
        !self.agreed.nodes.contains_key(&node) || self.silence(now, node) >= replace_after
    }

    /// Whether a replica does not serve, and its node has been unable to start another for too long.
    fn is_stranded(&self, now: MonotonicTime, name: &Name, record: &WorkloadRecord, node: NodeId) -> bool {
        let idle = self.replicas.get(name).and_then(|seen| seen.idle.get(&node));
        idle.is_some_and(|since| now.duration_since(*since) >= ENGINE_WAIT)
            && self.is_heard(now, node)
            && !self.images(now, name, record, record.revision_on(node)).are_on(node)
            && self.placement(name, node).is_none_or(|report| !report.serves)
    }

    /// Whether a node's replicas have failed again and again, and none runs now.
    fn cannot_start(&self, name: &Name, node: NodeId) -> bool {
        let condition = self.reports.get(&node).and_then(|heard| heard.report.conditions.get(name));
        let failure = condition.filter(|it| it.running.is_none()).and_then(|it| it.failure.as_ref());
        failure.is_some_and(|failure| failure.count >= UNSTARTABLE_FAILURES)
    }

    /// Whether the agreed state and earlier failures allow a new replica on a node.
    pub(super) fn may_get_replica(&self, name: &Name, record: &WorkloadRecord, node: NodeId) -> bool {
        (record.spec.on.is_empty() || record.spec.on.contains(&node))
            && record.may_use_data_on(node)
            && !record.placements.contains_key(&node)
            && self.agreed.nodes.get(&node).is_some_and(|facts| facts.may_run)
            && self.replicas.get(name).is_none_or(|seen| !seen.failed.contains_key(&node))
    }

    /// The best nodes that could start another replica at once.
    pub(super) fn free_nodes(
        &self,
        now: MonotonicTime,
        name: &Name,
        record: &WorkloadRecord,
        taken: &[NodeId],
        count: usize,
    ) -> Vec<NodeId> {
        let images = self.images(now, name, record, record.revision_to_place());
        self.best_nodes(now, name, record, taken, count, |node| images.are_on(node))
    }

    /// Accepted nodes that could run another replica, in the operator's order if there is one. Otherwise the first are
    /// those that share a failure domain with the fewest replicas, then those with the most room.
    pub(super) fn best_nodes(
        &self,
        now: MonotonicTime,
        name: &Name,
        record: &WorkloadRecord,
        taken: &[NodeId],
        count: usize,
        accepts: impl Fn(NodeId) -> bool,
    ) -> Vec<NodeId> {
        if count == 0 {
            return Vec::new();
        }
        let on = record.spec.order();
        let is_free = |node: &NodeId| {
            self.may_get_replica(name, record, *node)
                && !taken.contains(node)
                && self.is_host_for(record, *node) == Some(true)
                && self.is_heard(now, *node)
                && accepts(*node)
        };
        let mut free: Vec<NodeId> = self.agreed.nodes.keys().copied().filter(is_free).collect();
        let mut found: Vec<NodeId> = Vec::new();
        while found.len() < count {
            let domains = self.domains(taken.iter().chain(&found));
            let rank = |node| {
                (on.iter().position(|known| *known == node), shared_with(&self.agreed.nodes[&node].domain, &domains))
            };
            let stands_by = record.needs_preparation() || taken.len() >= record.spec.policy.replicas as usize;
            let tie = |node| (self.replicas_on(node), stands_by.then(|| self.standbys_on(node, name)));
            let Some(next) = self.ledger.take_best(name, &mut free, None, rank, tie) else { break };
            found.push(next);
        }
        found
    }

    fn domains<'a>(&'a self, nodes: impl Iterator<Item = &'a NodeId>) -> Vec<&'a FailureDomain> {
        nodes.filter_map(|node| Some(&self.agreed.nodes.get(node)?.domain)).collect()
    }

    /// For how many other workloads a node stands by. Workloads that are added together would choose the same nodes.
    fn standbys_on(&self, node: NodeId, name: &Name) -> usize {
        let stands_by = |record: &WorkloadRecord| record.standbys.contains(&node) || record.spare(node).is_some();
        self.agreed.workloads.iter().filter(|(other, record)| *other != name && stands_by(record)).count()
    }

    fn replicas_on(&self, node: NodeId) -> usize {
        let of_several = self.agreed.workloads.values().filter(|record| record.placements.contains_key(&node));
        of_several.count() + self.preferred_by(node)
    }
}

/// The replicas of a workload that are to stay.
pub(super) struct Replicas {
    pub(super) staying: Vec<NodeId>,
    /// The replicas on reachable, allowed nodes, except those that fail.
    pub(super) fit: Vec<NodeId>,
    /// Those that get connections.
    pub(super) serving: Vec<NodeId>,
}

impl Replicas {
    /// Whether a move to a node is over: its replica serves and the one before has left, or it could not serve.
    fn has_moved(&self, to: NodeId, wanted: usize) -> bool {
        !self.staying.contains(&to) || self.serving.contains(&to) && self.staying.len() <= wanted
    }

    pub(super) fn of(planner: &Planner, now: MonotonicTime, name: &Name, record: &WorkloadRecord) -> Self {
        let staying = record.placements.iter().filter(|(_, placement)| !placement.is_leaving);
        let staying: Vec<NodeId> = staying.map(|(node, _)| *node).collect();
        let serves = |node: &NodeId| planner.serves(now, name, record, *node);
        let serving: Vec<NodeId> = staying.iter().copied().filter(serves).collect();
        let seen = planner.replicas.get(name);
        let is_fit = |node: &NodeId| {
            // Where none serves, a replica that runs may only be slow. The only one then gets a rival, and both stay
            // until one of them serves.
            let is_only = staying.len() == 1 && record.spec.policy.replicas == 1;
            let fails = seen.is_some_and(|seen| seen.failed.contains_key(node))
                && (!serving.is_empty() || is_only || planner.cannot_start(name, *node));
            let is_needless = has_halted_restart(record, *node) && staying.len() > record.spec.policy.replicas as usize;
            may_stay(planner, record, *node)
                && !planner.is_lost(now, record, *node)
                && !planner.is_stranded(now, name, record, *node)
                && !fails
                && !is_needless
        };
        let fit = staying.iter().copied().filter(is_fit).collect();
        Self { staying, fit, serving }
    }

    /// The replica that the others need least, if there are too many and it can stop now.
    fn surplus(&self, planner: &Planner, now: MonotonicTime, record: &WorkloadRecord) -> Option<NodeId> {
        let (on, wanted) = (&record.spec.on, record.spec.policy.replicas as usize);
        if self.staying.len() <= wanted {
            return None;
        }
        let is_abandoned = |node: &NodeId| record.history.is_abandoned(record.revision_on(*node));
        let worst = |node: &NodeId| {
            let others = planner.domains(self.staying.iter().filter(|other| *other != node));
            let shared = planner.agreed.nodes.get(node).map(|facts| shared_with(&facts.domain, &others));
            // Whoever was away lately may be so again soon.
            let heard = planner.reports.get(node);
            let is_new = heard.is_none_or(|heard| now.duration_since(heard.since) < REPLACED_AFTER);
            let rank =
                record.spec.policy.failback_delay_seconds.and_then(|_| on.iter().position(|known| known == node));
            let moves_away = matches!(record.lease.wanted, Wanted::OnlyOn(other) if other != *node);
            (
                !self.serving.contains(node),
                !may_stay(planner, record, *node),
                is_abandoned(node),
                moves_away,
                record.is_outdated(*node),
                rank,
                is_new,
                shared,
                *node,
            )
        };
        // An extra replica takes the place of no other until it has proven its revision.
        let has_extra = record.spec.surge() > 0 && is_held_back(record);
        let is_extra = |node: &NodeId| {
            has_extra && record.has_current(*node) || record.spec.surge() > 0 && is_unproven_restart(record, *node)
        };
        let counted = self.serving.iter().filter(|node| !is_extra(node)).count();
        let can_end = |node: &NodeId| match (self.serving.contains(node), is_extra(node)) {
            (true, true) => counted >= wanted && !self.fit.contains(node),
            (true, false) => counted > wanted,
            // A replica that is starting is meant to replace another.
            (false, _) => !self.fit.contains(node) || is_abandoned(node) && planner.is_heard(now, *node),
        };
        self.staying.iter().copied().filter(can_end).max_by_key(worst)
    }
}

pub(super) fn may_stay(planner: &Planner, record: &WorkloadRecord, node: NodeId) -> bool {
    // A drained owner keeps its replica until the data has moved.
    let is_leaving = planner.is_drained(node) && record.ownership.is_none();
    (record.spec.on.is_empty() || record.spec.on.contains(&node)) && record.may_use_data_on(node) && !is_leaving
}
