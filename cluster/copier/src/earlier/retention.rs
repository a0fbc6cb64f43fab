//! Which earlier copies are kept.

use std::{collections::BTreeSet, time::Duration};

use postroad_core::time::WallTime;

use super::Hold;
use crate::limits::HELD_MAX;

/// Those of the copies that are kept when one of the moment `now` arrives.
///
/// Time is divided into periods of each age. The last copies before the present period and before the previous one are
/// kept. The second is at least that old, and the first takes its place in the next period. Until there is a copy that
/// is old enough, the oldest one stands in.
pub(crate) fn wanted(copies: &BTreeSet<WallTime>, now: WallTime, ages: &[Duration]) -> BTreeSet<WallTime> {
    let mut wanted = BTreeSet::new();
    for age in ages {
        let period = (age.as_millis() as u64).max(1);
        let present = now.0 - now.0 % period;
        for start in [present, present.saturating_sub(period)] {
            let last_before = copies.range(..WallTime(start)).next_back();
            wanted.extend(last_before.or(copies.first()));
        }
    }
    wanted
}

/// The copy to drop if too many are held. `held` is sorted by time.
///
/// The oldest copy stays because it is from before the first accident, and the newest stays so that the last one can be
/// undone. Of the others, a copy from before a restore goes first, because the operator chose to replace those files.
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
    fn a_copy_of_each_age_is_always_there_and_at_most_four_are_kept() {
        for interval in [10, 300, 1_700].map(Duration::from_secs) {
            let began = WallTime(1_800_000_123_456);
            let mut kept = BTreeSet::new();
            let mut newest = began;
            while newest.since(began) < 4 * DAY {
                kept.insert(newest);
                newest = newest.after(interval);
                kept = wanted(&kept, newest, &[HOUR, DAY]);
                assert!(kept.len() <= 4, "{kept:?}");
                for age in [HOUR, DAY].into_iter().filter(|age| newest.since(began) >= *age) {
                    let fits = |taken: &WallTime| (age..=2 * age + interval).contains(&newest.since(*taken));
                    assert!(kept.iter().any(fits), "no copy of {age:?} at {newest:?} in {kept:?}");
                }
            }
        }
    }

    #[test]
    fn without_ages_nothing_is_kept() {
        assert_eq!(wanted(&[WallTime(1)].into(), WallTime(2), &[]), BTreeSet::new());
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
