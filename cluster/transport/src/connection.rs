//! A QUIC connection to an authenticated peer, with access to the peer's identity, the close reason and exported keys.
//!
//! - [`call`]: sends typed requests to the peer
//! - [`serve`]: handles the peer's requests
//! - [`closed`]: why a connection was closed
//! - `certificates`: handles certificates that expire or are revoked while the connection is open
//! - `frame`: message framing on streams
//! - `tunnel`: raw byte streams alongside the requests

pub mod call;
pub(crate) mod certificates;
pub mod closed;
pub(crate) mod frame;
pub mod serve;
#[doc(hidden)]
pub mod tunnel;

use std::{
    fmt,
    net::SocketAddr,
    sync::{
        Arc, OnceLock, PoisonError, RwLock,
        atomic::{AtomicU64, Ordering},
    },
};

use postroad_cluster::{
    id::{Name, NodeId},
    limits::CALLS_PER_PEER_MAX,
    verified::Verified,
};
use postroad_core::{level::Level, time::Clock};
use postroad_trust::PeerIdentity;
use tokio::sync::Semaphore;

pub use call::{CallError, CallFailure};
pub use closed::{CloseCode, CloseReason, ClosedBy};

use crate::tls::Protocol;

/// An open connection to a peer whose protocol, certificate and role have been verified. Clones share the connection,
/// which is closed when the last clone is dropped.
#[derive(Clone)]
pub struct Connection(Arc<Inner>);

struct Inner {
    core: Arc<ConnectionCore>,
    clock: Arc<dyn Clock>,
    calls: Arc<Semaphore>,
}

/// The part of a connection that is shared with its certificate monitor. Holding it does not keep the connection open.
pub(crate) struct ConnectionCore {
    pub(crate) quinn: quinn::Connection,
    protocol: Protocol,
    level: Level,
    peer: RwLock<Arc<Verified<PeerIdentity>>>,
    name: OnceLock<Name>,
    counters: Counters,
    closed_here: OnceLock<CloseReason>,
}

#[derive(Default)]
struct Counters {
    calls: AtomicU64,
    calls_failed: AtomicU64,
    served: AtomicU64,
    malformed: AtomicU64,
    abandoned: AtomicU64,
    proofs: AtomicU64,
}

/// The counters of a connection since it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConnectionCounts {
    /// Requests sent.
    pub calls: u64,
    /// Sent requests that got no response.
    pub calls_failed: u64,
    /// Requests from the peer that were served.
    pub served: u64,
    /// The peer's requests that could not be decoded.
    pub malformed: u64,
    /// Requests that the peer canceled or stopped waiting for.
    pub abandoned: u64,
    /// Renewed certificates for which the peer proved possession of the key.
    pub proofs: u64,
}

impl Connection {
    pub(crate) fn new(core: Arc<ConnectionCore>, clock: Arc<dyn Clock>) -> Self {
        Self(Arc::new(Inner { core, clock, calls: Arc::new(Semaphore::new(CALLS_PER_PEER_MAX)) }))
    }

    /// The peer's identity according to its latest verified certificate. The node ID never changes, but the roles may.
    pub fn peer(&self) -> Arc<Verified<PeerIdentity>> {
        self.link().peer()
    }

    /// The node at the other end.
    pub fn node(&self) -> NodeId {
        self.peer().get().node
    }

    /// Sets the peer's name for error messages. Only the first call has an effect.
    pub fn set_peer_name(&self, name: Name) {
        let _ = self.link().name.set(name);
    }

    /// A human-readable label for the peer, such as `n3 (fra)`.
    pub fn peer_label(&self) -> String {
        self.link().peer_label()
    }

    pub fn protocol(&self) -> Protocol {
        self.link().protocol
    }

    /// The highest format level that both ends support.
    pub fn level(&self) -> Level {
        self.link().level
    }

    /// The peer's current address, which changes if the connection migrates.
    pub fn remote_address(&self) -> SocketAddr {
        self.quinn().remote_address()
    }

    /// Waits until the connection is closed.
    pub async fn closed(&self) -> CloseReason {
        let error = self.quinn().closed().await;
        self.closed_for(&error)
    }

