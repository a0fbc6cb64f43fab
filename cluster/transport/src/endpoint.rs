//! The QUIC endpoint of one UDP socket. It dials and accepts connections, and verifies each peer's protocol,
//! certificate and role before it returns the connection.
//!
//! - `accept`: the server side
//! - `first_packet`: filters the packets that may start a handshake
//! - `connect`: the client side
//! - [`transport`]: the timeouts and windows for each kind of connection
//! - `reset`: connection IDs and stateless resets that survive a restart

mod accept;
mod connect;
mod first_packet;
mod reset;
pub mod transport;

use std::{
    collections::BTreeMap,
    fmt, io,
    net::SocketAddr,
    sync::{Arc, Mutex, PoisonError, atomic::AtomicUsize},
};

use postroad_cluster::limits::{ACCEPT_QUEUE_MAX, CIRCUIT_PACKET_BYTES};
use postroad_core::{
    level::Level,
    time::{Clock, Entropy},
};
use quinn::{AsyncUdpSocket, EndpointConfig, ServerConfig, TransportConfig, VarInt};
use tokio::sync::mpsc;

pub use accept::{InboundPeer, Joiner};
pub use connect::{ConnectError, ConnectFailure, ExpectedPeer};
pub(crate) use connect::{dial_up_to_twice, set_connection_id_source};
pub use reset::{PublicResets, ResetToken};

use crate::{
    connection::CloseCode,
    runtime::DriverRuntime,
    tls::{Protocol, SharedIdentity, SharedTrust},
};

/// The options for creating an endpoint.
pub struct EndpointOptions {
    /// The clock port.
    pub clock: Arc<dyn Clock>,
    /// The entropy port.
    pub entropy: Arc<dyn Entropy>,
    /// This node's certificate.
    pub identity: SharedIdentity,
    /// This node's trust anchors.
    pub trust: SharedTrust,
    /// The protocols that are accepted. On a listening socket they depend on the node's roles. A node's outbound socket
    /// accepts only circuits.
    pub protocols: Vec<Protocol>,
    /// The timeouts and windows of accepted connections: [`transport::listener`], or the settings for circuits. If the
    /// two ends have different idle timeouts, the shorter one applies.
    pub transport: Arc<TransportConfig>,
    /// Overrides `transport` for each accepted connection, based on the peer's address. Each circuit has its own
    /// settings. If this returns `None`, the peer is rejected.
    pub transport_of: Option<TransportSelector>,
    /// A secret that persists across restarts. Connection IDs and stateless reset tokens are derived from it, so that
    /// the peers of a restarted process learn immediately that their connections are gone.
    pub secret: [u8; 32],
}

impl fmt::Debug for EndpointOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EndpointOptions").field("protocols", &self.protocols).finish_non_exhaustive()
    }
}

/// Returns the timeouts and windows for a connection from an address.
pub type TransportSelector = Arc<dyn Fn(SocketAddr) -> Option<Arc<TransportConfig>> + Send + Sync>;

/// The counters of an endpoint since it was created.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EndpointCounts {
    /// Connections accepted.
    pub accepted: u64,
    /// Rejected connections and failed handshakes, by code.
    pub refused: BTreeMap<String, u64>,
    /// Handshakes that had to validate their address first (QUIC Retry).
    pub retried: u64,
    /// Handshakes that were ignored because too many were in progress.
    pub ignored: u64,
}

/// The QUIC endpoint of one socket. Dropping it closes the endpoint and all its connections.
pub struct Endpoint {
    shared: Arc<Shared>,
    accepted: tokio::sync::Mutex<mpsc::Receiver<InboundPeer>>,
}

/// The state shared by an endpoint's tasks.
struct Shared {
    quinn: quinn::Endpoint,
    clock: Arc<dyn Clock>,
    entropy: Arc<dyn Entropy>,
    identity: SharedIdentity,
    trust: SharedTrust,
    server: ServerConfig,
    /// The highest format level that this node supports.
    reads: Level,
    transport_of: Option<TransportSelector>,
    half_open: AtomicUsize,
    counts: Mutex<EndpointCounts>,
}

impl Endpoint {
    /// Starts QUIC on `socket`. This must be called within a tokio runtime, which then drives all the connections.
    ///
    /// # Errors
    /// Fails if the socket's local address cannot be determined.
    pub fn new(socket: Arc<dyn AsyncUdpSocket>, options: EndpointOptions) -> io::Result<Self> {
        Self::reading(Level::NEWEST, socket, options)
    }

