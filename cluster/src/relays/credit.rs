//! Credit-based flow control, which limits how far a flow's sender can get ahead of the receiving application.
//!
//! One window covers a flow's stream, its lanes and its trunk. The sender sizes it, because only the sender knows which
//! flows have bytes to send. As a result, an idle flow holds none of the node's budget.
//!
//! ```text
//! sender                        receiver
//! Ask(f, n)            ──▶                     flow f has sent n bytes
//!                      ◀──      Taken(f, m)    the application has read m bytes, and m ≥ n
//!                      ◀──      Used(u)        the receiver is using u bytes of its budget
//! ```

#[cfg(test)]
mod tests;

use core::time::Duration;
use std::collections::VecDeque;

use postroad_core::time::MonotonicTime;

use super::lane::Violation;
use crate::limits::{
    CREDIT_ASKS_MAX, CREDIT_BYTES_FIRST, CREDIT_BYTES_MIN, CREDIT_BYTES_SLOW, CREDIT_DURATION, CREDIT_ROUND_TRIPS,
    CREDIT_WRITES_PER_ASK, FAST_READER_BYTES, FLOW_BUDGET_BYTES, FLOW_WINDOW_BYTES, LANE_WINDOW_BYTES_MAX,
};

/// A flow control message from one end of a circuit to the other. A flow is identified by its stream number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Notice {
    /// The sender asks to be notified when the application has read the flow up to this offset.
    Ask { flow: u64, offset: u64 },
    /// The application has read the flow up to this offset.
    Taken { flow: u64, offset: u64 },
    /// The node is using this many bytes of its budget.
    Used(u64),
    /// The application is not keeping up. Without this notice, a late reply is attributed to a slow path.
    Slow { flow: u64 },
}

impl Notice {
    /// The encoded length of a notice.
    pub const BYTES: usize = 17;

    #[must_use]
    pub fn encode(self) -> [u8; Self::BYTES] {
        let (kind, flow, count) = match self {
            Self::Ask { flow, offset } => (1, flow, offset),
            Self::Taken { flow, offset } => (2, flow, offset),
            Self::Used(bytes) => (3, 0, bytes),
            Self::Slow { flow } => (4, flow, 0),
        };
        let mut encoded = [kind; Self::BYTES];
        encoded[1..9].copy_from_slice(&flow.to_be_bytes());
        encoded[9..].copy_from_slice(&count.to_be_bytes());
        encoded
    }

    pub fn decode([kind, numbers @ ..]: [u8; Self::BYTES]) -> Result<Self, Violation> {
        let numbers = u128::from_be_bytes(numbers);
        let flow = (numbers >> 64) as u64;
        let count = numbers as u64;
        match kind {
            1 => Ok(Self::Ask { flow, offset: count }),
            2 => Ok(Self::Taken { flow, offset: count }),
            3 if flow == 0 => Ok(Self::Used(count)),
            4 if count == 0 => Ok(Self::Slow { flow }),
            _ => Err(Violation),
        }
    }
}

/// A class of flows whose readers have consumed a similar amount since their last pause. A flow competes for window
/// space only within its class, so stalled readers do not slow down an active one. All sizes are in bytes.
struct Class {
    /// How much a reader must have consumed to enter the class.
    after: u64,
    /// The window of a flow that is alone in the class.
    window: u64,
    /// The window halves each time the other flows in the class put this many more bytes in flight.
    halving: u64,
}

const WINDOW_BYTES_MAX: u64 = LANE_WINDOW_BYTES_MAX as u64;

/// The number of classes.
pub const CLASS_COUNT: usize = 5;

/// Slow readers stay in the first class. Its window shrinks to the slow reader window after five halvings, so the class
/// holds about 20 MiB.
const CLASSES: [Class; CLASS_COUNT] = [
    Class { after: 0, window: CREDIT_BYTES_FIRST, halving: 4 << 20 },
    Class { after: FAST_READER_BYTES, window: 8 << 20, halving: 4 << 20 },
    Class { after: 4 << 20, window: WINDOW_BYTES_MAX, halving: 8 << 20 },
    Class { after: 32 << 20, window: WINDOW_BYTES_MAX, halving: 8 << 20 },
    Class { after: 256 << 20, window: WINDOW_BYTES_MAX, halving: 16 << 20 },
];