    /// Returns the close reason, or `None` if the connection is still open.
    pub fn close_reason(&self) -> Option<CloseReason> {
        self.quinn().close_reason().map(|error| self.closed_for(&error))
    }

    /// Closes the connection. The peer receives the code and reason unless the packet is lost. Only the first close has
    /// an effect.
    pub fn close(&self, code: CloseCode, reason: &str) {
        self.link().close(code.as_str(), code, reason);
    }

    /// Exports 32 bytes of keying material that only the two ends can compute. Each label gives a different value.
    pub fn exporter(&self, label: &str) -> [u8; 32] {
        self.link().exporter(label, &[])
    }

    /// Returns the current counters.
    pub fn counts(&self) -> ConnectionCounts {
        let counters = &self.link().counters;
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        ConnectionCounts {
            calls: read(&counters.calls),
            calls_failed: read(&counters.calls_failed),
            served: read(&counters.served),
            malformed: read(&counters.malformed),
            abandoned: read(&counters.abandoned),
            proofs: read(&counters.proofs),
        }
    }

    /// The underlying quinn connection. Circuits use it because their streams carry flows instead of messages. The
    /// unidirectional streams are reserved for certificate renewal proofs.
    pub fn quinn(&self) -> &quinn::Connection {
        &self.link().quinn
    }

    fn closed_for(&self, error: &quinn::ConnectionError) -> CloseReason {
        match (error, self.link().closed_here.get()) {
            (quinn::ConnectionError::LocallyClosed, Some(closed)) => closed.clone(),
            // A peer that has timed out the connection sends the same reset as one that has restarted.
            (quinn::ConnectionError::Reset, _) if self.clock().was_just_paused() => CloseReason::after_pause(),
            _ => CloseReason::from_error(error),
        }
    }

    fn link(&self) -> &ConnectionCore {
        &self.0.core
    }

    fn clock(&self) -> &Arc<dyn Clock> {
        &self.0.clock
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Connection({} with {})", self.protocol(), self.peer_label())
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.core.close(CloseCode::Done.as_str(), CloseCode::Done, "no longer needed");
    }
}

impl ConnectionCore {
    pub(crate) fn new(
        quinn: quinn::Connection,
        protocol: Protocol,
        level: Level,
        peer: Verified<PeerIdentity>,
    ) -> Arc<Self> {
        Arc::new(Self {
            quinn,
            protocol,
            level,
            peer: RwLock::new(Arc::new(peer)),
            name: OnceLock::new(),
            counters: Counters::default(),
            closed_here: OnceLock::new(),
        })
    }

    fn peer(&self) -> Arc<Verified<PeerIdentity>> {
        Arc::clone(&self.peer.read().unwrap_or_else(PoisonError::into_inner))
    }

    fn set_peer(&self, peer: Verified<PeerIdentity>) {
        *self.peer.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(peer);
    }

    fn peer_label(&self) -> String {
        let node = self.peer().get().node;
        self.name.get().map_or_else(|| node.to_string(), |name| format!("{node} ({name})"))
    }

    /// Closes the connection. `word` is the stable string of the close code or of the underlying error.
    pub(crate) fn close(&self, word: &str, code: CloseCode, reason: &str) {
        // Closing again would make quinn overwrite the peer's close reason, and callers would never see it.
        if self.quinn.close_reason().is_some() {
            return;
        }
        let _ = self.closed_here.set(CloseReason::local(word, reason));
        closed::close(&self.quinn, word, code, reason);
    }

    fn exporter(&self, label: &str, context: &[u8]) -> [u8; 32] {
        exporter(&self.quinn, label, context)
    }
}

/// Exports 32 bytes of TLS keying material from a connection.
pub(crate) fn exporter(quinn: &quinn::Connection, label: &str, context: &[u8]) -> [u8; 32] {
    let mut output = [0; 32];
    quinn
        .export_keying_material(&mut output, label.as_bytes(), context)
        .expect("a finished TLS 1.3 handshake exports 32 bytes");
    output
}

fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}
