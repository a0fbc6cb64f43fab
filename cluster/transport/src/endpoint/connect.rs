//! The client side of an endpoint. It dials a peer with a timeout and returns a verified connection or an error.

use std::{
    fmt,
    net::SocketAddr,
    pin::pin,
    sync::{Arc, Mutex},
    time::Duration,
};

use postroad_cluster::{
    id::{NodeId, Role},
    limits::{HANDSHAKE_TIMEOUT, SECOND_ATTEMPT_AFTER},
    verified::Verified,
};
use postroad_core::{
    level::Level,
    time::{Clock, Entropy, WallTime},
};
use postroad_trust::{PeerIdentity, TrustError};
use quinn::{ClientConfig, ConnectionId, TransportConfig};

use super::{Endpoint, Shared, negotiated_protocol, peer_chain};
use crate::{
    connection::{
        CloseCode, CloseReason, Connection, ConnectionCore,
        certificates::{self, CertificateMessage, CertificateMonitor},
        closed,
    },
    tls::{self, PeerVerifier, Protocol, SERVER_NAME, VerifierOutput},
};

/// The requirements on the peer, in addition to those of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExpectedPeer {
    /// The node, if it is known.
    pub node: Option<NodeId>,
    /// A role that it must have.
    pub role: Role,
}

/// A failed connection attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectError {
    /// The address that was dialed.
    pub address: SocketAddr,
    pub protocol: Protocol,
    /// Why the connection attempt failed.
    pub failure: ConnectFailure,
}

/// Why a connection attempt failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConnectFailure {
    /// The handshake did not complete within this time.
    TimedOut(Duration),
    /// This end does not trust the peer's certificate.
    Untrusted(TrustError),
    /// A different node than expected responded.
    OtherNode {
        expected: NodeId,
        /// The node that responded.
        found: NodeId,
    },
    /// The peer rejected this node, or the handshake failed.
    Closed(CloseReason),
    /// The address cannot be dialed, or the endpoint is closed.
    Invalid(String),
}

impl ConnectError {
    /// The stable code for scripts and the API. If the peer rejected the connection, this is the peer's code.
    pub fn code(&self) -> &str {
        match &self.failure {
            ConnectFailure::TimedOut(_) => "TIMED_OUT",
            ConnectFailure::Untrusted(error) => error.code().as_str(),
            ConnectFailure::OtherNode { .. } => "OTHER_NODE",
            ConnectFailure::Closed(closed) => &closed.code,
            ConnectFailure::Invalid(_) => "ADDRESS_INVALID",
        }
    }
}

impl fmt::Display for ConnectError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cannot connect to {} for {}: ", self.address, self.protocol)?;
        match &self.failure {
            ConnectFailure::TimedOut(after) => write!(
                f,
                "no response within {} ms; check that the node is running and reachable over UDP or TCP",
                after.as_millis()
            ),
            ConnectFailure::Untrusted(error) => error.fmt(f),
            ConnectFailure::OtherNode { expected, found } => {
                write!(f, "expected {expected} but found {found}; check the advertised addresses of both nodes")
            }
            ConnectFailure::Closed(closed) => closed.fmt(f),
            ConnectFailure::Invalid(reason) => f.write_str(reason),
        }
    }
}

impl std::error::Error for ConnectError {}

impl Endpoint {
    /// Dials a peer and waits up to [`HANDSHAKE_TIMEOUT`] until both ends have verified each other.
    ///
    /// # Errors
    /// Returns a [`ConnectError`], which includes the peer's reason if the peer rejected the connection.
    pub async fn connect(
        &self,
        address: SocketAddr,
        protocol: Protocol,
        expect: ExpectedPeer,
        transport: Arc<TransportConfig>,
    ) -> Result<Connection, ConnectError> {
        let clock = &self.shared.clock;
        let deadline = clock.timeout(HANDSHAKE_TIMEOUT);
        let attempt = || dial(&self.shared, address, protocol, expect, Arc::clone(&transport));
        let dialling = async {
            // Circuits need no second attempt, because their relay sessions have already dealt with any firewall.
            if protocol == Protocol::Flow { attempt().await } else { dial_up_to_twice(&**clock, attempt).await }
        };
        let outcome = tokio::select! {
            biased;
            outcome = dialling => outcome,
            () = deadline => Err(ConnectFailure::TimedOut(HANDSHAKE_TIMEOUT)),
        };
        outcome.map_err(|failure| ConnectError { address, protocol, failure })
    }
}

/// Dials, and starts a second attempt in parallel if the first takes too long. Returns the result that arrives first.
///
/// A firewall may allow outbound UDP but block inbound UDP. The peer then keeps replying to the first attempt at an
/// address that it cannot reach, even after this node has fallen back to TCP.
pub(crate) async fn dial_up_to_twice<T, F: Future<Output = T>>(clock: &dyn Clock, attempt: impl Fn() -> F) -> T {
    let mut first = pin!(attempt());
    tokio::select! {
        biased;
        outcome = &mut first => return outcome,
        () = clock.timeout(SECOND_ATTEMPT_AFTER) => {}
    }
    tokio::select! {
        biased;
        outcome = first => outcome,
        outcome = attempt() => outcome,
    }
}

