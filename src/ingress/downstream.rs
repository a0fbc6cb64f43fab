//! The ingress's side towards clients.
//!
//! - `ports` is what the actor of the ingress uses of this host
//! - `listener` accepts connections at a port, and `serve` speaks TLS and HTTP on each
//! - `client` is what the requests of a connection share, and `client_stream` carries its bytes
//! - `proxy_protocol` learns the client's address from a TCP balancer
//! - `http1_heads` and `http2_paths` keep what the parsers would refuse or forget of a request
//! - `admission` limits the requests in progress, `body` limits their bodies, and `activity` decides when a connection
//!   times out
//! - `drain` ends connections when the worker ends

mod activity;
pub(super) mod admission;
pub(super) mod body;
pub(super) mod client;
mod client_stream;
pub(super) mod drain;
mod http1_heads;
mod http2_paths;
pub(super) mod listener;
pub(super) mod ports;
mod proxy_protocol;
mod serve;
#[cfg(test)]
mod tests;
