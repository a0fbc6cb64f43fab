//! Histograms of how long flows stalled while their circuit or lane failed over, by cause.

use core::{fmt, time::Duration};
use std::collections::BTreeMap;

use super::{circuit::MoveReason, lane::LaneEnd};
use crate::{histogram::Histogram, limits::STALL_BOUNDS_MS};

/// Why flows stalled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StallCause {
    /// Their circuit left its relay, or had none.
    Circuit(MoveReason),
    /// A lane was lost.
    Lane(LaneEnd),
}

impl fmt::Display for StallCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Circuit(reason) => f.write_str(reason.as_str()),
            Self::Lane(reason) => write!(f, "lane-{}", reason.as_str()),
        }
    }
}

/// A histogram for each cause, with the buckets in [`STALL_BOUNDS_MS`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stalls(BTreeMap<StallCause, Histogram>);

impl Stalls {
    /// Records a stall.
    pub fn record(&mut self, cause: StallCause, duration: Duration) {
        self.0.entry(cause).or_default().record(&STALL_BOUNDS_MS, duration);
    }

    /// The causes with at least one stall, in order.
    pub fn causes(&self) -> impl Iterator<Item = (StallCause, &Histogram)> {
        self.0.iter().map(|(cause, histogram)| (*cause, histogram))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stalls_are_counted_by_cause() {
        let mut stalls = Stalls::default();
        for ms in [10, 25, 26, 75, 140, 61_000] {
            stalls.record(StallCause::Circuit(MoveReason::AckTimeout), Duration::from_millis(ms));
        }
        stalls.record(StallCause::Lane(LaneEnd::Broken), Duration::from_millis(1));
        let causes: Vec<_> = stalls.causes().map(|(cause, histogram)| (cause.to_string(), histogram.count())).collect();
        assert_eq!(causes, [("ack-timeout".to_owned(), 6), ("lane-broken".to_owned(), 1)]);
        assert!(STALL_BOUNDS_MS.is_sorted());
    }
}
