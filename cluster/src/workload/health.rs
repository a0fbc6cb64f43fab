//! Replica health: health checks, restart backoff, and the reports that nodes send to the leader.

pub mod check_plan;
pub mod checker;
pub mod http_probe;
mod origin;
pub mod report;
pub mod restart;
