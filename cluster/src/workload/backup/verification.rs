//! Verification of a repository: `restic check` runs after each backup, and reads one part of the stored data.

use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

use super::snapshot_id::{is_same_snapshot, is_snapshot_id};
use crate::{
    printable::cleaned,
    workload::limits::{DATA_REASON_BYTES_MAX, VERIFY_DAYS_DEFAULT, VERIFY_DAYS_MAX},
};

/// The maximum number of snapshots, and of pack files, that the log lists for one repository. Retention keeps about 20
/// snapshots.
const LISTED_MAX: usize = 64;

/// The part of the data that one check reads, as in restic's `--read-data-subset=NUMBER/COUNT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataPart {
    /// From 1 to `count`.
    pub number: u32,
    pub count: u32,
}

/// The result of one check, as its host reports it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CheckOutcome {
    Passed,
    Damaged(Damage),
    /// The check could not run, for this reason.
    Skipped(String),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Damage {
    /// restic's first error.
    pub reason: String,
    /// The snapshots that refer to data which is missing from the repository.
    pub incomplete: Vec<String>,
    /// The pack files with corrupt contents. Any snapshot may depend on them.
    pub corrupt_packs: Vec<String>,
    /// Whether `incomplete` lists every affected snapshot, so that the others can be restored.
    pub is_located: bool,
}

/// What the cluster knows about the integrity of one repository.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verification {
    /// When a check last passed.
    pub passed: Option<WallTime>,
    /// The number of checks that have read their part, which determines the next part.
    pub parts_read: u32,
    /// Why the latest check could not run.
    pub skipped: Option<String>,
    /// The damage that was found. It is cleared when a check passes.
    pub damage: Option<OpenDamage>,
    /// Whether the operator has allowed the next backup to delete damaged pack files and snapshots.
    pub is_repair_requested: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenDamage {
    /// When the damage was first detected.
    pub since: WallTime,
    /// The part that the latest check read.
    pub part: Option<DataPart>,
    pub damage: Damage,
}

impl DataPart {
    pub const ALL: Self = Self { number: 1, count: 1 };

    /// The part for the check with this serial number. With zero days, no data is read.
    #[must_use]
    pub fn in_rotation(serial: u64, verify_days: Option<u32>) -> Option<Self> {
        let count = verify_days.unwrap_or(VERIFY_DAYS_DEFAULT).min(VERIFY_DAYS_MAX);
        let index = serial.checked_rem(count.into())?;
        Some(Self { number: u32::try_from(index).ok()? + 1, count })
    }
}

impl Damage {
    /// Whether this snapshot is known to be incomplete.
    #[must_use]
    pub fn includes(&self, snapshot: &str) -> bool {
        self.incomplete.iter().any(|damaged| is_same_snapshot(damaged, snapshot))
    }

    /// Validates a host's report and limits its size, because the ids end up on restic's command line.
    fn sanitized(mut self) -> Self {
        let reported = self.incomplete.len();
        for ids in [&mut self.incomplete, &mut self.corrupt_packs] {
            ids.retain(|id| is_snapshot_id(id));
            ids.truncate(LISTED_MAX);
        }
        self.is_located &= self.incomplete.len() == reported;
        self.reason = cleaned(&self.reason, DATA_REASON_BYTES_MAX);
        self
    }
}

impl Verification {
    /// The part that the next check reads.
    ///
    /// A corrupt pack file is only detected when it is read. The part that contains it is therefore reread until it is
    /// intact, because a check of another part would pass and close the alert.
    #[must_use]
    pub fn next_part(&self, verify_days: Option<u32>) -> Option<DataPart> {
        match &self.damage {
            Some(open) if !open.damage.is_located && open.part.is_some() => open.part,
            _ => DataPart::in_rotation(self.parts_read.into(), verify_days),
        }
    }

    pub(in crate::workload) fn record(&mut self, outcome: CheckOutcome, now: WallTime, verify_days: Option<u32>) {
        let part = self.next_part(verify_days);
        self.skipped = None;
        match outcome {
            CheckOutcome::Passed => {
                self.passed = Some(now);
                self.damage = None;
                self.parts_read = self.parts_read.wrapping_add(1);
            }
            CheckOutcome::Damaged(damage) => {
                let damage = damage.sanitized();
                if damage.is_located {
                    self.parts_read = self.parts_read.wrapping_add(1);
                }
                let since = self.damage.as_ref().map_or(now, |open| open.since);
                self.damage = Some(OpenDamage { since, part, damage });
            }
            CheckOutcome::Skipped(reason) => self.skipped = Some(cleaned(&reason, DATA_REASON_BYTES_MAX)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn next_number(verification: &Verification, days: Option<u32>) -> Option<u32> {
        verification.next_part(days).map(|part| part.number)
    }

    #[test]
    fn thirty_checks_read_every_part_even_if_some_are_skipped() {
        let mut verification = Verification::default();
        for number in (1..=30).chain([1]) {
            verification.record(CheckOutcome::Skipped("locked".to_owned()), WallTime(1), None);
            assert_eq!(verification.next_part(None), Some(DataPart { number, count: 30 }));
            verification.record(CheckOutcome::Passed, WallTime(2), None);
        }
        assert_eq!(verification.skipped, None);
        assert_eq!(verification.next_part(Some(0)), None);
    }

    #[test]
    fn part_with_a_corrupt_pack_is_rechecked_until_it_passes() {
        let mut verification = Verification { parts_read: 6, ..Verification::default() };
        let corrupt_packs = vec!["0123abcd".to_owned(), "--no-lock".to_owned()];
        verification.record(CheckOutcome::Damaged(Damage { corrupt_packs, ..Damage::default() }), WallTime(1), None);
        verification.record(CheckOutcome::Skipped("locked".to_owned()), WallTime(2), None);
        assert_eq!(verification.damage.as_ref().unwrap().damage.corrupt_packs, ["0123abcd"]);
        for days in [None, Some(0), Some(90)] {
            assert_eq!(verification.next_part(days), Some(DataPart { number: 7, count: 30 }));
        }
        verification.record(CheckOutcome::Passed, WallTime(3), None);
        assert_eq!(verification.damage, None);
        assert_eq!(next_number(&verification, None), Some(8));
    }
}
