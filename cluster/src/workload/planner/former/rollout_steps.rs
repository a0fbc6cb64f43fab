//! The next step of a rollout: which replica is replaced, and when a revision is proven, has failed, or runs everywhere.
//!
//! The rollout itself is in the log, and each node times the proof of its own replica. The leader remembers only how
//! long it has made no progress, so an election can delay the end of a rollout and never causes it (AV-25).
//!
//! A node's word counts only for the replica that the log, or a majority of the voters, says it runs.

use core::{cmp::Reverse, time::Duration};
use std::collections::BTreeMap;

use postroad_core::{collect::Collect, time::MonotonicTime};

use super::{Planner, SeenRollout, placements::Replicas, restart_steps::restart_room};
use crate::{
    id::{Name, NodeId, Version},
    workload::{
        before_rollout::CommandOutcome,
        change::{Change, RolloutStep, Step},
        container::original::OriginalState,
        health::{
            check_plan::START_PERIOD_SECONDS,
            report::{ReplicaCondition, ReplicaHealth},
        },
        lease::VoterId,
        limits::{BEFORE_ROLLOUT_TIMEOUT, FAILURES_PROPOSED_MAX, ROLLOUT_STALLS_AFTER, STOP_TIMEOUT_SECONDS},
        record::WorkloadRecord,
        rollout::{Rollout, RolloutState},
    },
};

impl Planner {
    /// Notes which rollouts have made progress. That of a stopped workload waits for its start.
    pub(super) fn follow_rollouts(&mut self, now: MonotonicTime) {
        let seen = |(name, record): (&Name, &WorkloadRecord)| {
            let rollout = record.history.rollout().filter(|it| it.state.is_under_way() && record.is_wanted())?;
            let (entry, state) = (rollout.entry, rollout.state);
            let replaced = staying(record).filter(|node| record.has_current(*node)).count();
            let replaced = replaced + usize::from(record.needs_preparation() && record.history.held.is_none());
            let replaced = replaced + command_progress(record);
            let known = self.rollouts.get(name).filter(|it| (it.entry, it.state) == (entry, state));
            let known = known.filter(|known| known.replaced >= replaced).copied();
            Some((name.clone(), known.unwrap_or(SeenRollout { entry, state, replaced, since: now })))
        };
        self.rollouts = self.agreed.workloads.iter().filter_map(seen).collect_map();
    }

    /// The next change of a workload. What decides its rollout comes first, and the rollout ends when nothing else is
    /// left to do.
    pub(super) fn next_with_rollout(&self, now: MonotonicTime, name: &Name, record: &WorkloadRecord) -> Option<Change> {
        if let Some(adoption) = record.adoption_under_way() {
            return self.adoption_step(now, name, record, adoption).map(Change::Adoption);
        }
        if let Some(run) = &record.history.command.run {
            let end = self.command_end(now, name, record, run);
            // A workload has not stopped while its command runs.
            if end.is_some() || !record.is_wanted() {
                return end.map(Change::Rollout);
            }
        }
        if let Some(step) = self.restart_step(now, name, record) {
            return Some(Change::Rollout(step));
        }
        let is_open = |rollout: &&Rollout| !matches!(rollout.state, RolloutState::Done | RolloutState::RolledBack);
        let Some(rollout) = record.history.rollout().filter(is_open).filter(|_| record.is_wanted()) else {
            return self.next_change(now, name, record);
        };
        let conditions = self.conditions(now, name, record);
        let verdict = failed(record, rollout, &conditions)
            .or_else(|| {
                let (node, failure) =
                    self.failed_by_answers(now, name, record).filter(|_| rollout.fallback.is_some())?;
                (rollout.state == RolloutState::Proving)
                    .then(|| RolloutStep::ReplicaFailed { node, failure: Box::new(failure) })
            })
            .or_else(|| proven(record, &conditions))
            .or_else(|| self.lost(now, record, rollout))
            .or_else(|| self.command_step(now, name, record, self.preparation_step(now, name, record, rollout)))
            .or_else(|| self.stalled(now, name, record, &conditions));
        verdict.map(Change::Rollout).or_else(|| self.next_change(now, name, record)).or_else(|| {
            self.is_finished(now, name, record, &conditions).then_some(Change::Rollout(RolloutStep::Finished))
        })
    }

