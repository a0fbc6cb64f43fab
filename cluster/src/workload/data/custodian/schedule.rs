//! Which copy an owner sends next, and when.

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

/// The first wait after a failure that may pass by itself.
const RETRY_SOON: Duration = Duration::from_secs(2);

/// The first wait after any other failure. It is long, because a try may read everything and pause the replica.
const RETRY_LATER: Duration = Duration::from_secs(30);

/// The longest wait after failures, unless copies are due more often.
const RETRY_MAX: Duration = Duration::from_mins(5);

/// How often the copy of a move is tried while the replica runs. A reload of the other node costs one try.
const MOVE_TRIES: u32 = 3;

const DAY_MS: u64 = 24 * 3_600_000;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Schedule {
    /// Whether the last copy in the host's record was taken into account. That keeps the interval across a restart.
    has_used_record: bool,
    receivers: BTreeMap<NodeId, Receiver>,
    move_tries: Option<MoveTries>,
}

/// How the ordinary copies to one node have gone.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Receiver {
    last_copy: Option<KnownCopy>,
    /// How many copies have failed in a row.
    failures: u32,
    retry_at: MonotonicTime,
    trouble: Option<DataTrouble>,
}

/// How the tries of one move have gone.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct MoveTries {
    id: Version,
    failures: u32,
    retry_at: MonotonicTime,
    /// Why this host has given the move up.
    trouble: Option<DataTrouble>,
}

impl Schedule {
    /// Forgets the nodes and the move that a changed view no longer has, and ends the waits after failed copies.
    pub(super) fn adapt_to_view(&mut self, view: &DataView, has_new_root: bool) {
        self.receivers.retain(|node, _| copies::is_receiver(*node, view));
        for receiver in self.receivers.values_mut() {
            receiver.retry_at = MonotonicTime::ZERO;
            // The last copy lacks the new root, so the next one is due at once.
            if has_new_root {
                receiver.last_copy = None;
            }
        }
        // The copy in the host's record also lacks a new root, so it must not count later.
        if has_new_root {
            self.has_used_record = true;
        }
        let change_id = view.ownership.change.map(|change| change.id);
        if self.move_tries.as_ref().is_some_and(|tries| Some(tries.id) != change_id) {
            self.move_tries = None;
        }
    }

    /// Returns when the next copy is due, and that copy. `recorded` is the last copy in the host's record.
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

    /// Counts the last copy in the host's record as the standby's last one, unless it cannot have gone there.
    ///
    /// The record does not name the receiver. If the copy went to the next standby, that node gets another one at once,
    /// and the standby, which is about to be replaced, gets its own less than one interval late.
    fn use_record(&mut self, view: &DataView, recorded: Option<&KnownCopy>) {
        self.has_used_record = true;
        let Some(standby) = view.ownership.standby else { return };
        // A copy from before this owner's first term was taken over by this host, and not sent by it.
        let is_own = |copy: &KnownCopy| copy.report.generation.term >= view.ownership.since;
        // A standby that was named after the copy may have none. The two times come from different clocks, whose error
        // costs at most one early or late copy.
        let is_since_standby = |copy: &KnownCopy| copy.taken >= view.ownership.standby_since;
        let sent = recorded.filter(|copy| is_own(copy) && is_since_standby(copy));
        self.receivers.entry(standby).or_default().last_copy = sent.copied();
    }

    /// While the owner changes, the only copy is that of a move, and it starts only while the replica runs.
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
                let has_sent_rest = recorded.is_some_and(|copy| copy.report.ends_move == for_move);
                if !has_sent_rest {
                    let reason = "the copy was broken off before the replica had stopped".to_owned();
                    tries.trouble = Some(DataTrouble { kind: TroubleKind::Failed, reason, of_move: for_move });
                }
                None
            }
            ChangeStep::Closing | ChangeStep::Fencing => None,
        }
    }

    /// Returns when the next copy to this node is due, and that copy.
    fn next_ordinary_copy(&self, turn: Turn, view: &DataView, to: NodeId) -> (MonotonicTime, Transfer) {
        let mut due_at = MonotonicTime::ZERO;
        let mut is_thorough = false;
        if let Some(receiver) = self.receivers.get(&to) {
            due_at = receiver.retry_at;
            if let Some(last_copy) = &receiver.last_copy {
                due_at = due_at.max(last_copy.reaches_age(view.copy_every));
                // The first copy of each day is thorough. That needs no stored time of the last thorough one.
                is_thorough = day_number(view.added, last_copy.taken) != day_number(view.added, turn.wall);
            }
        }
        (due_at, Transfer { to, term: view.ownership.term, for_move: None, is_thorough })
    }

    pub(super) fn note_sent(&mut self, transfer: Transfer, copy: Option<KnownCopy>) {
        self.receivers.insert(transfer.to, Receiver { last_copy: copy, ..Receiver::default() });
    }

    pub(super) fn note_failure(&mut self, turn: Turn, view: &DataView, transfer: Transfer, trouble: DataTrouble) {
        if let Some(tries) = &mut self.move_tries
            && transfer.for_move == Some(tries.id)
        {
            tries.note_failure(turn, view, trouble);
        } else if copies::is_receiver(transfer.to, view) {
            self.receivers.entry(transfer.to).or_default().note_failure(turn, view, trouble);
        }
    }

    pub(super) fn trouble_of_move(&self) -> Option<DataTrouble> {
        self.move_tries.as_ref()?.trouble.clone()
    }

    pub(super) fn trouble_of_copies(&self) -> Option<DataTrouble> {
        self.receivers.values().find_map(|receiver| receiver.trouble.clone())
    }
}

impl Receiver {
    fn note_failure(&mut self, turn: Turn, view: &DataView, trouble: DataTrouble) {
        self.failures = self.failures.saturating_add(1);
        let may_pass = trouble.kind == TroubleKind::Failed;
        let first_wait = if may_pass { RETRY_SOON } else { RETRY_LATER };
        let longest_wait = view.copy_every.min(RETRY_MAX);
        let wait = backoff(&turn, self.failures, first_wait, longest_wait);
        self.retry_at = turn.now.saturating_add(wait);

        // One such failure is normal while a replica starts or the other node reloads, so it is not reported.
        let is_normal = may_pass && self.failures == 1;
        self.trouble = if is_normal { None } else { Some(trouble) };
    }
}

impl MoveTries {
    fn note_failure(&mut self, turn: Turn, view: &DataView, trouble: DataTrouble) {
        self.failures = self.failures.saturating_add(1);
        self.retry_at = turn.now.saturating_add(RETRY_SOON);

        let may_pass = trouble.kind == TroubleKind::Failed;
        let may_try_again = may_pass && copies::is_at_step(view, ChangeStep::Copying) && self.failures < MOVE_TRIES;
        if !may_try_again {
            self.trouble = Some(DataTrouble { of_move: Some(self.id), ..trouble });
        }
    }
}

/// The number of the day at `time`. Each workload's days begin at another hour, which spreads the thorough copies.
const fn day_number(added: Version, time: WallTime) -> u64 {
    let offset_ms = added.0.wrapping_mul(0x9E37_79B9) % DAY_MS;
    time.0.saturating_add(offset_ms) / DAY_MS
}
