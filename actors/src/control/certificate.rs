//! Renews a node's certificate.
//!
//! A control node issues its own certificate. Any other node requests one from a control node over an open connection.
//! If its certificate has already expired and is no longer accepted, the node proves possession of its key instead.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use postroad_cluster::{
    control::wire::control::{ControlRequest, ControlResponse},
    id::NodeId,
    limits::{CALL_TIMEOUT, CERTIFICATE_LIFETIME},
    node::Certificate,
    refusal::Refusal,
};
use postroad_core::time::{Clock, Entropy, WallTime};
use postroad_transport::{
    connection::CallError,
    join::{JoinClaim, JoinError, JoinOptions, Joined, join},
    network::Network,
    node_socket::NodeSocket,
    tls::Identity,
};
use postroad_trust::{Fingerprint, Subject, TrustError};

use super::ControlContext;
use crate::{context::NodeContext, identity::NodeIdentity};

/// Why a certificate renewal failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RenewError {
    /// No control node is connected.
    #[error("not connected to any control node")]
    NoControl,
    /// A control node rejected the request.
    #[error("{0}: {1}")]
    Refused(NodeId, Refusal),
    /// A control node sent an unexpected response.
    #[error("{0} sent an unexpected response")]
    Unexpected(NodeId),
    /// A control node did not respond.
    #[error("{0}")]
    Call(CallError),
    /// The certificate has expired, and no control node issued a new one.
    #[error("the certificate has expired: {0}")]
    Join(JoinError),
    /// No socket could be opened for the request.
    #[error("cannot open a UDP socket: {0}")]
    Socket(std::io::Error),
    /// The new certificate is invalid, or was not issued.
    #[error("{0}")]
    Untrusted(TrustError),
    /// The new certificate belongs to another node.
    #[error("the certificate belongs to another node")]
    OtherNode,
}

/// Issues a certificate for this node with its own issuing key. Returns `None` if the authority has not certified such
/// a key.
pub(crate) fn issue_own(
    identity: &NodeIdentity,
    wall: WallTime,
    entropy: &dyn Entropy,
) -> Option<Result<Vec<Vec<u8>>, TrustError>> {
    let issuer = identity.issuing()?.certified_issuer(&identity.cluster)?;
    let subject = Subject { node: identity.node, roles: identity.roles.clone(), lifetime: CERTIFICATE_LIFETIME };
    Some(issuer.and_then(|issuer| issuer.issue(&subject, identity.key().public(), wall, entropy)))
}

/// Obtains a certificate for the current key, stores it, and starts using it.
pub(crate) async fn renew(control: &ControlContext) -> Result<Certificate, RenewError> {
    let node = &control.node;
    let identity = node.stored_identity();
    if let Some(issued) = issue_own(&identity, node.wall(), &*node.entropy) {
        return install(node, issued.map_err(RenewError::Untrusted)?);
    }
    let certificate = node.credentials.identity.current().peer_identity().clone();
    let accepted = (certificate.starts..certificate.expires).contains(&node.wall());
    let chain = if accepted { by_connection(control, &identity).await? } else { by_key(node, &identity).await? };
    install(node, chain)
}

/// Requests a certificate from each connected control node in turn.
pub(super) async fn by_connection(
    control: &ControlContext,
    identity: &NodeIdentity,
) -> Result<Vec<Vec<u8>>, RenewError> {
    let mut last = RenewError::NoControl;
    let request = ControlRequest::CertificateRenew { public: identity.key().public().0 };
    for (node, connection) in control.connections() {
        match connection.call::<ControlRequest, ControlResponse>(&request, CALL_TIMEOUT).await {
            Ok(ControlResponse::Certificate { chain }) => return Ok(chain),
            Ok(ControlResponse::Refused(refusal)) => last = RenewError::Refused(node, refusal),
            Ok(_) => last = RenewError::Unexpected(node),
            Err(error) => last = RenewError::Call(error),
        }
    }
    Err(last)
}

