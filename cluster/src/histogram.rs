//! A histogram of durations with fixed buckets.

use core::time::Duration;
use std::collections::BTreeMap;

use postroad_core::collect::Collect;
use serde::{Deserialize, Serialize};

/// Counts each duration in the first bucket whose bound it does not exceed. The caller must pass the same bounds to
/// every call.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Histogram {
    /// One count per bound, plus a final overflow bucket.
    counts: Vec<u64>,
    /// The sum of all durations.
    sum: Duration,
}

impl Histogram {
    /// Records a duration.
    pub fn record(&mut self, bounds_ms: &[u64], duration: Duration) {
        self.counts.resize(bounds_ms.len() + 1, 0);
        let is_within = |bound: &u64| duration <= Duration::from_millis(*bound);
        self.counts[bounds_ms.iter().position(is_within).unwrap_or(bounds_ms.len())] += 1;
        self.sum = self.sum.saturating_add(duration);
    }

    /// The number of recorded durations.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// The sum of all recorded durations.
    #[must_use]
    pub const fn sum(&self) -> Duration {
        self.sum
    }

    /// The cumulative count for each bound, in milliseconds.
    #[must_use]
    pub fn within_ms(&self, bounds_ms: &[u64]) -> BTreeMap<u64, u64> {
        let counts = self.counts.iter().scan(0, |total, count| {
            *total += count;
            Some(*total)
        });
        bounds_ms.iter().copied().zip(counts).collect_map()
    }

    /// The lowest bound that covers half of the durations. `None` if the histogram is empty or the median exceeds all
    /// bounds.
    #[must_use]
    pub fn median_ms(&self, bounds_ms: &[u64]) -> Option<u64> {
        let half = self.count().div_ceil(2).max(1);
        self.within_ms(bounds_ms).into_iter().find(|(_, count)| *count >= half).map(|(bound, _)| bound)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_upper_bounds_are_inclusive() {
        const BOUNDS: [u64; 3] = [10, 25, 100];
        let mut histogram = Histogram::default();
        assert_eq!((histogram.count(), histogram.median_ms(&BOUNDS)), (0, None));
        for ms in [10, 11, 25, 100, 101] {
            histogram.record(&BOUNDS, Duration::from_millis(ms));
        }
        assert_eq!((histogram.count(), histogram.sum()), (5, Duration::from_millis(247)));
        assert_eq!(histogram.within_ms(&BOUNDS), BTreeMap::from([(10, 1), (25, 3), (100, 4)]));
        assert_eq!(histogram.median_ms(&BOUNDS), Some(25));
    }
}
