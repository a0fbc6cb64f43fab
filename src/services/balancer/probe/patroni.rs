//! Queries a node's Patroni REST API to learn whether the node holds the leader lock and whether it may receive reads.

use std::{
    net::{IpAddr, SocketAddr},
    sync::atomic::{AtomicBool, Ordering},
};

use postroad_cluster::balancer::database::evidence::LeaderLock;
use postroad_host::system::web::{self, StatusCode};
use serde_json::Value;
use tokio::time::timeout;

use super::{
    settings::{Patroni, Tls},
    tls,
};

/// The maximum response size. A response lists the node's replicas, at a few hundred bytes each.
const RESPONSE_BYTES_MAX: usize = 64 << 10;

/// Queries the agent on `host`. `has_tls` remembers whether the last response used TLS, and that mode is tried first.
pub(super) async fn leader_lock(
    patroni: &Patroni,
    source: Option<IpAddr>,
    host: IpAddr,
    has_tls: &AtomicBool,
) -> LeaderLock {
    let attempt = |encrypted| run_probe(patroni, source, SocketAddr::new(host, patroni.port), encrypted);
    let request = async {
        if patroni.tls != Tls::Preferred {
            return attempt(patroni.tls != Tls::Disabled).await;
        }
        let first = has_tls.load(Ordering::Relaxed);
        let reason = match attempt(first).await {
            Ok(lock) => return Ok(lock),
            Err(reason) => reason,
        };
        match attempt(!first).await {
            Ok(lock) => {
                has_tls.store(!first, Ordering::Relaxed);
                Ok(lock)
            }
            Err(other) if other == reason => Err(reason),
            Err(other) => Err(format!("{reason}; {} TLS: {other}", if first { "without" } else { "with" })),
        }
    };
    match timeout(patroni.timeout, request).await {
        Ok(Ok(lock)) => lock,
        Ok(Err(reason)) => LeaderLock::Unknown { why: reason },
        Err(_) => LeaderLock::Unknown { why: format!("no response within {} ms", patroni.timeout.as_millis()) },
    }
}

/// Sends `GET /primary`. The lock holder returns 200 and all other nodes return 503. Each response includes the node's
/// state and tags.
async fn run_probe(
    patroni: &Patroni,
    source: Option<IpAddr>,
    address: SocketAddr,
    encrypted: bool,
) -> Result<LeaderLock, String> {
    let client = web::client(tls::client_config(&patroni.tls), patroni.timeout).no_proxy().local_address(source);
    let url = format!("{}://{address}/primary", if encrypted { "https" } else { "http" });
    let mut response = client.build().map_err(web::explain)?.get(url).send().await.map_err(web::explain)?;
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
        other => Err(format!("HTTP {other} on port {}", patroni.port)),
    }
}

/// Returns whether Patroni's `noloadbalance` tag is set. The tag may be a boolean, string or number, depending on how
/// it is written in Patroni's configuration.
fn has_no_load_balance(body: &[u8]) -> bool {
    let state: Value = serde_json::from_slice(body).unwrap_or_default();
    let tag = state["tags"]["noloadbalance"].to_string().to_lowercase();
    matches!(tag.trim_matches('"'), "true" | "on" | "yes" | "1")
}
