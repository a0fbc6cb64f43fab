//! Schedules the copies that an owner sends, including retries after failures.

use core::time::Duration;
use std::collections::BTreeMap;

use postroad_core::{
    behavior::Turn,
    retry::backoff,
    time::{MonotonicTime, WallTime},
};
use serde::{Deserialize, Serialize};

use super::{
    copies,
    standing::{KnownCopy, Transfer},
};
use crate::{
    id::{NodeId, Version},
    workload::data::{ChangeStep, DataTrouble, DataView, OwnerChange, TroubleKind},
};

/// The initial backoff after a failure that may be transient.
const RETRY_SOON: Duration = Duration::from_secs(2);

/// The initial backoff after any other failure. It is long, because an attempt may read all data and pause the replica.
const RETRY_LATER: Duration = Duration::from_secs(30);

/// The maximum backoff, unless the copy interval is shorter.
const RETRY_MAX: Duration = Duration::from_mins(5);

/// The number of attempts for a move's copy while the replica is running. Retries are needed because even a reload of
/// the receiving node fails an attempt.
const MOVE_TRIES: u32 = 3;

const DAY_MS: u64 = 24 * 3_600_000;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Schedule {
    /// Whether the schedule has been initialized from the last copy in the host's record. That preserves the copy
    /// interval across a restart.
    has_used_record: bool,
    receivers: BTreeMap<NodeId, Receiver>,
    move_tries: Option<MoveTries>,
}

/// The state of the regular copies to one node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Receiver {
    last_copy: Option<KnownCopy>,
    /// The number of consecutive failed copies.
    failures: u32,
    retry_at: MonotonicTime,
    trouble: Option<DataTrouble>,
}

/// The state of the attempts for one move.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct MoveTries {
    id: Version,
    failures: u32,
    retry_at: MonotonicTime,
    /// Why this host aborted the move.
    trouble: Option<DataTrouble>,
}

impl Schedule {
    /// Drops the nodes and the move that are no longer in the view, and resets the backoff of failed copies.
    pub(super) fn adapt_to_view(&mut self, view: &DataView, has_new_root: bool) {
        self.receivers.retain(|node, _| copies::is_receiver(*node, view));
        for receiver in self.receivers.values_mut() {
            receiver.retry_at = MonotonicTime::ZERO;
            // The last copy is missing the new root, so the next copy is due immediately.
            if has_new_root {
                receiver.last_copy = None;
            }
        }
        // The copy in the host's record is also missing the new root, so it must not be used later.
        if has_new_root {
            self.has_used_record = true;
        }
        let change_id = view.ownership.change.map(|change| change.id);
        if self.move_tries.as_ref().is_some_and(|tries| Some(tries.id) != change_id) {
            self.move_tries = None;
        }
    }

    /// Returns the next copy and the time when it is due. `recorded` is the last copy in the host's record.
    pub(super) fn choose_next(
        &mut self,
        turn: Turn,
        view: &DataView,
        recorded: Option<&KnownCopy>,
    ) -> Option<(MonotonicTime, Transfer)> {
        if !self.has_used_record {
            self.use_record(view, recorded);
        }
        if let Some(change) = view.ownership.change {
            return self.choose_during_change(view, change, recorded);
        }
        let candidates = copies::receivers(view).map(|to| self.next_ordinary_copy(turn, view, to));
        candidates.min_by_key(|(due_at, _)| *due_at)
    }

    /// Treats the last copy in the host's record as the standby's latest copy, unless the standby cannot have received
    /// it.
    ///
    /// The record does not identify the receiver. If the copy actually went to the next standby, that node immediately
    /// gets another copy. The outgoing standby then gets its copy late, but by less than one interval.
    fn use_record(&mut self, view: &DataView, recorded: Option<&KnownCopy>) {
        self.has_used_record = true;
        let Some(standby) = view.ownership.standby else { return };
        // A copy from before this owner's first term was received by this host, not sent by it.
        let is_own = |copy: &KnownCopy| copy.report.generation.term >= view.ownership.since;
        // A standby that was assigned after the copy may not have a copy. The two times come from different clocks, but
        // skew causes at most one early or late copy.
        let is_since_standby = |copy: &KnownCopy| copy.taken >= view.ownership.standby_since;
        let sent = recorded.filter(|copy| is_own(copy) && is_since_standby(copy));
        self.receivers.entry(standby).or_default().last_copy = sent.copied();
    }

