//! Lanes, which are TCP connections through a relay that each carry a byte range of one direction of a large flow.
//!
//! The lane carries records one way and acknowledgements the other way. All other messages use the lane's
//! *control stream*, which is a stream on the flow's circuit:
//!
//! ```text
//! sender                        receiver
//! Begin(b)             ──▶
//!                      ◀──      Started        the receiver has read the flow's own stream up to b
//! End(e)               ──▶                     the flow immediately continues from e on its own stream
//! Abort                ──▶                     sent only if the lane is lost
//!                      ◀──      Received(r)    the receiver has stopped reading the lane
//! records from r to e  ──▶                     resent as originally sealed, if r < e
//! ```
//!
//! Only the flow's own stream can end a flow. A relay can therefore delay or cut a lane, but cannot truncate the data.
//!
//! - [`sender`], [`receiver`]: the two ends of a lane
//! - `queue_limit`: limits the bytes in flight on a slow path
//! - `courtesy`: shrinks the window so that small messages are not delayed
//! - [`pairing`]: joins the two connections on the relay
//! - [`table`]: tracks the memory and the relays of a node's lanes
//! - `trunk`: a lane shared by the flows of a circuit
//!
//! The transport drives these behaviors directly, because every record is an event.

#[doc(hidden)]
pub mod courtesy;
pub mod pairing;
mod path_delay;
mod queue_limit;
pub mod receiver;
pub mod sender;
pub mod table;
#[doc(hidden)]
pub mod trunk;

use core::time::Duration;

use crate::limits::{LANE_AVOID_LOST, LANE_AVOID_USELESS};

/// A message on a lane's control stream. Offsets count the flow's bytes in the lane's direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Message {
    /// From the sender: the lane starts at this offset.
    Begin(u64),
    /// From the sender: the lane ends at this offset.
    End(u64),
    /// From the sender: the TCP connection is abandoned. Only records follow on the control stream.
    Abort,
    /// From the receiver: it has started reading the lane.
    Started,
    /// From the receiver: its application is not reading right now.
    Busy,
    /// From the receiver: it has everything before this offset, and has stopped reading the TCP connection.
    Received(u64),
}

impl Message {
    /// The encoded length of a message.
    pub const BYTES: usize = 9;

    /// Encodes the message.
    #[must_use]
    pub fn encode(self) -> [u8; Self::BYTES] {
        let (kind, offset) = match self {
            Self::Begin(offset) => (1, offset),
            Self::End(offset) => (2, offset),
            Self::Abort => (3, 0),
            Self::Started => (4, 0),
            Self::Busy => (5, 0),
            Self::Received(offset) => (6, offset),
        };
        let mut bytes = [kind; Self::BYTES];
        bytes[1..].copy_from_slice(&offset.to_be_bytes());
        bytes
    }

    /// Decodes a message.
    pub const fn decode([kind, offset @ ..]: [u8; Self::BYTES]) -> Result<Self, Violation> {
        match (kind, u64::from_be_bytes(offset)) {
            (1, offset) => Ok(Self::Begin(offset)),
            (2, offset) => Ok(Self::End(offset)),
            (3, 0) => Ok(Self::Abort),
            (4, 0) => Ok(Self::Started),
            (5, 0) => Ok(Self::Busy),
            (6, offset) => Ok(Self::Received(offset)),
            _ => Err(Violation),
        }
    }
}

/// A protocol violation by the other end, which resets the flow. A relay cannot cause one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Violation;

/// Why a lane has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LaneEnd {
    /// The application has sent everything.
    Finished,
    /// The flow has too little traffic.
    Idle,
    /// The relay is draining.
    Draining,
    /// The flow's circuit uses the same relay, and another relay is free.
    Moved,
    /// The connection was reset or truncated, or its data was tampered with.
    Broken,
    /// Neither the lane nor the circuit's probes get through the relay.
    Unreachable,
    /// The relay forwards probes, but almost no data arrives.
    Stalled,
    /// Throughput is too low to justify a lane, although neither application is the bottleneck.
    Slow,
}

impl LaneEnd {
    /// Returns the reason as a metric label.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Finished => "finished",
            Self::Idle => "idle",
            Self::Draining => "draining",
            Self::Moved => "moved",
            Self::Broken => "broken",
            Self::Unreachable => "unreachable",
            Self::Stalled => "stalled",
            Self::Slow => "slow",
        }
    }

    /// If the relay is at fault, returns how long to avoid it for lanes, and a human-readable reason.
    #[must_use]
    pub const fn blame(self) -> Option<(Duration, &'static str)> {
        match self {
            Self::Finished | Self::Idle | Self::Draining | Self::Moved => None,
            Self::Broken => Some((LANE_AVOID_LOST, "a lane's connection broke")),
            Self::Unreachable => Some((LANE_AVOID_LOST, "it fell silent")),
            Self::Stalled => Some((LANE_AVOID_USELESS, "nothing arrived over TCP for a second")),
            Self::Slow => Some((LANE_AVOID_USELESS, "TCP was too slow there")),
        }
    }

    /// Whether the flow requests another lane immediately.
    #[must_use]
    pub const fn needs_successor(self) -> bool {
        !matches!(self, Self::Finished | Self::Idle | Self::Slow)
    }
}
