//! Tunnels packets over TCP for nodes in networks that block UDP.
//!
//! The fallback is transparent to the code above these sockets. Sessions, control connections and circuits use the same
//! QUIC packets, each sent with a length prefix.
//!
//! - `outbound`: a node's socket, which detects for each address whether UDP works
//! - `listening`: the socket of a relay or control node, which accepts packets over both UDP and TCP
//! - [`stream`]: packet framing on one TCP connection

mod listening;
mod outbound;
pub mod stream;

pub use self::listening::TcpStatus;
pub(crate) use self::{
    listening::ListeningSocket,
    outbound::{OutboundSocket, PathChange},
};
