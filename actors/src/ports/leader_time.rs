//! Estimates an upper bound on the leader's clock from the timestamps of snapshots.
//!
//! A snapshot is older than it seems if this node, the leader or a control node in between was frozen. A single delayed
//! snapshot must not make the local clock appear fast, so the estimate also considers an earlier snapshot.

use std::time::Duration;

use postroad_core::time::{MonotonicTime, WallTime};

/// Snapshots that arrive closer together than this may have been delayed by the same freeze.
const INDEPENDENT_AFTER: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug)]
struct Sample {
    at: MonotonicTime,
    /// The upper bound on the leader's clock at `at`.
    latest: WallTime,
}

#[derive(Debug, Default)]
pub(super) struct LeaderTime {
    /// The last sample of the previous period.
    earlier: Option<Sample>,
    newest: Option<Sample>,
    period_start: MonotonicTime,
}

impl LeaderTime {
    /// Records a snapshot according to which the leader's clock is at most `latest`. Returns that bound, or the bound
    /// from the earlier sample if it is higher.
    pub(super) fn bound(&mut self, now: MonotonicTime, latest: WallTime) -> WallTime {
        if self.newest.is_none() || now.duration_since(self.period_start) >= INDEPENDENT_AFTER {
            self.earlier = self.newest;
            self.period_start = now;
        }
        self.newest = Some(Sample { at: now, latest });
        self.earlier.map_or(latest, |earlier| latest.max(earlier.latest.after(now.duration_since(earlier.at))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delayed_snapshots_are_ignored_until_a_later_one_confirms_them() {
        let mut time = LeaderTime::default();
        for (what, second, issued, expected) in [
            ("the first snapshot", 0, 1_000, 1_000),
            ("delayed by a freeze", 80, 1_060, 1_080),
            ("the same snapshot from another control node", 81, 1_060, 1_081),
            ("on time again", 120, 1_120, 1_120),
            ("a leader with a slower clock", 180, 1_150, 1_180),
            ("confirmed", 240, 1_210, 1_210),
            ("a leader with a faster clock", 300, 1_400, 1_400),
        ] {
            let now = MonotonicTime::ZERO.saturating_add(Duration::from_secs(second));
            assert_eq!(time.bound(now, WallTime(issued * 1_000)), WallTime(expected * 1_000), "{what}");
        }
    }
}
