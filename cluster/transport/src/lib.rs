//! The connections between nodes: the network port, quinn and rustls.

mod address;
pub mod congestion;
pub mod connection;
#[doc(hidden)]
pub mod credit;
mod datagram_queue;
mod delivery;
pub mod endpoint;
pub mod flow;
pub mod join;
pub mod lane;
#[doc(hidden)]
pub mod mutation;
pub mod network;
pub mod node_socket;
pub mod packet;
pub mod proxy_header;
pub mod refusal;
pub mod resend_buffer;
mod runtime;
pub mod splice;
pub mod switch;
pub mod tcp_fallback;
pub mod tls;
mod writable;
