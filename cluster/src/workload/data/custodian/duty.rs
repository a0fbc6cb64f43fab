//! Chooses the job that reconciles a host's record with the cluster's view. The first matching row applies:
//!
//! | The view says | The host has recorded | Required job |
//! |---|---|---|
//! | The owner is uncertain | Anything | Nothing |
//! | Anything | A later term | Blocked: `Superseded` |
//! | This host is the owner | The same | `ConfirmOwner`, if the term has increased or the roots are unchecked |
//! | This host is the owner, and has reported its record | Something else | Blocked: `Lost` |
//! | This host is the owner through a move or promotion | Something else | `TakeOver` |
//! | This host is the owner, but no owner change selected it | Another owner | Blocked: `Superseded` |
//! | This host is the owner | Something else | `CreateOwnerRecord` |
//! | This host must discard its data | Anything | `StepDown` if it was the owner, then `Discard` |
//! | Another node is the owner | That it is the owner | `StandBy` after its own move, otherwise `StepDown` |
//! | This host receives no copies | Anything | Nothing |
//! | This host receives copies | That it was replaced | Blocked: `Occupied` |
//! | This host receives copies | Anything | `StandBy`, if the term has increased or the roots are unchecked |

use super::{
    copies,
    event::Job,
    standing::{Recorded, Standing},
    state::FailedJob,
};
use crate::{
    id::NodeId,
    workload::data::{ChangeStep, DataRole, DataView, Origin, TroubleKind},
};

/// What a host has to do before it may send or receive copies.
#[derive(Debug, PartialEq)]
pub(super) enum RequiredJob {
    Nothing,
    Run(Job),
    /// No job can reconcile the record with this view.
    Blocked {
        kind: TroubleKind,
        reason: String,
    },
}

impl RequiredJob {
    fn blocked(kind: TroubleKind, reason: &str) -> Self {
        Self::Blocked { kind, reason: reason.to_owned() }
    }
}

/// The inputs that determine a host's required job, once it has read its record.
pub(super) struct JobInputs<'a> {
    pub(super) me: NodeId,
    pub(super) view: &'a DataView,
    pub(super) standing: &'a Standing,
    pub(super) failed: Option<&'a FailedJob>,
}

