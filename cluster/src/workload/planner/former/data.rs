//! The leader's part for a workload's data: who gets copies, and when the owner changes by a move (`moves`), by a
//! promotion (`promotions`), or by what the hosts show after a restore (`doubt`).
//!
//! A node is believed only about its own data. What the leader has seen is lost with an election, which can delay a
//! step and never causes one.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{collect::Collect, time::MonotonicTime};

use super::{Planner, SeenData};
use crate::{
    id::{Name, NodeId},
    printable::shortened,
    workload::{
        change::{Change, DataStep},
        data::{ChangeCause, ChangeStep, CopyReport, DataReport, DataRole, DataTrouble, Ownership, TroubleKind},
        lease::Terms,
        limits::{DATA_REASON_BYTES_MAX, DATA_RETRY_AFTER, DATA_RETRY_AFTER_MAX, REPORT_LASTS, REPORT_PAUSE},
        record::WorkloadRecord,
    },
};

mod doubt;
mod moves;
mod promotions;

/// One workload with an owner, at one moment.
#[derive(Clone, Copy)]
struct Owned<'a> {
    planner: &'a Planner,
    now: MonotonicTime,
    name: &'a Name,
    record: &'a WorkloadRecord,
    ownership: &'a Ownership,
}

impl Planner {
    fn owned<'a>(&'a self, now: MonotonicTime, name: &'a Name) -> Option<Owned<'a>> {
        let record = self.agreed.workloads.get(name)?;
        Some(Owned { planner: self, now, name, record, ownership: record.ownership.as_deref()? })
    }

    pub(super) fn follow_data(&mut self, now: MonotonicTime) {
        let seen =
            self.agreed.workloads.keys().filter_map(|name| Some((name.clone(), self.owned(now, name)?.follow())));
        let seen: BTreeMap<Name, SeenData> = seen.collect_map();
        self.data = seen;
    }

    /// The next change of a workload. While its owner is in question, nothing is begun that would run a program.
    pub(super) fn next_with_data(
        &self,
        now: MonotonicTime,
        name: &Name,
        record: &WorkloadRecord,
        voters: &BTreeSet<NodeId>,
    ) -> Option<Change> {
        let Some(owned) = self.owned(now, name) else { return self.next_with_spares(now, name, record, voters) };
        if let Some(step) = owned.next() {
            return Some(Change::Data { revision: owned.ownership.revision, step });
        }
        if !owned.ownership.is_closed() && !owned.ownership.is_doubted {
            return self.next_with_spares(now, name, record, voters);
        }
        if let Some(end) = record.history.command.run.and_then(|run| self.command_end(now, name, record, &run)) {
            return Some(Change::Rollout(end));
        }
        self.new_voters(now, name, record).or_else(|| {
            let is_harmless = |change: &Change| {
                matches!(
                    change,
                    Change::LeaseConfirmed | Change::StopProved { .. } | Change::Spares(_) | Change::Adoption(_)
                )
            };
            self.next_with_spares(now, name, record, voters).filter(is_harmless)
        })
    }
}

