//! Accepts and serves the balancer's client connections. For each client, it chooses a database node, connects,
//! confirms the choice and forwards bytes. If no node is available, it sends the client an error.

use std::{collections::BTreeSet, net::SocketAddr, sync::Arc};

use postroad_cluster::balancer::{
    cancel::Beginning,
    client_error::ClientError,
    database::{
        routing::RoutingError,
        settings::{Port, Protocol},
    },
    limits::{ACCEPT_PAUSE, CONNECT_TIMEOUT, CONNECT_TRIES_MAX, FIRST_DECISION_WAIT, SHORTAGE_LOG_INTERVAL},
    proxy_header::Header,
};
use postroad_core::time::MonotonicTime;
use postroad_transport::{network::TcpStream, proxy_header, refusal::send_client_error};

use super::{
    Shared, cancel,
    connections::{Carried, ConnectionGuard},
    frontend::Frontend,
};
use crate::ports::sleep;

/// Accepts connections for the lifetime of the balancer. At capacity it pauses, so that clients wait in the kernel's
/// backlog and file descriptors remain for probes and the admin port (DB-33).
pub(super) async fn accept(shared: Arc<Shared>, frontend: Arc<Frontend>) {
    let port = frontend.port;
    let listener = frontend.opened(&shared).await;
    let here = frontend.address();
    // Wait briefly for the first routing decision. Clients may have been in the backlog since the previous worker
    // exited, and would otherwise be rejected just before a primary is known.
    tokio::select! {
        biased;
        () = shared.connections.first_decision() => {}
        () = sleep(&*shared.clock, FIRST_DECISION_WAIT) => {}
    }
    let mut last_logged: Option<MonotonicTime> = None;
    let mut should_log = |shared: &Shared| {
        let now = shared.clock.now();
        let due = last_logged.is_none_or(|at| now.duration_since(at) >= SHORTAGE_LOG_INTERVAL);
        if due {
            last_logged = Some(now);
        }
        due
    };
    loop {
        if let Some(capacity_freed) = shared.connections.wait_for_capacity() {
            if should_log(&shared) {
                let open = shared.connections.capacity();
                tracing::warn!(port = port.as_str(), open, "connection limit reached; pausing new connections");
            }
            capacity_freed.await;
        }
        match shared.intake.accept(&*listener).await {
            Ok(client) => {
                let task_shared = Arc::clone(&shared);
                shared.connections.spawn(|guard| serve(task_shared, guard, port, here, client));
            }
            Err(error) => {
                if should_log(&shared) {
                    tracing::warn!(port = port.as_str(), %error, "cannot accept a connection; pausing new connections");
                }
                // Without free file descriptors, accept fails again immediately. The pause avoids a busy loop.
                sleep(&*shared.clock, ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Serves one connection that was accepted on the address `here`.
///
/// The setup future is boxed, which keeps the tasks of tens of thousands of open connections small. A connection is
/// closed by aborting its task. That resets both sides, so the client sees a lost connection and reconnects (DB-23).
fn serve(
    shared: Arc<Shared>,
    guard: ConnectionGuard,
    port: Port,
    here: SocketAddr,
    client: TcpStream,
) -> impl Future<Output = ()> + Send + 'static {
    let opening = Box::pin(open(shared, guard, port, here, client));
    async move {
        let Some(mut carried) = opening.await else { return };
        carried.run(port).await;
    }
}

/// Connects a client to a node. Returns `None` if the connection was rejected or has already been handled.
async fn open(
    shared: Arc<Shared>,
    guard: ConnectionGuard,
    port: Port,
    here: SocketAddr,
    mut client: TcpStream,
) -> Option<Carried> {
    let mut peer = client.peer;
    if shared.config.proxy_protocol_from.contains(peer.ip()) {
        match proxy_header::read(&mut client, &*shared.clock).await {
            Ok(header) => peer = header.client(peer),
            Err(refused) => {
                guard.refuse(port);
                tracing::debug!(port = port.as_str(), %peer, "a connection was reset: {refused}");
                return None;
            }
        }
    }
    let mut beginning = Vec::new();
    if port == Port::Ro && shared.config.protocol == Protocol::Postgres {
        beginning = cancel::read_prefix(&mut client, &*shared.clock).await.ok()?;
    }
    let header = Header::Proxied { source: peer, destination: here };
    let mut first = if shared.config.proxy_protocol { header.encode() } else { Vec::new() };
    first.extend_from_slice(&beginning);
    if Beginning::of(&beginning) == Beginning::Cancel {
        let addresses = shared.connections.read_addresses().into_iter();
        let nodes = addresses.map(|address| shared.network.tcp_connect_from(shared.config.source, address)).collect();
        cancel::forward(client, &first, nodes, &*shared.clock).await;
        return None;
    }
    let node = match connect(&shared, &guard, port).await {
        Ok(node) => node,
        Err(why) => {
            guard.refuse(port);
            tracing::debug!(port = port.as_str(), %peer, %why, "connection refused");
            let refusal = ClientError::new(shared.config.protocol, port, shared.config.language);
            send_client_error(cancel::unread(client, beginning), refusal, &*shared.clock).await;
            return None;
        }
    };
    tracing::debug!(port = port.as_str(), %peer, node = %node.peer, "connection routed");
    Some(Carried::new(guard, shared.splicer.splice(client, node, first)))
}

/// Chooses a node and connects to it, trying the next node on failure (DB-6). Nothing has been sent to the client yet.
async fn connect(shared: &Shared, guard: &ConnectionGuard, port: Port) -> Result<TcpStream, RoutingError> {
    let mut tried = BTreeSet::new();
    for _ in 0..CONNECT_TRIES_MAX {
        let target = guard.choose(port, &tried)?;
        let connecting = shared.network.tcp_connect_from(shared.config.source, target.address);
        let connected = tokio::select! {
            biased;
            connected = connecting => connected.map_err(|error| error.to_string()),
            () = sleep(&*shared.clock, CONNECT_TIMEOUT) => Err("connection attempt timed out".to_owned()),
        };
        match connected {
            Ok(node) if guard.confirm() => return Ok(node),
            // The routing has changed meanwhile: choose again.
            Ok(_) => {}
            Err(error) => {
                tracing::debug!(node = target.node, error, "cannot connect to the database node");
                tried.insert(target.node.clone());
            }
        }
    }
    Err(RoutingError::Tried(port))
}
