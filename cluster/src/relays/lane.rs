//! Lanes: TCP connections through a relay, each of which carries a range of what a large flow sends in one direction.
//!
//! Records travel on the lane, and acknowledgements back. Everything else is said on its *control stream*, a stream of
//! the flow's circuit:
//!
//! ```text
//! sender                        receiver
//! Begin(b)             ──▶
//!                      ◀──      Started        it has read the flow's own stream up to b
//! End(e)               ──▶                     the flow goes on from e on its own stream, at once
//! Abort                ──▶                     only if the lane is lost
//!                      ◀──      Received(r)    it reads the lane no more
//! records from r to e  ──▶                     if r < e, as they were sealed
//! ```
//!
//! Only the flow's own stream ends a flow. So a relay can delay a lane or cut it, and shorten nothing.
//!
//! - [`sender`], [`receiver`]: the two ends; `queue_limit`: how much may be under way on a slow path
//! - `courtesy`: how a lane makes room for small messages
//! - [`pairing`]: how a relay joins them
//! - [`table`]: the lanes of a node: their memory and their relays
//! - `trunk`: a lane that the flows of a circuit share
//!
//! The transport drives these behaviors itself: there is an event for each record.

#[doc(hidden)]
pub mod courtesy;
pub mod pairing;
mod queue_limit;
pub mod receiver;
pub mod sender;
pub mod table;
#[doc(hidden)]
pub mod trunk;

use core::time::Duration;

use crate::limits::{LANE_AVOID_LOST, LANE_AVOID_USELESS};

/// A message on the control stream of a lane. Offsets count the bytes of the flow in the lane's direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Message {
    /// Of the sender: the lane carries what follows this offset.
    Begin(u64),
    /// Of the sender: it carries what comes before this offset.
    End(u64),
    /// Of the sender: the connection is given up. Only records follow.
    Abort,
    /// Of the receiver: it reads the lane.
    Started,
    /// Of the receiver: its application takes nothing at the moment.
    Busy,
    /// Of the receiver: it has everything before this offset, and reads the connection no more.
    Received(u64),
}

impl Message {
    /// The length of each.
    pub const BYTES: usize = 9;

    /// Its bytes.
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

    /// The message that these bytes are.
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

/// The other end has broken the protocol, so the flow is reset. No relay can cause that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Violation;

/// Why a lane has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LaneEnd {
    /// The application has sent everything.
    Finished,
    /// The flow carries little.
    Idle,
    /// The relay drains.
    Draining,
    /// Its circuit is on the same relay, and another one is free.
    Moved,
    /// The connection was reset or cut short, or something on it was altered.
    Broken,
    /// Neither the lane nor the circuit's probes get through the relay.
    Unreachable,
    /// The relay answers probes, and next to nothing arrives.
    Stalled,
    /// It carries less than is worth a lane, though both applications want more.
    Slow,
}

impl LaneEnd {
    /// The reason in one word, for metrics.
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

    /// If the relay is to blame: for how long it gets no lanes, and why, for people.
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

    /// Whether the flow asks for another lane at once.
    #[must_use]
    pub const fn needs_successor(self) -> bool {
        !matches!(self, Self::Finished | Self::Idle | Self::Slow)
    }
}
