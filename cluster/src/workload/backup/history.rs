//! The snapshots of one repository, and which of them retention removes.

use core::time::Duration;
use std::collections::BTreeSet;

use postroad_core::time::WallTime;

use super::snapshot_id::is_same_snapshot;

const DAY_MS: u64 = 24 * 3_600_000;

/// Every snapshot is kept for this long before the newest one.
const KEEP_ALL_WITHIN: Duration = Duration::from_hours(48);

/// Numbers the day, the week or the month of a day since 1970.
type Period = fn(u64) -> u64;

/// The last snapshot is kept of this many days, weeks and months that have one.
const KEEP_LAST_OF: [(usize, Period); 3] = [(7, |day| day), (4, week_of), (6, month_of)];

/// A backup, as its repository lists it. Whoever has the repository's password can forge all of this.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Snapshot {
    pub id: String,
    pub taken: WallTime,
    /// The size of the data. Unknown for a snapshot of release 0.4.0 that restic before 0.17 made.
    pub bytes: Option<u64>,
    pub files: Option<u64>,
}

/// Weeks start on Monday, and 1970 started on a Thursday.
const fn week_of(day: u64) -> u64 {
    (day + 3) / 7
}

/// Counts in years that start in March, so that the leap day comes last.
const fn month_of(day: u64) -> u64 {
    let since_year_zero = day + 719_468;
    let era = since_year_zero / 146_097;
    let day_of_era = since_year_zero % 146_097;
    let year = (day_of_era - day_of_era / 1_460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year + year / 4 - year / 100);
    (era * 400 + year) * 12 + (5 * day_of_year + 2) / 153
}

/// The ids of the snapshots to remove after the backup `newest`. `snapshots` has the oldest first.
///
/// This is restic's `--keep-within=2d --keep-daily=7 --keep-weekly=4 --keep-monthly=6`, which cannot spare a snapshot
/// by its id.
#[must_use]
pub fn expired(snapshots: &[Snapshot], newest: &str, held: Option<&str>) -> Vec<String> {
    let Some(newest) = snapshots.iter().find(|snapshot| is_same_snapshot(&snapshot.id, newest)) else {
        return Vec::new();
    };
    let past: Vec<&Snapshot> = snapshots.iter().filter(|snapshot| snapshot.taken <= newest.taken).collect();
    let mut kept = BTreeSet::new();
    for (count, period) in KEEP_LAST_OF {
        let mut periods = BTreeSet::new();
        for snapshot in past.iter().rev() {
            if periods.len() < count && periods.insert(period(snapshot.taken.0 / DAY_MS)) {
                kept.insert(&snapshot.id);
            }
        }
        // Until there is a snapshot for every period, the oldest stands in for the missing ones.
        if periods.len() < count {
            kept.extend(past.first().map(|oldest| &oldest.id));
        }
    }
    let mut expired = Vec::new();
    for snapshot in past {
        let is_recent = newest.taken.since(snapshot.taken) < KEEP_ALL_WITHIN;
        let is_held = held.is_some_and(|held| is_same_snapshot(held, &snapshot.id));
        if !is_recent && !is_held && !kept.contains(&snapshot.id) {
            expired.push(snapshot.id.clone());
        }
    }
    expired
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2027-01-01, a Friday.
    const NEW_YEAR: u64 = 20_819;

    fn on_day(day: u64) -> Snapshot {
        Snapshot { id: format!("{day:08}"), taken: WallTime((NEW_YEAR + day) * DAY_MS + 1), ..Snapshot::default() }
    }

    /// Adds a snapshot, and applies the retention.
    fn back_up(snapshots: &mut Vec<Snapshot>, new: Snapshot, held: Option<&str>) {
        let id = new.id.clone();
        snapshots.push(new);
        let expired = expired(snapshots, &id, held);
        snapshots.retain(|snapshot| !expired.contains(&snapshot.id));
    }

    fn days(snapshots: &[Snapshot]) -> Vec<u64> {
        snapshots.iter().map(|snapshot| snapshot.id.parse().unwrap()).collect()
    }

    #[test]
    fn a_year_of_nights_leaves_seven_days_four_weeks_six_months_and_the_held_backup() {
        let mut snapshots = Vec::new();
        for day in 0..365 {
            back_up(&mut snapshots, on_day(day), Some("00000010"));
        }
        let ends_of_july_to_november = [211, 242, 272, 303, 333];
        let sundays = [345, 352];
        let expected = [&[10][..], &ends_of_july_to_november, &sundays, &[358, 359, 360, 361, 362, 363, 364]].concat();
        assert_eq!(days(&snapshots), expected);
        assert_eq!(expired(&snapshots, "00000364", None), ["00000010"]);
    }

    #[test]
    fn nothing_expires_unless_the_new_backup_is_listed() {
        let snapshots: Vec<Snapshot> = (0..30).map(on_day).collect();
        assert!(expired(&snapshots, "00000030", None).is_empty());
    }

    #[test]
    fn a_leap_day_belongs_to_february() {
        let leap_day = NEW_YEAR + 365 + 31 + 28;
        assert_eq!(month_of(leap_day), month_of(leap_day - 28));
        assert_eq!(month_of(leap_day) + 1, month_of(leap_day + 1));
    }
}
