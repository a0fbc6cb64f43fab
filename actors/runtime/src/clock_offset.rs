//! Converts the monotonic timestamps in journals to wall-clock time.

use std::time::Duration;

use postroad_core::time::{MonotonicTime, WallTime};

/// Estimates how far the wall clock is ahead of the monotonic clock, from paired readings. Wall times are truncated to
/// milliseconds, so the pair with the largest offset is the most accurate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClockOffset {
    ahead_ns: Option<i128>,
    newest: MonotonicTime,
}

/// Readings further apart than this are not compared, because the wall clock may have been adjusted in between.
const TIMES_APART_MAX: Duration = Duration::from_mins(1);

impl ClockOffset {
    /// Records a pair of readings.
    pub fn note(&mut self, now: MonotonicTime, wall: WallTime) {
        let ahead = i128::from(wall.0) * 1_000_000 - i128::from(now.0);
        if now > self.newest.saturating_add(TIMES_APART_MAX) {
            self.ahead_ns = None;
        }
        if self.newest <= now.saturating_add(TIMES_APART_MAX) {
            self.ahead_ns = Some(self.ahead_ns.map_or(ahead, |known| known.max(ahead)));
        }
        self.newest = self.newest.max(now);
    }

    /// Returns the wall time of `at` in microseconds since 1970, or `None` if no readings have been recorded.
    #[must_use]
    pub fn wall_us(&self, at: MonotonicTime) -> Option<u64> {
        u64::try_from((self.ahead_ns? + i128::from(at.0)) / 1_000).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wall_time_conversion_has_sub_millisecond_accuracy() {
        let mut times = ClockOffset::default();
        assert_eq!(times.wall_us(MonotonicTime(5)), None);
        // The wall clock is 1,000.2 ms ahead, and read in whole milliseconds.
        for now_us in (0..20_000).step_by(770) {
            times.note(MonotonicTime(now_us * 1_000), WallTime((now_us + 1_000_200) / 1_000));
        }
        let off = times.wall_us(MonotonicTime(7_000_000)).unwrap().abs_diff(7_000 + 1_000_200);
        assert!(off < 200, "{off} us");
        // Once the wall clock has been adjusted, earlier readings are ignored.
        let later = MonotonicTime(300_000_000_000);
        times.note(later, WallTime(9_000_000));
        assert_eq!(times.wall_us(later), Some(9_000_000_000));
        times.note(MonotonicTime(1_000), WallTime(99_000_000));
        assert_eq!(times.wall_us(later), Some(9_000_000_000));
    }
}