    /// The reachable nodes that are to run a replica, with what they say of it.
    pub(super) fn conditions(&self, now: MonotonicTime, name: &Name, record: &WorkloadRecord) -> Conditions<'_> {
        let has_majority = |node: &NodeId| {
            let supports = |voter: &&VoterId| self.vote(name, **voter).is_some_and(|vote| vote.holder == Some(*node));
            record.lease.voters.iter().filter(supports).count() > record.lease.voters.len() / 2
        };
        let nodes = staying(record).chain(record.lease.candidates.iter().copied().filter(has_majority));
        let condition = |node: NodeId| Some((node, self.reports.get(&node)?.report.conditions.get(name)?));
        nodes.filter(|node| self.is_heard(now, *node)).filter_map(condition).collect_map()
    }

    /// Gives up on the node that is to prove a revision once it counts as lost, so that another node tries.
    fn lost(&self, now: MonotonicTime, record: &WorkloadRecord, rollout: &Rollout) -> Option<RolloutStep> {
        let is_lost = |node: &NodeId| record.has_current(*node) && self.is_lost(now, record, *node);
        let node = staying(record).find(is_lost).filter(|_| rollout.state.is_under_way() && is_held_back(record))?;
        Some(RolloutStep::NodeLost(node))
    }

    /// Ends a rollout that has made no progress for too long, and says what to look at (AV-24, AV-36).
    fn stalled(
        &self,
        now: MonotonicTime,
        name: &Name,
        record: &WorkloadRecord,
        conditions: &Conditions<'_>,
    ) -> Option<RolloutStep> {
        let waited = now.duration_since(self.rollouts.get(name)?.since);
        let spec = &record.spec;
        let start = spec.check.as_ref().and_then(|check| check.start_period_seconds).unwrap_or(START_PERIOD_SECONDS);
        // Any replica may have to stop first, and each has the stop timeout of its own revision.
        let stops = record.revisions_in_use().filter_map(|number| record.history.revision(number));
        let stop = stops.map(|it| it.template.stop_timeout_seconds.unwrap_or(STOP_TIMEOUT_SECONDS)).max().unwrap_or(0);
        let allowed = Duration::from_secs((spec.policy.drain_seconds + stop + start).into()) + spec.prove_after();
        let run = record.history.command.run;
        if waited < ROLLOUT_STALLS_AFTER + allowed + run.map_or(Duration::ZERO, |_| BEFORE_ROLLOUT_TIMEOUT) {
            return None;
        }
        let is_unwell = |node: &&NodeId| record.has_current(**node) && !is_healthy(record, conditions, **node);
        let (node, why) = if let Some(run) = run {
            (Some(run.node), "the command of --before-rollout has not ended; look at that node".to_owned())
        } else if let Some((node, why)) = self.unprepared_node(now, name, record) {
            (Some(node), why)
        } else if let Some(node) = conditions.keys().find(is_unwell) {
            (Some(*node), "its replica did not become healthy; look at its output and its health check".to_owned())
        } else if conditions.is_empty() {
            (None, "no reachable node runs a replica; look at the nodes and the relays".to_owned())
        } else if let Some(node) = staying(record).find(|node| !self.serves(now, name, record, *node)) {
            (Some(node), "its replica does not serve, so no other may be replaced; look at that node".to_owned())
        } else {
            let (replicas, wanted) = (conditions.len(), spec.policy.replicas);
            (None, format!("{replicas} of {wanted} replicas run; look at the nodes that may run one"))
        };
        Some(RolloutStep::Stalled { node, reason: format!("no progress for {} min: {why}", waited.as_secs() / 60) })
    }

    /// Whether the current revision is proven and healthy on every node that can be reached. A lost node's replica is
    /// replaced when the node returns.
    fn is_finished(
        &self,
        now: MonotonicTime,
        name: &Name,
        record: &WorkloadRecord,
        conditions: &Conditions<'_>,
    ) -> bool {
        if crate::mutation::has(crate::mutation::RolloutFault::Endless) && record.history.is_updating() {
            return false;
        }
        if record.history.awaits_proof() || record.history.held.is_some() {
            return false;
        }
        let healthy = conditions.keys().filter(|node| is_healthy(record, conditions, **node)).count();
        if record.has_lease() {
            return healthy > 0;
        }
        let is_settled = |(node, is_leaving): (NodeId, bool)| {
            let is_host = self.reports.get(&node).is_none_or(|heard| heard.report.is_host);
            let is_done = if is_leaving {
                record.has_current(node)
            } else {
                is_healthy(record, conditions, node) && self.serves(now, name, record, node)
            };
            is_done || !is_host || self.is_lost(now, record, node)
        };
        let policy = &record.spec.policy;
        let possible = staying(record).count().min(policy.replicas as usize);
        healthy > 0
            && healthy + policy.max_unavailable as usize >= possible
            && record.placements.iter().map(|(node, placement)| (*node, placement.is_leaving)).all(is_settled)
    }

    /// The next replica to replace because it is outdated. If the policy allows a surge, the new replica serves before
    /// the old one stops (AV-15, AV-20).
    pub(super) fn renewal(
        &self,
        now: MonotonicTime,
        name: &Name,
        record: &WorkloadRecord,
        replicas: &Replicas,
    ) -> Option<Change> {
        if record.history.held.is_some() {
            return None;
        }
        let restarting = replicas.staying.iter().filter(|node| record.awaits_restart(**node)).count();
        let old = replicas.staying.iter().filter(|node| !record.has_current(**node)).count();
        let old = old + restarting.min(restart_room(record));
        let old = if is_held_back(record) { usize::from(!has_first(record)) } else { old };
        let (wanted, surge) = (record.spec.policy.replicas as usize, record.spec.surge() as usize);
        if old > 0 && surge > 0 {
            let room = (wanted + surge).saturating_sub(replicas.staying.len()).min(old);
            let found = self.free_nodes(now, name, record, &replicas.staying, room);
            if !found.is_empty() {
                return Some(Change::Placed(found));
            }
            let mut leaving = record.placements.iter().filter(|(_, placement)| placement.is_leaving);
            let gets_room = leaving.any(|(node, _)| self.is_heard(now, *node));
            let waits = gets_room || replicas.staying.len() > wanted || self.awaits_spare_node(now, name, record);
            if waits || self.fails_new(name, record, replicas) {
                return None;
            }
        }
        self.next_renewed(now, name, record, replicas).map(Change::Renewed)
    }

    /// Whether an update waits for another node rather than replace a replica in place: for a standby that is still
    /// pulling, and for any node if the only replica is an original that could stay (AV-11).
    fn awaits_spare_node(&self, now: MonotonicTime, name: &Name, record: &WorkloadRecord) -> bool {
        let images = self.images(now, name, record, record.history.current);
        let is_coming = self.is_patient(now, name) && record.standbys.iter().any(|node| images.are_coming_to(*node));
        let keeps_original = record.spec.policy.replicas == 1
            && record.spec.on.len() != 1
            && record.unleased.is_none()
            && !has_first(record)
            && self.original_state(name, record) == Some(OriginalState::Running);
        is_coming || keeps_original
    }

    /// Whether the new program has failed somewhere and come up nowhere. It must then not replace the last working
    /// replicas.
    fn fails_new(&self, name: &Name, record: &WorkloadRecord, replicas: &Replicas) -> bool {
        let mut failed = self.replicas.get(name).into_iter().flat_map(|seen| seen.failed.keys());
        replicas.serving.iter().all(|node| record.is_outdated(*node)) && failed.any(|node| !record.is_outdated(*node))
    }

    /// An outdated replica that may be replaced in place now, because enough others serve meanwhile (AV-20).
    pub(super) fn next_renewed(
        &self,
        now: MonotonicTime,
        name: &Name,
        record: &WorkloadRecord,
        replicas: &Replicas,
    ) -> Option<NodeId> {
        let policy = &record.spec.policy;
        let may_stop = replicas.serving.len() + policy.max_unavailable as usize > policy.replicas as usize;
        let may_stop = may_stop || crate::mutation::has(crate::mutation::RolloutFault::Hasty);
        let waits_for_proof = is_held_back(record) && has_first(record);
        let serves = |node: NodeId| replicas.serving.contains(&node);
        let is_abandoned = |node: NodeId| record.history.is_abandoned(record.revision_on(node));
        let has_restarted =
            |node: NodeId| self.placement(name, node).is_some_and(|it| record.runs_current(node, it.version));
        let images = self.images(now, name, record, record.history.current);
        let is_prepared = |node: &NodeId| record.history.held.is_none() && images.are_on(*node);
        let may_restart = restart_room(record) > 0;
        let may_go = |node: &NodeId| {
            if !may_restart && record.awaits_restart(*node) && !has_restarted(*node) {
                return false;
            }
            let is_due = !waits_for_proof || record.has_current(*node) || is_abandoned(*node) && !serves(*node);
            // A node that has not reported, as after an election, may well serve.
            is_due && self.is_heard(now, *node) && (may_stop || !serves(*node) || has_restarted(*node))
        };
        let old = replicas
            .staying
            .iter()
            .copied()
            .filter(|node| record.is_outdated(*node))
            .filter(may_go)
            .filter(is_prepared);
        // A repeated restart begins with the replica that the last one has reached, and spares the others again.
        let reached = |node: NodeId| record.restart_state().map(|_| oldest(record, node));
        old.max_by_key(|node| {
            (has_restarted(*node), is_abandoned(*node), !serves(*node), reached(*node), Reverse(*node))
        })
    }
}