/// Requests a certificate from any reachable control node by proving possession of the key.
async fn by_key(node: &NodeContext, identity: &NodeIdentity) -> Result<Vec<Vec<u8>>, RenewError> {
    let controls: Vec<String> = identity.controls.values().cloned().collect();
    Ok(KeyRenewal::for_node(node, identity).ask(&controls).await?.chain)
}

/// A node that requests a certificate from control nodes using only its key.
pub(crate) struct KeyRenewal<'a> {
    pub(crate) identity: &'a NodeIdentity,
    pub(crate) network: &'a Arc<dyn Network>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) entropy: Arc<dyn Entropy>,
    /// The local address to send from.
    pub(crate) local: IpAddr,
}

impl<'a> KeyRenewal<'a> {
    /// Prepares a renewal for a running node.
    pub(crate) fn for_node(node: &'a NodeContext, identity: &'a NodeIdentity) -> Self {
        let clock = node.clock.clone();
        let entropy = Arc::clone(&node.entropy);
        Self { identity, network: &node.network, clock, entropy, local: node.settings.outbound.ip() }
    }

    /// Tries the control nodes at these addresses in turn.
    pub(crate) async fn ask(&self, controls: &[String]) -> Result<Joined, RenewError> {
        self.claim(controls, JoinClaim::Key { node: self.identity.node, key: self.identity.key() }).await
    }

    /// Like `ask`, with any kind of proof.
    pub(crate) async fn claim(&self, controls: &[String], claim: JoinClaim) -> Result<Joined, RenewError> {
        let udp = self.network.udp_bind(SocketAddr::new(self.local, 0)).map_err(RenewError::Socket)?;
        let clock = Arc::clone(&self.clock);
        let entropy = Arc::clone(&self.entropy);
        let (socket, _events) = NodeSocket::with_tcp(udp, Arc::clone(self.network), clock, entropy);
        let authority = self.identity.authorities.first().map_or(&[][..], Vec::as_slice);
        let joined = join(JoinOptions {
            socket,
            clock: Arc::clone(&self.clock),
            entropy: Arc::clone(&self.entropy),
            seeds: resolve(&**self.network, controls).await.0,
            fingerprint: Fingerprint::of(authority),
            cluster: Some(self.identity.cluster.clone()),
            claim,
        });
        joined.await.map_err(RenewError::Join)
    }
}

/// Resolves each control node's address. Returns the resolved addresses, and the failures with their reasons.
pub(crate) async fn resolve(network: &dyn Network, seeds: &[String]) -> (Vec<Vec<SocketAddr>>, Vec<(String, String)>) {
    let mut found = Vec::new();
    let mut failed = Vec::new();
    for seed in seeds {
        match network.resolve(seed).await {
            Ok(addresses) if addresses.is_empty() => {
                failed.push((seed.clone(), "it does not resolve to an address".to_owned()));
            }
            Ok(addresses) => found.push(addresses),
            Err(error) => failed.push((seed.clone(), error.to_string())),
        }
    }
    (found, failed)
}

/// Installs a new certificate, which also applies to open connections.
pub(crate) fn install(context: &NodeContext, chain: Vec<Vec<u8>>) -> Result<Certificate, RenewError> {
    let key = context.stored_identity().key();
    let trust = context.credentials.trust.current();
    let identity = Identity::new(chain.clone(), key, &trust).map_err(RenewError::Untrusted)?;
    let described = identity.peer_identity().clone();
    let wall = context.wall();
    if described.node != context.me {
        return Err(RenewError::OtherNode);
    }
    let certificate = Certificate { starts: described.starts, expires: described.expires };
    // If a crash loses the certificate, the node renews it again.
    context.update_identity_in_background(|stored| stored.chain = chain);
    let before = context.credentials.identity.current().peer_identity().expires;
    context.credentials.identity.replace(identity);
    if before <= wall {
        let days = wall.since(before).as_secs() / 86_400;
        tracing::warn!(days, "renewed this node's expired certificate");
    } else {
        tracing::info!(expires = certificate.expires.0, "certificate renewed");
    }
    Ok(certificate)
}
