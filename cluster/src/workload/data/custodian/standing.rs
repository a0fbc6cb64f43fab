//! The status of a host's data, which determines whether anything may start on the data and what the host reports.

use core::time::Duration;

use postroad_core::{
    behavior::Turn,
    time::{MonotonicTime, WallTime},
};
use serde::{Deserialize, Serialize};

use crate::{
    id::{NodeId, Version},
    workload::data::{
        ChangeStep, CopyReport, DataReport, DataRole, DataRoot, DataTrouble, DataView, SendingReport, TroubleKind,
    },
};

/// The reason to block starts on a host whose record says that it is not the owner, when the cluster provides no view
/// of the data.
const NOT_THE_OWNER: &str =
    "this host has only a standby copy or a former owner's data, and the cluster has no record of another owner";

/// The status that the custodian publishes to the rest of its node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standing {
    /// Whether the custodian has read the record at least once. Until then, `record` is meaningless.
    pub has_read_record: bool,
    pub record: Option<Recorded>,
    /// The roots that a job has verified against the record, or `None` if they must be checked again.
    pub checked_roots: Option<Vec<DataRoot>>,
    pub sending: Option<ActiveTransfer>,
    pub trouble: Option<DataTrouble>,
    /// Whether the host was told to discard its data and has done so.
    pub is_discarded: bool,
}

/// The record that a host stores next to the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recorded {
    /// The log entry that added the workload, which may be an earlier workload with the same name.
    pub added: Version,
    pub term: u64,
    pub role: DataRole,
    /// A standby's copy, or the last copy that an owner sent or took over.
    pub copy: Option<KnownCopy>,
}

/// A completed copy, with the timestamps needed to compute its age.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownCopy {
    /// The report on the copy. Its `age_seconds` is filled in only when the report is sent.
    pub report: CopyReport,
    /// The point in time at which the copy matched the owner's files.
    pub taken: WallTime,
    /// When the custodian first saw the copy. The age is measured from this time, so that setting the wall clock back
    /// cannot make the copy look newer.
    pub first_seen: MonotonicTime,
    pub age_when_first_seen: Duration,
}

/// A copy that an owner sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transfer {
    pub to: NodeId,
    pub term: u64,
    /// The move that this copy belongs to, or `None` for a regular copy.
    pub for_move: Option<Version>,
    /// Whether both hosts hash everything.
    pub is_thorough: bool,
}

/// A copy that an owner is currently sending.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActiveTransfer {
    pub transfer: Transfer,
    /// Whether the copy belongs to a move and has requested that the replica stop.
    pub awaits_stop: bool,
}