/// What the nodes that run a workload's replicas say of them.
pub(super) type Conditions<'a> = BTreeMap<NodeId, &'a ReplicaCondition>;

pub(super) fn staying(record: &WorkloadRecord) -> impl Iterator<Item = NodeId> {
    record.placements.iter().filter(|(_, placement)| !placement.is_leaving).map(|(node, _)| *node)
}

/// Whether replicas of other revisions wait for the proof of the current one.
pub(super) fn is_held_back(record: &WorkloadRecord) -> bool {
    record.history.awaits_proof() && staying(record).any(|node| !record.has_current(node))
}

fn command_progress(record: &WorkloadRecord) -> usize {
    match record.history.command.run {
        _ if record.spec.before_rollout.is_empty() => 0,
        _ if !record.is_command_due() => 2,
        run => usize::from(run.is_some_and(|run| !run.is_cancelled)),
    }
}

/// Whether a node has been chosen to prove the current revision.
fn has_first(record: &WorkloadRecord) -> bool {
    staying(record).any(|node| record.has_current(node))
}

/// The lowest version of a replica that has the revision of its node.
fn oldest(record: &WorkloadRecord, node: NodeId) -> Version {
    record.placements.get(&node).map_or(record.replica_version, |placement| placement.replica_version)
}

pub(super) fn running<'a>(
    record: &WorkloadRecord,
    conditions: &Conditions<'a>,
    node: NodeId,
) -> Option<&'a ReplicaHealth> {
    conditions.get(&node).copied()?.running.as_ref().filter(|health| health.version >= oldest(record, node))
}