impl<'a> Owned<'a> {
    /// What a node that answers says of its own data.
    fn report(self, node: NodeId) -> Option<&'a DataReport> {
        let heard = self.planner.reports.get(&node).filter(|_| self.planner.is_heard(self.now, node))?;
        heard.report.data.get(self.name).filter(|report| report.added == self.record.added)
    }

    /// The whole copy that a standby has.
    fn copy(self, node: NodeId) -> Option<CopyReport> {
        let is_spoiled = |it: &DataTrouble| matches!(it.kind, TroubleKind::Lost | TroubleKind::Occupied);
        let report = self.report(node).filter(|it| !it.trouble.as_ref().is_some_and(is_spoiled))?;
        report.copy.filter(|copy| report.role == Some(DataRole::Standby) && copy.generation.term <= self.ownership.term)
    }

    /// Why an owner that answers can neither run nor send its data.
    fn loss(self) -> Option<&'a str> {
        let owner = self.ownership.owner;
        let trouble = self.report(owner).and_then(|report| report.trouble.as_ref());
        let lost = trouble.filter(|it| matches!(it.kind, TroubleKind::Lost | TroubleKind::Superseded));
        let runs_none = self.planner.reports.get(&owner).is_some_and(|heard| !heard.report.is_host);
        lost.map(|it| it.reason.as_str()).or_else(|| runs_none.then_some("its host runs no workloads"))
    }

    /// Whether the owner answers, and could send its data.
    fn is_owner_sound(self) -> bool {
        self.planner.is_heard(self.now, self.ownership.owner) && self.loss().is_none()
    }

    /// Whether a node was removed, or has had time to report and has not.
    fn is_silent(self, node: NodeId) -> bool {
        !self.planner.agreed.nodes.contains_key(&node) || self.planner.silence(self.now, node) >= REPORT_LASTS
    }

    fn can_start(self, node: NodeId) -> bool {
        self.planner.images(self.now, self.name, self.record, self.record.history.active()).are_on(node)
    }

    /// Whether a node may be the standby for long.
    fn is_fit(self, node: NodeId) -> bool {
        self.record.may_get_copies(node)
            && !self.planner.is_drained(node)
            && !self.planner.is_gone(self.now, node)
            && self.planner.is_host_for(self.record, node) != Some(false)
    }

    /// The fit nodes that answer. Those that get copies already come first, and then the others in their order.
    fn successors(self) -> impl Iterator<Item = NodeId> + use<'a> {
        let nodes = self.ownership.receivers().chain(self.record.spec.on.iter().copied());
        nodes.filter(move |node| self.is_fit(*node) && self.planner.is_heard(self.now, *node))
    }

    fn seen(self) -> Option<&'a SeenData> {
        self.planner.data.get(self.name)
    }

    /// For how long the change has come no further.
    fn stalled_for(self) -> Duration {
        self.seen().map_or(Duration::ZERO, |seen| self.now.duration_since(seen.progressed))
    }

    /// Whether the leader may begin a change by itself. It waits only after a failure of the same kind: neither an
    /// operator's cancel nor a drain that finds no room may hold up a promotion.
    fn may_try(self, cause: ChangeCause) -> bool {
        let seen = self.seen().filter(|_| self.ownership.outcome.as_ref().is_some_and(|it| it.change.cause == cause));
        let Some(&SeenData { failed: Some((_, at)), failures, .. }) = seen else { return true };
        let wait = DATA_RETRY_AFTER.saturating_mul(2_u32.saturating_pow(failures.saturating_sub(1)));
        self.now.duration_since(at) >= wait.min(DATA_RETRY_AFTER_MAX)
    }

    fn follow(self) -> SeenData {
        let Self { planner, now, name, record, ownership } = self;
        let since = ownership.since;
        let new =
            SeenData { since, alive: now, wrote: now, progress: None, progressed: now, failed: None, failures: 0 };
        let mut seen = self.seen().copied().filter(|seen| seen.since == since).unwrap_or(new);

        let mut watching = 0;
        for heard in record.lease.voters.iter().filter_map(|voter| planner.reports.get(&voter.relay())) {
            let Some(vote) = heard.report.votes.get(name) else { continue };
            watching += usize::from(now.duration_since(heard.last) < REPORT_PAUSE);
            if !vote.left.is_zero() {
                let end = heard.last.saturating_add(vote.left.min(Terms::SLOW.duration));
                let renewed = end.duration_since(MonotonicTime::ZERO).saturating_sub(record.lease.terms.duration);
                seen.alive = seen.alive.max(MonotonicTime::ZERO.saturating_add(renewed));
                seen.wrote = seen.wrote.max(end);
            }
        }
        // Only a majority of the voters can show that the owner holds no lease.
        let is_unseen = watching < record.lease.majority() || record.unconfirmed().is_some();
        let heard = if is_unseen { Some(now) } else { planner.reports.get(&ownership.owner).map(|heard| heard.last) };
        if let Some(heard) = heard {
            (seen.alive, seen.wrote) = (seen.alive.max(heard), seen.wrote.max(heard));
        }

        let progress = ownership.change.map(|it| (it.id, it.step, self.sending(it.id)));
        // An update and its command have bounds of their own.
        let waits = ownership.change.is_some_and(|it| it.step == ChangeStep::Copying) && self.is_updating();
        if progress != seen.progress || waits {
            (seen.progress, seen.progressed) = (progress, now);
        }
        let failed = ownership.outcome.as_ref().filter(|it| it.failure.is_some()).map(|it| it.change);
        let failed = failed.filter(|it| matches!(it.cause, ChangeCause::Drain | ChangeCause::AutomaticPromotion));
        let failed = failed.map(|change| change.id);
        if let Some(id) = failed.filter(|id| seen.failed.is_none_or(|(known, _)| known != *id)) {
            (seen.failed, seen.failures) = (Some((id, now)), seen.failures.saturating_add(1));
        }
        seen
    }

    fn next(self) -> Option<DataStep> {
        let ownership = self.ownership;
        let role = self.report(ownership.owner).and_then(|report| report.role);
        if !ownership.is_recorded && !ownership.is_doubted && role == Some(DataRole::Owner { since: ownership.since }) {
            return Some(DataStep::Recorded);
        }
        if let Some(change) = ownership.change {
            return match change.cause {
                ChangeCause::Move | ChangeCause::Drain => self.move_step(change),
                ChangeCause::Promotion | ChangeCause::AutomaticPromotion => self.promotion_step(change),
            };
        }
        if ownership.is_doubted {
            return self.resolution();
        }
        let is_done = |node: &NodeId| self.report(*node).is_some_and(|it| it.is_discarded && it.copy.is_none());
        let discarded = ownership.discarding.iter().copied().find(is_done).map(DataStep::Discarded);
        let may_begin = |cause| self.may_try(cause) && self.record.adoption_under_way().is_none();
        let begun = || {
            let drain = self.drain().filter(|_| may_begin(ChangeCause::Drain));
            drain.or_else(|| self.automatic_promotion().filter(|_| may_begin(ChangeCause::AutomaticPromotion)))
        };
        discarded.or_else(begun).or_else(|| self.receivers())
    }

    /// A standby stays while it is fit. Otherwise it stays until another node has a copy that is as good.
    fn receivers(self) -> Option<DataStep> {
        let (standby, present) = (self.ownership.standby?, self.ownership.next_standby);
        // Without the owner no copy comes, and each that there is may be needed.
        if !self.is_owner_sound() || present.is_some_and(|next| !self.is_silent(next) && self.report(next).is_none()) {
            return None;
        }
        let next = if self.is_fit(standby) {
            // A new leader cannot know yet that the standby has been silent for long.
            present.filter(|_| !self.planner.is_heard(self.now, standby))
        } else {
            present.filter(|next| self.is_fit(*next)).or_else(|| self.successors().next())
        };
        let sent = self.report(self.ownership.owner).and_then(|report| report.copy);
        let is_current = |copy: CopyReport| {
            let is_recent = copy.age_seconds <= self.record.spec.data.copy_every().as_secs();
            copy.generation.term >= self.ownership.since
                && (is_recent || sent.is_some_and(|sent| sent.generation <= copy.generation))
        };
        if !self.is_fit(standby) && next.is_some() && next == present && self.copy(next?).is_some_and(is_current) {
            return Some(DataStep::Receivers { standby: next, next: None });
        }
        (next != present).then_some(DataStep::Receivers { standby: Some(standby), next })
    }
}

/// Ends a change because of a node. What that node has said is part of the reason.
fn given_up(node: NodeId, reason: &str) -> DataStep {
    DataStep::GivenUp { node, reason: shortened(reason, DATA_REASON_BYTES_MAX) }
}
