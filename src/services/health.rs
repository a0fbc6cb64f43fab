//! The real side of mesh health: how servers are probed, and how clients find them over DNS.

pub mod dns;
pub mod probe;

pub use crate::deprecated::in_health::*;
