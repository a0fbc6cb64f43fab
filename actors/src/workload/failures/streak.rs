//! Decides whether a program is in a crash loop. A replica that restarts immediately is running almost all the time, so
//! the workload's state does not show the loop.

use std::time::Duration;

use postroad_core::time::MonotonicTime;
use serde::{Deserialize, Serialize};

/// A replica that fails sooner than this never counted as running. The workload's state already shows such failures.
const UPTIME_MIN: Duration = Duration::from_secs(3);

/// The minimum number of failures in a crash loop. One or two may be accidental.
const FAILURES_MIN: u32 = 3;

/// The minimum time between the first and the last failure, so that a single burst is not reported.
const SPAN_MIN: Duration = Duration::from_mins(1);

/// The minimum time without a failure before a crash loop counts as ended.
const QUIET_MIN: Duration = Duration::from_mins(3);

/// After this long without a failure, the next failure starts a new streak.
const QUIET_MAX: Duration = Duration::from_mins(10);

/// The recent failures of one version of a workload on this node.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct FailureStreak {
    count: u32,
    first: MonotonicTime,
    last: MonotonicTime,
    longest_interval: Duration,
}

impl FailureStreak {
    /// Records the failure of a replica that had been running for `uptime`.
    pub(super) fn record(&mut self, now: MonotonicTime, uptime: Duration) {
        if uptime < UPTIME_MIN {
            return;
        }
        let interval = now.duration_since(self.last);
        if self.count == 0 || interval >= QUIET_MAX {
            *self = Self { count: 1, first: now, last: now, longest_interval: Duration::ZERO };
            return;
        }
        self.count = self.count.saturating_add(1);
        self.last = now;
        self.longest_interval = self.longest_interval.max(interval);
    }

    /// Returns the number of failures if they form a crash loop. The loop ends after twice the longest interval between
    /// its failures, so that the problem does not flap between slow crashes.
    pub(super) fn crash_loop(&self, now: MonotonicTime) -> Option<u32> {
        let is_loop = self.count >= FAILURES_MIN && self.last.duration_since(self.first) >= SPAN_MIN;
        let quiet = self.longest_interval.saturating_mul(2).clamp(QUIET_MIN, QUIET_MAX);
        (is_loop && now.duration_since(self.last) < quiet).then_some(self.count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_failures_are_a_crash_loop_until_they_stop() {
        let at = |seconds| MonotonicTime::ZERO.saturating_add(Duration::from_secs(seconds));
        for (what, failures, uptime, now, expected) in [
            ("once a minute", vec![65, 130, 195], 65, 250, Some(3)),
            ("only twice", vec![65, 130], 65, 131, None),
            ("it has recovered", vec![65, 130, 195], 65, 375, None),
            ("between slow crashes", vec![300, 600, 900], 300, 1_250, Some(3)),
            ("slow crashes have stopped", vec![500, 1_000, 1_500], 500, 2_100, None),
            ("once an hour", vec![3_600, 7_200, 10_800], 3_600, 10_801, None),
            ("a short burst", vec![5, 10, 15, 20], 5, 21, None),
            ("it never started", vec![30, 90, 150], 0, 151, None),
            ("a new streak", vec![65, 130, 195, 5_000], 65, 5_001, None),
        ] {
            let mut streak = FailureStreak::default();
            for failure in failures {
                streak.record(at(failure), Duration::from_secs(uptime));
            }
            assert_eq!(streak.crash_loop(at(now)), expected, "{what}");
        }
    }
}