impl JobInputs<'_> {
    pub(super) fn required_job(&self) -> RequiredJob {
        let ownership = &self.view.ownership;
        if ownership.is_doubted {
            return RequiredJob::Nothing;
        }
        let record = self.standing.record_for(self.view.added);
        if let Some(record) = record
            && record.term > ownership.term
        {
            let reason = format!(
                "this host has recorded ownership term {}, but the cluster is only at term {}",
                record.term, ownership.term
            );
            return RequiredJob::Blocked { kind: TroubleKind::Superseded, reason };
        }

        if ownership.owner == self.me {
            self.owner_job(record)
        } else if ownership.discarding.contains(&self.me) {
            self.discard_job()
        } else if record.is_some_and(Recorded::is_owner) {
            self.former_owner_job()
        } else if copies::is_receiver(self.me, self.view) {
            self.standby_job(record)
        } else {
            RequiredJob::Nothing
        }
    }

    fn owner_job(&self, record: Option<&Recorded>) -> RequiredJob {
        let ownership = &self.view.ownership;
        let matching_record = record.filter(|record| record.is_owner_since(ownership.since));
        if crate::mutation::forgets_lost_data() {
            let has_lost_files = self.failed.is_some_and(|failed| failed.trouble.kind == TroubleKind::Lost);
            let has_lost_record = matching_record.is_none() && ownership.is_recorded;
            if has_lost_files || has_lost_record {
                return RequiredJob::Run(Job::CreateOwnerRecord { since: ownership.since });
            }
        }
        match matching_record {
            Some(record) => self.recorded_owner_job(record),
            None => self.unrecorded_owner_job(record),
        }
    }

    fn recorded_owner_job(&self, record: &Recorded) -> RequiredJob {
        // While a promotion is fencing the standby, the new term is meant for the standby. The owner records the term
        // only if the promotion is aborted.
        let is_fencing = copies::is_at_step(self.view, ChangeStep::Fencing);
        let term = if is_fencing { record.term } else { self.view.ownership.term };
        if record.term < term || !self.standing.has_checked_roots(self.view) {
            return RequiredJob::Run(Job::ConfirmOwner { term });
        }
        RequiredJob::Nothing
    }

    /// Handles a view that lists this host as the owner when the host's record disagrees.
    fn unrecorded_owner_job(&self, record: Option<&Recorded>) -> RequiredJob {
        let ownership = &self.view.ownership;
        let since = ownership.since;
        if ownership.is_recorded {
            let reason = "this host's ownership record is missing, so its disk was lost or replaced";
            return RequiredJob::blocked(TroubleKind::Lost, reason);
        }
        if let Origin::Moved(copy) | Origin::Promoted(copy) | Origin::PromotedIncomplete(copy) = ownership.origin {
            return RequiredJob::Run(Job::TakeOver { copy, since });
        }
        // If the cluster was restored from a backup that predates the first copy, it considers this host the owner,
        // although another node may have newer data. A host whose record says that it is not the owner therefore takes
        // ownership only after a successful move or promotion.
        let knows_another_owner = record.is_some_and(|record| !record.is_owner());
        let is_chosen = ownership.outcome.as_ref().is_some_and(|outcome| outcome.failure.is_none());
        if knows_another_owner && !is_chosen {
            return RequiredJob::blocked(
                TroubleKind::Superseded,
                "this host's record shows that another node owns the data",
            );
        }
        RequiredJob::Run(Job::CreateOwnerRecord { since })
    }

    fn discard_job(&self) -> RequiredJob {
        // The order also covers data left by an earlier workload with this name, so any record counts.
        if let Some(record) = &self.standing.record
            && record.is_owner()
        {
            let term = self.view.ownership.term.max(record.term);
            return RequiredJob::Run(Job::StepDown { term });
        }
        if self.standing.is_discarded { RequiredJob::Nothing } else { RequiredJob::Run(Job::Discard) }
    }

    /// A former owner becomes a standby only if its files match the final copy of the move. Otherwise, they may contain
    /// writes that no other host has, so the host steps down and keeps them.
    fn former_owner_job(&self) -> RequiredJob {
        let ownership = &self.view.ownership;
        let term = ownership.term;
        if let Origin::Moved(last_copy) = ownership.origin
            && !ownership.replaced.contains_key(&self.me)
            && !self.has_failed_to_become_standby()
        {
            return RequiredJob::Run(Job::StandBy { term, sent_for_move: Some(last_copy) });
        }
        RequiredJob::Run(Job::StepDown { term })
    }

    /// Whether the copier found that this host did not send the move's final copy, or that its files have changed.
    fn has_failed_to_become_standby(&self) -> bool {
        let Some(failed) = self.failed else { return false };
        match failed.job {
            Job::StandBy { .. } => matches!(failed.trouble.kind, TroubleKind::Occupied | TroubleKind::Lost),
            // `StepDown` may be running because `StandBy` failed. Only the latest failure is kept, so assume that it
            // did.
            Job::StepDown { .. } => true,
            _ => false,
        }
    }

    fn standby_job(&self, record: Option<&Recorded>) -> RequiredJob {
        if record.is_some_and(|record| record.role == DataRole::Replaced) {
            let reason = "this host still has a former owner's files, which are kept until you discard them";
            return RequiredJob::blocked(TroubleKind::Occupied, reason);
        }
        let term = self.view.ownership.term;
        let has_recorded_term = record.is_some_and(|record| record.term == term);
        if has_recorded_term && self.standing.has_checked_roots(self.view) {
            return RequiredJob::Nothing;
        }
        RequiredJob::Run(Job::StandBy { term, sent_for_move: None })
    }
}
