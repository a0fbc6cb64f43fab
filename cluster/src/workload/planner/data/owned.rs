//! The planner's facts about a workload whose data has an owner. A node is trusted only about its own data.

use core::time::Duration;

use crate::{
    id::{NodeId, Version},
    printable::shortened,
    workload::{
        change::{Change, DataStep},
        data::{ChangeCause, CopyReport, DataReport, DataRole, Ownership, SET_BACK, SendingReport, TroubleKind},
        limits::{DATA_REASON_BYTES_MAX, DATA_RETRY_AFTER, DATA_RETRY_AFTER_MAX, REPORT_LASTS, STOP_TIMEOUT_SECONDS},
        planner::{answer::Answer, facts::Facts, knowledge::SeenData, reason::Reason},
    },
};

#[derive(Clone, Copy)]
pub(super) struct OwnershipFacts<'a> {
    pub(super) facts: Facts<'a>,
    pub(super) ownership: &'a Ownership,
}

impl<'a> OwnershipFacts<'a> {
    /// Returns `None` if the workload's data has no owner.
    pub(super) fn new(facts: Facts<'a>) -> Option<Self> {
        Some(Self { facts, ownership: facts.record.ownership.as_deref()? })
    }

    /// Like [`Self::new`], but also returns `None` while the owner is changing or uncertain.
    pub(super) fn if_settled(facts: Facts<'a>) -> Option<Self> {
        Self::new(facts).filter(|owned| owned.ownership.change.is_none() && !owned.ownership.is_doubted)
    }

