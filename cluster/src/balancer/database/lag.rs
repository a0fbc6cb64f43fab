//! Computes replication lag from the balancer's own history of the primary's log positions (DB-15).

use core::time::Duration;
use std::collections::VecDeque;

use postroad_core::time::MonotonicTime;
use serde::{Deserialize, Serialize};

use super::evidence::Position;
use crate::balancer::limits::POSITIONS_MAX;

/// A log position of the primary and the time when it was first seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "Seen")]
struct PositionSample {
    at: MonotonicTime,
    sequence: u64,
    /// The log size in bytes up to this position, counted from the start of the history.
    bytes: u64,
}

/// The primary's log positions, and when each was seen.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogPositionHistory {
    /// Ordered by increasing time and sequence.
    seen: VecDeque<PositionSample>,
    /// The log file of the last position, and the node it came from. Log files on different nodes are unrelated.
    file: Option<(u64, u64)>,
    node: String,
}

/// How far a replica is behind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lag {
    /// The number of log bytes that the replica has not replayed.
    pub bytes: u64,
    /// How long the primary has been ahead of the replica's position.
    pub duration: Duration,
}

impl LogPositionHistory {
    /// Records that the primary `node` was seen at `position`. A position lower than the previous one indicates a new
    /// timeline, on which the later positions never existed.
    pub fn record(&mut self, now: MonotonicTime, node: &str, position: Position) {
        if self.node != node {
            node.clone_into(&mut self.node);
            self.file = None;
        }
        while self.seen.back().is_some_and(|last| last.sequence > position.sequence) {
            self.seen.pop_back();
            self.file = None;
        }
        let last = self.seen.back().copied();
        let bytes = match (position.file, self.file) {
            (None, _) => position.sequence,
            (Some((file, offset)), Some((last_file, last_offset))) => {
                // After a rotation, the size of the rest of the previous file is unknown. It is less than the writes of
                // one probe period.
                let from = if file == last_file { last_offset } else { 0 };
                last.map_or(0, |last| last.bytes).saturating_add(offset.saturating_sub(from))
            }
            (Some(_), None) => last.map_or(0, |last| last.bytes),
        };
        self.file = position.file;
        if last.is_none_or(|last| last.sequence < position.sequence) {
            self.seen.push_back(PositionSample { at: now, sequence: position.sequence, bytes });
        }
        if self.seen.len() > POSITIONS_MAX {
            self.downsample();
        }
    }

    /// Removes every second position of the older half.
    fn downsample(&mut self) {
        let half = self.seen.len() / 2;
        let mut index = 0;
        self.seen.retain(|_| {
            index += 1;
            index > half || index % 2 == 1
        });
    }

    /// Returns the lag of a replica that has replayed up to `replayed`. Positions beyond `ceiling` are ignored, because
    /// no replica can replay changes that exist only on a lost primary.
    #[must_use]
    pub fn lag(&self, now: MonotonicTime, replayed: Position, ceiling: u64) -> Lag {
        let counted = || self.seen.iter().filter(|seen| seen.sequence <= ceiling);
        let beyond = counted().find(|seen| seen.sequence > replayed.sequence);
        let duration = beyond.map_or(Duration::ZERO, |seen| now.duration_since(seen.at));
        let Some(last) = counted().next_back() else { return Lag::default() };
        let reached = if replayed.file.is_none() && self.file.is_none() {
            replayed.sequence
        } else {
            let upto = counted().rev().find(|seen| seen.sequence <= replayed.sequence);
            upto.or_else(|| counted().next()).map_or(last.bytes, |seen| seen.bytes)
        };
        Lag { bytes: last.bytes.saturating_sub(reached), duration }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> MonotonicTime {
        MonotonicTime::ZERO.saturating_add(Duration::from_secs(seconds))
    }

    fn history(samples: &[(u64, u64)]) -> LogPositionHistory {
        let mut history = LogPositionHistory::default();
        for (seconds, sequence) in samples {
            history.record(at(*seconds), "a", Position::bytes(*sequence));
        }
        history
    }

    // While the primary is idle, replicas have no lag, however long that lasts. DB-15 is covered by three tests: the
    // formula (here); a replica that stops; an idle primary.
    #[test]
    fn lag_is_measured_from_when_the_primary_first_passed_the_replica() {
        let history = history(&[(1, 100), (2, 200), (3, 200), (4, 200), (5, 300)]);
        let table = [(300, 0, 0), (250, 50, 25), (200, 100, 25), (150, 150, 28), (100, 200, 28), (50, 250, 29)];
        for (replayed, bytes, seconds) in table {
            let lag = history.lag(at(30), Position::bytes(replayed), u64::MAX);
            assert_eq!(lag, Lag { bytes, duration: Duration::from_secs(seconds) }, "replayed {replayed}");
        }
        // Lag is never negative, even if the replica was probed after the primary.
        assert_eq!(history.lag(at(30), Position::bytes(999), u64::MAX), Lag::default());
        assert_eq!(LogPositionHistory::default().lag(at(30), Position::bytes(1), u64::MAX), Lag::default());
    }

    #[test]
    fn writes_only_on_a_lost_primary_do_not_count_as_lag() {
        let history = history(&[(1, 100), (2, 200)]);
        assert_eq!(history.lag(at(30), Position::bytes(150), 150).duration, Duration::ZERO);
        assert_eq!(history.lag(at(30), Position::bytes(50), 150).duration, Duration::from_secs(29));
    }

    #[test]
    fn new_timeline_discards_later_positions() {
        let mut history = history(&[(1, 100), (2, 200), (3, 300)]);
        history.record(at(4), "a", Position::bytes(150));
        assert_eq!(history.lag(at(9), Position::bytes(150), u64::MAX), Lag::default());
        assert_eq!(history.lag(at(9), Position::bytes(120), u64::MAX).duration, Duration::from_secs(5));
    }

    // Transaction numbers do not measure bytes, so the byte count comes from the primary's log files.
    #[test]
    fn lag_bytes_are_summed_across_log_file_rotations() {
        let mut history = LogPositionHistory::default();
        for (seconds, sequence, file) in [(1, 10, (1, 1_000)), (2, 11, (1, 1_500)), (3, 12, (2, 300))] {
            history.record(at(seconds), "a", Position { sequence, file: Some(file) });
        }
        let lag = |sequence| history.lag(at(10), Position { sequence, file: None }, u64::MAX);
        assert_eq!(lag(12), Lag::default());
        assert_eq!(lag(11), Lag { bytes: 300, duration: Duration::from_secs(7) });
        assert_eq!(lag(10), Lag { bytes: 800, duration: Duration::from_secs(8) });
    }

    #[test]
    fn the_history_is_bounded_and_keeps_both_ends() {
        let mut history = LogPositionHistory::default();
        for step in 0..10 * POSITIONS_MAX as u64 {
            history.record(at(step), "a", Position::bytes(step));
            assert!(history.seen.len() <= POSITIONS_MAX);
        }
        assert_eq!(history.seen.front().map(|seen| seen.sequence), Some(0));
        assert_eq!(history.seen.back().map(|seen| seen.sequence), Some(10 * POSITIONS_MAX as u64 - 1));
    }
}
