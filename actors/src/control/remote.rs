//! Calls the API of another node through the control nodes.
//!
//! The caller asks a control node, which either has a connection to the other node or asks the control nodes that
//! might. Any node may read pages, but only control nodes may run actions. Calls are limited in duration and number.

use std::{sync::Arc, time::Duration};

use postroad_cluster::{
    control::wire::control::{ControlRequest, ControlResponse},
    id::{NodeId, Role},
    limits::{PAGE_REQUESTS_MAX, PAGE_TIMEOUT, REMOTE_ACTION_TIMEOUT},
    refusal::{Code, Refusal, code},
};
use postroad_core::context::{self, in_context};
use postroad_transport::connection::Connection;
use postroad_trust::PeerIdentity;
use tokio::task::JoinSet;

use crate::control::{ControlContext, broken_pairs, client::ControlClient, inbound::InboundConnections, renewal};

/// A status and a JSON body.
pub type RemoteResponse = (u16, Vec<u8>);

/// A call to a node's API.
#[derive(Clone, Debug)]
pub(crate) enum RemoteCall {
    /// Reads a page.
    Page(String),
    /// Runs the action at an API path. A body requires format level 2.
    Act { path: String, body: Vec<u8> },
}

impl RemoteCall {
    fn request(&self, node: NodeId) -> ControlRequest {
        match self.clone() {
            Self::Page(path) => ControlRequest::PageGet { node, path },
            Self::Act { path, body } if body.is_empty() => ControlRequest::RemoteAction { node, path },
            Self::Act { path, body } => ControlRequest::RemoteRequest { node, path, body },
        }
    }

    const fn wait(&self) -> Duration {
        match self {
            Self::Page(_) => PAGE_TIMEOUT,
            Self::Act { .. } => REMOTE_ACTION_TIMEOUT,
        }
    }
}

fn refused(code: Code, message: impl Into<String>, hint: &str) -> Refusal {
    Refusal::new(code, message, hint)
}

pub(super) fn unexpected() -> Refusal {
    let hint = "Check that all nodes run the same release: postroad node list";
    refused(code::REMOTE_ANSWER_UNEXPECTED, "the node sent an unexpected response", hint)
}

pub(super) fn protected(context: &ControlContext) -> Refusal {
    let message = format!("{} is protected and does not accept commands from the cluster", context.node.name);
    refused(code::RELAY_PROTECTED, message, "Ask the host's owner to run the command on that host")
}

pub(super) fn no_api() -> Refusal {
    refused(code::NO_API, "this node's API is not available", "The node may have just started. Try again")
}

pub(super) fn control_only_error() -> Refusal {
    refused(
        code::NOT_CONTROL,
        "this node only accepts requests that come from a control node and are addressed to it",
        "Send the request to a control node",
    )
}

fn api_response(response: ControlResponse) -> Result<RemoteResponse, Refusal> {
    match response {
        ControlResponse::Api { status, body } => Ok((status, body)),
        ControlResponse::Refused(refusal) => Err(refusal),
        _ => Err(unexpected()),
    }
}

async fn call_node(connection: &Connection, node: NodeId, call: &RemoteCall) -> Result<RemoteResponse, Refusal> {
    match connection.call::<ControlRequest, ControlResponse>(&call.request(node), call.wait()).await {
        Ok(response) => api_response(response),
        Err(error) => Err(refused(code::NODE_SILENT, error.to_string(), "It is retried with the next request")),
    }
}

/// Calls this node's own API.
async fn call_local(context: &ControlContext, call: RemoteCall) -> Result<RemoteResponse, Refusal> {
    let (method, path, body) = match call {
        RemoteCall::Page(path) => ("GET", path, Vec::new()),
        RemoteCall::Act { path, .. } if context.node.settings.is_protected && path != renewal::PATH => {
            return Err(protected(context));
        }
        RemoteCall::Act { path, body } => ("POST", path, body),
    };
    let api = context.api().ok_or_else(no_api)?;
    if !api.is_open_to_nodes(method, &path) {
        return Err(refused(
            code::REMOTE_NOT_ALLOWED,
            "other nodes have read-only access",
            "Run the command on that node",
        ));
    }
    Ok(api.answer(method.to_owned(), path, body).await)
}

