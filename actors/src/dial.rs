//! Connects to a node by name: resolves `host:port` and races connections to its addresses.

use std::{
    io,
    sync::{Arc, OnceLock},
};

use postroad_cluster::id::NodeId;
use postroad_transport::{
    connection::{CloseReason, Connection},
    endpoint::{ConnectError, ConnectFailure, ExpectedPeer, transport::Transport},
    network::race::race,
    tls::Protocol,
};

use crate::{context::NodeContext, ports::sleep};

/// Why a connection attempt failed.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    /// The node's settings forbid it.
    #[error("{0} is blocked by this node's settings")]
    Blocked(String),
    /// The name did not resolve.
    #[error("{0}: {1}")]
    Resolve(String, io::Error),
    /// The name resolved to no addresses.
    #[error("{0} does not resolve to an address")]
    NoAddress(String),
    /// No address accepted the connection. Holds the error from an address that responded, or else from the first
    /// address.
    #[error("{0}")]
    Connect(ConnectError),
}

impl DialError {
    /// The node that responded instead of the expected node. Its certificate and role were verified.
    pub(crate) const fn other_node(&self) -> Option<NodeId> {
        match self {
            Self::Connect(ConnectError { failure: ConnectFailure::OtherNode { found, .. }, .. }) => Some(*found),
            _ => None,
        }
    }

    /// How the connection was closed, if one was opened.
    pub(crate) const fn closed(&self) -> Option<&CloseReason> {
        match self {
            Self::Connect(ConnectError { failure: ConnectFailure::Closed(closed), .. }) => Some(closed),
            _ => None,
        }
    }
}

/// Dials `host:port` from the node's outbound socket; the caller bounds the wait.
///
/// # Errors
/// See [`DialError`].
pub(crate) async fn dial(
    context: &NodeContext,
    address: &str,
    protocol: Protocol,
    expect: ExpectedPeer,
    transport: Arc<Transport>,
) -> Result<Connection, DialError> {
    if context.settings.blocked_relays.contains(address) {
        return Err(DialError::Blocked(address.to_owned()));
    }
    let found =
        context.network.resolve(address).await.map_err(|error| DialError::Resolve(address.to_owned(), error))?;
    // A rejection may report that this node was removed. A timeout on another address must not mask that.
    let refusal = OnceLock::new();
    let attempt = |found| {
        let transport = Arc::clone(&transport);
        let refusal = &refusal;
        async move {
            context.outbound.connect(found, protocol, expect, transport).await.inspect_err(|error| {
                if !matches!(error.failure, ConnectFailure::TimedOut(_) | ConnectFailure::Invalid(_)) {
                    refusal.get_or_init(|| error.clone());
                }
            })
        }
    };
    let raced = race(&found, |pause| sleep(&*context.clock, pause), attempt).await;
    raced.map_err(|first| {
        refusal.into_inner().or(first).map_or_else(|| DialError::NoAddress(address.to_owned()), DialError::Connect)
    })
}
