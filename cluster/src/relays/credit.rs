//! Credit: how far the sender of a flow may be ahead of the application at the other end.
//!
//! One window covers a flow's stream, its lanes and its trunk. The sender sizes it, because only the sender knows which
//! flows have bytes to send. So an idle flow holds no part of the budget.
//!
//! ```text
//! sender                        receiver
//! Ask(f, n)            ──▶                     flow f has sent n bytes
//!                      ◀──      Taken(f, m)    its application has taken m bytes, and m ≥ n
//!                      ◀──      Used(u)        the receiver uses u bytes of its budget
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
    NEAR_DIVISOR,
};

/// What one end of a circuit tells the other. A flow is named by the number of its stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Notice {
    /// The sender wants to know when the application has taken the flow up to this offset.
    Ask { flow: u64, offset: u64 },
    /// The application has taken the flow up to this offset.
    Taken { flow: u64, offset: u64 },
    /// The node uses so many bytes of its budget.
    Used(u64),
    /// The application lets bytes wait. Until this is said, a late answer only shows a slow path.
    Slow { flow: u64 },
}

impl Notice {
    /// The length of each.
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

/// A class holds the flows whose readers have taken a similar amount since their last pause. A flow competes for its
/// window only within its class, so stalled readers do not slow down one that keeps reading. The sizes are in bytes.
struct Class {
    /// What a reader must have taken.
    after: u64,
    /// The window of a flow that is alone in the class.
    window: u64,
    /// The window halves each time that the other flows of the class have this much more under way.
    halving: u64,
}

const WINDOW_BYTES_MAX: u64 = LANE_WINDOW_BYTES_MAX as u64;

/// How many classes there are.
pub const CLASS_COUNT: usize = 5;

/// Slow readers stay in the first class. It reaches the slow window after five halvings, and so holds about 20 MiB.
const CLASSES: [Class; CLASS_COUNT] = [
    Class { after: 0, window: CREDIT_BYTES_FIRST, halving: 4 << 20 },
    Class { after: FAST_READER_BYTES, window: 8 << 20, halving: 4 << 20 },
    Class { after: 4 << 20, window: WINDOW_BYTES_MAX, halving: 8 << 20 },
    Class { after: 32 << 20, window: WINDOW_BYTES_MAX, halving: 8 << 20 },
    Class { after: 256 << 20, window: WINDOW_BYTES_MAX, halving: 16 << 20 },
];

impl Class {
    /// The window beside flows that have so much under way. It falls linearly between two halvings.
    fn window_beside(&self, others_bytes: u64) -> u64 {
        let halvings = (others_bytes / self.halving).min(32);
        let window = self.window >> halvings;
        window - window * (others_bytes % self.halving) / (2 * self.halving)
    }
}

/// Which way a flow's next bytes take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Carrier {
    /// The flow's stream or its circuit's trunk.
    Circuit,
    /// A lane of its own.
    Lane,
}

/// What a window depends on outside its flow.
#[derive(Clone, Copy, Debug, Default)]
pub struct Conditions {
    pub now: MonotonicTime,
    pub round_trip: Duration,
    /// The use of the budget, at the end that uses more of it.
    pub used_bytes: u64,
    /// The sum of [`Window::class_bytes`] over the other flows of the same class to the same peer.
    pub others_bytes: u64,
    /// Whether the other end has sent [`Notice::Slow`] for the flow.
    pub is_reader_slow: bool,
    /// See [`crate::limits::NEAR_ROUND_TRIP`].
    pub is_near: bool,
}

impl Conditions {
    /// The bytes that a slow reader takes in the time that a window should last, given that it has needed from `since`
    /// until now for `bytes`. Returns `None` if it has needed less than that time, or if the path causes the delay.
    fn late_pace(&self, bytes: u64, since: MonotonicTime) -> Option<u64> {
        let allowed = CREDIT_DURATION + self.round_trip * CREDIT_ROUND_TRIPS;
        let needed = self.now.duration_since(since);
        if needed <= allowed || !self.is_reader_slow {
            return None;
        }
        Some((u128::from(bytes) * allowed.as_nanos() / needed.as_nanos()) as u64)
    }
}

/// A question that the receiver has not answered.
#[derive(Clone, Copy, Debug)]
struct Ask {
    offset: u64,
    /// What was under way when it was asked.
    bytes: u64,
    at: MonotonicTime,
}

/// The sending end of one direction of a flow.
#[derive(Debug)]
pub struct Window {
    sent: u64,
    taken: u64,
    asks: VecDeque<Ask>,
    /// The writes to the circuit since the last question.
    writes: u32,
    /// The window that the reader's speed justifies.
    pace: u64,
    /// What the reader has taken since its last pause.
    streak: u64,
}

