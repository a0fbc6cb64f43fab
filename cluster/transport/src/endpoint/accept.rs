//! The server side of an endpoint.
//!
//! Each handshake runs in its own task, with a timeout and a limit on concurrent handshakes. The peer's protocol,
//! certificate and role are verified before any data is read.

use std::{
    net::SocketAddr,
    sync::{Arc, atomic::Ordering},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use postroad_cluster::limits::{HANDSHAKE_TIMEOUT, HANDSHAKES_MAX, HANDSHAKES_RETRY};
use postroad_core::{
    level::Level,
    time::{Clock, Entropy},
};
use postroad_trust::TrustError;
use quinn::{Incoming, ServerConfig, TimeSource, TransportConfig};
use ring::hkdf;
use tokio::sync::mpsc;

use super::{Shared, first_packet::CheckFirstPackets, negotiated_protocol, peer_chain, transport};
use crate::{
    connection::{
        CloseCode, CloseReason, Connection, ConnectionCore,
        certificates::{self, CertificateMessage, CertificateMonitor},
        closed,
    },
    tls::{self, Identity, Protocol, SharedIdentity, SharedTrust},
};

/// How many bytes of a handshake are buffered before its task starts. A client's first flight is smaller than this.
const INCOMING_BYTES_MAX: u64 = 64 << 10;

/// A peer that has connected to this endpoint.
#[derive(Debug)]
pub enum InboundPeer {
    /// A peer whose protocol, certificate and role were checked.
    Peer(Connection),
    /// A peer without a certificate that wants to join.
    Joiner(Joiner),
}

/// The connection of a joining node. Only its address is known.
pub struct Joiner {
    pub(crate) quinn: quinn::Connection,
    pub(crate) clock: Arc<dyn Clock>,
    /// The highest format level that both ends support.
    pub(crate) level: Level,
}

impl Joiner {
    pub fn remote_address(&self) -> SocketAddr {
        self.quinn.remote_address()
    }
}

impl std::fmt::Debug for Joiner {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Joiner({})", self.remote_address())
    }
}

/// Adapts the clock port to quinn, which uses it for the age of address validation tokens.
struct ClockSource(Arc<dyn Clock>);

impl TimeSource for ClockSource {
    fn now(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(self.0.wall().0)
    }
}

/// A listener's TLS and QUIC configuration.
pub(super) fn server_config(
    identity: &SharedIdentity,
    trust: &SharedTrust,
    clock: &Arc<dyn Clock>,
    entropy: &dyn Entropy,
    protocols: &[Protocol],
    reads: Level,
    transport: Arc<TransportConfig>,
) -> ServerConfig {
    let mut secret = [0; 64];
    entropy.fill(&mut secret);
    let token_key = hkdf::Salt::new(hkdf::HKDF_SHA256, &[]).extract(&secret);
    let tls = tls::server_config(identity, trust, clock, protocols, reads);
    let mut config = ServerConfig::new(Arc::new(CheckFirstPackets(tls)), Arc::new(token_key));
    config
        .transport_config(transport)
        .time_source(Arc::new(ClockSource(Arc::clone(clock))))
        .max_incoming(HANDSHAKES_MAX)
        .incoming_buffer_size(INCOMING_BYTES_MAX)
        .incoming_buffer_size_total(INCOMING_BYTES_MAX * HANDSHAKES_RETRY as u64);
    config
}

/// Counts one half-open handshake while it exists.
struct HalfOpen(Arc<Shared>);

impl HalfOpen {
    fn begin(shared: &Arc<Shared>) -> Self {
        shared.half_open.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(shared))
    }
}