    /// Like [`Endpoint::new`], for a node whose highest format level is `reads`.
    pub fn reading(reads: Level, socket: Arc<dyn AsyncUdpSocket>, options: EndpointOptions) -> io::Result<Self> {
        let EndpointOptions { clock, entropy, identity, trust, protocols, transport, transport_of, secret } = options;
        let mut config = endpoint_config(&*entropy, &secret);
        reset::persist_connection_ids(&mut config, &secret, &clock);
        let server = accept::server_config(&identity, &trust, &clock, &*entropy, &protocols, reads, transport);
        let runtime = Arc::new(DriverRuntime::current());
        let quinn = quinn::Endpoint::new_with_abstract_socket(config, Some(server.clone()), socket, runtime)?;
        let (sender, accepted) = mpsc::channel(ACCEPT_QUEUE_MAX);
        let shared = Arc::new(Shared {
            quinn,
            clock,
            entropy,
            identity,
            trust,
            server,
            reads,
            transport_of,
            half_open: AtomicUsize::new(0),
            counts: Mutex::default(),
        });
        tokio::spawn(accept::listen(Arc::clone(&shared), sender));
        Ok(Self { shared, accepted: tokio::sync::Mutex::new(accepted) })
    }

    /// Returns the next accepted connection, from either a verified peer or a joining node without a certificate.
    /// Returns `None` once the endpoint is closed.
    pub async fn accept(&self) -> Option<InboundPeer> {
        self.accepted.lock().await.recv().await
    }

    /// The address that the socket is bound to.
    ///
    /// # Errors
    /// Any error from the socket.
    pub fn local_address(&self) -> io::Result<SocketAddr> {
        self.shared.quinn.local_addr()
    }

    /// Closes every connection and accepts no more. Each peer is sent `code` and `reason`.
    pub fn close(&self, code: CloseCode, reason: &str) {
        let text = format!("{}: {reason}", code.as_str());
        self.shared.quinn.close(VarInt::from_u32(code as u32), text.as_bytes());
    }

    /// Waits until every connection is closed and its peer has been notified. The caller must enforce a timeout.
    pub async fn wait_idle(&self) {
        self.shared.quinn.wait_idle().await;
    }

    /// Returns the current counters.
    pub fn counts(&self) -> EndpointCounts {
        self.shared.counts.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Endpoint").field("counts", &self.counts()).finish_non_exhaustive()
    }
}

impl Drop for Endpoint {
    fn drop(&mut self) {
        self.close(CloseCode::Stopping, "this endpoint is stopping");
    }
}

impl Shared {
    fn count(&self, change: impl FnOnce(&mut EndpointCounts)) {
        change(&mut self.counts.lock().unwrap_or_else(PoisonError::into_inner));
    }

    fn count_rejection(&self, code: &str) {
        /// Peers can supply arbitrary codes, so the number of distinct codes is limited.
        const CODES_MAX: usize = 64;
        self.count(|counts| {
            let known = counts.refused.len() < CODES_MAX || counts.refused.contains_key(code);
            *counts.refused.entry(if known { code } else { "OTHER" }.to_owned()).or_default() += 1;
        });
    }
}

/// Returns the configuration that all endpoints use, including the endpoint of a joining node.
pub(crate) fn endpoint_config(entropy: &dyn Entropy, secret: &[u8; 32]) -> EndpointConfig {
    let mut config = EndpointConfig::new(reset::reset_key(secret));
    let mut seed = [0; 32];
    entropy.fill(&mut seed);
    // QUIC's fixed bit must stay set. It distinguishes QUIC from the relayed packets of circuits, which use the same
    // port.
    config.rng_seed(Some(seed)).grease_quic_bit(false);
    // Nodes of earlier releases send larger packets unless the handshake announces this limit. quinn rejects only
    // values outside QUIC's range, which starts at 1,200 bytes.
    config.max_udp_payload_size(CIRCUIT_PACKET_BYTES as u16).expect("QUIC allows 1,200 bytes");
    config
}

/// Returns the peer's DER certificates, leaf first. The list is empty if the peer presented none.
pub(crate) fn peer_chain(quinn: &quinn::Connection) -> Vec<Vec<u8>> {
    quinn
        .peer_identity()
        .and_then(|shown| shown.downcast::<Vec<rustls::pki_types::CertificateDer<'static>>>().ok())
        .map_or_default(|chain| chain.iter().map(|certificate| certificate.as_ref().to_vec()).collect())
}

/// Returns the negotiated protocol and the highest format level that both ends support.
pub(crate) fn negotiated_protocol(quinn: &quinn::Connection) -> Option<(Protocol, Level)> {
    let data = quinn.handshake_data()?.downcast::<quinn::crypto::rustls::HandshakeData>().ok()?;
    Protocol::from_alpn(&data.protocol?)
}
