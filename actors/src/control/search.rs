//! Finds a control node that is not in this node's snapshot, for example after a restore.
//!
//! The control node may be found at the address of a lost one, through a relay, or at an address from an operator. A
//! node accepts an address only after a control node of its cluster has responded there, and only while it can reach no
//! other. A lying relay therefore costs just one dial.

use std::{collections::BTreeSet, sync::Arc};

use postroad_cluster::{
    control::{
        connections::Event,
        wire::directory::{DirectoryRequest, DirectoryResponse},
    },
    id::{NodeId, Role},
    limits::{ADDRESS_BYTES_MAX, CALL_TIMEOUT, CONTROL_SEARCH_INTERVAL, CONTROLS_MAX, DIAL_TIMEOUT},
};
use postroad_core::level::Level;
use postroad_transport::{
    connection::{CloseCode, Connection},
    endpoint::{ExpectedPeer, transport},
    tls::Protocol,
};
use tokio::task::JoinSet;

use super::ControlContext;
use crate::{addresses, context::NodeContext, dial, ports::sleep};

/// Adds a control node to the ones that this node dials. The next snapshot replaces the whole list.
pub(crate) fn add_control(context: &ControlContext, control: NodeId, address: &str) {
    let mut addresses = context.node.stored_identity().controls;
    let is_known = addresses.get(&control).is_some_and(|known| known == address);
    if is_known || !context.connections().is_empty() || addresses.len() >= 2 * CONTROLS_MAX {
        return;
    }
    tracing::warn!(%control, address, "found a control node that is not in the last snapshot");
    addresses.insert(control, address.to_owned());
    context.node.update_identity_in_background(|stored| stored.controls.clone_from(&addresses));
    if let Some(actor) = addresses::control(&context.node.registry) {
        let _ = actor.send(Event::ControlNodes { addresses });
    }
}

async fn connect(node: &NodeContext, peer: Option<NodeId>, address: &str, protocol: Protocol) -> Option<Connection> {
    let role = if protocol == Protocol::Control { Role::Control } else { Role::Relay };
    let dialling = dial::dial(node, address, protocol, ExpectedPeer { node: peer, role }, transport::control());
    tokio::select! {
        biased;
        connection = dialling => connection.ok(),
        () = sleep(&*node.clock, DIAL_TIMEOUT) => None,
    }
}

async fn query_directory(
    node: &NodeContext,
    relay: NodeId,
    address: &str,
    request: &DirectoryRequest,
) -> Option<(NodeId, String)> {
    let connection = connect(node, Some(relay), address, Protocol::Directory).await?;
    let response = connection.call::<DirectoryRequest, DirectoryResponse>(request, CALL_TIMEOUT).await;
    connection.close(CloseCode::Done, "asked the relay for a control node");
    response.ok()?.control
}

/// Returns the ID of this cluster's control node at an address, if one responds.
pub(crate) async fn control_at(node: &NodeContext, address: &str) -> Option<NodeId> {
    let connection = connect(node, None, address, Protocol::Control).await?;
    connection.close(CloseCode::Done, "checked the control node's address");
    Some(connection.node())
}

/// Adds a control node if it responds at this address.
async fn try_control(context: &ControlContext, control: NodeId, address: &str) {
    let is_known = context.node.stored_identity().controls.get(&control).is_some_and(|known| known == address);
    if is_known || address.len() > ADDRESS_BYTES_MAX || !context.connections().is_empty() {
        return;
    }
    if control_at(&context.node, address).await == Some(control) {
        add_control(context, control, address);
    }
}

/// Asks one relay for a control node. Each round uses the next relay, and different nodes start with different relays.
pub(super) async fn query_relay(context: Arc<ControlContext>, round: u64) {
    let node = &context.node;
    // Relays at level 1 do not support this request.
    let Some(snapshot) = node.snapshot().filter(|snapshot| snapshot.content.level > Level::FIRST) else { return };
    let relays: Vec<_> = snapshot.content.relays.iter().filter(|(id, relay)| !relay.local && **id != node.me).collect();
    let Some(index) = (node.me.0 + round).checked_rem(relays.len() as u64) else { return };
    let (relay, view) = relays[index as usize];
    if let Some((control, address)) =
        query_directory(node, *relay, &view.address, &DirectoryRequest { advertised: None }).await
    {
        try_control(&context, control, &address).await;
    }
}

/// Serves a node that dialed this relay to find a control node. The connection stays open only long enough for one
/// response.
pub(crate) async fn serve(context: Arc<ControlContext>, connection: Connection) {
    let child_context = Arc::clone(&context);
    let peer = connection.peer();
    let handler = move |request: DirectoryRequest| {
        let context = Arc::clone(&child_context);
        let peer = peer.get().clone();
        async move {
            if let Some(address) = request.advertised
                && peer.roles.contains(&Role::Control)
            {
                try_control(&context, peer.node, &address).await;
            }
            let mut known = context.node.stored_identity().controls;
            let control = context.connections().into_keys().find_map(|control| known.remove_entry(&control));
            DirectoryResponse { control }
        }
    };
    tokio::select! {
        biased;
        _ = connection.serve::<DirectoryRequest, DirectoryResponse, _, _>(handler) => {}
        () = sleep(&*context.node.clock, CALL_TIMEOUT * 2) => connection.close(CloseCode::Done, "timed out"),
    }
}

/// On the control node that restored the cluster, announces its address to each older relay until that relay is
/// connected to a control node of the restored cluster. Returns immediately on any other node.
pub(crate) async fn announce(context: Arc<ControlContext>) {
    let me = context.node.me;
    let mut done = BTreeSet::new();
    while let Some(state) = context.group().map(postroad_raft::Consensus::state) {
        let Some(restore) = state.restore.as_ref().filter(|restore| restore.node == me) else { return };
        let request = DirectoryRequest { advertised: state.controls().remove(&me) };
        let is_open = |relay: &NodeId| *relay < me && !restore.heard.contains_key(relay) && !done.contains(relay);
        let mut pending_calls = JoinSet::new();
        for (relay, view) in state.relays().into_iter().filter(|(relay, _)| is_open(relay)) {
            let node = Arc::clone(&context.node);
            let request = request.clone();
            // A relay may not have noticed yet that its connection to a lost control node is dead.
            let follows = move |(control, _): (NodeId, String)| (control >= me).then_some(relay);
            pending_calls
                .spawn(async move { query_directory(&node, relay, &view.address, &request).await.and_then(follows) });
        }
        if pending_calls.is_empty() {
            return;
        }
        done.extend(pending_calls.join_all().await.into_iter().flatten());
        sleep(&*context.node.clock, CONTROL_SEARCH_INTERVAL).await;
    }
}
