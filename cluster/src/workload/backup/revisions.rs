//! Tracks which revision of a workload wrote the data in each restore point.
//!
//! This is recorded in the log, because a stolen host can forge anything in a workload's repository.

use std::collections::BTreeSet;

use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

use super::{MadeBackup, WorkloadBackups, is_same_snapshot};
use crate::{
    mutation::{RecoveryFault, has_recovery_fault},
    workload::{limits::RECORDED_BACKUPS_MAX, revision::History},
};

/// The number of digits in restic's short snapshot ids.
const ID_DIGITS: usize = 8;

/// The number of most recently backed-up revisions to keep. The second is kept in case the newest backup turns out to
/// be damaged.
const PINNED_REVISIONS: usize = 2;

/// A successful backup, and the revision that was running when it was made.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedBackup {
    /// The first digits of restic's snapshot id.
    pub id: String,
    pub taken: WallTime,
    /// The size of its data, without the images.
    pub bytes: u64,
    pub revision: u32,
}

impl WorkloadBackups {
    pub(in crate::workload) fn record(&mut self, backup: &MadeBackup, revision: u32) {
        let id = backup.snapshot.chars().take(ID_DIGITS).collect();
        let contents = self.baseline.as_ref().filter(|baseline| baseline.snapshot == backup.snapshot);
        let contents = contents.map(|baseline| &baseline.contents).filter(|contents| !contents.roots.is_empty());
        let bytes = contents.map_or(backup.bytes, |contents| contents.total().bytes);
        self.recorded.push(RecordedBackup { id, taken: backup.taken, bytes, revision });
        if self.recorded.len() > RECORDED_BACKUPS_MAX {
            let oldest = usize::from(self.is_held(&self.recorded[0]));
            self.recorded.remove(oldest);
        }
    }

    fn is_held(&self, backup: &RecordedBackup) -> bool {
        self.held.as_ref().is_some_and(|held| is_same_snapshot(&held.backup.snapshot, &backup.id))
    }

    /// The revisions that a recovery may need, which are therefore the last to be pruned from the history.
    pub(in crate::workload) fn pinned_revisions(&self) -> BTreeSet<u32> {
        let mut pinned = BTreeSet::new();
        if has_recovery_fault(RecoveryFault::RevisionPruned) {
            return pinned;
        }
        let damage = self.log.verification.damage.as_ref();
        for backup in self.recorded.iter().rev() {
            let is_damaged = damage.is_some_and(|open| open.damage.includes(&backup.id));
            if !is_damaged && pinned.len() < PINNED_REVISIONS {
                pinned.insert(backup.revision);
            }
        }
        pinned.extend(self.recorded.iter().filter(|backup| self.is_held(backup)).map(|backup| backup.revision));
        pinned
    }
}

impl History {
    /// Returns the time at which each revision became current, oldest first. A revision that is still waiting for its
    /// images is left out, because it has written nothing.
    #[doc(hidden)]
    #[must_use]
    pub fn timeline(&self) -> Vec<(WallTime, u32)> {
        let mut timeline = Vec::new();
        for rollout in &self.rollouts {
            let has_started = self.held.is_none() || rollout.revision != self.current || self.command.run.is_some();
            if !rollout.is_manual_rollback && has_started {
                timeline.push((rollout.began, rollout.revision));
            }
            timeline.extend(rollout.rollback_began.zip(rollout.fallback));
        }
        timeline
    }
}
