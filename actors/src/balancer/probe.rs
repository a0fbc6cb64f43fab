//! The port through which the balancer queries a database node for its state.

use std::{
    fmt,
    future::{Future, ready},
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
};

use postroad_cluster::balancer::database::evidence::{LeaderLock, ProbeResult};

/// A running probe. It is canceled by being dropped when it times out.
pub type ProbeFuture<'a> = Pin<Box<dyn Future<Output = ProbeResult> + Send + 'a>>;

/// A running leader lock query.
pub type LockFuture<'a> = Pin<Box<dyn Future<Output = Option<LeaderLock>> + Send + 'a>>;

/// The probe of one node.
pub trait DatabaseProbe: Send + Sync + 'static {
    /// Probes the node at `address` once. Another probe may still be in flight. The connection is reused for several
    /// probes, so that a node can still be probed when it accepts no more connections.
    fn probe(&self, address: SocketAddr) -> ProbeFuture<'_>;

    /// Queries the Patroni agent of the node at `address` for the leader lock. Returns `None` if its REST API is
    /// neither configured nor found, or if this host has no free port or file descriptor for the query.
    fn leader_lock(&self, _address: SocketAddr) -> LockFuture<'_> {
        Box::pin(ready(None))
    }
}

/// Creates probes.
pub trait DatabaseProbes: Send + Sync + fmt::Debug + 'static {
    /// Creates an unconnected probe for the node with this id.
    fn of(&self, node: &str) -> Arc<dyn DatabaseProbe>;

    /// Sets the current primary. A replica's position counts only the transactions that the primary has.
    #[doc(hidden)]
    fn set_primary(&self, _node: &str) {}
}