impl Standing {
    /// Returns the reason, if any, that nothing may currently start on this host's data.
    ///
    /// `view` is the latest view, which may not be on disk yet. `passes_check` is the result of the caller's own
    /// pre-start check of the roots, which may be more recent than the custodian's check.
    #[must_use]
    pub fn obstacle(
        &self,
        me: NodeId,
        added: Version,
        view: Option<&DataView>,
        passes_check: bool,
    ) -> Option<&'static str> {
        if !self.has_read_record {
            return Some("this host has not loaded its record of the workload's data yet");
        }
        let Some(view) = view else {
            return if self.knows_another_owner(added) { Some(NOT_THE_OWNER) } else { None };
        };
        let ownership = &view.ownership;
        let record = self.record_for(added);
        let knows_later_term = record.is_some_and(|record| record.term > ownership.term);
        if ownership.owner != me || knows_later_term {
            return Some("another node owns the workload's data");
        }
        if ownership.is_doubted {
            return Some("the cluster was restored and has not yet determined which node owns the workload's data");
        }
        if ownership.change.is_some_and(|change| change.step != ChangeStep::Copying) {
            return Some("the workload's data is being transferred to another node");
        }
        if crate::mutation::forgets_lost_data() && ownership.is_recorded {
            return None;
        }
        let has_recorded_ownership = record.is_some_and(|record| record.is_owner_since(ownership.since));
        let is_intact = has_recorded_ownership && self.has_checked_roots(view) && passes_check;
        if !is_intact {
            return Some("the workload's data on this host is missing, was replaced, or is being checked");
        }
        None
    }

    /// Returns the host's report, without copy progress. Returns `None` if a report could mislead the leader.
    #[must_use]
    pub fn report(
        &self,
        me: NodeId,
        added: Version,
        view: Option<&DataView>,
        now: MonotonicTime,
        wall: WallTime,
    ) -> Option<DataReport> {
        let record = self.record_for(added);
        let is_to_discard = view.is_some_and(|view| view.ownership.discarding.contains(&me));
        let mut report = DataReport {
            added,
            term: record.map_or(0, |record| record.term),
            role: record.map(|record| record.role),
            copy: record.and_then(|record| record.copy).map(|copy| copy.report_at(now, wall)),
            sending: self.sending.map(ActiveTransfer::report),
            trouble: self.trouble.clone(),
            is_discarded: self.is_discarded && is_to_discard,
            ..DataReport::default()
        };

        // Without a view, report only if the host's record shows that another node is the owner, which blocks starts
        // here.
        let Some(view) = view else {
            if !self.has_read_record || !self.knows_another_owner(added) {
                return None;
            }
            let reason = NOT_THE_OWNER.to_owned();
            report.trouble = Some(DataTrouble { kind: TroubleKind::Superseded, reason, of_move: None });
            return Some(report);
        };
        let ownership = &view.ownership;

        // If the record is unreadable, report the error so that operators see it. The exception is when the owner is
        // uncertain after a cluster restore, because the leader would conclude from the report that this host has no
        // record.
        let reports_read_error = self.trouble.is_some() && !ownership.is_doubted;
        if !self.has_read_record && !reports_read_error {
            return None;
        }

        // The leader promotes whichever copy the standby reports together with the new term. The standby therefore
        // reports a lower term until it has checked its copy.
        let is_fenced = ownership.change.is_some_and(|change| change.to == me && change.step == ChangeStep::Fencing);
        if is_fenced && report.role == Some(DataRole::Standby) && !self.has_checked_roots(view) {
            report.term = report.term.min(ownership.term.saturating_sub(1));
        }
        Some(report)
    }

    /// The record, unless it was left by an earlier workload with the same name.
    pub(super) fn record_for(&self, added: Version) -> Option<&Recorded> {
        self.record.as_ref().filter(|record| record.added == added)
    }

    fn knows_another_owner(&self, added: Version) -> bool {
        self.record_for(added).is_some_and(|record| !record.is_owner())
    }

    pub(super) fn has_checked_roots(&self, view: &DataView) -> bool {
        self.checked_roots.as_ref() == Some(&view.roots)
    }

    /// Stores the record that a job returned, and notes when its copy was first seen.
    pub(super) fn replace_record(&mut self, turn: Turn, mut record: Option<Recorded>) {
        let known_copy = self.record.and_then(|known| known.copy);
        if let Some(Recorded { copy: Some(copy), .. }) = &mut record {
            if let Some(known) = known_copy
                && known.taken == copy.taken
            {
                copy.first_seen = known.first_seen;
                copy.age_when_first_seen = known.age_when_first_seen;
            } else {
                copy.first_seen = turn.now;
                copy.age_when_first_seen = turn.wall.since(copy.taken);
            }
        }
        self.has_read_record = true;
        self.record = record;
    }

    /// Whether the change since `before` must be reported immediately, because the leader may be waiting for it. The
    /// leader never waits for the start of a regular copy.
    pub(super) fn needs_report_after(&self, before: &Self) -> bool {
        self.without_ordinary_copy() != before.without_ordinary_copy()
    }

    fn without_ordinary_copy(&self) -> Self {
        let sending = self.sending.filter(|active| active.transfer.for_move.is_some());
        Self { sending, ..self.clone() }
    }
}

impl Recorded {
    pub(super) const fn is_owner(&self) -> bool {
        matches!(self.role, DataRole::Owner { .. })
    }

    pub(super) fn is_owner_since(&self, since: u64) -> bool {
        self.role == DataRole::Owner { since }
    }
}

impl KnownCopy {
    /// The time at which the copy reaches this age.
    pub(super) const fn reaches_age(&self, age: Duration) -> MonotonicTime {
        self.first_seen.saturating_add(age.saturating_sub(self.age_when_first_seen))
    }

    fn report_at(&self, now: MonotonicTime, wall: WallTime) -> CopyReport {
        // Use the greater age, because the monotonic clock may stop while a host is suspended.
        let monotonic_age = self.age_when_first_seen + now.duration_since(self.first_seen);
        let wall_age = wall.since(self.taken);
        let age_seconds = monotonic_age.max(wall_age).as_millis().div_ceil(1_000) as u64;
        CopyReport { age_seconds, ..self.report }
    }
}

impl ActiveTransfer {
    /// Builds the report with zero progress. The actor fills in the byte counts.
    const fn report(self) -> SendingReport {
        SendingReport {
            to: self.transfer.to,
            for_move: self.transfer.for_move,
            awaits_stop: self.awaits_stop,
            total_bytes: 0,
            read_bytes: 0,
            sent_bytes: 0,
        }
    }
}