    pub(super) fn seen(self) -> Option<&'a SeenData> {
        self.facts.planner.data.get(self.facts.name)
    }

    /// A reachable node's report on its own data.
    pub(super) fn report(self, node: NodeId) -> Option<&'a DataReport> {
        let Facts { planner, now, name, record } = self.facts;
        planner.current_report(now, node)?.data.get(name).filter(|report| report.added == record.added)
    }

    /// A standby's complete copy.
    pub(super) fn copy(self, node: NodeId) -> Option<CopyReport> {
        let report = self.report(node)?;
        let trouble = report.trouble.as_ref().map(|trouble| trouble.kind);
        let is_data_unusable = matches!(trouble, Some(TroubleKind::Lost | TroubleKind::Occupied));
        if is_data_unusable || report.role != Some(DataRole::Standby) {
            return None;
        }
        report.copy.filter(|copy| copy.generation.term <= self.ownership.term)
    }

    /// Returns why the owner can neither use nor send its data, if the reports show such a problem. An owner that is
    /// merely unreachable has no such reason.
    pub(super) fn loss_reason(self) -> Option<&'a str> {
        let owner = self.ownership.owner;
        if let Some(trouble) = self.report(owner).and_then(|report| report.trouble.as_ref())
            && matches!(trouble.kind, TroubleKind::Lost | TroubleKind::Superseded)
        {
            return Some(&trouble.reason);
        }
        let is_ahead = |node| {
            let report = self.facts.planner.last_report(node).and_then(|report| report.archivists.get(self.facts.name));
            report.is_some_and(|report| report.set_back_since == Some(self.ownership.since))
        };
        if self.ownership.receivers().any(is_ahead) {
            return Some(SET_BACK);
        }
        let is_not_host = self.facts.planner.last_report(owner).is_some_and(|report| !report.is_host);
        is_not_host.then_some("its host runs no workloads")
    }

    /// Whether the owner is reachable and able to send its data.
    pub(super) fn is_owner_healthy(self) -> bool {
        self.facts.is_heard(self.ownership.owner) && self.loss_reason().is_none()
    }

    /// Whether the owner's container engine has failed and it has no healthy replica. Such an owner can neither start
    /// the workload nor locate its volumes for a move, although the data may be intact.
    pub(super) fn is_owner_engine_down(self) -> bool {
        let Facts { planner, now, name, record } = self.facts;
        let Some(report) = planner.current_report(now, self.ownership.owner) else { return false };
        let health = report.conditions.get(name).and_then(|condition| condition.running.as_ref());
        let is_healthy = health.is_some_and(|health| health.healthy_since.is_some());
        record.has_containers() && report.engine_problem().is_some() && !is_healthy
    }

    /// Whether a node was removed, is waiting for a replacement host, or has not reported in time.
    pub(super) fn is_unreachable(self, node: NodeId) -> bool {
        !self.facts.planner.has_host(node) || self.facts.silence(node) >= REPORT_LASTS
    }

    /// Whether this leader was elected too recently to know if a node is reachable.
    pub(super) fn is_unknown(self, node: NodeId) -> bool {
        !self.is_unreachable(node) && !self.facts.is_heard(node)
    }

    pub(super) fn can_start(self, node: NodeId) -> bool {
        self.facts.images(self.facts.record.history.active()).are_on(node)
    }

    /// Whether a standby's copy is missing a root that was added after the copy was made.
    pub(super) fn is_missing_roots(self, node: NodeId) -> bool {
        self.report(node).is_some_and(|report| !self.facts.record.uncopied_roots(report).is_empty())
    }

    /// Whether the workload would start with all of its data if this standby were promoted.
    pub(super) fn can_start_on_copy(self, node: NodeId) -> bool {
        let has_obstacle = self.report(node).is_some_and(|report| report.start_obstacle.is_some());
        self.can_start(node) && !has_obstacle && !self.is_missing_roots(node)
    }

    /// Whether a node is eligible to be the standby in the long term.
    pub(super) fn is_eligible(self, node: NodeId) -> bool {
        let facts = self.facts;
        facts.record.may_get_copies(node)
            && !facts.planner.is_drained(node)
            && !facts.is_gone(node)
            && facts.may_be_host(node)
    }

    /// The first eligible node that is reachable. Nodes that already receive copies are preferred.
    pub(super) fn successor(self) -> Option<NodeId> {
        let mut nodes = self.ownership.receivers().chain(self.facts.record.spec.on.iter().copied());
        nodes.find(|node| self.is_eligible(*node) && self.facts.is_heard(*node))
    }

    /// The most recent owner among the reachable nodes that consider themselves the owner, with the term in which it
    /// became the owner.
    pub(super) fn latest_owner(self) -> Option<(NodeId, u64)> {
        let mut owners = Vec::new();
        for node in self.facts.record.data_nodes() {
            if let Some(DataRole::Owner { since }) = self.report(node).and_then(|report| report.role) {
                owners.push((node, since));
            }
        }
        owners.into_iter().max_by_key(|(_, since)| *since)
    }

    /// The owner's progress with a move's copy.
    pub(super) fn sending(self, move_id: Version) -> Option<SendingReport> {
        self.report(self.ownership.owner)?.sending.filter(|sending| sending.for_move == Some(move_id))
    }

    /// Whether it is proven that no replica is running, and that none will start under the current revision.
    pub(super) fn is_stop_proved(self) -> bool {
        let record = self.facts.record;
        if record.has_lease() {
            return record.unconfirmed().is_none() && self.facts.is_lease_vacant();
        }
        record.stopped.is_some() || record.targets().all(|node| self.facts.is_proved_empty(node))
    }

    /// How long the replica may take for a planned stop.
    pub(super) fn time_to_stop(self) -> Duration {
        let record = self.facts.record;
        let timeout = record.template_on(self.ownership.owner).stop_timeout_seconds.unwrap_or(STOP_TIMEOUT_SECONDS);
        Duration::from_secs((record.spec.policy.drain_seconds + timeout).into())
    }

    /// How long the owner change has made no progress.
    pub(super) fn stalled_for(self) -> Duration {
        self.seen().map_or(Duration::ZERO, |seen| self.facts.time_since(seen.progressed))
    }

    pub(super) const fn propose(self, step: DataStep) -> Answer {
        Answer::Change(Change::Data { revision: self.ownership.revision, step })
    }

    /// Aborts the owner change because of a node. `reason` completes a sentence that starts with the node's name.
    pub(super) fn abort_change(self, node: NodeId, reason: &str) -> Answer {
        self.propose(DataStep::GivenUp { node, reason: shortened(reason, DATA_REASON_BYTES_MAX) })
    }

    /// Starts an automatic owner change, unless an adoption or an earlier failure blocks it.
    pub(super) fn begin_change(self, to: NodeId, cause: ChangeCause) -> Answer {
        if self.facts.record.adoption_under_way().is_some() {
            return Answer::Nothing;
        }
        let left = self.time_until_retry(cause);
        if left.is_zero() {
            self.propose(DataStep::Begun { to, cause })
        } else {
            Answer::NotYet(Reason::RetryDelayed { left })
        }
    }

    /// Returns the remaining backoff, which applies only if the last owner change had the same cause. For example, a
    /// promotion must not be delayed because an operator canceled a move, or because a drain ran out of disk space.
    fn time_until_retry(self, cause: ChangeCause) -> Duration {
        let last_cause = self.ownership.outcome.as_ref().map(|outcome| outcome.change.cause);
        if last_cause != Some(cause) {
            return Duration::ZERO;
        }
        let Some(&SeenData { failed: Some((_, failed_at)), failures, .. }) = self.seen() else { return Duration::ZERO };
        let wait = DATA_RETRY_AFTER.saturating_mul(2_u32.saturating_pow(failures.saturating_sub(1)));
        wait.min(DATA_RETRY_AFTER_MAX).saturating_sub(self.facts.time_since(failed_at))
    }
}