impl Drop for HalfOpen {
    fn drop(&mut self) {
        self.0.half_open.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Accepts handshakes until the endpoint is closed.
pub(super) async fn listen(shared: Arc<Shared>, accepted: mpsc::Sender<InboundPeer>) {
    while let Some(incoming) = shared.quinn.accept().await {
        let half_open = shared.half_open.load(Ordering::Relaxed);
        if half_open >= HANDSHAKES_MAX {
            shared.count(|counts| counts.ignored += 1);
            incoming.ignore();
        } else if half_open >= HANDSHAKES_RETRY && !incoming.remote_address_validated() {
            shared.count(|counts| counts.retried += 1);
            let _ = incoming.retry();
        } else {
            tokio::spawn(accept_connection(HalfOpen::begin(&shared), incoming, accepted.clone()));
        }
    }
}

/// Runs one handshake, from the first packet until the connection is handed to the accept queue.
async fn accept_connection(half_open: HalfOpen, incoming: Incoming, accepted: mpsc::Sender<InboundPeer>) {
    let shared = &half_open.0;
    let from = incoming.remote_address();
    let deadline = shared.clock.timeout(HANDSHAKE_TIMEOUT);
    let outcome = tokio::select! {
        biased;
        outcome = handshake(shared, incoming, &accepted) => outcome,
        () = deadline => Err(("TIMED_OUT".to_owned(), "the handshake timed out".to_owned())),
    };
    match outcome {
        Ok(()) => shared.count(|counts| counts.accepted += 1),
        Err((code, reason)) => {
            tracing::debug!(%from, code, reason, "a handshake was rejected or failed");
            shared.count_rejection(&code);
        }
    }
}

async fn handshake(
    shared: &Arc<Shared>,
    incoming: Incoming,
    accepted: &mpsc::Sender<InboundPeer>,
) -> Result<(), (String, String)> {
    // Read the identity before the handshake. If it is renewed in the meantime, the monitor sends the new one right
    // afterwards.
    let shown = shared.identity.current();
    let failed = |error: quinn::ConnectionError| {
        let CloseReason { code, reason, .. } = CloseReason::from_error(&error);
        (code, reason)
    };
    let connecting = match &shared.transport_of {
        None => incoming.accept(),
        Some(selector) => {
            let Some(transport) = selector(incoming.remote_address()) else {
                // Do not respond, so that an unknown sender learns nothing about this socket.
                incoming.ignore();
                return Err(("REFUSED".to_owned(), "connections from this address are not accepted".to_owned()));
            };
            let mut config = shared.server.clone();
            config.transport_config(transport);
            incoming.accept_with(Arc::new(config))
        }
    };
    let quinn = connecting.map_err(failed)?.await.map_err(failed)?;
    let taken = match check(shared, &quinn, shown) {
        Ok(taken) => taken,
        Err((code, reason)) => {
            closed::close(&quinn, &code, CloseCode::Refused, &reason);
            return Err((code, reason));
        }
    };
    // This fails if the endpoint has been dropped. Dropping the connection then closes it.
    let _ = accepted.send(taken).await;
    Ok(())
}

/// Verifies the protocol, then the certificate, then the role.
fn check(shared: &Shared, quinn: &quinn::Connection, shown: Arc<Identity>) -> Result<InboundPeer, (String, String)> {
    let Some((protocol, level)) = negotiated_protocol(quinn) else {
        return Err(("PROTOCOL".to_owned(), "the client does not offer a Postroad protocol".to_owned()));
    };
    let chain = peer_chain(quinn);
    if protocol == Protocol::Join {
        let clock = Arc::clone(&shared.clock);
        return Ok(InboundPeer::Joiner(Joiner { quinn: quinn.clone(), clock, level }));
    }
    if chain.is_empty() {
        let reason = format!("{protocol} requires a certificate, but none was presented; join the cluster first");
        return Err(("CERTIFICATE_ABSENT".to_owned(), reason));
    }
    let wall = shared.clock.wall();
    let refused = |error: TrustError| (error.code().to_string(), error.to_string());
    let peer = certificates::verify(&shared.trust, &chain, wall).map_err(refused)?;
    protocol.check_client(peer.get()).map_err(refused)?;
    // Circuits configure their own windows.
    if shared.transport_of.is_none() {
        transport::open_window(quinn);
    }
    let link = ConnectionCore::new(quinn.clone(), protocol, level, peer);
    let clock = Arc::clone(&shared.clock);
    let trust = shared.trust.clone();
    let identity = shared.identity.clone();
    let monitor = CertificateMonitor::new(Arc::clone(&link), clock, trust, identity, shown, chain, wall);
    tokio::spawn(certificates::send_message(quinn.clone(), CertificateMessage::Accepted));
    tokio::spawn(monitor.run());
    Ok(InboundPeer::Peer(Connection::new(link, Arc::clone(&shared.clock))))
}
