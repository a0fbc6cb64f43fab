//! What a host knows of its data, and what follows from that: whether anything may start on it, and what it reports.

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

/// What a host has stored beside the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recorded {
    /// The entry that added the workload, which may be an earlier one of the same name.
    pub added: Version,
    pub term: u64,
    pub role: DataRole,
    pub copy: Option<KnownCopy>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownCopy {
    /// Without its age.
    pub report: CopyReport,
    /// The moment that it shows.
    pub taken: WallTime,
    /// When the custodian has first seen it, and how old it was then. A clock that is set back must not renew it.
    pub seen: (MonotonicTime, Duration),
}

/// A copy that an owner sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transfer {
    pub to: NodeId,
    pub term: u64,
    pub for_move: Option<Version>,
    /// Whether both hosts hash everything.
    pub is_thorough: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standing {
    /// Whether the host knows what it has recorded.
    pub is_read: bool,
    pub record: Option<Recorded>,
    /// The roots that were found to fit the record.
    pub checked: Option<Vec<DataRoot>>,
    /// The copy that is being sent, and whether it waits for the replica's stop.
    pub sending: Option<(Transfer, bool)>,
    pub trouble: Option<DataTrouble>,
    /// Whether the host is to discard its data, and has done so.
    pub is_discarded: bool,
}

const FORMER: &str = "this host has a standby's copy or a former owner's data, and the cluster knows of no other owner";

impl KnownCopy {
    /// When it is so old.
    pub(super) const fn reaches(&self, age: Duration) -> MonotonicTime {
        self.seen.0.saturating_add(age.saturating_sub(self.seen.1))
    }

    fn report(&self, now: MonotonicTime, wall: WallTime) -> CopyReport {
        // The monotonic clock may stand still while a host sleeps.
        let age = (self.seen.1 + now.duration_since(self.seen.0)).max(wall.since(self.taken));
        CopyReport { age_seconds: age.as_millis().div_ceil(1_000) as u64, ..self.report }
    }
}

impl Standing {
    pub(super) fn record_of(&self, added: Version) -> Option<&Recorded> {
        self.record.as_ref().filter(|record| record.added == added)
    }

    pub(super) fn has_checked(&self, view: &DataView) -> bool {
        self.checked.as_ref() == Some(&view.roots)
    }

    /// Takes over the record that a job has ended with.
    pub(super) fn take(&mut self, turn: Turn, mut record: Option<Recorded>) {
        if let Some(copy) = record.as_mut().and_then(|record| record.copy.as_mut()) {
            let known = self.record.and_then(|record| record.copy).filter(|known| known.taken == copy.taken);
            copy.seen = known.map_or((turn.now, turn.wall.since(copy.taken)), |known| known.seen);
        }
        (self.is_read, self.record) = (true, record);
    }

    /// Whether the leader may be waiting for what has changed. The beginning of an ordinary copy can wait.
    pub(super) fn is_news_after(&self, before: &Self) -> bool {
        let news = |it: &Self| Self { sending: it.sending.filter(|(it, _)| it.for_move.is_some()), ..it.clone() };
        news(self) != news(before)
    }

    /// Why nothing may start on this host's data now. `view` is the newest, which need not be on disk. The roots may
    /// have passed or failed a check since the custodian has looked at them.
    #[must_use]
    pub fn obstacle(&self, me: NodeId, added: Version, view: Option<&DataView>, passes: bool) -> Option<&'static str> {
        let own = self.record_of(added);
        if !self.is_read {
            return Some("this host has not read its record of the workload's data yet");
        }
        let Some(view) = view else {
            return own.filter(|own| !matches!(own.role, DataRole::Owner { .. })).map(|_| FORMER);
        };
        let ownership = &view.ownership;
        let is_intact = own.is_some_and(|own| own.role == DataRole::Owner { since: ownership.since })
            && self.has_checked(view)
            && passes;
        let is_intact = is_intact || crate::mutation::forgets_lost_data() && ownership.is_recorded;
        if ownership.owner != me || own.is_some_and(|own| own.term > ownership.term) {
            Some("another node owns the workload's data")
        } else if ownership.is_doubted {
            Some("the cluster was restored, and does not know yet which node owns the workload's data")
        } else if ownership.change.is_some_and(|change| change.step != ChangeStep::Copying) {
            Some("the workload's data is passing to another node")
        } else {
            (!is_intact).then_some("the workload's data on this host is missing, was replaced, or is being checked")
        }
    }

    /// What the host reports, without the progress of a copy; nothing while it could mislead the leader.
    #[must_use]
    pub fn report(
        &self,
        (me, added, view): (NodeId, Version, Option<&DataView>),
        now: MonotonicTime,
        wall: WallTime,
    ) -> Option<DataReport> {
        let own = self.record_of(added);
        let mut report = DataReport {
            added,
            term: own.map_or(0, |own| own.term),
            role: own.map(|own| own.role),
            copy: own.and_then(|own| own.copy).map(|copy| copy.report(now, wall)),
            sending: self.sending.map(|(Transfer { to, for_move, .. }, awaits_stop)| SendingReport {
                to,
                for_move,
                awaits_stop,
                total_bytes: 0,
                read_bytes: 0,
                sent_bytes: 0,
            }),
            trouble: self.trouble.clone(),
            is_discarded: self.is_discarded && view.is_some_and(|view| view.ownership.discarding.contains(&me)),
        };
        let Some(view) = view else {
            let reason = self.obstacle(me, added, None, true).filter(|_| self.is_read)?.to_owned();
            report.trouble = Some(DataTrouble { kind: TroubleKind::Superseded, reason, of_move: None });
            return Some(report);
        };
        // A promotion takes the copy that is named in the new term, so that must have been checked.
        let is_fenced = view.ownership.change.is_some_and(|it| (it.to, it.step) == (me, ChangeStep::Fencing));
        if is_fenced && report.role == Some(DataRole::Standby) && !self.has_checked(view) {
            report.term = report.term.min(view.ownership.term.saturating_sub(1));
        }
        // A restored leader would take a record that cannot be read for none. Otherwise people must hear of it.
        (self.is_read || self.trouble.is_some() && !view.ownership.is_doubted).then_some(report)
    }
}
