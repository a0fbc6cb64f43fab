//! A promotion, which goes on without the owner and loses its latest writes.

use core::time::Duration;

use postroad_core::time::MonotonicTime;

use super::{super::Planner, Owned, given_up};
use crate::{
    id::{Name, NodeId},
    printable::shortened,
    refusal::{Refusal, code},
    workload::{
        change::DataStep,
        data::{ChangeCause, ChangeStep, CopyReport, DataOrder, DataRole, Origin, OwnerChange},
        limits::{CLOSED_STALLS_AFTER, END_BYTES_MAX, OUTLIVES_REMOVAL},
    },
};

/// How long a report may be on its way, by which a copy is older than it seems.
const REPORT_TRAVELS: Duration = Duration::from_secs(1);

/// What the reports have against a promotion.
#[derive(Clone, Copy)]
enum Objection {
    OwnerAnswers,
    Silent,
    NoCopy,
    /// After a restore, this node has owned the data in a later term.
    LaterOwner(NodeId),
}

impl Planner {
    /// Refuses an order against which the reports of [`Planner::of_reports`] speak. The log's rules refuse the rest.
    ///
    /// # Errors
    /// `DATA_OWNER_ANSWERS`, `DATA_NO_COPY` or `DATA_OWNER_UNCERTAIN`.
    #[doc(hidden)]
    pub fn check_data_order(
        &self,
        name: &Name,
        order: DataOrder,
        name_of: &dyn Fn(NodeId) -> String,
    ) -> Result<(), Refusal> {
        let Some(owned) = self.owned(MonotonicTime::ZERO, name).filter(|it| it.ownership.change.is_none()) else {
            return Ok(());
        };
        let (ownership, look) = (owned.ownership, format!("See what each node has: postroad workload data {name}"));
        let owner = name_of(ownership.owner);
        let node = match order {
            DataOrder::Promote(node) => node,
            DataOrder::Discard(node) if node != ownership.owner && !ownership.is_doubted && !owned.is_owner_sound() => {
                let found = format!(
                    "{owner} does not answer or has lost the data of {name}, so {} may have all that is left",
                    name_of(node)
                );
                return Err(Refusal::new(code::DATA_OWNER_UNCERTAIN, found, look));
            }
            DataOrder::Discard(_) | DataOrder::Cancel => return Ok(()),
        };
        let (Some(objection), to) = (owned.objection(node), name_of(node)) else { return Ok(()) };
        let (code, found, hint) = match objection {
            Objection::OwnerAnswers if node == ownership.owner => {
                (code::DATA_OWNER_ANSWERS, format!("{owner} owns the data of {name} already, and it is sound"), look)
            }
            Objection::OwnerAnswers => (
                code::DATA_OWNER_ANSWERS,
                format!("{owner} answers and has the data of {name}, so a promotion would lose writes for nothing"),
                format!("Move it, which loses nothing: postroad workload move {name} {to}"),
            ),
            Objection::Silent => (code::DATA_NO_COPY, format!("{to} does not answer for the data of {name}"), look),
            Objection::NoCopy => {
                let trouble = owned.report(node).and_then(|report| report.trouble.as_ref());
                let why = trouble.map(|it| format!(": {}", shortened(&it.reason, END_BYTES_MAX))).unwrap_or_default();
                (code::DATA_NO_COPY, format!("{to} has no whole copy of the data of {name}{why}"), look)
            }
            Objection::LaterOwner(later) => (
                code::DATA_OWNER_ANSWERS,
                format!("{} has owned the data of {name} later than {to}", name_of(later)),
                format!("Go on with that one: postroad workload promote {name} {}", name_of(later)),
            ),
        };
        Err(Refusal::new(code, found, hint))
    }
}

