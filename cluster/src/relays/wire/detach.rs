//! Messages that detach a circuit's flows from their streams for a handover, and attach them to new streams. Both ends
//! must support format level 2.
//!
//! ```text
//! the end that leaves              the other end
//! DetachFrame             ──▶                      neither end opens flows on the circuit from here on
//!                         ◀──      Holding
//! Streams(all of its own) ──▶
//!                         ◀──      Marked(those it also has)
//! Stop                    ──▶                      both finish the marked streams, and read them to the end
//!                         ◀──      Complete
//! Leaving                 ──▶                      the other end closes the circuit
//! ```
//!
//! The end of a marked stream does not mean EOF. An end finishes a stream early only once it knows that the other end
//! has marked it. If the handover is canceled, the node ends the exchange and detached flows reattach immediately.

use postroad_core::codec::Message;
use serde::{Deserialize, Serialize};

use crate::{id::TunnelId, relays::handover::Position};

/// The first frame of the stream that carries the exchange. A node that does not recognize it rejects the stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DetachFrame;

impl Message for DetachFrame {
    const NAME: &'static str = "detach frame";
    const TAG: Option<u8> = Some(5);
}

/// The messages that follow a [`DetachFrame`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DetachMessage {
    /// Every flow that this end has opened has a stream number below `opened_below`.
    Holding {
        opened_below: u64,
    },
    Streams(Vec<u64>),
    Marked(Vec<u64>),
    Stop,
    /// No flow is using a marked stream anymore.
    Complete,
    Leaving,
}

impl Message for DetachMessage {
    const NAME: &'static str = "detach message";
}

/// The first frame of a new stream for a detached flow. The target replies with [`ATTACHED`]. A retryable reset means
/// "not yet", and any other reset means that the flow has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttachFrame {
    pub tunnel: TunnelId,
    /// The consumer's position. A target sends `None`, because it only asks whether the consumer still has the flow.
    pub position: Option<Position>,
}

impl Message for AttachFrame {
    const NAME: &'static str = "attach frame";
    const TAG: Option<u8> = Some(6);
}

/// The first byte that the target sends on a stream after attaching a flow to it.
pub const ATTACHED: u8 = 1;
