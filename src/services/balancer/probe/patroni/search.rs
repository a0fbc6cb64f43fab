//! Finds a node's Patroni REST API on the default port if `monitor.patroni_port` is unset.

use std::{
    net::IpAddr,
    sync::{Mutex, atomic::AtomicBool},
    time::Instant,
};

use postroad_cluster::balancer::{database::evidence::LeaderLock, limits::PATRONI_SEARCH_INTERVAL};
use postroad_runtime::locks::lock;

use super::{Patroni, query};

/// The largest difference between two reports of one start time, in seconds. Older PostgreSQL versions round it.
const START_TOLERANCE: f64 = 0.001;

/// The REST API of one node's Patroni.
#[derive(Debug, Default)]
pub(in crate::balancer::probe) struct PatroniApi {
    /// Whether the last response used TLS.
    has_tls: AtomicBool,
    search: Mutex<Search>,
}

#[derive(Debug, Default)]
struct Search {
    /// When the database server started on which Patroni's session was last seen, in seconds since 1970.
    server_start: Option<f64>,
    last_attempt: Option<Instant>,
    is_found: bool,
}

impl PatroniApi {
    /// Records that Patroni has a session on the server that started at this time. Until then, the default port is
    /// never contacted.
    pub(in crate::balancer::probe) fn note_session(&self, server_start: Option<f64>) {
        lock(&self.search).server_start = server_start;
    }

    /// Queries the leader lock. Returns `None` if the API has not been found, or if this host cannot open a connection.
    pub(in crate::balancer::probe) async fn leader_lock(
        &self,
        node: &str,
        patroni: &Patroni,
        source: Option<IpAddr>,
        host: IpAddr,
    ) -> Option<LeaderLock> {
        if patroni.is_configured || lock(&self.search).is_found {
            return Some(query(patroni, source, host, &self.has_tls).await?.lock);
        }
        let (expected, is_first_attempt) = {
            let mut search = lock(&self.search);
            let expected = search.server_start?;
            if search.last_attempt.is_some_and(|at| at.elapsed() < PATRONI_SEARCH_INTERVAL) {
                return None;
            }
            (expected, search.last_attempt.replace(Instant::now()).is_none())
        };
        let state = query(patroni, source, host, &self.has_tls).await?;
        let port = patroni.port;
        // The port may belong to another program, or to the Patroni of another server on the same host.
        if state.server_start.is_some_and(|start| (start - expected).abs() < START_TOLERANCE) {
            tracing::info!("Patroni manages {node}; using its REST API on port {port}");
            lock(&self.search).is_found = true;
            return Some(state.lock);
        }
        if is_first_attempt {
            tracing::warn!(
                "Patroni manages {node}, but its REST API is not on port {port}, so the balancer watches Patroni's \
                 database session instead. To detect a hung Patroni sooner, set [monitor] patroni_port"
            );
        }
        None
    }
}
