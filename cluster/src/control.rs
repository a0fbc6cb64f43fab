//! Control plane logic: the leader's duties, each node's connections to the control nodes, and the wire messages.

pub mod connections;
pub mod leader;
#[doc(hidden)]
pub mod pairs;
pub mod releases;
pub mod update;
pub mod wire;
