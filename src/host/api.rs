//! Code shared by the node's API and a balancer's admin port.
//!
//! - [`exchange`]: sending a request and reading its response
//! - `frames`: the protocol on a connection after an HTTP upgrade
//! - [`socket`]: Unix sockets, their permissions, and paths that exceed the length limit
//! - [`local_client`]: identifying the client of a loopback port
//! - [`admin`]: a balancer's port for status and metrics

pub mod admin;
pub mod exchange;
#[doc(hidden)]
pub mod frames;
pub mod local_client;
pub mod socket;
