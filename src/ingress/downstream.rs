//! The client-facing side of the ingress.
//!
//! - `ports` gives the ingress actor access to the host's ports and certificates.
//! - `listener` accepts connections on a port, and `serve` runs TLS and HTTP on each connection.
//! - `slots` limits a port's connections, and closes idle ones when the port is full. `connection_slot` is one
//!   connection's share of that limit.
//! - `client` holds the state that a connection's requests share, and `client_stream` is its byte stream.
//! - `proxy_protocol` reads the client's address from a TCP load balancer.
//! - `http1_heads` and `http2_paths` preserve the parts of a request that the parsers would reject or discard.
//! - `admission` limits concurrent requests, `body` limits request bodies, and `activity` decides when a connection
//!   times out.
//! - `drain` closes connections when the worker stops or hands over.

mod activity;
pub(super) mod admission;
pub(super) mod body;
pub(super) mod client;
mod client_stream;
mod connection_slot;
pub(super) mod drain;
mod http1_heads;
mod http2_paths;
pub(super) mod listener;
pub(super) mod ports;
mod proxy_protocol;
mod serve;
pub(super) mod slots;
#[cfg(test)]
mod tests;
