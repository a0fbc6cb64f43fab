//! The replica-facing side of the ingress.
//!
//! - `forward` picks the protocol and timeout of each attempt, and `socket_io` recognizes socket.io sessions.
//! - `http1` and `http2` perform one attempt, and `exchange` defines the result types.
//! - `upload` is the request body on its way to a replica. `collection` decides how much of it is buffered first, and
//!   `spool` stores the part that does not fit in memory.
//! - `watched_body` detects a response body that is truncated or stalls.

mod collection;
pub(super) mod exchange;
pub(super) mod forward;
pub(super) mod http1;
mod http2;
mod socket_io;
mod spool;
mod upload;
mod watched_body;