impl Default for Window {
    fn default() -> Self {
        Self { sent: 0, taken: 0, asks: VecDeque::new(), writes: 0, pace: CREDIT_BYTES_FIRST, streak: 0 }
    }
}

impl Window {
    /// Skips what the flow has sent before this window began: early data, or the bytes on earlier streams.
    pub const fn skip_to(&mut self, offset: u64) {
        if self.sent < offset {
            self.sent = offset;
            self.taken = offset;
        }
    }

    /// The bytes that were sent, and that the reader is not known to have taken.
    #[must_use]
    pub const fn under_way(&self) -> u64 {
        self.sent - self.taken
    }

    /// The number of its class.
    #[must_use]
    pub fn class(&self) -> usize {
        CLASSES.iter().rposition(|class| class.after <= self.streak).unwrap_or(0)
    }

    /// What it counts for in its class. Slow readers count for nothing once they have caught up with their first window.
    #[must_use]
    pub const fn class_bytes(&self) -> u64 {
        self.under_way().saturating_sub(CREDIT_BYTES_SLOW)
    }

    /// How much may be under way now.
    #[must_use]
    pub fn size(&self, conditions: &Conditions, carrier: Carrier) -> u64 {
        let free_bytes = FLOW_BUDGET_BYTES.saturating_sub(conditions.used_bytes);
        let scale = |bytes: u64| bytes * free_bytes / FLOW_BUDGET_BYTES;
        let weight = if conditions.is_near && self.class() == 0 { NEAR_DIVISOR as u64 } else { 1 };
        let share = scale(CLASSES[self.class()].window_beside(conditions.others_bytes * weight));
        let mut size = share.min(self.pace);
        if carrier == Carrier::Circuit {
            size = size.min(FLOW_WINDOW_BYTES.into());
        }
        // A reader that has stopped gives no answer by which its pace could fall.
        if let Some(pace) = self.asks.front().and_then(|ask| conditions.late_pace(ask.bytes, ask.at)) {
            size = size.min(pace);
        }
        size.max(scale(CREDIT_BYTES_SLOW)).max(CREDIT_BYTES_MIN)
    }

    /// How much more may be sent in a window of this size. Less than an eighth counts as 0, or reads would get ever
    /// smaller.
    #[must_use]
    pub fn room(&self, size: u64) -> u64 {
        let room = size.saturating_sub(self.under_way());
        if room < size / 8 || self.asks.len() >= CREDIT_ASKS_MAX { 0 } else { room }
    }

    pub fn note_sent(&mut self, bytes: u64, carrier: Carrier) {
        self.sent += bytes;
        if carrier == Carrier::Circuit {
            self.writes += 1;
        }
    }

    fn unasked_bytes(&self) -> u64 {
        self.sent - self.asks.back().map_or(self.taken, |ask| ask.offset)
    }

    /// Whether the flow must ask at once, because it would otherwise have to wait.
    #[must_use]
    pub fn must_ask(&self, size: u64) -> bool {
        self.unasked_bytes() >= size / 2 || self.writes >= CREDIT_WRITES_PER_ASK || self.room(size) == 0
    }

    /// Whether the flow should ask in a while, because it would otherwise keep a part of the budget for ever.
    #[must_use]
    pub fn should_ask(&self) -> bool {
        self.asks.is_empty() && self.under_way() > CREDIT_BYTES_MIN
    }

    /// Records an `Ask` and returns its offset. Returns `None` if every sent byte was asked about, or too many are
    /// open.
    pub fn ask(&mut self, now: MonotonicTime) -> Option<u64> {
        if self.unasked_bytes() == 0 || self.asks.len() >= CREDIT_ASKS_MAX {
            return None;
        }
        self.writes = 0;
        self.asks.push_back(Ask { offset: self.sent, bytes: self.under_way(), at: now });
        Some(self.sent)
    }

    /// Takes the receiver's word that its application has everything before `offset`.
    pub fn note_taken(&mut self, offset: u64, conditions: &Conditions) {
        // Bytes may arrive before the thread that wrote them has counted them.
        let offset = offset.min(self.sent);
        // An earlier answer may have covered a question that was still on its way.
        let Some(oldest) = self.asks.pop_front_if(|ask| ask.offset <= offset) else { return };
        self.asks.retain(|ask| ask.offset > offset);
        let bytes = offset - self.taken;
        self.taken = offset;
        self.streak += bytes;
        if let Some(pace) = conditions.late_pace(oldest.bytes, oldest.at) {
            self.pace = pace;
            if pace < CREDIT_BYTES_SLOW {
                self.streak = 0;
            }
        } else {
            // The socket of a slow reader takes bytes in bursts, which must not earn a large window.
            let growth = if self.class() == 0 { bytes / 4 } else { bytes };
            self.pace = (self.pace + growth).min(WINDOW_BYTES_MAX);
        }
    }
}
