//! Orders the snapshots of one repository, and applies the retention policy to them.

use core::time::Duration;
use std::{
    collections::{BTreeMap, BTreeSet},
    iter::successors,
};

use postroad_core::{collect::StableSort as _, time::WallTime};

use super::{lineage::ClusterId, snapshot_id::is_same_snapshot};
use crate::id::Version;

const DAY_MS: u64 = 24 * 3_600_000;

/// All snapshots within this time before the newest snapshot are kept.
const KEEP_ALL_WITHIN: Duration = Duration::from_hours(48);

/// A timestamp further in the future than this indicates a wrong clock rather than normal clock skew.
const SKEW_MAX: Duration = Duration::from_hours(1);

/// Maps a day since 1970 to the number of its day, week or month.
type Period = fn(u64) -> u64;

/// The number of days, weeks and months for which the last snapshot is kept. Only periods with a snapshot count.
const KEEP_LAST_OF: [(usize, Period); 3] = [(7, |day| day), (4, week_of), (6, month_of)];

/// A backup as listed by its repository. Anyone with the repository's password can forge all of these fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Snapshot {
    pub id: String,
    pub taken: WallTime,
    /// The size of the data. Unknown if release 0.4.0 made the snapshot with a restic version before 0.17.
    pub bytes: Option<u64>,
    pub files: Option<u64>,
    /// The log entry that started the backup. This orders a cluster's snapshots independently of its clocks. Release
    /// 0.4.0 did not record it.
    pub run: Option<Version>,
    /// The cluster that wrote the snapshot. Recorded from format level 5.
    pub cluster: Option<ClusterId>,
    /// Whether the snapshot belongs to another cluster, in which case it can only be restored by its id.
    pub is_foreign: bool,
}

/// Whether a timestamp came from a clock that was running ahead.
#[must_use]
pub fn is_future_dated(time: WallTime, now: WallTime) -> bool {
    time.since(now) > SKEW_MAX
}

/// Returns the indexes of the longest subsequence of snapshots whose times are in order and not in the future. Ties go
/// to the sequence with the later snapshots, because those were made after the clock was corrected.
fn correctly_dated(snapshots: &[Snapshot], now: WallTime) -> BTreeSet<usize> {
    // For each length, the last position of the best sequence so far.
    let mut ends: Vec<usize> = Vec::new();
    let mut previous = vec![None; snapshots.len()];
    for (position, snapshot) in
        snapshots.iter().enumerate().filter(|(_, snapshot)| !is_future_dated(snapshot.taken, now))
    {
        let length = ends.partition_point(|end| snapshots[*end].taken <= snapshot.taken);
        previous[position] = length.checked_sub(1).map(|shorter| ends[shorter]);
        if length == ends.len() {
            ends.push(position);
        } else {
            ends[length] = position;
        }
    }
    successors(ends.last().copied(), |position| previous[*position]).collect()
}

/// Sorts one cluster's snapshots in creation order. If a snapshot's time contradicts that order, it is adjusted to the
/// nearest consistent time.
#[must_use]
pub fn in_order(snapshots: Vec<Snapshot>, now: WallTime) -> Vec<Snapshot> {
    let (mut ordered, unnumbered): (Vec<_>, Vec<_>) =
        snapshots.into_iter().partition(|snapshot| snapshot.run.is_some());
    ordered.stable_sort_by_key(|snapshot| (snapshot.run, snapshot.taken));
    let correct = correctly_dated(&ordered, now);
    let just_before = |time: WallTime| WallTime(time.0.saturating_sub(1));
    let mut next = now;
    for (position, snapshot) in ordered.iter_mut().enumerate().rev() {
        if correct.contains(&position) {
            next = snapshot.taken;
        } else if snapshot.taken >= next {
            next = just_before(next);
            snapshot.taken = next;
        }
    }
    let mut previous = WallTime(0);
    for snapshot in &mut ordered {
        snapshot.taken = snapshot.taken.max(WallTime(previous.0.saturating_add(1)));
        previous = snapshot.taken;
    }

    let first = ordered.first().map_or(now, |first| first.taken);
    for mut snapshot in unnumbered {
        if is_future_dated(snapshot.taken, now) {
            snapshot.taken = just_before(first);
        }
        ordered.push(snapshot);
    }
    ordered.stable_sort_by_key(|snapshot| snapshot.taken);
    ordered
}

