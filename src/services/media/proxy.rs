//! The state that all client sessions of a media balancer share, and helpers for waiting on routing changes.

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use postroad_actors::media::balancer::MediaHandle;
use postroad_cluster::media::{balancer::Routing, budget::Budget};
use postroad_core::time::MonotonicTime;
use postroad_runtime::locks::lock;
use tokio::sync::{Semaphore, watch};

use super::{dial::Dialer, registry::Registry};

/// A reachable relay.
pub(super) struct ReachableRelay {
    pub(super) address: SocketAddr,
    /// Limits concurrent handshakes for viewers.
    pub(super) handshakes: Semaphore,
}

/// The balancer and its dialers for reaching relays.
pub(super) struct Proxy {
    pub(super) balancer: Arc<MediaHandle>,
    pub(super) dialer: Dialer,
    /// A separate dialer for the monitoring sessions, whose pings must not queue behind objects in a socket.
    pub(super) own_dialer: Dialer,
    /// The address at which the monitoring session reached each relay, by `host:port`.
    pub(super) addresses: Registry<String, ReachableRelay>,
    /// The rate limit for moves across all subscriptions.
    pub(super) moves: Mutex<Budget>,
    /// The rate limit for logging rejections.
    pub(super) logged: Mutex<Budget>,
    /// Whether clients are being disconnected for a handover to the next worker.
    pub(super) is_leaving: watch::Sender<bool>,
}

impl Proxy {
    pub(super) fn new(balancer: Arc<MediaHandle>) -> Arc<Self> {
        Arc::new(Self {
            balancer,
            dialer: Dialer::default(),
            own_dialer: Dialer::default(),
            addresses: Registry::default(),
            moves: Mutex::default(),
            logged: Mutex::default(),
            is_leaving: watch::Sender::new(false),
        })
    }

    /// Evaluates `query` against the current routing.
    pub(super) fn with_routing<T>(&self, query: impl FnOnce(&Routing, MonotonicTime) -> T) -> T {
        query(&self.balancer.routing(), self.balancer.now())
    }

    /// Waits for a routing for which `query` returns a value.
    pub(super) async fn wait_for<T>(&self, query: impl Fn(&Routing, MonotonicTime) -> Option<T>) -> T {
        loop {
            let changed = self.balancer.next_routing();
            if let Some(result) = self.with_routing(&query) {
                return result;
            }
            changed.await;
        }
    }

    /// Waits for a routing for which `holds` is true.
    pub(super) async fn wait_until(&self, holds: impl Fn(&Routing, MonotonicTime) -> bool) {
        self.wait_for(|routing, now| holds(routing, now).then_some(())).await;
    }

    /// Waits until a rate limit allows one more unit, and consumes it.
    pub(super) async fn throttle(&self, budget: &Mutex<Budget>, (max, window): (u32, Duration)) {
        loop {
            let Err(wait) = lock(budget).take(self.balancer.now(), max, window) else { return };
            tokio::time::sleep(wait).await;
        }
    }
}
