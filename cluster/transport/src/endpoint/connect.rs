//! The dialling half of an endpoint: one attempt, bounded in time, that ends with a checked peer or a reason.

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

/// The peer that is expected to answer, besides what the protocol requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExpectedPeer {
    /// The node, if it is known.
    pub node: Option<NodeId>,
    /// A role that it must have.
    pub role: Role,
}

/// Why there is no connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectError {
    /// The address that was dialled.
    pub address: SocketAddr,
    pub protocol: Protocol,
    /// What happened.
    pub failure: ConnectFailure,
}

/// What happened to an attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConnectFailure {
    /// No answer, or no complete handshake, within this time.
    TimedOut(Duration),
    /// This end does not trust the peer that answered.
    Untrusted(TrustError),
    /// Another node answered.
    OtherNode {
        expected: NodeId,
        /// The node that answered.
        found: NodeId,
    },
    /// The other end refused this one, or the handshake failed.
    Closed(CloseReason),
    /// The address cannot be dialled, or the endpoint is closed.
    Invalid(String),
}

impl ConnectError {
    /// The stable code for scripts and the API; a refusal's is that of the other end.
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
        write!(f, "dialled {} for {}: ", self.address, self.protocol)?;
        match &self.failure {
            ConnectFailure::TimedOut(after) => write!(
                f,
                "no answer within {} ms; check that it runs, and that UDP or TCP reaches this address",
                after.as_millis()
            ),
            ConnectFailure::Untrusted(error) => error.fmt(f),
            ConnectFailure::OtherNode { expected, found } => {
                write!(f, "expected {expected} and found {found}; check the advertised addresses of the two")
            }
            ConnectFailure::Closed(closed) => closed.fmt(f),
            ConnectFailure::Invalid(reason) => f.write_str(reason),
        }
    }
}

impl std::error::Error for ConnectError {}

impl Endpoint {
    /// Dials a peer and waits, for [`HANDSHAKE_TIMEOUT`] at most, until both ends have checked each other.
    ///
    /// # Errors
    /// [`ConnectError`], with the other end's reason where it refused.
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
            // Circuits have no firewall in between that their relays do not know of.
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

/// Dials, and begins a second attempt if the first is not done after a while. Returns the outcome of whichever ends
/// first.
///
/// A firewall may let UDP packets out and none in. The peer then keeps answering the first attempt at an address that
/// it cannot reach, even after this node has fallen back to TCP.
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

/// Makes quinn draw the first connection id from the entropy port.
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
        None => ConnectFailure::Closed(CloseReason::of_handshake(&error)),
    };
    let quinn = connecting.await.map_err(failed)?;
    let chain = peer_chain(&quinn);
    let wall = shared.clock.wall();
    let (peer, level) = check(shared, &quinn, protocol, expect, &chain, wall).inspect_err(|failure| {
        let (code, reason) = refusal_text(failure);
        closed::close(&quinn, &code, CloseCode::Refused, &reason);
    })?;
    let link = ConnectionCore::new(quinn, protocol, level, peer);
    // Should this end here, the connection is closed with it.
    let connection = Connection::new(Arc::clone(&link), Arc::clone(&shared.clock));
    wait_until_taken(&link.quinn).await.map_err(ConnectFailure::Closed)?;
    let clock = Arc::clone(&shared.clock);
    let trust = shared.trust.clone();
    let identity = shared.identity.clone();
    tokio::spawn(CertificateMonitor::new(link, clock, trust, identity, shown, chain, wall).run());
    Ok(connection)
}

/// Protocol, then certificate, then role.
fn check(
    shared: &Shared,
    quinn: &quinn::Connection,
    protocol: Protocol,
    expect: ExpectedPeer,
    chain: &[Vec<u8>],
    wall: WallTime,
) -> Result<(Verified<PeerIdentity>, Level), ConnectFailure> {
    let Some((_, level)) = negotiated_protocol(quinn).filter(|(agreed, _)| *agreed == protocol) else {
        return Err(ConnectFailure::Invalid(format!("the peer does not speak {protocol}")));
    };
    let verified = certificates::verify(&shared.trust, chain, wall).map_err(ConnectFailure::Untrusted)?;
    let peer = verified.get();
    protocol.check_server(peer).map_err(ConnectFailure::Untrusted)?;
    // Relays and control nodes are nodes; the protocol has checked that already.
    if expect.role != Role::Node {
        peer.require(expect.role).map_err(ConnectFailure::Untrusted)?;
    }
    match expect.node {
        Some(expected) if expected != peer.node => Err(ConnectFailure::OtherNode { expected, found: peer.node }),
        _ => Ok((verified, level)),
    }
}

fn refusal_text(failure: &ConnectFailure) -> (String, String) {
    match failure {
        ConnectFailure::Untrusted(error) => (error.code().to_string(), error.to_string()),
        ConnectFailure::OtherNode { expected, found } => {
            ("OTHER_NODE".to_owned(), format!("dialled for {expected} and found {found}"))
        }
        _ => ("PROTOCOL".to_owned(), "the peer does not speak the protocol".to_owned()),
    }
}

/// With TLS 1.3 the dialler's handshake completes before its certificate is checked, so the other end confirms it.
async fn wait_until_taken(quinn: &quinn::Connection) -> Result<(), CloseReason> {
    let stream = quinn.accept_uni().await.map_err(|error| CloseReason::of(&error))?;
    match certificates::read(stream).await {
        Some(CertificateMessage::Accepted) => Ok(()),
        _ => Err(quinn.close_reason().map_or_else(
            || CloseReason::here("PROTOCOL", "the other end did not confirm the connection"),
            |error| CloseReason::of(&error),
        )),
    }
}
