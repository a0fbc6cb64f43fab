//! Shrinks a lane's window so that it does not delay small messages between the same two nodes.
//!
//! TCP keeps a standing queue at the bottleneck of a path, and small messages wait in that queue too. While they are
//! being delayed, the lane's window shrinks toward the minimum. This has no effect if there are no messages or the path
//! is short.

use crate::limits::{LANE_ACK_BYTES, LANE_RECORD_BYTES_MIN, LANE_WINDOW_BYTES_MAX};

/// Counts the acknowledged small packets on the circuits to a peer. Only whether the counts increase matters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Messages {
    pub all: u64,
    /// The packets that were acknowledged while there was a standing queue.
    pub delayed: u64,
}

#[derive(Debug)]
pub(super) struct WindowThrottle {
    /// The counts at the last evaluation, and the latest counts.
    counts: Option<(Messages, Messages)>,
    bytes_max: usize,
}

impl WindowThrottle {
    pub(super) const fn new() -> Self {
        Self { counts: None, bytes_max: LANE_WINDOW_BYTES_MAX }
    }

    pub(super) fn count(&mut self, messages: Messages) {
        self.counts.get_or_insert((messages, messages)).1 = messages;
    }

    /// Returns how many bytes the lane may use above the minimum window for the next two round trips.
    pub(super) fn allow(&mut self, wanted: usize) -> usize {
        let Some((judged, newest)) = &mut self.counts else { return wanted };
        self.bytes_max = if newest.delayed > judged.delayed {
            self.bytes_max.min(wanted) / 2
        } else if newest.all > judged.all {
            self.bytes_max + LANE_RECORD_BYTES_MIN
        } else {
            self.bytes_max * 2 + LANE_ACK_BYTES as usize
        }
        .min(LANE_WINDOW_BYTES_MAX);
        *judged = *newest;
        wanted.min(self.bytes_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn window_shrinks_only_while_messages_are_delayed() {
        let mut courtesy = WindowThrottle::new();
        let wanted = 4 << 20;
        for (what, all, delayed, kib) in [
            ("delays from before the lane opened", 5, 5, 4_096),
            ("messages without a queue", 9, 5, 4_096),
            ("messages are delayed", 10, 6, 2_048),
            ("still", 11, 7, 1_024),
            ("the delay ends", 12, 7, 1_040),
            ("messages have stopped", 12, 7, 3_104),
        ] {
            courtesy.count(Messages { all, delayed });
            assert_eq!(courtesy.allow(wanted) >> 10, kib, "{what}");
        }
    }
}
