//! Queries a node's Patroni REST API to learn whether the node holds the leader lock and whether it may receive reads.

pub(super) mod search;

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
use time::{OffsetDateTime, format_description::well_known::Rfc3339};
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

/// The result of a query.
#[derive(Debug, PartialEq)]
pub(super) struct AgentState {
    pub(super) lock: LeaderLock,
    /// When the agent's database server started, in seconds since 1970.
    server_start: Option<f64>,
}

/// Queries the agent on `host`. `has_tls` remembers whether the last response used TLS, and that mode is tried first.
/// Returns `None` if this host cannot open a connection.
pub(super) async fn query(
    patroni: &Patroni,
    source: Option<IpAddr>,
    host: IpAddr,
    has_tls: &AtomicBool,
) -> Option<AgentState> {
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
            Ok(state) => {
                has_tls.store(!first, Ordering::Relaxed);
                Ok(state)
            }
            Err(QueryError::Agent(other)) if other != reason => {
                let mode = if first { "without" } else { "with" };
                Err(QueryError::Agent(format!("{reason}; {mode} TLS: {other}")))
            }
            Err(_) => Err(QueryError::Agent(reason)),
        }
    };
    let why = match timeout(patroni.timeout, request).await {
        Ok(Ok(state)) => return Some(state),
        Ok(Err(QueryError::Local)) => return None,
        Ok(Err(QueryError::Agent(why))) => why,
        Err(_) => format!("no response within {} ms", patroni.timeout.as_millis()),
    };
    Some(AgentState { lock: LeaderLock::Unknown { why }, server_start: None })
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
) -> Result<AgentState, QueryError> {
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
    let state: Value = serde_json::from_slice(&body).unwrap_or_default();
    let lock = match response.status() {
        StatusCode::OK => LeaderLock::Held,
        StatusCode::SERVICE_UNAVAILABLE if has_no_load_balance(&state) => LeaderLock::NoLoadBalance,
        StatusCode::SERVICE_UNAVAILABLE => LeaderLock::NotHeld,
        other => return Err(QueryError::Agent(format!("HTTP {other} on port {}", patroni.port))),
    };
    Ok(AgentState { lock, server_start: server_start(&state) })
}

/// Parses a start time such as `2027-01-10 08:55:39.123456+01:00`.
fn server_start(state: &Value) -> Option<f64> {
    let text = state["postmaster_start_time"].as_str()?.replacen(' ', "T", 1);
    let time = OffsetDateTime::parse(&text, &Rfc3339).ok()?;
    Some((time - OffsetDateTime::UNIX_EPOCH).as_seconds_f64())
}

/// Returns whether Patroni's `noloadbalance` tag is set. The tag may be a boolean, string or number, depending on how
/// it is written in Patroni's configuration.
fn has_no_load_balance(state: &Value) -> bool {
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
            let patroni = Patroni { port: address.port(), is_configured: true, timeout: Duration::from_mins(1), tls };
            let has_tls = AtomicBool::new(false);
            let refused = query(&patroni, None, address.ip(), &has_tls).await.map(|state| state.lock);
            assert!(matches!(refused, Some(LeaderLock::Unknown { .. })), "{refused:?}");
            // Binding a foreign address fails with the same error as connecting without a free port.
            assert_eq!(query(&patroni, Some([203, 0, 113, 9].into()), address.ip(), &has_tls).await, None);
        }
    }
}