/// Between near nodes, new flows keep their full window until they have this many bytes in flight together. A few
/// concurrent responses then need no credit, which would cost a packet through the relay in each direction.
const NEAR_UNSHARED_BYTES: u64 = 4 << 20;

/// How much faster their window shrinks beyond [`NEAR_UNSHARED_BYTES`]. The first class then holds about 6 MiB.
const NEAR_WEIGHT: u64 = 16;

impl Class {
    /// Returns the window when the other flows have `others_bytes` in flight. It decreases linearly between halvings.
    fn window_given(&self, others_bytes: u64) -> u64 {
        let halvings = (others_bytes / self.halving).min(32);
        let window = self.window >> halvings;
        window - window * (others_bytes % self.halving) / (2 * self.halving)
    }
}

/// The transport for a flow's next bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Carrier {
    /// The flow's stream or its circuit's trunk.
    Circuit,
    /// A dedicated lane.
    Lane,
}

/// The inputs to a window's size that come from outside its flow.
#[derive(Clone, Copy, Debug, Default)]
pub struct Conditions {
    /// The current time. It is used only if `is_reader_slow` is set.
    pub now: MonotonicTime,
    pub round_trip: Duration,
    /// The budget usage of whichever end uses more.
    pub used_bytes: u64,
    /// The sum of [`Window::class_bytes`] over the other flows of the same class to the same peer.
    pub others_bytes: u64,
    /// Whether the other end has sent [`Notice::Slow`] for the flow.
    pub is_reader_slow: bool,
    /// See [`crate::limits::NEAR_ROUND_TRIP`].
    pub is_near: bool,
}

impl Conditions {
    /// Returns how many bytes a slow reader consumes in the time that a window should last, given that it took from
    /// `since` until now to consume `bytes`. Returns `None` if the reader was faster than that, or if the path caused
    /// the delay.
    fn slow_reader_window(&self, bytes: u64, since: MonotonicTime) -> Option<u64> {
        let allowed = CREDIT_DURATION + self.round_trip * CREDIT_ROUND_TRIPS;
        let needed = self.now.duration_since(since);
        if needed <= allowed || !self.is_reader_slow {
            return None;
        }
        Some((u128::from(bytes) * allowed.as_nanos() / needed.as_nanos()) as u64)
    }
}

/// An `Ask` that the receiver has not replied to.
#[derive(Clone, Copy, Debug)]
struct Ask {
    offset: u64,
    /// The bytes in flight when it was sent.
    bytes: u64,
    at: MonotonicTime,
}

/// The sending end of one direction of a flow.
#[derive(Debug)]
pub struct Window {
    sent: u64,
    taken: u64,
    asks: VecDeque<Ask>,
    /// The number of writes to the circuit since the last `Ask`.
    writes: u32,
    /// The window that the reader's speed justifies.
    reader_limit: u64,
    /// The bytes that the reader has consumed since its last pause.
    streak: u64,
}

impl Default for Window {
    fn default() -> Self {
        Self { sent: 0, taken: 0, asks: VecDeque::new(), writes: 0, reader_limit: CREDIT_BYTES_FIRST, streak: 0 }
    }
}

// The methods that run for every message are inline, because release builds optimize this crate for size.
impl Window {
    /// Skips the bytes that the flow sent before this window was created, such as early data or bytes on earlier
    /// streams.
    pub const fn skip_to(&mut self, offset: u64) {
        if self.sent < offset {
            self.sent = offset;
            self.taken = offset;
        }
    }

    /// The bytes in flight: sent, but not yet known to be consumed by the reader.
    #[inline]
    #[must_use]
    pub const fn under_way(&self) -> u64 {
        self.sent - self.taken
    }

    /// The index of the flow's class.
    #[inline]
    #[must_use]
    pub fn class(&self) -> usize {
        CLASSES.iter().rposition(|class| class.after <= self.streak).unwrap_or(0)
    }

    /// The bytes that this flow counts against its class. A slow reader counts as zero once it has consumed its first
    /// window.
    #[inline]
    #[must_use]
    pub const fn class_bytes(&self) -> u64 {
        self.under_way().saturating_sub(CREDIT_BYTES_SLOW)
    }

