//! The pages of the console that commands also read. The node computes them.

pub mod explain;
pub mod health;
pub mod node_stats;
pub mod overview;
#[doc(hidden)]
pub mod workload_plan;
