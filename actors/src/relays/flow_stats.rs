//! Collects statistics about a node's flows: rejections by reason, and stalls.

use std::{collections::BTreeMap, sync::Mutex, time::Duration};

use postroad_cluster::{
    refusal::Code,
    relays::stall::{StallCause, Stalls},
};
use postroad_runtime::locks::lock;

/// An end of a flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FlowSide {
    /// Where the application connects.
    Consumer,
    /// Where the target is.
    Target,
}

impl FlowSide {
    /// Returns `consumer` or `target`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Consumer => "consumer",
            Self::Target => "target",
        }
    }
}

/// Rejected tunnels by end and reason. The reasons are this release's error codes, so their number is bounded.
#[derive(Debug, Default)]
pub struct RefusalCounts {
    all: Mutex<BTreeMap<(FlowSide, Code), u64>>,
    /// The number of rejections after the first in each burst.
    bursts: Mutex<BTreeMap<(FlowSide, Code), u64>>,
}

impl RefusalCounts {
    /// Counts a rejection. Returns whether it is the first of a burst.
    pub(crate) fn count(&self, end: FlowSide, code: Code) -> bool {
        *lock(&self.all).entry((end, code)).or_default() += 1;
        let mut bursts = lock(&self.bursts);
        let followers = bursts.get_mut(&(end, code)).map(|followers| *followers += 1);
        followers.is_none() && bursts.insert((end, code), 0).is_none()
    }

    /// Ends a burst, and returns the number of rejections after the first.
    pub(crate) fn end_burst(&self, end: FlowSide, code: Code) -> u64 {
        lock(&self.bursts).remove(&(end, code)).unwrap_or_default()
    }

    /// The total number of rejections.
    pub fn total(&self) -> u64 {
        lock(&self.all).values().sum()
    }

    /// Returns the counts grouped by end, and then by reason.
    pub fn by_reason(&self) -> BTreeMap<String, BTreeMap<String, u64>> {
        let mut ends = BTreeMap::<String, BTreeMap<String, u64>>::new();
        for ((end, code), count) in &*lock(&self.all) {
            ends.entry(end.as_str().to_owned()).or_default().insert(code.to_string(), *count);
        }
        ends
    }
}

/// Stalls of the node's circuits and lanes since it started.
#[derive(Debug, Default)]
pub struct StallCounts(Mutex<Stalls>);

impl StallCounts {
    pub(crate) fn note(&self, cause: StallCause, duration: Duration) {
        lock(&self.0).record(cause, duration);
    }

    /// The stalls so far.
    pub fn get(&self) -> Stalls {
        lock(&self.0).clone()
    }
}

#[cfg(test)]
mod tests {
    use postroad_cluster::refusal::code;

    use super::*;

    #[test]
    fn burst_of_rejections_is_reported_once_until_it_ends() {
        let counts = RefusalCounts::default();
        assert!(counts.count(FlowSide::Consumer, code::PATH_ABSENT));
        assert!(!counts.count(FlowSide::Consumer, code::PATH_ABSENT));
        assert!(counts.count(FlowSide::Target, code::PATH_ABSENT), "each side is counted separately");
        assert!(!counts.count(FlowSide::Consumer, code::PATH_ABSENT));
        assert_eq!(counts.end_burst(FlowSide::Consumer, code::PATH_ABSENT), 2);
        assert!(counts.count(FlowSide::Consumer, code::PATH_ABSENT));
        assert_eq!(counts.total(), 5);
    }
}
