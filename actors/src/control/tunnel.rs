//! Opens streams from a control node to the API of any node, for running commands in replicas. The streams take the
//! same route as [`remote`](super::remote) calls, and their bytes do not pass through any actor.
//!
//! On each connection, the opener names the target node and receives `Done` or an error. No request is sent to the node
//! before that, so another route can be tried without running anything twice.

use std::{future::pending, io, sync::Arc};

use postroad_cluster::{
    control::wire::control::ControlResponse,
    id::{NodeId, Role},
    limits::REMOTE_ACTION_TIMEOUT,
    refusal::{Refusal, code},
};
use postroad_core::{codec, level::Level};
use postroad_transport::connection::{Connection, tunnel::Tunnel};
use postroad_trust::PeerIdentity;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader, copy_buf, duplex, split},
    sync::OwnedSemaphorePermit,
};

use super::{ControlContext, broken_pairs, context::TUNNELS_MAX, inbound::InboundConnections, remote};
use crate::ports::{links::PeerStream, sleep};

/// The buffer size for each direction of a tunnel, in addition to the windows of its connections.
const BUFFER_BYTES: usize = 64 << 10;

/// The first format level that supports tunnels.
const LEVEL: Level = Level(3);

/// A tunnel that the target node has accepted.
pub struct OpenTunnel {
    pub stream: Box<dyn PeerStream>,
    _place: OwnedSemaphorePermit,
}

impl OpenTunnel {
    /// Copies bytes in both directions until the node finishes sending or either side disconnects.
    pub async fn join(self, client: impl PeerStream) {
        let (mut from_client, mut to_client) = split(client);
        let (from_node, mut to_node) = split(self.stream);
        let up = async {
            let mut buffer = vec![0; BUFFER_BYTES];
            while let Ok(length @ 1..) = from_client.read(&mut buffer).await {
                if to_node.write_all(&buffer[..length]).await.is_err() {
                    // A node that has finished accepts no more input, but its last output may still be in flight.
                    pending::<()>().await;
                }
            }
        };
        let down = async {
            copy_buf(&mut BufReader::with_capacity(BUFFER_BYTES, from_node), &mut to_client).await?;
            to_client.shutdown().await
        };
        tokio::select! {
            biased;
            () = up => {}
            _ = down => {}
        }
    }
}

/// Opens a tunnel to `node`. A node that is not a control node has no `inbound` connections, and can reach only itself.
/// `is_passed_on` means that the request came from another control node, which prevents forwarding loops.
pub(super) async fn open(
    context: &ControlContext,
    inbound: Option<&InboundConnections>,
    node: NodeId,
    is_passed_on: bool,
) -> Result<OpenTunnel, Refusal> {
    let place = Arc::clone(&context.tunnels).try_acquire_owned().map_err(|_| {
        let message = format!("{} has reached its limit of {TUNNELS_MAX} streaming commands", context.node.name);
        Refusal::new(code::REMOTE_BUSY, message, "Try again when one of those commands has finished")
    })?;
    let stream = match inbound {
        _ if node == context.node.me => open_local(context)?,
        Some(inbound) => open_remote(context, inbound, node, is_passed_on).await?,
        None => return Err(remote::control_only_error()),
    };
    Ok(OpenTunnel { stream, _place: place })
}

/// Serves a tunnel that a peer has opened. Only control nodes may open tunnels.
pub(super) async fn accept(
    context: &ControlContext,
    inbound: Option<&InboundConnections>,
    peer: &PeerIdentity,
    mut tunnel: Tunnel,
) {
    let opened = if peer.roles.contains(&Role::Control) {
        let Ok(node) = with_timeout(context, tunnel.read_u64()).await else { return };
        open(context, inbound, NodeId(node), true).await
    } else {
        Err(remote::control_only_error())
    };
    let response = codec::encode(
        &opened.as_ref().map_or_else(|refusal| ControlResponse::Refused(refusal.clone()), |_| ControlResponse::Done),
    );
    let response = [&(response.len() as u16).to_be_bytes()[..], &response].concat();
    match (with_timeout(context, tunnel.write_all(&response)).await, opened) {
        (Ok(()), Ok(opened)) => opened.join(tunnel).await,
        _ => drop(tunnel.shutdown().await),
    }
}

fn open_local(context: &ControlContext) -> Result<Box<dyn PeerStream>, Refusal> {
    if context.node.settings.is_protected {
        return Err(remote::protected(context));
    }
    let (ours, theirs) = duplex(BUFFER_BYTES);
    context.api().ok_or_else(remote::no_api)?.serve_tunnel(Box::new(theirs));
    Ok(Box::new(ours))
}

async fn open_remote(
    context: &ControlContext,
    inbound: &InboundConnections,
    node: NodeId,
    is_passed_on: bool,
) -> Result<Box<dyn PeerStream>, Refusal> {
    let controls = context.consensus.as_ref().map_or_default(|consensus| consensus.state().controls());
    if controls.contains_key(&node) {
        if !is_passed_on && !broken_pairs::is_reachable(&context.node, node) {
            for third in broken_pairs::reachable_controls(context) {
                if let Ok(stream) = through_control(context, third, node).await {
                    return Ok(stream);
                }
            }
        }
        return through_control(context, node, node).await;
    }
    if let Some(connection) = inbound.get(node) {
        return open_through(context, &connection, node).await;
    }
    let mut last = unreachable_error(remote::describe_disconnected(context, node));
    for control in controls.into_keys().filter(|control| !is_passed_on && *control != context.node.me) {
        match through_control(context, control, node).await {
            Ok(stream) => return Ok(stream),
            Err(refusal) if refusal.code != code::NODE_SILENT => last = refusal,
            Err(_) => {}
        }
    }
    Err(last)
}

async fn through_control(
    context: &ControlContext,
    control: NodeId,
    node: NodeId,
) -> Result<Box<dyn PeerStream>, Refusal> {
    let connection = context.client.connection(control).await.map_err(|error| unreachable_error(error.to_string()))?;
    open_through(context, &connection, node).await
}

async fn open_through(
    context: &ControlContext,
    connection: &Connection,
    node: NodeId,
) -> Result<Box<dyn PeerStream>, Refusal> {
    let peer = connection.peer_label();
    if connection.level() < LEVEL {
        let message = format!("node {peer} runs an older release that does not support streaming commands");
        return Err(Refusal::new(
            code::LEVEL_UNSUPPORTED,
            message,
            "Upgrade the node. To see its release: postroad node list",
        ));
    }
    let pending_request = async {
        let mut tunnel = connection.open_tunnel().await?;
        tunnel.write_u64(node.0).await?;
        let mut response = vec![0; tunnel.read_u16().await?.into()];
        tunnel.read_exact(&mut response).await?;
        Ok((tunnel, response))
    };
    let responded = with_timeout(context, pending_request).await;
    let (tunnel, response) =
        responded.map_err(|error| unreachable_error(format!("cannot open a stream to {peer}: {error}")))?;
    match codec::decode(&response) {
        Ok(ControlResponse::Done) => Ok(Box::new(tunnel)),
        Ok(ControlResponse::Refused(refusal)) => Err(refusal),
        _ => Err(remote::unexpected()),
    }
}

async fn with_timeout<T>(context: &ControlContext, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::select! {
        biased;
        done = work => done,
        () = sleep(&*context.node.clock, REMOTE_ACTION_TIMEOUT) => Err(io::ErrorKind::TimedOut.into()),
    }
}

fn unreachable_error(message: String) -> Refusal {
    Refusal::new(code::NODE_SILENT, message, "Check that the node is running")
}