    /// Returns how many bytes may be in flight now.
    #[inline]
    #[must_use]
    pub fn size(&self, conditions: &Conditions, carrier: Carrier) -> u64 {
        let free_bytes = FLOW_BUDGET_BYTES.saturating_sub(conditions.used_bytes);
        let scale = |bytes: u64| bytes * free_bytes / FLOW_BUDGET_BYTES;
        let mut others_bytes = conditions.others_bytes;
        if conditions.is_near && self.class() == 0 {
            others_bytes = others_bytes.saturating_sub(NEAR_UNSHARED_BYTES) * NEAR_WEIGHT;
        }
        let share = scale(CLASSES[self.class()].window_given(others_bytes));
        let mut size = share.min(self.reader_limit);
        if carrier == Carrier::Circuit {
            size = size.min(FLOW_WINDOW_BYTES.into());
        }
        // A reader that has stopped sends no reply, so its pace must be lowered without one.
        if let Some(window) = self.asks.front().and_then(|ask| conditions.slow_reader_window(ask.bytes, ask.at)) {
            size = size.min(window);
        }
        size.max(scale(CREDIT_BYTES_SLOW)).max(CREDIT_BYTES_MIN)
    }

    /// Returns how many more bytes may be sent in a window of this size. Less than an eighth of the window is rounded
    /// down to 0, because reads would otherwise keep getting smaller.
    #[inline]
    #[must_use]
    pub fn room(&self, size: u64) -> u64 {
        let available = size.saturating_sub(self.under_way());
        if available < size / 8 || self.asks.len() >= CREDIT_ASKS_MAX { 0 } else { available }
    }

    #[inline]
    pub fn note_sent(&mut self, bytes: u64, carrier: Carrier) {
        self.sent += bytes;
        if carrier == Carrier::Circuit {
            self.writes += 1;
        }
    }

    #[inline]
    fn unasked_bytes(&self) -> u64 {
        self.sent - self.asks.back().map_or(self.taken, |ask| ask.offset)
    }

    /// Whether the flow must send an `Ask` immediately to avoid blocking.
    #[inline]
    #[must_use]
    pub fn must_ask(&self, size: u64) -> bool {
        self.unasked_bytes() >= size / 2 || self.writes >= CREDIT_WRITES_PER_ASK || self.room(size) == 0
    }

    /// Whether the flow should send an `Ask` soon, because it would otherwise hold part of the budget forever.
    #[inline]
    #[must_use]
    pub fn should_ask(&self) -> bool {
        self.asks.is_empty() && self.under_way() > CREDIT_BYTES_MIN
    }

    /// Records an `Ask` and returns its offset. Returns `None` if earlier asks cover every byte sent, or if too many
    /// are outstanding.
    pub fn ask(&mut self, now: MonotonicTime) -> Option<u64> {
        if self.unasked_bytes() == 0 || self.asks.len() >= CREDIT_ASKS_MAX {
            return None;
        }
        self.writes = 0;
        self.asks.push_back(Ask { offset: self.sent, bytes: self.under_way(), at: now });
        Some(self.sent)
    }

    /// Handles the receiver's confirmation that its application has consumed everything before `offset`.
    pub fn note_taken(&mut self, offset: u64, conditions: &Conditions) {
        // Bytes may arrive before the thread that wrote them has counted them.
        let offset = offset.min(self.sent);
        // An earlier reply may have covered an `Ask` that was still in transit.
        let Some(oldest) = self.asks.pop_front_if(|ask| ask.offset <= offset) else { return };
        self.asks.retain(|ask| ask.offset > offset);
        let bytes = offset - self.taken;
        self.taken = offset;
        self.streak += bytes;
        if let Some(window) = conditions.slow_reader_window(oldest.bytes, oldest.at) {
            self.reader_limit = window;
            if window < CREDIT_BYTES_SLOW {
                self.streak = 0;
            }
        } else {
            // A slow reader's socket accepts bytes in bursts, which must not earn it a large window.
            let growth = if self.class() == 0 { bytes / 4 } else { bytes };
            self.reader_limit = (self.reader_limit + growth).min(WINDOW_BYTES_MAX);
        }
    }
}
