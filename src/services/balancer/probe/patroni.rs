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
const ANSWER_BYTES_MAX: usize = 64 << 10;

/// Queries the agent on `host`. `has_tls` remembers whether the last response used TLS, and that mode is tried first.
pub(super) async fn leader_lock(
    patroni: &Patroni,
    source: Option<IpAddr>,
    host: IpAddr,
    has_tls: &AtomicBool,
) -> LeaderLock {
    let ask = |encrypted| ask(patroni, source, SocketAddr::new(host, patroni.port), encrypted);
    let asking = async {
        if patroni.tls != Tls::Preferred {
            return ask(patroni.tls != Tls::Disabled).await;
        }
        let first = has_tls.load(Ordering::Relaxed);
        let why = match ask(first).await {
            Ok(lock) => return Ok(lock),
            Err(why) => why,
        };
        match ask(!first).await {
            Ok(lock) => {
                has_tls.store(!first, Ordering::Relaxed);
                Ok(lock)
            }
            Err(other) if other == why => Err(why),
            Err(other) => Err(format!("{why}; {} TLS: {other}", if first { "without" } else { "with" })),
        }
    };
    match timeout(patroni.timeout, asking).await {
        Ok(Ok(lock)) => lock,
        Ok(Err(why)) => LeaderLock::Unknown { why },
        Err(_) => LeaderLock::Unknown { why: format!("no response within {} ms", patroni.timeout.as_millis()) },
    }
}

/// Sends `GET /primary`. The lock holder returns 200 and all other nodes return 503. Each response includes the node's
/// state and tags.
async fn ask(
    patroni: &Patroni,
    source: Option<IpAddr>,
    address: SocketAddr,
    encrypted: bool,
) -> Result<LeaderLock, String> {
    let client = web::client(tls::client_config(&patroni.tls), patroni.timeout).no_proxy().local_address(source);
    let url = format!("{}://{address}/primary", if encrypted { "https" } else { "http" });
    let mut answer = client.build().map_err(web::explain)?.get(url).send().await.map_err(web::explain)?;
    let mut body = Vec::new();
    // Patroni closes TLS abruptly, which causes an error after the last byte.
    while body.len() < ANSWER_BYTES_MAX
        && let Ok(Some(chunk)) = answer.chunk().await
    {
        body.extend_from_slice(&chunk);
    }
    match answer.status() {
        StatusCode::OK => Ok(LeaderLock::Held),
        StatusCode::SERVICE_UNAVAILABLE if has_no_load_balance(&body) => Ok(LeaderLock::NoLoadBalance),
        StatusCode::SERVICE_UNAVAILABLE => Ok(LeaderLock::NotHeld),
        other => Err(format!("HTTP {other} on port {}", patroni.port)),
    }
}

/// The tag may be a boolean, string or number, depending on how it is written in Patroni's configuration.
fn has_no_load_balance(body: &[u8]) -> bool {
    let state: Value = serde_json::from_slice(body).unwrap_or_default();
    let tag = state["tags"]["noloadbalance"].to_string().to_lowercase();
    matches!(tag.trim_matches('"'), "true" | "on" | "yes" | "1")
}
