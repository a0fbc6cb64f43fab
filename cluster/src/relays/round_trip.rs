//! Detects large changes in the latency to a relay, using the session's pings.
//!
//! Idle circuits take no measurements, so this tells them when to compare their relays again.

use core::time::Duration;
use std::collections::VecDeque;

use postroad_core::collect::StableSort;

use crate::{limits::SESSION_PINGS_FOR_CHANGE, relays::assignment::is_near_enough};

/// The round trips of one node's pings to one relay.
#[derive(Clone, Debug, Default)]
pub struct RoundTripWatch {
    recent: VecDeque<Duration>,
    /// The median at the last change.
    usual: Duration,
}

impl RoundTripWatch {
    /// Starts with the handshake's round-trip time, so that a change during the first pings, which may be infrequent,
    /// is also detected.
    #[must_use]
    pub const fn new(usual: Duration) -> Self {
        Self { recent: VecDeque::new(), usual }
    }

    /// Adds a measurement. Returns `true` once for each sustained change that is large enough to move a circuit
    /// (RP-12).
    pub fn note(&mut self, round_trip: Duration) -> bool {
        self.recent.push_back(round_trip);
        if self.recent.len() < SESSION_PINGS_FOR_CHANGE {
            return false;
        }
        let mut sorted = Vec::from(self.recent.clone());
        self.recent.pop_front();
        sorted.stable_sort();
        let shortest = sorted[0];
        let median = sorted[sorted.len() / 2];
        let longest = sorted[sorted.len() - 1];
        let has_changed = !is_near_enough(shortest, self.usual) || !is_near_enough(self.usual, longest);
        if has_changed {
            self.usual = median;
        }
        has_changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_and_lasting_change_is_reported_and_only_once() {
        let mut watch = RoundTripWatch::new(Duration::from_millis(20));
        let steps =
            [(20, 30, 0), (90, 6, 0), (20, 1, 0), (27, 30, 0), (30, 30, 1), (22, 30, 0), (6, 30, 1), (2, 30, 0)];
        for (ms, pings, expected) in steps {
            let changes = (0..pings).filter(|_| watch.note(Duration::from_millis(ms))).count();
            assert_eq!(changes, expected, "{pings} pings of {ms} ms");
        }
    }
}