impl Owned<'_> {
    fn objection(self, node: NodeId) -> Option<Objection> {
        let ownership = self.ownership;
        // Only the operator can know whether a former owner has the better data.
        let was_owner = ownership.replaced.contains_key(&node);
        // Files that were restored by hand need not look lost for as long as their acceptance takes.
        let is_accepted = was_owner || node == ownership.owner && ownership.change.is_some();
        if !ownership.is_doubted && !is_accepted && self.is_owner_sound() {
            return Some(Objection::OwnerAnswers);
        }
        let Some(report) = self.report(node) else { return Some(Objection::Silent) };
        let later = self.latest_owner().filter(|(other, since)| *other != node && self.is_later(*since, node));
        if let Some((later, _)) = later.filter(|_| ownership.is_doubted) {
            return Some(Objection::LaterOwner(later));
        }
        let has_files = match report.role {
            Some(DataRole::Standby) if ownership.is_doubted || was_owner => report.copy.is_some(),
            Some(DataRole::Owner { .. } | DataRole::Replaced) if ownership.is_doubted => true,
            _ => node == ownership.owner || was_owner || self.copy(node).is_some(),
        };
        (!has_files).then_some(Objection::NoCopy)
    }

    /// Whether an owner that has begun in this term came after all that a node has.
    fn is_later(self, since: u64, node: NodeId) -> bool {
        self.report(node).is_none_or(|report| match report.role {
            Some(DataRole::Owner { since: own }) => since > own,
            _ => since >= report.term,
        })
    }

    /// Whether it is proved that no replica runs, and that none will under the present revision.
    pub(super) fn has_ended(self) -> bool {
        let Self { planner, now, name, record, .. } = self;
        if record.has_lease() {
            return record.unconfirmed().is_none() && planner.stop_proved(now, name, record).is_some();
        }
        let mut nodes = record.targets();
        record.stopped.is_some() || nodes.all(|node| planner.is_empty(now, name, record, node))
    }

    /// Whether the owner has been silent for long enough, and this copy would lose little enough.
    fn is_within_limits(self, node: NodeId, copy: CopyReport) -> bool {
        let (data, ownership) = (&self.record.spec.data, self.ownership);
        let (Some(after), Some(max_loss), Some(seen), Some(heard)) =
            (data.promote_after_seconds, data.max_loss_seconds, self.seen(), self.planner.reports.get(&node))
        else {
            return false;
        };
        let age = Duration::from_secs(copy.age_seconds).saturating_add(REPORT_TRAVELS);
        let loss = age.saturating_add(seen.wrote.duration_since(heard.last));
        let loss = loss.saturating_sub(heard.last.duration_since(seen.wrote));
        let is_of_owner = copy.generation.term >= ownership.since || ownership.origin == Origin::Moved(copy.generation);
        is_of_owner
            && seen.wrote <= self.now
            && self.now.duration_since(seen.alive) >= Duration::from_secs(after.into())
            && loss <= Duration::from_secs(max_loss.into())
    }

    pub(super) fn automatic_promotion(self) -> Option<DataStep> {
        if !self.record.is_wanted() || self.record.spec.data.promote_after_seconds.is_none() {
            return None;
        }
        let able = self.ownership.receivers().filter(|node| self.is_fit(*node) && self.can_start(*node));
        let copies = able.filter_map(|node| Some((node, self.copy(node)?)));
        let (to, copy) = copies.max_by_key(|(_, copy)| copy.generation)?;
        self.is_within_limits(to, copy).then_some(DataStep::Begun { to, cause: ChangeCause::AutomaticPromotion })
    }

    pub(super) fn promotion_step(self, change: OwnerChange) -> Option<DataStep> {
        let (ownership, owner, to) = (self.ownership, self.ownership.owner, change.to);
        // A new leader first hears what all nodes have to say.
        let is_known = |node| self.is_silent(node) || self.planner.is_heard(self.now, node);
        let is_informed = self.record.data_nodes().into_iter().all(is_known);
        // An operator may know of the owner's end before its last report has expired.
        let has_answered = self.planner.silence(self.now, owner) < self.stalled_for();
        match self.objection(to) {
            Some(Objection::OwnerAnswers) if has_answered => {
                return Some(given_up(owner, "answers, and its data is sound"));
            }
            Some(Objection::LaterOwner(later)) => return Some(given_up(later, "has owned the data in a later term")),
            Some(Objection::NoCopy) => return Some(given_up(to, "has no whole copy")),
            Some(Objection::Silent) if self.is_silent(to) => return Some(given_up(to, "does not answer")),
            None if !is_informed || change.step == ChangeStep::Closing && !self.has_ended() => {}
            None if change.step == ChangeStep::Closing && ownership.accepts_files_of(to) => {
                return Some(DataStep::Committed { origin: Origin::Own, age_seconds: 0 });
            }
            None if change.step == ChangeStep::Closing => return Some(DataStep::Fencing),
            // From this report on, the standby takes nothing more from the old owner.
            None if self.report(to).is_some_and(|report| report.term == ownership.term) => {
                let copy = self.copy(to)?;
                if change.cause == ChangeCause::AutomaticPromotion && !self.is_within_limits(to, copy) {
                    return Some(given_up(to, "may no longer be promoted within --promote-after and --max-loss"));
                }
                let (origin, age_seconds) = (Origin::Promoted(copy.generation), copy.age_seconds);
                return Some(DataStep::Committed { origin, age_seconds });
            }
            Some(Objection::Silent | Objection::OwnerAnswers) | None => {}
        }
        let is_closing = change.step == ChangeStep::Closing && self.report(to).is_some();
        let may_outlast = is_closing && (!self.record.has_lease() || self.record.unconfirmed().is_some());
        let longest = if may_outlast { OUTLIVES_REMOVAL } else { self.record.lease.terms.duration };
        (self.stalled_for() >= CLOSED_STALLS_AFTER + longest + self.time_to_stop()).then(|| {
            if is_closing {
                given_up(owner, "may still run a replica: a majority of the lease's voters has not shown its end")
            } else {
                given_up(to, "has not recorded the new term")
            }
        })
    }
}