/// Handles a control node's call on a connection that this node dialed.
pub(crate) async fn answer(context: &ControlContext, peer: &PeerIdentity, request: ControlRequest) -> ControlResponse {
    let ours = |node: NodeId| node == context.node.me && peer.roles.contains(&Role::Control);
    let result = match request {
        ControlRequest::PageGet { node, path } if ours(node) => call_local(context, RemoteCall::Page(path)).await,
        ControlRequest::RemoteAction { node, path } if ours(node) => {
            call_local(context, RemoteCall::Act { path, body: Vec::new() }).await
        }
        ControlRequest::RemoteRequest { node, path, body } if ours(node) => {
            call_local(context, RemoteCall::Act { path, body }).await
        }
        _ => Err(control_only_error()),
    };
    respond(result)
}

pub(crate) fn respond(result: Result<RemoteResponse, Refusal>) -> ControlResponse {
    match result {
        Ok((status, body)) => ControlResponse::Api { status, body },
        Err(refusal) => ControlResponse::Refused(refusal),
    }
}

/// Calls `node` through this control node. `passed_on` means that the call came from another control node, which
/// prevents forwarding loops.
pub(crate) async fn call_from_control(
    context: &Arc<ControlContext>,
    dialled: &InboundConnections,
    node: NodeId,
    call: RemoteCall,
    passed_on: bool,
) -> Result<RemoteResponse, Refusal> {
    if node == context.node.me {
        return call_local(context, call).await;
    }
    let Ok(_permit) = dialled.requests.try_acquire() else {
        return Err(refused(
            code::REMOTE_BUSY,
            format!("{PAGE_REQUESTS_MAX} requests to other nodes are already in progress"),
            "Try again",
        ));
    };
    let controls = context.consensus.as_ref().map_or_default(|consensus| consensus.state().controls());
    if controls.contains_key(&node) {
        // If the path to that control node is broken, all control nodes are asked below.
        if passed_on || broken_pairs::is_reachable(&context.node, node) {
            return call_control(&context.client, node, node, &call).await;
        }
    } else if let Some(connection) = dialled.get(node) {
        return call_node(&connection, node, &call).await;
    }
    let unreachable =
        refused(code::NODE_SILENT, describe_disconnected(context, node), "Check that the node is running");
    if passed_on {
        return Err(unreachable);
    }
    let mut pending_calls = JoinSet::new();
    let doing = context::context();
    for other in controls.into_keys().filter(|other| *other != context.node.me) {
        let client = Arc::clone(&context.client);
        let call = call.clone();
        pending_calls.spawn(in_context(doing.clone(), async move { call_control(&client, other, node, &call).await }));
    }
    let mut last = Err(unreachable);
    while let Some(result) = pending_calls.join_next().await {
        match result {
            Ok(Ok(response)) => return Ok(response),
            // Only a control node that is connected to the node can report why the call was rejected.
            Ok(Err(refusal)) if refusal.code != code::NODE_SILENT => last = Err(refusal),
            _ => {}
        }
    }
    last
}

async fn call_control(
    client: &ControlClient,
    to: NodeId,
    node: NodeId,
    call: &RemoteCall,
) -> Result<RemoteResponse, Refusal> {
    let asking = async {
        if matches!(call, RemoteCall::Page(_)) {
            client.connect_unless_stalled(to, call.wait()).await?;
        }
        client.ask(to, &call.request(node), call.wait()).await
    };
    match asking.await {
        Ok(response) => api_response(response),
        Err(error) => Err(refused(code::NODE_SILENT, error.to_string(), "It is retried with the next request")),
    }
}

/// Reads a page of `node` on behalf of a node that is not a control node, through its connected control nodes.
///
/// # Errors
///
/// Fails if the request is rejected, or if no control node can reach `node`.
pub async fn call_from_node(context: &ControlContext, node: NodeId, path: String) -> Result<RemoteResponse, Refusal> {
    let call = RemoteCall::Page(path);
    if node == context.node.me {
        return call_local(context, call).await;
    }
    let mut last = refused(
        code::CONTROL_UNREACHABLE,
        "cannot reach other nodes because this node is not connected to any control node",
        "",
    );
    let mut connections = context.connections();
    // Ask a connected control node directly. Each detour through a node that has just failed would cost a timeout.
    if connections.contains_key(&node) {
        connections.retain(|control, _| *control == node);
    }
    for connection in connections.into_values() {
        match call_node(&connection, node, &call).await {
            Ok(response) => return Ok(response),
            Err(refusal) => last = refusal,
        }
    }
    Err(last)
}

/// Reports that no control node has a connection to `node`. Uses the node's ID only if its name is unknown.
pub(super) fn describe_disconnected(context: &ControlContext, node: NodeId) -> String {
    let name =
        context.consensus.as_ref().and_then(|consensus| Some(consensus.state().nodes.get(&node)?.name.to_string()));
    let name = name.unwrap_or_else(|| node.to_string());
    format!("{name} is not connected to any reachable control node")
}
