//! The ways in which a flow can end, and the stream error codes that report them to the other end.

use std::{fmt, io};

use quinn::{ReadError, StoppedError, VarInt, WriteError};

use crate::lane::LaneError;

/// The stream's code for a TCP connection that was reset.
pub const RESET_BY_APPLICATION: u32 = 0x10;

/// The stream's code for a flow that this node aborted.
pub const RESET_BY_NODE: u32 = 0x11;

/// The stream's code for a flow whose target never received the last request, because a write failed with
/// [`REQUEST_REFUSED`].
const RESET_BEFORE_REQUEST: u32 = 0x12;

/// The error that a connection returns to reject a request before its first byte. A real socket write never returns it.
pub const REQUEST_REFUSED: io::ErrorKind = io::ErrorKind::ResourceBusy;

/// Whether a stream error means that the other end rejected the last request.
#[must_use]
pub fn is_request_refused(error: &io::Error) -> bool {
    let code = VarInt::from_u32(RESET_BEFORE_REQUEST);
    error.get_ref().is_some_and(|cause| {
        cause.downcast_ref::<ReadError>() == Some(&ReadError::Reset(code))
            || cause.downcast_ref::<WriteError>() == Some(&WriteError::Stopped(code))
    })
}

pub(super) fn tcp_reset(error: &io::Error) -> FlowEnd {
    FlowEnd::TcpReset(error.kind())
}

/// How a flow ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FlowEnd {
    /// Both directions ended cleanly, and the other end has received everything.
    Finished,
    /// The local TCP connection was reset or failed. The remote TCP connection is reset too.
    TcpReset(io::ErrorKind),
    /// The other end reset the flow with this code; the TCP connection is reset too.
    PeerReset(u64),
    /// The circuit ended; the TCP connection is reset.
    CircuitLost(String),
}

impl FlowEnd {
    /// A one-word label, for counters.
    #[must_use]
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Finished => "finished",
            Self::TcpReset(_) => "tcp_reset",
            Self::PeerReset(_) => "peer_reset",
            Self::CircuitLost(_) => "circuit_lost",
        }
    }

    pub(super) const fn code(&self) -> u32 {
        match self {
            Self::TcpReset(REQUEST_REFUSED) => RESET_BEFORE_REQUEST,
            Self::TcpReset(_) | Self::PeerReset(_) => RESET_BY_APPLICATION,
            Self::Finished | Self::CircuitLost(_) => RESET_BY_NODE,
        }
    }
}

impl fmt::Display for FlowEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Finished => f.write_str("both directions ended"),
            Self::TcpReset(kind) => write!(f, "the local TCP connection was reset ({kind})"),
            Self::PeerReset(code) => write!(f, "the other end reset the flow (code {code})"),
            Self::CircuitLost(reason) => write!(f, "the circuit ended: {reason}"),
        }
    }
}

impl From<ReadError> for FlowEnd {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Reset(code) => Self::PeerReset(code.into_inner()),
            other => Self::CircuitLost(other.to_string()),
        }
    }
}

impl From<WriteError> for FlowEnd {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::Stopped(code) => Self::PeerReset(code.into_inner()),
            other => Self::CircuitLost(other.to_string()),
        }
    }
}

impl From<LaneError> for FlowEnd {
    fn from(error: LaneError) -> Self {
        match error {
            LaneError::Application(kind) => Self::TcpReset(kind),
            LaneError::Peer => Self::PeerReset(RESET_BY_NODE.into()),
            LaneError::Circuit(error) => error.into(),
        }
    }
}

impl From<StoppedError> for FlowEnd {
    fn from(error: StoppedError) -> Self {
        Self::CircuitLost(error.to_string())
    }
}
