//! The retention policy for earlier copies.

use std::{collections::BTreeSet, time::Duration};

use postroad_core::time::WallTime;

use super::Hold;
use crate::limits::HELD_MAX;

/// Selects the copies to keep when a copy taken at `now` arrives.
///
/// For each age, time is divided into periods of that length. Two copies are kept: the last one before the current
/// period, and the last one before the previous period. The second has at least the required age, and the first
/// replaces it in the next period. Until a copy is old enough, the oldest copy is kept instead.
pub(crate) fn select_retained(copies: &BTreeSet<WallTime>, now: WallTime, ages: &[Duration]) -> BTreeSet<WallTime> {
    let mut retained = BTreeSet::new();
    for age in ages {
        let period = (age.as_millis() as u64).max(1);
        let period_start = now.0 - now.0 % period;
        for start in [period_start, period_start.saturating_sub(period)] {
            let last_before = copies.range(..WallTime(start)).next_back();
            retained.extend(last_before.or(copies.first()));
        }
    }
    retained
}

/// Returns the copy to drop if too many are held. `held` must be sorted by time.
///
/// The oldest copy is kept because it predates the first incident, and the newest so that the last incident can be
/// undone. Among the others, a copy from before a restore is dropped first, because the operator chose to replace those
/// files.
pub(crate) fn excess_held(held: &[(WallTime, Hold)]) -> Option<WallTime> {
    if held.len() <= HELD_MAX {
        return None;
    }
    let between = &held[1..held.len() - 1];
    let replaced = between.iter().find(|(_, hold)| *hold == Hold::Restore);
    replaced.or(between.first()).map(|(taken, _)| *taken)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_hours(1);
    const DAY: Duration = Duration::from_hours(24);

    #[test]
    fn keeps_a_copy_for_each_age_and_at_most_four_in_total() {
        for interval in [10, 300, 1_700].map(Duration::from_secs) {
            let started_at = WallTime(1_800_000_123_456);
            let mut kept = BTreeSet::new();
            let mut newest = started_at;
            while newest.since(started_at) < 4 * DAY {
                kept.insert(newest);
                newest = newest.after(interval);
                kept = select_retained(&kept, newest, &[HOUR, DAY]);
                assert!(kept.len() <= 4, "{kept:?}");
                for age in [HOUR, DAY].into_iter().filter(|age| newest.since(started_at) >= *age) {
                    let fits = |taken: &WallTime| (age..=2 * age + interval).contains(&newest.since(*taken));
                    assert!(kept.iter().any(fits), "no copy of {age:?} at {newest:?} in {kept:?}");
                }
            }
        }
    }

    #[test]
    fn keeps_nothing_without_retention_ages() {
        assert_eq!(select_retained(&[WallTime(1)].into(), WallTime(2), &[]), BTreeSet::new());
    }

    #[test]
    fn the_oldest_and_the_newest_held_copies_are_never_dropped() {
        use Hold::{Deletion, Restore};
        for (holds, expected) in [
            (vec![Deletion; HELD_MAX], None),
            (vec![Deletion; HELD_MAX + 1], Some(1)),
            ([vec![Restore], vec![Deletion; HELD_MAX - 1], vec![Restore]].concat(), Some(1)),
            ([vec![Deletion; 3], vec![Restore; HELD_MAX - 2]].concat(), Some(3)),
        ] {
            let held: Vec<_> = (0..).map(WallTime).zip(holds).collect();
            assert_eq!(excess_held(&held), expected.map(WallTime), "{held:?}");
        }
    }
}
