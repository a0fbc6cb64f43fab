//! Which copy an owner sends next, and when.

use core::time::Duration;
use std::collections::BTreeMap;

use postroad_core::{
    behavior::Turn,
    retry::backoff,
    time::{MonotonicTime, WallTime},
};
use serde::{Deserialize, Serialize};

use super::standing::{KnownCopy, Transfer};
use crate::{
    id::{NodeId, Version},
    workload::data::{ChangeStep, DataTrouble, DataView, Ownership, TroubleKind},
};

/// The first wait after a failure that may pass, and after any other. A try may read everything and pause the replica.
const RETRY_SOON: Duration = Duration::from_secs(2);
const RETRY_LATER: Duration = Duration::from_secs(30);

/// The longest wait after failures, unless copies are due more often.
const RETRY_MAX: Duration = Duration::from_mins(5);

/// How often a move begins its session while the replica runs. A reload of the other node costs one.
const MOVE_TRIES: u32 = 3;

const DAY_MS: u64 = 24 * 3_600_000;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Schedule {
    /// Whether the record's last copy was taken into account.
    has_begun: bool,
    receivers: BTreeMap<NodeId, Receiver>,
    moving: Option<Moving>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Receiver {
    last: Option<KnownCopy>,
    failures: u32,
    retry_at: MonotonicTime,
    trouble: Option<DataTrouble>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Moving {
    id: Version,
    failures: u32,
    retry_at: MonotonicTime,
    /// Why it is given up.
    trouble: Option<DataTrouble>,
}

/// The nodes that get copies.
pub(super) fn receivers(ownership: &Ownership) -> impl Iterator<Item = NodeId> + '_ {
    let takes = |node: &NodeId| !ownership.replaced.contains_key(node) && !ownership.discarding.contains(node);
    ownership.standby.into_iter().chain(ownership.next_standby).filter(takes)
}

/// The number of the day, which begins at another time for each workload. The first copy of a day is thorough, and so
/// nothing has to be stored for that.
const fn day(added: Version, time: WallTime) -> u64 {
    time.0.saturating_add(added.0.wrapping_mul(0x9E37_79B9) % DAY_MS) / DAY_MS
}

impl Schedule {
    pub(super) fn changed(&mut self, view: &DataView, has_new_root: bool) {
        self.receivers.retain(|node, _| receivers(&view.ownership).any(|receiver| receiver == *node));
        for receiver in self.receivers.values_mut() {
            (receiver.last, receiver.retry_at) = (receiver.last.filter(|_| !has_new_root), MonotonicTime::ZERO);
        }
        self.moving.take_if(|moving| view.ownership.change.is_none_or(|change| change.id != moving.id));
    }

    /// The copy that is due first. `last` is the one that the host has recorded.
    pub(super) fn next(
        &mut self,
        turn: Turn,
        view: &DataView,
        last: Option<&KnownCopy>,
    ) -> Option<(MonotonicTime, Transfer)> {
        let Ownership { term, since, standby, change, .. } = view.ownership;
        if !core::mem::replace(&mut self.has_begun, true)
            && let Some(standby) = standby
        {
            // A copy of an earlier owner is the one that this host has taken over.
            let last = last.copied().filter(|last| last.report.generation.term >= since);
            self.receivers.entry(standby).or_default().last = last;
        }
        if let Some(change) = change {
            let moving = self.moving.get_or_insert_with(|| Moving { id: change.id, ..Moving::default() });
            let has_sent = last.is_some_and(|last| last.report.ends_move == Some(change.id));
            if change.step == ChangeStep::Stopping && !has_sent && moving.trouble.is_none() {
                let reason = "the copy was broken off before the replica had stopped".to_owned();
                moving.trouble = Some(DataTrouble { kind: TroubleKind::Failed, reason, of_move: Some(change.id) });
            }
            let transfer = Transfer { to: change.to, term, for_move: Some(change.id), is_thorough: false };
            return (change.step == ChangeStep::Copying && moving.trouble.is_none())
                .then_some((moving.retry_at, transfer));
        }
        let due = receivers(&view.ownership).map(|to| {
            let known = self.receivers.get(&to);
            let (last, retry_at) = known.map_or((None, MonotonicTime::ZERO), |it| (it.last, it.retry_at));
            let at = last.map_or(retry_at, |last| last.reaches(view.copy_every).max(retry_at));
            let is_thorough = last.is_some_and(|last| day(view.added, last.taken) != day(view.added, turn.wall));
            (at, Transfer { to, term, for_move: None, is_thorough })
        });
        due.min_by_key(|(at, _)| *at)
    }

    pub(super) fn sent(&mut self, transfer: Transfer, last: Option<KnownCopy>) {
        self.receivers.insert(transfer.to, Receiver { last, ..Receiver::default() });
    }

    pub(super) fn failed(&mut self, turn: Turn, view: &DataView, transfer: Transfer, trouble: DataTrouble) {
        let may_pass = trouble.kind == TroubleKind::Failed;
        if let Some(moving) = self.moving.as_mut().filter(|moving| transfer.for_move == Some(moving.id)) {
            (moving.failures, moving.retry_at) = (moving.failures + 1, turn.now.saturating_add(RETRY_SOON));
            let is_copying = view.ownership.change.is_some_and(|change| change.step == ChangeStep::Copying);
            if !may_pass || !is_copying || moving.failures >= MOVE_TRIES {
                moving.trouble = Some(DataTrouble { of_move: transfer.for_move, ..trouble });
            }
        } else if receivers(&view.ownership).any(|node| node == transfer.to) {
            let receiver = self.receivers.entry(transfer.to).or_default();
            receiver.failures = receiver.failures.saturating_add(1);
            let first = if may_pass { RETRY_SOON } else { RETRY_LATER };
            let wait = backoff(&turn, receiver.failures, first, view.copy_every.min(RETRY_MAX));
            receiver.retry_at = turn.now.saturating_add(wait);
            // One failure is normal while a replica starts, or the other node reloads.
            receiver.trouble = (!may_pass || receiver.failures > 1).then_some(trouble);
        }
    }

    pub(super) fn trouble_of_move(&self) -> Option<DataTrouble> {
        self.moving.as_ref()?.trouble.clone()
    }

    pub(super) fn trouble(&self) -> Option<DataTrouble> {
        self.receivers.values().find_map(|receiver| receiver.trouble.clone())
    }
}