/// Weeks start on Monday, and 1970 started on a Thursday.
const fn week_of(day: u64) -> u64 {
    (day + 3) / 7
}

/// Returns the month number of a day. Years start in March here, so that the leap day comes last.
const fn month_of(day: u64) -> u64 {
    let since_year_zero = day + 719_468;
    let era = since_year_zero / 146_097;
    let day_of_era = since_year_zero % 146_097;
    let year = (day_of_era - day_of_era / 1_460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year + year / 4 - year / 100);
    (era * 400 + year) * 12 + (5 * day_of_year + 2) / 153
}

/// Returns the ids of the snapshots to remove after the backup `newest`.
///
/// This reimplements restic's `--keep-within=2d --keep-daily=7 --keep-weekly=4 --keep-monthly=6`, because restic cannot
/// exempt a snapshot by its id. It does not depend on the current time, so a wrong clock cannot make every snapshot
/// look old.
#[must_use]
pub fn expired(snapshots: &[Snapshot], newest: &str, held: Option<&str>) -> Vec<String> {
    // Assign periods by the recorded times, because the corrected times can put many nights' snapshots into one day.
    let days: BTreeMap<&str, u64> =
        snapshots.iter().map(|snapshot| (&*snapshot.id, snapshot.taken.0 / DAY_MS)).collect();
    let snapshots = in_order(snapshots.to_vec(), WallTime(u64::MAX));
    let Some(newest) = snapshots.iter().find(|snapshot| is_same_snapshot(&snapshot.id, newest)) else {
        return Vec::new();
    };
    let past: Vec<&Snapshot> = snapshots.iter().filter(|snapshot| snapshot.taken <= newest.taken).collect();
    let mut kept = BTreeSet::new();
    for (count, period) in KEEP_LAST_OF {
        let mut periods = BTreeSet::new();
        for snapshot in past.iter().rev() {
            if periods.len() < count && periods.insert(period(days[&*snapshot.id])) {
                kept.insert(&snapshot.id);
            }
        }
        // Until every period has a snapshot, also keep the oldest snapshot.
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
    fn retention_keeps_7_daily_4_weekly_6_monthly_and_the_held_backup() {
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

    /// A nightly snapshot, made while the clock was off by `error` days.
    fn misdated(day: u64, error: i64) -> Snapshot {
        let taken = WallTime(on_day(day).taken.0.strict_add_signed(error * 86_400_000));
        Snapshot { taken, run: Some(Version(day)), ..on_day(day) }
    }

    #[test]
    fn snapshots_are_ordered_by_creation_despite_clock_errors() {
        for errors in [&[0, 30, 0][..], &[30, 0], &[0, 30, 30, 30, 0], &[0, 0, 0, -400], &[0, 0, -400, 0], &[0, 0, 30]]
        {
            let snapshots: Vec<Snapshot> = errors.iter().zip(0..).map(|(error, day)| misdated(day, *error)).collect();
            for now in [on_day(5).taken, on_day(40).taken] {
                let listed = in_order(snapshots.iter().rev().cloned().collect(), now);
                assert_eq!(days(&listed), days(&snapshots), "{errors:?}");
                assert!(listed.iter().all(|snapshot| snapshot.taken <= now), "{errors:?}");
            }
            let listed = in_order(snapshots.clone(), on_day(5).taken);
            for (day, error) in errors.iter().enumerate() {
                assert_eq!(listed[day] == snapshots[day], *error == 0, "{errors:?}");
            }
        }
        let old_release_snapshot = Snapshot { run: None, ..misdated(0, 30) };
        assert_eq!(days(&in_order(vec![misdated(1, 0), old_release_snapshot], on_day(2).taken)), [0, 1]);
    }

    #[test]
    fn one_backup_with_a_wrong_clock_does_not_expire_the_history() {
        for error in [30, 4_000, -4_000] {
            let mut snapshots = Vec::new();
            for day in 0..100 {
                back_up(&mut snapshots, misdated(day, 0), None);
            }
            let before = snapshots.len();
            back_up(&mut snapshots, misdated(100, error), None);
            back_up(&mut snapshots, misdated(101, 0), None);
            assert!(snapshots.len() + 2 >= before && days(&snapshots).contains(&30), "{error}: {:?}", days(&snapshots));
        }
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
