//! The input to every planner concern: one workload and the leader's state, at one point in time.

use core::time::Duration;

use postroad_core::time::MonotonicTime;

use super::{images::Images, knowledge::Planner};
use crate::{
    id::{Name, NodeId, Version},
    workload::{
        container::original::OriginalState,
        lease::{VoterId, Wanted},
        limits::{CANDIDATES_INTERVAL, OUTLIVES_REMOVAL, PREPARATION_WAIT, REPORT_LASTS, UNSTARTABLE_FAILURES},
        record::WorkloadRecord,
        view::{PlacementReport, VoteReport},
    },
};

#[derive(Clone, Copy)]
pub(super) struct Facts<'a> {
    pub(super) planner: &'a Planner,
    pub(super) now: MonotonicTime,
    pub(super) name: &'a Name,
    pub(super) record: &'a WorkloadRecord,
}

// Times and nodes.
impl<'a> Facts<'a> {
    pub(super) fn find(planner: &'a Planner, now: MonotonicTime, name: &'a Name) -> Option<Self> {
        let record = planner.agreed.workloads.get(name)?;
        Some(Self { planner, now, name, record })
    }

    pub(super) const fn time_since(self, earlier: MonotonicTime) -> Duration {
        self.now.duration_since(earlier)
    }

    /// Whether this leader has known the workload's current policy for at least `age`.
    pub(super) fn is_policy_as_old_as(self, age: Duration) -> bool {
        self.planner.progress.get(self.name).is_some_and(|progress| self.time_since(progress.since) >= age)
    }

    /// Whether the workload's last change is old enough that the leader may make another automatic change.
    pub(super) fn has_cooled_down(self) -> bool {
        self.is_policy_as_old_as(CANDIDATES_INTERVAL)
    }

    /// Whether the workload's current change is recent enough that it still waits for the images to reach nodes that it
    /// could proceed without.
    pub(super) fn waits_for_optional_nodes(self) -> bool {
        let rollout = self.planner.rollouts.get(self.name).map(|seen| seen.since);
        let policy = self.planner.progress.get(self.name).map(|progress| progress.since);
        rollout.or(policy).is_some_and(|since| self.time_since(since) < PREPARATION_WAIT)
    }

    /// Whether every node has had time to report to this leader.
    pub(super) fn had_time_for_reports(self) -> bool {
        self.time_since(self.planner.since) >= REPORT_LASTS
    }

    pub(super) fn is_heard(self, node: NodeId) -> bool {
        self.planner.is_heard(self.now, node)
    }

    pub(super) fn silence(self, node: NodeId) -> Duration {
        self.planner.silence(self.now, node)
    }

    pub(super) fn is_gone(self, node: NodeId) -> bool {
        self.planner.is_gone(self.now, node)
    }

    /// Whether a node was removed, or has been unreachable for so long that its replica is replaced.
    pub(super) fn is_lost(self, node: NodeId) -> bool {
        let replace_after = Duration::from_secs(self.record.spec.policy.replace_after_seconds.into());
        !self.planner.is_member(node) || self.silence(node) >= replace_after
    }

    /// Whether a node was removed so long ago that none of its replicas can be left.
    pub(super) fn is_long_removed(self, node: NodeId) -> bool {
        self.planner.removed.get(&node).is_some_and(|since| self.time_since(*since) >= OUTLIVES_REMOVAL)
    }

    /// Whether a node's host is capable of running the workload, or `None` if the node has not reported.
    pub(super) fn is_host(self, node: NodeId) -> Option<bool> {
        let history = &self.record.history;
        let active = history.revision(history.active());
        let program = active.map_or(&self.record.spec.program, |revision| &revision.template.program);
        Some(self.planner.last_report(node)?.obstacle(program).is_none())
    }

    /// Whether a node is reachable and its host can run the workload.
    pub(super) fn is_live_host(self, node: NodeId) -> bool {
        self.is_heard(node) && self.is_host(node) == Some(true)
    }

    /// Whether a node's host can run the workload, or has not reported yet.
    pub(super) fn may_be_host(self, node: NodeId) -> bool {
        self.is_host(node) != Some(false)
    }

    pub(super) const fn images(self, revision: u32) -> Images<'a> {
        Images { planner: self.planner, now: self.now, name: self.name, record: self.record, revision }
    }

    /// The last reported state of the container or project that the workload adopted.
    pub(super) fn original_state(self) -> Option<OriginalState> {
        let report = self.planner.last_report(self.record.adoption.as_ref()?.original.node)?;
        Some(report.original(self.name, self.record)?.state)
    }

    /// Whether the data is about to change owners or is being restored, or its owner is unknown after a cluster
    /// restore.
    pub(super) fn is_owner_uncertain(self) -> bool {
        self.record.is_closed() || self.record.ownership.as_ref().is_some_and(|ownership| ownership.is_doubted)
    }

    /// Whether an update or its command is in progress. Neither a move nor a restore may interrupt it.
    pub(super) fn is_updating(self) -> bool {
        let history = &self.record.history;
        let is_open = history.is_updating() && history.rollout().is_some_and(|rollout| rollout.state.is_under_way());
        history.command.run.is_some() || is_open && self.record.is_wanted()
    }
}

// The lease.
impl<'a> Facts<'a> {
    /// Whether the workload has a lease, and its mode requires a lease.
    pub(super) fn keeps_lease(self) -> bool {
        self.record.has_lease() && !self.record.is_switching_scheduling()
    }

    /// Whether the workload keeps its lease, and any candidate may take it.
    pub(super) fn is_lease_open(self) -> bool {
        self.keeps_lease() && self.record.lease.wanted == Wanted::Running
    }