/// Makes quinn take the initial connection ID from the entropy port.
pub(crate) fn set_connection_id_source(config: &mut ClientConfig, entropy: Arc<dyn Entropy>) {
    config.initial_dst_cid_provider(Arc::new(move || {
        let mut id = [0; 20];
        entropy.fill(&mut id);
        ConnectionId::new(&id)
    }));
}

async fn dial(
    shared: &Shared,
    address: SocketAddr,
    protocol: Protocol,
    expect: ExpectedPeer,
    transport: Arc<TransportConfig>,
) -> Result<Connection, ConnectFailure> {
    let refusal: VerifierOutput<TrustError> = Arc::new(Mutex::new(None));
    let shown = shared.identity.current();
    let verifier = PeerVerifier::new(shared.trust.clone(), Some(Arc::clone(&refusal)));
    let tls = tls::client_config(Some(&shared.identity), Arc::new(verifier), &shared.clock, protocol, shared.reads);
    let mut config = ClientConfig::new(tls);
    config.transport_config(transport);
    set_connection_id_source(&mut config, Arc::clone(&shared.entropy));
    let connecting = shared
        .quinn
        .connect_with(config, address, SERVER_NAME)
        .map_err(|error| ConnectFailure::Invalid(error.to_string()))?;
    let failed = |error: quinn::ConnectionError| match tls::take(&refusal) {
        Some(refusal) => ConnectFailure::Untrusted(refusal),
        None => ConnectFailure::Closed(CloseReason::from_handshake_error(&error)),
    };
    let quinn = connecting.await.map_err(failed)?;
    let chain = peer_chain(&quinn);
    let wall = shared.clock.wall();
    let (peer, level) = check(shared, &quinn, protocol, expect, &chain, wall).inspect_err(|failure| {
        let (code, reason) = rejection_text(failure);
        closed::close(&quinn, &code, CloseCode::Refused, &reason);
    })?;
    let link = ConnectionCore::new(quinn, protocol, level, peer);
    // If the dial is canceled from here on, dropping this value closes the connection.
    let connection = Connection::new(Arc::clone(&link), Arc::clone(&shared.clock));
    wait_until_accepted(&link.quinn).await.map_err(ConnectFailure::Closed)?;
    let clock = Arc::clone(&shared.clock);
    let trust = shared.trust.clone();
    let identity = shared.identity.clone();
    tokio::spawn(CertificateMonitor::new(link, clock, trust, identity, shown, chain, wall).run());
    Ok(connection)
}

/// Verifies the protocol, then the certificate, then the role.
fn check(
    shared: &Shared,
    quinn: &quinn::Connection,
    protocol: Protocol,
    expect: ExpectedPeer,
    chain: &[Vec<u8>],
    wall: WallTime,
) -> Result<(Verified<PeerIdentity>, Level), ConnectFailure> {
    let Some((_, level)) = negotiated_protocol(quinn).filter(|(agreed, _)| *agreed == protocol) else {
        return Err(ConnectFailure::Invalid(format!("the peer does not support {protocol}")));
    };
    let verified = certificates::verify(&shared.trust, chain, wall).map_err(ConnectFailure::Untrusted)?;
    let peer = verified.get();
    protocol.check_server(peer).map_err(ConnectFailure::Untrusted)?;
    // Relays and control nodes also count as nodes, and the protocol check has already covered that.
    if expect.role != Role::Node {
        peer.require(expect.role).map_err(ConnectFailure::Untrusted)?;
    }
    match expect.node {
        Some(expected) if expected != peer.node => Err(ConnectFailure::OtherNode { expected, found: peer.node }),
        _ => Ok((verified, level)),
    }
}

fn rejection_text(failure: &ConnectFailure) -> (String, String) {
    match failure {
        ConnectFailure::Untrusted(error) => (error.code().to_string(), error.to_string()),
        ConnectFailure::OtherNode { expected, found } => {
            ("OTHER_NODE".to_owned(), format!("expected {expected} but found {found}"))
        }
        _ => ("PROTOCOL".to_owned(), "the peer does not support the protocol".to_owned()),
    }
}

/// Waits for the server to confirm the connection. In TLS 1.3, the client's handshake completes before the server has
/// verified the client's certificate.
async fn wait_until_accepted(quinn: &quinn::Connection) -> Result<(), CloseReason> {
    let stream = quinn.accept_uni().await.map_err(|error| CloseReason::from_error(&error))?;
    match certificates::read(stream).await {
        Some(CertificateMessage::Accepted) => Ok(()),
        _ => Err(quinn.close_reason().map_or_else(
            || CloseReason::local("PROTOCOL", "the peer did not confirm the connection"),
            |error| CloseReason::from_error(&error),
        )),
    }
}
