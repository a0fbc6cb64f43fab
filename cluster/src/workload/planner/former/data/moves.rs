//! A move of the data with its workload, which loses nothing.

use core::time::Duration;

use postroad_core::time::MonotonicTime;

use super::{super::Planner, Owned, given_up};
use crate::{
    id::{Name, NodeId, Version},
    workload::{
        change::DataStep,
        data::{ChangeCause, ChangeStep, CopyReport, Origin, OwnerChange, SendingReport},
        limits::{CLOSED_STALLS_AFTER, MOVE_STALLS_AFTER, REPORT_LASTS, STOP_TIMEOUT_SECONDS},
    },
};

impl Planner {
    /// Why the data of a drained owner cannot move now, by the reports of [`Planner::of_reports`].
    #[doc(hidden)]
    #[must_use]
    pub fn drain_obstacle(&self, name: &Name, name_of: &dyn Fn(NodeId) -> String) -> Option<String> {
        let owned = self.owned(MonotonicTime::ZERO, name)?;
        let (ownership, owner) = (owned.ownership, name_of(owned.ownership.owner));
        if !self.is_drained(ownership.owner) || ownership.change.is_some() {
            return None;
        }
        let failed = ownership.outcome.as_ref().filter(|outcome| outcome.change.cause == ChangeCause::Drain);
        Some(if ownership.is_doubted {
            "the hosts have not shown yet who owns the data after the restore".to_owned()
        } else if !owned.is_owner_sound() {
            format!("{owner} does not answer or has lost the data; go on from a copy: postroad workload promote {name}")
        } else if owned.successors().next().is_none() {
            format!("no other listed node can take the data; name one: postroad workload set {name} --on NODE")
        } else {
            format!("the last move has failed, and is tried again later: {}", failed?.failure.as_ref()?)
        })
    }
}

impl Owned<'_> {
    pub(super) fn drain(self) -> Option<DataStep> {
        let is_due = self.planner.is_drained(self.ownership.owner) && self.is_owner_sound();
        // A new leader may not have heard the standby yet, which has most of the data.
        let is_known = |node| self.is_silent(node) || self.planner.is_heard(self.now, node);
        if !is_due || !self.ownership.receivers().all(is_known) {
            return None;
        }
        Some(DataStep::Begun { to: self.successors().next()?, cause: ChangeCause::Drain })
    }

    /// How far the owner has come with the copy for a move.
    pub(super) fn sending(self, id: Version) -> Option<SendingReport> {
        self.report(self.ownership.owner)?.sending.filter(|sending| sending.for_move == Some(id))
    }

    /// Whether an update or its command is under way, which a move must not interrupt.
    pub(super) fn is_updating(self) -> bool {
        let history = &self.record.history;
        let is_open = history.is_updating() && history.rollout().is_some_and(|it| it.state.is_under_way());
        history.command.run.is_some() || is_open && self.record.is_wanted()
    }

    pub(super) fn move_step(self, change: OwnerChange) -> Option<DataStep> {
        let (owner, to) = (self.ownership.owner, change.to);
        if let Some(copy) = self.last_copy(change) {
            return Some(DataStep::Committed { origin: Origin::Moved(copy.generation), age_seconds: 0 });
        }
        for node in [owner, to] {
            let trouble = self.report(node).and_then(|report| report.trouble.as_ref());
            if let Some(trouble) = trouble.filter(|trouble| trouble.of_move == Some(change.id)) {
                return Some(given_up(node, &format!("says: {}", trouble.reason)));
            }
            if self.is_silent(node) {
                return Some(given_up(node, "does not answer"));
            }
        }
        if let Some(loss) = self.loss() {
            return Some(given_up(owner, &format!("cannot send the data: {loss}")));
        }
        let (record, is_copying) = (self.record, change.step == ChangeStep::Copying);
        let images = self.planner.images(self.now, self.name, record, record.history.active());
        let obstacle = self.planner.reports.get(&to).and_then(|heard| heard.report.obstacle(&record.spec.program));
        // The node tries again when it hears of the move, and its operator may have mended the cause.
        let has_tried = record.is_wanted() && self.stalled_for() >= REPORT_LASTS;
        if let Some(why) = obstacle.or_else(|| images.failure(to).filter(|_| has_tried)) {
            return Some(given_up(to, &format!("cannot start the workload: {why}")));
        }
        let is_sent = is_copying && self.sending(change.id).is_some_and(|it| it.awaits_stop && it.to == to);
        let is_ready = self.planner.is_heard(self.now, to) && (!record.is_wanted() || self.can_start(to));
        if is_sent && is_ready && !self.is_updating() {
            return Some(DataStep::Stopping);
        }
        let allowed = if is_copying { MOVE_STALLS_AFTER } else { CLOSED_STALLS_AFTER + self.time_to_stop() };
        (self.stalled_for() >= allowed).then(|| match images.trouble(to) {
            why if is_sent => {
                given_up(to, &format!("cannot start the workload: {}", why.unwrap_or("its images have not arrived")))
            }
            _ => given_up(owner, &format!("has come no further for {} min", allowed.as_secs() / 60)),
        })
    }

    /// The copy that has every write, once no replica is left.
    ///
    /// The owner sends it only after its stop, so the word of both nodes proves that. The voters would tell the leader
    /// seconds later, and the lease keeps the next replica waiting in any case.
    fn last_copy(self, change: OwnerChange) -> Option<CopyReport> {
        let is_last = |copy: &CopyReport| copy.ends_move == Some(change.id) && change.step == ChangeStep::Stopping;
        let (copy, owner) = (self.copy(change.to).filter(is_last)?, self.ownership.owner);
        let sent = self.report(owner).and_then(|report| report.copy).filter(is_last)?;
        let has_stopped =
            if self.record.has_lease() { !self.planner.runs_on(self.now, self.name, owner) } else { self.has_ended() };
        (sent.generation == copy.generation && has_stopped).then_some(copy)
    }

    /// How long the replica may take for a planned stop.
    pub(super) fn time_to_stop(self) -> Duration {
        let timeout = self.record.template_on(self.ownership.owner).stop_timeout_seconds;
        Duration::from_secs((self.record.spec.policy.drain_seconds + timeout.unwrap_or(STOP_TIMEOUT_SECONDS)).into())
    }
}
