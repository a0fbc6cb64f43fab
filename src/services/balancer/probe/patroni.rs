//! Queries a node's Patroni REST API to learn whether the node holds the leader lock and whether it may receive reads.

use std::{
    error::Error,
    io, iter,
    net::{IpAddr, SocketAddr},
    sync::atomic::{AtomicBool, Ordering},
};

use postroad_cluster::balancer::database::evidence::LeaderLock;
use postroad_host::system::web::{self, StatusCode};
use rustix::io::Errno;
use serde_json::Value;
use tokio::time::timeout;

use super::{
    settings::{Patroni, Tls},
    tls,
};

/// The maximum response size. A response lists the node's replicas, at a few hundred bytes each.
const RESPONSE_BYTES_MAX: usize = 64 << 10;

/// Why a query failed.
enum QueryError {
    /// This host has no free port or file descriptor, which reveals nothing about the agent.
    Local,
    Agent(String),
}

/// Queries the agent on `host`. `has_tls` remembers whether the last response used TLS, and that mode is tried first.
/// Returns `None` if this host cannot open a connection.
pub(super) async fn leader_lock(
    patroni: &Patroni,
    source: Option<IpAddr>,
    host: IpAddr,
    has_tls: &AtomicBool,
) -> Option<LeaderLock> {
    let attempt = |encrypted| run_probe(patroni, source, SocketAddr::new(host, patroni.port), encrypted);
    let request = async {
        if patroni.tls != Tls::Preferred {
            return attempt(patroni.tls != Tls::Disabled).await;
        }
        let first = has_tls.load(Ordering::Relaxed);
        let reason = match attempt(first).await {
            Err(QueryError::Agent(reason)) => reason,
            result => return result,
        };
        match attempt(!first).await {
            Ok(lock) => {
                has_tls.store(!first, Ordering::Relaxed);
                Ok(lock)
            }
            Err(QueryError::Agent(other)) if other != reason => {
                let mode = if first { "without" } else { "with" };
                Err(QueryError::Agent(format!("{reason}; {mode} TLS: {other}")))
            }
            Err(_) => Err(QueryError::Agent(reason)),
        }
    };
    match timeout(patroni.timeout, request).await {
        Ok(Ok(lock)) => Some(lock),
        Ok(Err(QueryError::Local)) => None,
        Ok(Err(QueryError::Agent(why))) => Some(LeaderLock::Unknown { why }),
        Err(_) => Some(LeaderLock::Unknown { why: format!("no response within {} ms", patroni.timeout.as_millis()) }),
    }
}

fn is_local_failure(error: &(dyn Error + 'static)) -> bool {
    let causes = iter::successors(Some(error), |&error| error.source());
    let errno = causes.filter_map(|cause| cause.downcast_ref::<io::Error>()).find_map(Errno::from_io_error);
    matches!(errno, Some(Errno::ADDRNOTAVAIL | Errno::ADDRINUSE | Errno::MFILE | Errno::NFILE))
}

/// Sends `GET /primary`. The lock holder returns 200 and all other nodes return 503. Each response includes the node's
/// state and tags.
async fn run_probe(
    patroni: &Patroni,
    source: Option<IpAddr>,
    address: SocketAddr,
    encrypted: bool,
) -> Result<LeaderLock, QueryError> {
    let client = web::client(tls::client_config(&patroni.tls), patroni.timeout).no_proxy().local_address(source);
    let url = format!("{}://{address}/primary", if encrypted { "https" } else { "http" });
    let sending = async { client.build()?.get(url).send().await };
    let mut response = match sending.await {
        Ok(response) => response,
        Err(error) if is_local_failure(&error) => return Err(QueryError::Local),
        Err(error) => return Err(QueryError::Agent(web::explain(error))),
    };
    let mut body = Vec::new();
    // Patroni closes TLS abruptly, which causes an error after the last byte.
    while body.len() < RESPONSE_BYTES_MAX
        && let Ok(Some(chunk)) = response.chunk().await
    {
        body.extend_from_slice(&chunk);
    }
    match response.status() {
        StatusCode::OK => Ok(LeaderLock::Held),
        StatusCode::SERVICE_UNAVAILABLE if has_no_load_balance(&body) => Ok(LeaderLock::NoLoadBalance),
        StatusCode::SERVICE_UNAVAILABLE => Ok(LeaderLock::NotHeld),
        other => Err(QueryError::Agent(format!("HTTP {other} on port {}", patroni.port))),
    }
}

/// Returns whether Patroni's `noloadbalance` tag is set. The tag may be a boolean, string or number, depending on how
/// it is written in Patroni's configuration.
fn has_no_load_balance(body: &[u8]) -> bool {
    let state: Value = serde_json::from_slice(body).unwrap_or_default();
    let tag = state["tags"]["noloadbalance"].to_string().to_lowercase();
    matches!(tag.trim_matches('"'), "true" | "on" | "yes" | "1")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::net::TcpSocket;

    use super::*;

    #[tokio::test]
    async fn refused_connection_counts_against_the_agent_but_a_local_failure_does_not() {
        // The socket reserves a port on which nothing listens.
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let address = socket.local_addr().unwrap();
        for tls in [Tls::Disabled, Tls::Preferred] {
            let patroni = Patroni { port: address.port(), timeout: Duration::from_mins(1), tls };
            let has_tls = AtomicBool::new(false);
            let refused = leader_lock(&patroni, None, address.ip(), &has_tls).await;
            assert!(matches!(refused, Some(LeaderLock::Unknown { .. })), "{refused:?}");
            // Binding a foreign address fails with the same error as connecting without a free port.
            assert_eq!(leader_lock(&patroni, Some([203, 0, 113, 9].into()), address.ip(), &has_tls).await, None);
        }
    }
}
