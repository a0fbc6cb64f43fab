//! The port for health probes of servers.

use std::{fmt, future::Future, pin::Pin, time::Duration};

use postroad_cluster::health::{
    prober::ProbeSuccess,
    view::{ProbeError, Target},
};

/// A probe in progress. On timeout, it is canceled by being dropped.
pub type ProbeFuture = Pin<Box<dyn Future<Output = Result<ProbeSuccess, ProbeError>> + Send>>;

/// Probes servers as their clients would.
pub trait ServerProbes: Send + Sync + fmt::Debug + 'static {
    /// Connects to the server once using its protocol, and reports how long each step took. `within` is the total
    /// timeout.
    fn probe(&self, target: Target, within: Duration) -> ProbeFuture;
}
