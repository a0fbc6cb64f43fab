//! Connects to a node by name: resolves `host:port` and races connections to its addresses.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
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

/// Whether a dial is meant for this node's own control service or relay.
fn is_own(context: &NodeContext, address: &str, expect: ExpectedPeer) -> bool {
    if let Some(node) = expect.node {
        return node == context.me;
    }
    // After this node has moved, another node may have the address that is still in the snapshot.
    if context.settings.advertised.as_deref().is_some_and(|configured| configured != address) {
        return false;
    }
    let snapshot = context.snapshot();
    snapshot.is_some_and(|active| active.content.relays.get(&context.me).is_some_and(|own| own.address == address))
}

/// Returns the address at which a socket that is bound to `outbound` reaches the listener on the same host. Returns
/// `None` if the two have no address family in common. A socket that is bound to `[::]` has both families.
fn local_address(listen: SocketAddr, outbound: IpAddr) -> Option<SocketAddr> {
    let ip = if !listen.ip().is_unspecified() {
        listen.ip()
    } else if outbound.is_unspecified() {
        Ipv4Addr::LOCALHOST.into()
    } else {
        outbound
    };
    let supports = |bound: IpAddr| bound.is_ipv4() == ip.is_ipv4() || (bound.is_ipv6() && bound.is_unspecified());
    let mut address = listen;
    address.set_ip(ip);
    (supports(listen.ip()) && supports(outbound) && listen.port() != 0).then_some(address)
}

/// Dials `host:port` from the node's outbound socket; the caller bounds the wait.
///
/// A node reaches itself locally. Behind NAT, its advertised address leads through a firewall that may admit only the
/// other hosts.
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
    let found = match local_address(context.settings.listen, context.settings.outbound.ip()) {
        Some(local) if is_own(context, address, expect) => vec![local],
        _ => context.network.resolve(address).await.map_err(|error| DialError::Resolve(address.to_owned(), error))?,
    };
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_address_suits_both_sockets() {
        for (listen, outbound, expected) in [
            ("0.0.0.0:9443", "0.0.0.0", Some("127.0.0.1:9443")),
            ("[::]:9443", "::", Some("127.0.0.1:9443")),
            ("[::]:9443", "0.0.0.0", Some("127.0.0.1:9443")),
            ("[::]:9443", "2001:db8::7", Some("[2001:db8::7]:9443")),
            ("0.0.0.0:9443", "10.0.0.7", Some("10.0.0.7:9443")),
            ("10.0.0.8:443", "::", Some("10.0.0.8:443")),
            ("[2001:db8::7]:9443", "::", Some("[2001:db8::7]:9443")),
            ("[2001:db8::7]:9443", "0.0.0.0", None),
            ("0.0.0.0:9443", "2001:db8::7", None),
        ] {
            let found = local_address(listen.parse().unwrap(), outbound.parse().unwrap());
            assert_eq!(found, expected.map(|address| address.parse().unwrap()), "{listen} from {outbound}");
        }
    }
}
