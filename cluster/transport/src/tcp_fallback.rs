//! Packets over TCP, for nodes in networks that block UDP. Above these two sockets nobody has to know: sessions, control
//! connections and circuits are the same QUIC, in packets that travel as they are, each behind its length.
//!
//! - `outbound`: the socket of a node, which finds out for each address whether UDP gets through
//! - `listening`: the socket of a relay or control node, which takes packets over both
//! - [`stream`]: packets on one TCP connection

mod listening;
mod outbound;
pub mod stream;

pub use self::listening::TcpStatus;
pub(crate) use self::{
    listening::ListeningSocket,
    outbound::{OutboundSocket, PathChange},
};
