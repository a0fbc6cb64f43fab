//! Demo step: one zone loses access to a server. Its nodes notice, and the cluster's verdict names the zone.

use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, Ipv4Addr},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use postroad_api::{
    compat::tolerant,
    page::health::Mesh,
    status::health::{ServerHealth, ServerState},
};
use postroad_cluster::vote::Opinion;
use postroad_host::output::{errors::Failure, format, progress::ProgressOutput};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    task::AbortHandle,
    time::sleep,
};

use super::{
    deadline::Deadline,
    fleet::Fleet,
    member::{BLOCKED_SOURCE, BLOCKED_ZONE, OPEN_ZONE},
    setup::FIRST,
    story,
    timeouts::WAIT_TIMEOUT,
};

/// The server, and the route that it serves.
const SERVER: &str = "shop";
/// The shortest probe interval that the cluster allows.
const PROBE_SECONDS: &str = "10";
/// How much of a request is read. A probe is shorter than this.
const REQUEST_BYTES_MAX: usize = 4_096;

/// A web server with a simulated firewall that can be turned on. It stops when dropped.
struct Shop {
    port: u16,
    blocks: Arc<AtomicBool>,
    serving: AbortHandle,
}

impl Drop for Shop {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

impl Shop {
    async fn open() -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let port = listener.local_addr()?.port();
        let blocks = Arc::new(AtomicBool::new(false));
        let firewall = Arc::clone(&blocks);
        let serving = tokio::spawn(async move {
            while let Ok((stream, from)) = listener.accept().await {
                // Requests that the firewall drops get no response.
                let dropped = firewall.load(Ordering::Relaxed) && from.ip() == IpAddr::V4(BLOCKED_SOURCE);
                tokio::spawn(respond(stream, dropped));
            }
        });
        Ok(Self { port, blocks, serving: serving.abort_handle() })
    }
}

async fn respond(mut stream: TcpStream, dropped: bool) {
    let mut request = [0; REQUEST_BYTES_MAX];
    // A client that has disconnected needs no response.
    if let Ok(1..) = stream.read(&mut request).await {
        if dropped {
            return sleep(WAIT_TIMEOUT).await;
        }
        let _ = stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\nconnection: close\r\n\r\nopen").await;
    }
}

/// Adds the server, blocks it from one zone, and waits for the verdict. Returns how long the verdict took.
///
/// # Errors
/// Fails if a command fails or there is no verdict in time.
pub(super) async fn show(fleet: &mut Fleet, progress: &ProgressOutput) -> Result<Duration, Failure> {
    let shop = Shop::open().await.map_err(|error| {
        Failure::failed("DEMO_NO_PORTS", format!("could not listen for the web server on 127.0.0.1: {error}"))
    })?;
    let address = format!("127.0.0.1:{}", shop.port);
    fleet.step(FIRST, &["setting", "set", "health_probe_seconds", PROBE_SECONDS], None)?.run().await?;
    let add = ["health", "server", "add", SERVER, "--address", &address, "--probe", "http", "--route", SERVER];
    fleet.step(FIRST, &add, None)?.run().await?;
    story::note(
        progress,
        &format!(
            "nodes in the zones {OPEN_ZONE} and {BLOCKED_ZONE} probe the web server {SERVER} every {PROBE_SECONDS} s, \
             and vote on it"
        ),
    );
    wait(fleet, "every zone can reach the server", |server| zones(server) == [BLOCKED_ZONE, OPEN_ZONE]).await?;
    shop.blocks.store(true, Ordering::Relaxed);
    let blocked = Instant::now();
    story::injected_failure(
        progress,
        &format!("a firewall blocks {SERVER} from {BLOCKED_ZONE}; a node votes against it after three failed probes"),
    );
    let is_hidden = |server: &ServerHealth| server.state == ServerState::Unreachable;
    let server = wait(fleet, "the nodes have voted on the server", is_hidden).await?;
    let took = blocked.elapsed();
    let evidence = server.evidence.unwrap_or_default();
    story::observed(progress, &format!("after {}, the nodes declare {SERVER} unreachable", format::duration(took)));
    story::note(progress, &format!("evidence: {evidence}"));
    // The web server stops here. Remove it, or the cluster would show as failing for the rest of the demo.
    fleet.step(FIRST, &["health", "server", "remove", SERVER, "--yes"], None)?.run().await?;
    Ok(took)
}

/// The zones whose nodes reach the server.
fn zones(server: &ServerHealth) -> Vec<&str> {
    let reached = server.probers.values().filter(|sight| sight.opinion == Some(Opinion::Reached));
    let counts = reached.filter_map(|sight| sight.zone.as_deref()).fold(BTreeMap::new(), |mut counts, zone| {
        *counts.entry(zone).or_insert(0) += 1;
        counts
    });
    let mut zones: Vec<&str> = counts.into_iter().filter(|(_, count)| *count >= 2).map(|(zone, _)| zone).collect();
    zones.sort_unstable_by_key(|zone| *zone != BLOCKED_ZONE);
    zones
}

async fn wait(fleet: &mut Fleet, what: &str, wanted: impl Fn(&ServerHealth) -> bool) -> Result<ServerHealth, Failure> {
    let deadline = Deadline::new(what, FIRST);
    loop {
        let data = fleet.step(FIRST, &["health"], None)?.run().await?;
        let mesh: Mesh = tolerant::known(&data).map_err(|error| {
            Failure::failed("DEMO_STATUS_UNKNOWN", format!("the servers of {FIRST} have an unknown format: {error}"))
        })?;
        if let Some(server) = mesh.servers.into_iter().find(|server| wanted(server)) {
            return Ok(server);
        }
        deadline.pause(fleet).await?;
    }
}
