//! The real I/O behind health checks: the server probes, and the DNS server through which clients find healthy servers.

pub mod dns;
pub mod probe;

pub use crate::deprecated::in_health::*;
