//! Trunks: one lane that carries the large answers of all flows of a circuit, in one direction.
//!
//! A lane of its own pays off only for a flow of several MB, and a circuit costs three times as much for a byte. So while
//! several flows are busy, their large reads travel as *pieces* on a lane that they share. To that lane the pieces are just
//! the bytes of an application, so it is repaired and ended like any other. Its flow is the *trunk's stream*:
//!
//! ```text
//! sender                        receiver
//! TrunkFrame           ──▶
//!                      ◀──      Arrived(0)     it takes a lane for this stream
//! pieces, on the lane  ──▶
//!                      ◀──      Arrived(n)     the flows have the first n bytes of all pieces
//!                      ◀──      Taken(f, n)    the application of flow f has taken pieces that weigh n
//! the last pieces      ──▶                     on the stream, once the lane has ended
//! ```
//!
//! A piece names its offset in its flow, and the flow's own stream carries all bytes between its pieces. A flow writes to
//! its stream only when all its pieces have arrived. So whoever has read from the stream knows every piece that comes before
//! those bytes. The receiver never waits for an application: a flow that has a full window of pieces uses its stream.

use postroad_core::time::MonotonicTime;

use super::{Violation, sender::Burst};
use crate::limits::{LANE_AFTER_BYTES_BESIDE_TRUNK_FACTOR, TRUNK_PIECE_WEIGHT_BYTES};

/// What stands before the bytes of a piece.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Piece {
    /// The number of its flow's stream.
    pub flow: u64,
    /// How many bytes of the flow come before it.
    pub offset: u64,
    /// Its length. A piece without bytes says that the application sends no more, sooner than the stream's end could.
    pub bytes: u32,
}

impl Piece {
    /// The length of its encoding.
    pub const BYTES: usize = 20;

    #[must_use]
    pub fn encode(self) -> [u8; Self::BYTES] {
        let mut encoded = [0; Self::BYTES];
        encoded[..8].copy_from_slice(&self.flow.to_be_bytes());
        encoded[8..16].copy_from_slice(&self.offset.to_be_bytes());
        encoded[16..].copy_from_slice(&self.bytes.to_be_bytes());
        encoded
    }

    #[must_use]
    pub fn decode(encoded: &[u8; Self::BYTES]) -> Self {
        Self { flow: number(&encoded[..8]), offset: number(&encoded[8..16]), bytes: number(&encoded[16..]) as u32 }
    }

    /// How much of its flow's window a piece of so many bytes takes.
    #[must_use]
    pub const fn weight(bytes: usize) -> u64 {
        bytes as u64 + TRUNK_PIECE_WEIGHT_BYTES
    }
}

/// What the receiver says on the trunk's stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Notice {
    /// So many bytes of the trunk have reached their flows.
    Arrived(u64),
    /// The application of a flow has taken pieces of this weight in all.
    Taken { flow: u64, weight: u64 },
}

impl Notice {
    /// The length of each.
    pub const BYTES: usize = 17;

    #[must_use]
    pub fn encode(self) -> [u8; Self::BYTES] {
        let (kind, flow, count) = match self {
            Self::Arrived(bytes) => (1, 0, bytes),
            Self::Taken { flow, weight } => (2, flow, weight),
        };
        let mut encoded = [kind; Self::BYTES];
        encoded[1..9].copy_from_slice(&flow.to_be_bytes());
        encoded[9..].copy_from_slice(&count.to_be_bytes());
        encoded
    }

    pub fn decode(encoded: &[u8; Self::BYTES]) -> Result<Self, Violation> {
        match (encoded[0], number(&encoded[1..9]), number(&encoded[9..])) {
            (1, 0, bytes) => Ok(Self::Arrived(bytes)),
            (2, flow, weight) => Ok(Self::Taken { flow, weight }),
            _ => Err(Violation),
        }
    }
}

fn number(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

/// Whether the flows of a circuit have earned a trunk. A single flow has not: it gets a lane of its own.
#[derive(Debug, Default)]
pub struct Demand {
    burst: Burst,
    first_flow: u64,
    has_several: bool,
}

impl Demand {
    /// Counts a large read. True once several flows together have sent as much as earns one flow a lane.
    pub fn add(&mut self, now: MonotonicTime, flow: u64, bytes: usize, after_bytes: u64) -> bool {
        let sum = self.burst.add(now, bytes);
        if sum <= bytes as u64 {
            self.first_flow = flow;
            self.has_several = false;
        }
        self.has_several |= flow != self.first_flow;
        self.has_several && sum >= after_bytes
    }

    /// No trunk was to be had.
    pub fn pause(&mut self, now: MonotonicTime) {
        self.burst.pause(now);
    }

    /// Whether the flows have earned a trunk, and wait for the next attempt. A new circuit may lack a relay for it at first.
    #[must_use]
    pub fn is_paused(&self, now: MonotonicTime) -> bool {
        self.burst.is_paused(now)
    }
}

/// Decides whether one flow has earned a lane of its own. While there is a trunk, only one long transfer earns it, and
/// a series of answers to requests does not.
#[derive(Debug, Default)]
pub struct OwnDemand {
    burst: Burst,
    /// What the flow has sent since it last received something, and what it had received then.
    unanswered: u64,
    received: u64,
}

impl OwnDemand {
    /// Counts bytes that the flow has sent, when it has received so many in all. Returns whether it has earned a lane.
    pub fn add(&mut self, now: MonotonicTime, bytes: usize, received: u64, after_bytes: u64, shares: bool) -> bool {
        let is_answered = core::mem::replace(&mut self.received, received) != received;
        self.unanswered = if is_answered { 0 } else { self.unanswered + bytes as u64 };
        if shares && self.unanswered < after_bytes.saturating_mul(LANE_AFTER_BYTES_BESIDE_TRUNK_FACTOR) {
            // When this trunk ends, the flows together must earn the next one before each earns a lane.
            self.burst = Burst::default();
            return false;
        }
        self.burst.add(now, bytes) >= after_bytes
    }

    /// No lane was to be had.
    pub fn pause(&mut self, now: MonotonicTime) {
        self.burst.pause(now);
    }
}
