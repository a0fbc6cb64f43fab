//! Console pages that commands also read. They are computed by the node.

pub mod explain;
pub mod health;
pub mod node_stats;
pub mod overview;
#[doc(hidden)]
pub mod workload_plan;