/// Whether a node runs a healthy replica of the current revision.
pub(super) fn is_healthy(record: &WorkloadRecord, conditions: &Conditions<'_>, node: NodeId) -> bool {
    record.has_current(node) && running(record, conditions, node).is_some_and(|health| health.healthy_since.is_some())
}

/// A failure that the rollout has not counted yet, of a replica that it has started.
fn failed(record: &WorkloadRecord, rollout: &Rollout, conditions: &Conditions<'_>) -> Option<RolloutStep> {
    if !rollout.state.is_under_way() {
        return None;
    }
    let failures = conditions.iter().filter_map(|(node, condition)| Some((*node, condition.failure.as_ref()?)));
    let own = failures.filter(|(node, failure)| {
        let is_counted = rollout.attempts().iter().any(|known| (known.node, known.at) == (Some(*node), failure.at));
        record.has_current(*node) && failure.version >= oldest(record, *node).max(record.replica_version) && !is_counted
    });
    let (node, failure) = own.min_by_key(|(_, failure)| failure.at)?;
    Some(RolloutStep::ReplicaFailed { node, failure: Box::new(failure.clone().bounded()) })
}

/// The revision that a replica has proven: the current one, or an earlier one while there is none to return to.
fn proven(record: &WorkloadRecord, conditions: &Conditions<'_>) -> Option<RolloutStep> {
    let history = &record.history;
    let has_proved = |node: &NodeId| running(record, conditions, *node).is_some_and(|health| health.has_proved);
    let numbers = conditions.keys().copied().filter(has_proved).map(|node| record.revision_on(node));
    let is_needed =
        |number: &u32| history.awaits_proof() && (*number == history.current || history.last_proven().is_none());
    let numbers = numbers.filter(|number| *number != history.current || !record.is_command_due());
    // The earlier one first, so that the current one has a way back while its other replicas follow.
    numbers.filter(is_needed).min().map(RolloutStep::Proven)
}

/// Leaves the failures that do not fit into one proposal for the next.
pub(super) fn limit_failures(steps: &mut BTreeMap<Name, Step>) {
    let mut failures = 0;
    steps.retain(|_, step| {
        let is_failure = matches!(
            step.change,
            Change::Rollout(
                RolloutStep::ReplicaFailed { .. }
                    | RolloutStep::CommandEnded { outcome: CommandOutcome::Failed(_), .. }
            )
        );
        failures += usize::from(is_failure);
        !is_failure || failures <= FAILURES_PROPOSED_MAX
    });
}
