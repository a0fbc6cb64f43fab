//! Trunks, which are lanes that carry the large responses of all flows of a circuit in one direction.
//!
//! A dedicated lane pays off only for a flow of several MB, but each byte costs three times as much on a circuit. While
//! several flows are busy, their large reads therefore travel as *pieces* on a shared lane. The lane treats the pieces
//! as ordinary application data, so it recovers and ends like any other lane. Its flow is the *trunk's stream*:
//!
//! ```text
//! sender                        receiver
//! TrunkFrame           ──▶
//!                      ◀──      Arrived(0)     the receiver accepts a lane for this stream
//! pieces, on the lane  ──▶
//!                      ◀──      Arrived(n)     the first n bytes of all pieces have reached their flows
//!                      ◀──      Taken(f, n)    the application of flow f has consumed pieces of total weight n
//! the last pieces      ──▶                     on the stream, once the lane has ended
//! ```
//!
//! Each piece carries its offset in its flow, and the flow's own stream carries all bytes between the pieces. A flow
//! writes to its stream only after all of its pieces have arrived, so a reader of the stream already has every earlier
//! piece. The receiver never blocks on an application, because a flow with a full window of pieces uses its stream.

use postroad_core::time::MonotonicTime;

use super::{Violation, sender::Burst};
use crate::limits::{LANE_AFTER_BYTES_BESIDE_TRUNK_FACTOR, TRUNK_PIECE_WEIGHT_BYTES};

/// The header that precedes the bytes of a piece.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Piece {
    /// The stream number of the piece's flow.
    pub flow: u64,
    /// The piece's offset in the flow.
    pub offset: u64,
    /// The piece's length. An empty piece signals EOF, and arrives sooner than the end of the stream could.
    pub bytes: u32,
}

impl Piece {
    /// The encoded length of the header.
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

    /// Returns how much of its flow's window a piece of this size uses.
    #[must_use]
    pub const fn weight(bytes: usize) -> u64 {
        bytes as u64 + TRUNK_PIECE_WEIGHT_BYTES
    }
}

/// A message from the receiver on the trunk's stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Notice {
    /// This many bytes of the trunk have reached their flows.
    Arrived(u64),
    /// The flow's application has consumed pieces with this total weight.
    Taken { flow: u64, weight: u64 },
}

impl Notice {
    /// The encoded length of a notice.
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

/// Decides whether the flows of a circuit qualify for a trunk. A single flow does not, because it gets its own lane.
#[derive(Debug, Default)]
pub struct Demand {
    burst: Burst,
    first_flow: u64,
    has_several: bool,
}

impl Demand {
    /// Counts a large read. Returns `true` once several flows together have sent as much as would qualify one flow for
    /// a lane.
    pub fn add(&mut self, now: MonotonicTime, flow: u64, bytes: usize, after_bytes: u64) -> bool {
        let sum = self.burst.add(now, bytes);
        if sum <= bytes as u64 {
            self.first_flow = flow;
            self.has_several = false;
        }
        self.has_several |= flow != self.first_flow;
        self.has_several && sum >= after_bytes
    }

    /// Pauses counting after a trunk could not be opened.
    pub fn pause(&mut self, now: MonotonicTime) {
        self.burst.pause(now);
    }

    /// Whether the flows qualify for a trunk and are waiting for the next attempt. A new circuit may not have a relay
    /// for the trunk at first.
    #[must_use]
    pub fn is_paused(&self, now: MonotonicTime) -> bool {
        self.burst.is_paused(now)
    }
}

/// Decides whether a flow qualifies for its own lane. While a trunk exists, only a single long transfer qualifies, and
/// a series of responses does not.
#[derive(Debug, Default)]
pub struct OwnDemand {
    burst: Burst,
    /// The bytes sent since the flow last received data, and the total received at that time.
    unanswered: u64,
    received: u64,
}

impl OwnDemand {
    /// Counts `bytes` sent by the flow, which has `received` bytes in total. Returns whether the flow qualifies for a
    /// lane.
    pub fn add(&mut self, now: MonotonicTime, bytes: usize, received: u64, after_bytes: u64, shares: bool) -> bool {
        let is_answered = core::mem::replace(&mut self.received, received) != received;
        self.unanswered = if is_answered { 0 } else { self.unanswered + bytes as u64 };
        if shares && self.unanswered < after_bytes.saturating_mul(LANE_AFTER_BYTES_BESIDE_TRUNK_FACTOR) {
            // When this trunk ends, the flows must qualify for the next trunk before each one qualifies for its own
            // lane.
            self.burst = Burst::default();
            return false;
        }
        self.burst.add(now, bytes) >= after_bytes
    }

    /// Pauses counting after a lane could not be opened.
    pub fn pause(&mut self, now: MonotonicTime) {
        self.burst.pause(now);
    }
}
