//! How a lane makes room for the small messages between the same two nodes.
//!
//! TCP keeps a queue at the narrowest link of a path, and messages wait in it too. So while they do, the lane's window
//! shrinks, down to the smallest one. Where no messages travel, or the path is short, nothing changes.

use crate::limits::{LANE_ACK_BYTES, LANE_RECORD_BYTES_MIN, LANE_WINDOW_BYTES_MAX};

/// The small packets that circuits to a peer have had acknowledged so far. Only that they grow matters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Messages {
    pub all: u64,
    /// Those that were acknowledged while a queue stood.
    pub delayed: u64,
}

#[derive(Debug)]
pub(super) struct Courtesy {
    /// The last count that was judged, and the newest.
    counts: Option<(Messages, Messages)>,
    bytes_max: usize,
}

impl Courtesy {
    pub(super) const fn new() -> Self {
        Self { counts: None, bytes_max: LANE_WINDOW_BYTES_MAX }
    }

    pub(super) fn count(&mut self, messages: Messages) {
        self.counts.get_or_insert((messages, messages)).1 = messages;
    }

    /// How much the lane gets beyond the smallest window, for the next two round trips.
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
    fn the_window_shrinks_only_while_messages_wait() {
        let (mut courtesy, wanted) = (Courtesy::new(), 4 << 20);
        for (what, all, delayed, kib) in [
            ("what waited before the lane began", 5, 5, 4_096),
            ("messages without a queue", 9, 5, 4_096),
            ("they wait", 10, 6, 2_048),
            ("still", 11, 7, 1_024),
            ("no more", 12, 7, 1_040),
            ("they have ended", 12, 7, 3_104),
        ] {
            courtesy.count(Messages { all, delayed });
            assert_eq!(courtesy.allow(wanted) >> 10, kib, "{what}");
        }
    }
}