    pub(super) fn vote(self, voter: VoterId) -> Option<&'a VoteReport> {
        self.planner.vote(self.name, voter)
    }

    pub(super) fn holder(self) -> Option<NodeId> {
        self.planner.holder(self.name, self.record)
    }

    /// Whether a node is reachable and reports a running replica.
    pub(super) fn runs_on(self, node: NodeId) -> bool {
        let replica = self.planner.current_report(self.now, node).and_then(|report| report.replicas.get(self.name));
        replica.is_some_and(|replica| replica.running.is_some())
    }

    /// The node that runs the only replica, according to the voters. A candidate's own claim is not trusted.
    pub(super) fn runner(self) -> Option<NodeId> {
        self.holder().filter(|node| self.runs_on(*node))
    }

    /// Returns the lease holder if it is not reporting to the leader, but still has an unexpired promise from a voter.
    pub(super) fn unreachable_holder(self) -> Option<NodeId> {
        let has_promised = |voter: &VoterId| self.vote(*voter).is_some_and(|vote| !vote.left.is_zero());
        if !self.record.lease.voters.iter().any(has_promised) {
            return None;
        }
        self.holder().filter(|holder| !self.is_heard(*holder))
    }

    /// Whether a majority of the voters has stored the current policy and meets a condition.
    ///
    /// The result also covers promises from before the last voter change, because voters change one at a time, so this
    /// majority overlaps every majority of the previous voters. A separate check of the previous voters would be too
    /// strict: a removed voter reports no vote, so after a change from four voters to three, all three would have to
    /// report.
    pub(super) fn does_majority_show(self, condition: impl Fn(&VoteReport) -> bool) -> bool {
        let lease = &self.record.lease;
        let counts =
            |voter: VoterId| self.vote(voter).is_some_and(|vote| vote.revision >= lease.revision && condition(vote));
        lease.voters.iter().filter(|voter| counts(**voter)).count() > lease.voters.len() / 2
    }

    /// Whether the lease is free: none of the candidates runs a replica, and a majority of the voters have no active
    /// promise. This proves a stop, because a replica needs new promises to start, and a voter that knows about the
    /// stop does not give any.
    pub(super) fn is_lease_vacant(self) -> bool {
        let runs = self.record.lease.candidates.iter().any(|node| self.runs_on(*node));
        !runs && self.does_majority_show(|vote| vote.left.is_zero())
    }
}

// Placements.
impl<'a> Facts<'a> {
    pub(super) const fn desired_replicas(self) -> usize {
        self.record.spec.policy.replicas as usize
    }

    /// Whether the workload has no lease, and may have two replicas at a time.
    pub(super) fn may_overlap(self) -> bool {
        !self.record.has_lease() && !self.record.spec.policy.mode().needs_lease()
    }

    /// The nodes that should keep their replicas.
    pub(super) fn staying(self) -> impl Iterator<Item = NodeId> + use<'a> {
        self.record.placements.iter().filter(|(_, placement)| !placement.is_leaving).map(|(node, _)| *node)
    }

    /// The nodes that should stop their replicas.
    pub(super) fn leaving(self) -> impl Iterator<Item = NodeId> + use<'a> {
        self.record.placements.iter().filter(|(_, placement)| placement.is_leaving).map(|(node, _)| *node)
    }

    pub(super) fn may_stay(self, node: NodeId) -> bool {
        self.planner.may_stay(self.record, node)
    }

    /// A node's last report on its placement.
    pub(super) fn placement_report(self, node: NodeId) -> Option<&'a PlacementReport> {
        self.planner.last_report(node)?.placements.get(self.name)
    }

    /// Whether it is proven that a node runs no replica and will not start one.
    pub(super) fn is_proved_empty(self, node: NodeId) -> bool {
        if self.is_long_removed(node) {
            return true;
        }
        let Some(report) = self.planner.last_report(node) else { return false };
        let placement = report.placements.get(self.name);
        let has_left = placement.is_some_and(|placed| placed.is_empty && placed.revision >= self.record.lease.revision);
        // A node that runs no workloads is not told about them, and stops any replica that it finds.
        let is_empty_non_host =
            !report.is_host && report.replicas.get(self.name).is_none_or(|replica| replica.running.is_none());
        has_left || is_empty_non_host
    }

    /// Whether a node's replica receives connections and is up to date with its placement.
    pub(super) fn serves(self, node: NodeId) -> bool {
        let oldest = self.record.placements.get(&node).map_or(Version(0), |placement| placement.replica_version);
        self.is_heard(node)
            && self.placement_report(node).is_some_and(|report| report.serves && report.version >= oldest)
    }

    /// Whether a node's replicas have failed repeatedly, and none is running now.
    pub(super) fn keeps_failing(self, node: NodeId) -> bool {
        let condition = self.planner.last_report(node).and_then(|report| report.conditions.get(self.name));
        let Some(condition) = condition else { return false };
        condition.running.is_none()
            && condition.failure.as_ref().is_some_and(|failure| failure.count >= UNSTARTABLE_FAILURES)
    }

    /// Whether the current program has recently failed to come up on a node.
    pub(super) fn has_failed_on(self, node: NodeId) -> bool {
        self.planner.replicas.get(self.name).is_some_and(|seen| seen.failed.contains_key(&node))
    }

    /// Whether replicas of other revisions are waiting for the current revision to be proven.
    pub(super) fn is_held_back(self) -> bool {
        self.record.history.awaits_proof() && self.staying().any(|node| !self.record.has_current(node))
    }
}
