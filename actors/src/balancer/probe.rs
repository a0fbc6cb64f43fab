//! The probe port: asks one node of a database cluster for its state.

use std::{
    fmt,
    future::{Future, ready},
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
};

use postroad_cluster::balancer::database::evidence::{LeaderLock, ProbeResult};

/// A running probe. It is cancelled, by dropping it, when it takes too long.
pub type ProbeFuture<'a> = Pin<Box<dyn Future<Output = ProbeResult> + Send + 'a>>;

/// A running question for a leader lock.
pub type LockFuture<'a> = Pin<Box<dyn Future<Output = Option<LeaderLock>> + Send + 'a>>;

/// The probe of one node.
pub trait DatabaseProbe: Send + Sync + 'static {
    /// Probes the node at `address` once; another probe may still be under way. The connection is kept for some further
    /// probes, so that a node that accepts no more connections can still be probed.
    fn probe(&self, address: SocketAddr) -> ProbeFuture<'_>;

    /// Asks Patroni beside the node at `address` for its leader lock; nothing where it is not configured.
    fn leader_lock(&self, _address: SocketAddr) -> LockFuture<'_> {
        Box::pin(ready(None))
    }
}

/// Creates probes.
pub trait DatabaseProbes: Send + Sync + fmt::Debug + 'static {
    /// The probe of the node with this id, not connected yet.
    fn of(&self, node: &str) -> Arc<dyn DatabaseProbe>;

    /// Names the chosen primary. The position of a replica counts only transactions that this node has.
    #[doc(hidden)]
    fn set_primary(&self, _node: &str) {}
}