    /// During an owner change, only a move's copy is sent, and it can start only while the replica is running.
    fn choose_during_change(
        &mut self,
        view: &DataView,
        change: OwnerChange,
        recorded: Option<&KnownCopy>,
    ) -> Option<(MonotonicTime, Transfer)> {
        let tries = self.move_tries.get_or_insert_with(|| MoveTries { id: change.id, ..MoveTries::default() });
        if tries.trouble.is_some() {
            return None;
        }
        let for_move = Some(change.id);
        match change.step {
            ChangeStep::Copying => {
                let transfer = Transfer { to: change.to, term: view.ownership.term, for_move, is_thorough: false };
                Some((tries.retry_at, transfer))
            }
            ChangeStep::Stopping => {
                let has_sent_final_copy = recorded.is_some_and(|copy| copy.report.ends_move == for_move);
                if !has_sent_final_copy {
                    let reason = "the copy was interrupted before the replica stopped".to_owned();
                    tries.trouble = Some(DataTrouble { kind: TroubleKind::Failed, reason, of_move: for_move });
                }
                None
            }
            ChangeStep::Closing | ChangeStep::Fencing => None,
        }
    }

    /// Returns the next copy to this node and the time when it is due.
    fn next_ordinary_copy(&self, turn: Turn, view: &DataView, to: NodeId) -> (MonotonicTime, Transfer) {
        let mut due_at = MonotonicTime::ZERO;
        let mut is_thorough = false;
        if let Some(receiver) = self.receivers.get(&to) {
            due_at = receiver.retry_at;
            if let Some(last_copy) = &receiver.last_copy {
                due_at = due_at.max(last_copy.reaches_age(view.copy_every));
                // The first copy of each day is thorough, which means that both hosts hash all files. Tying this to the
                // day avoids storing the time of the last thorough copy.
                is_thorough = day_number(view.added, last_copy.taken) != day_number(view.added, turn.wall);
            }
        }
        (due_at, Transfer { to, term: view.ownership.term, for_move: None, is_thorough })
    }

    pub(super) fn record_sent(&mut self, transfer: Transfer, copy: Option<KnownCopy>) {
        self.receivers.insert(transfer.to, Receiver { last_copy: copy, ..Receiver::default() });
    }

    pub(super) fn record_failure(&mut self, turn: Turn, view: &DataView, transfer: Transfer, trouble: DataTrouble) {
        if let Some(tries) = &mut self.move_tries
            && transfer.for_move == Some(tries.id)
        {
            tries.record_failure(turn, view, trouble);
        } else if copies::is_receiver(transfer.to, view) {
            self.receivers.entry(transfer.to).or_default().record_failure(turn, view, trouble);
        }
    }

    pub(super) fn move_error(&self) -> Option<DataTrouble> {
        self.move_tries.as_ref()?.trouble.clone()
    }

    pub(super) fn copy_error(&self) -> Option<DataTrouble> {
        self.receivers.values().find_map(|receiver| receiver.trouble.clone())
    }
}

impl Receiver {
    fn record_failure(&mut self, turn: Turn, view: &DataView, trouble: DataTrouble) {
        self.failures = self.failures.saturating_add(1);
        let is_transient = trouble.kind == TroubleKind::Failed;
        let first_wait = if is_transient { RETRY_SOON } else { RETRY_LATER };
        let longest_wait = view.copy_every.min(RETRY_MAX);
        let wait = backoff(&turn, self.failures, first_wait, longest_wait);
        self.retry_at = turn.now.saturating_add(wait);

        // A single transient failure is normal while a replica starts or the other node reloads, so it is not reported.
        let is_normal = is_transient && self.failures == 1;
        self.trouble = if is_normal { None } else { Some(trouble) };
    }
}

impl MoveTries {
    fn record_failure(&mut self, turn: Turn, view: &DataView, trouble: DataTrouble) {
        self.failures = self.failures.saturating_add(1);
        self.retry_at = turn.now.saturating_add(RETRY_SOON);

        let is_transient = trouble.kind == TroubleKind::Failed;
        let may_try_again = is_transient && copies::is_at_step(view, ChangeStep::Copying) && self.failures < MOVE_TRIES;
        if !may_try_again {
            self.trouble = Some(DataTrouble { of_move: Some(self.id), ..trouble });
        }
    }
}

/// The day number at `time`. Each workload's day starts at a different time, which spreads out the thorough copies.
const fn day_number(added: Version, time: WallTime) -> u64 {
    let offset_ms = added.0.wrapping_mul(0x9E37_79B9) % DAY_MS;
    time.0.saturating_add(offset_ms) / DAY_MS
}
