//! Handles certificates that expire, are renewed or are revoked while a connection is open.
//!
//! These messages use unidirectional streams, so they work the same way under every protocol.

use std::{
    future::{Future, pending},
    pin::Pin,
    sync::Arc,
};

use postroad_cluster::{
    limits::{CERTIFICATE_BYTES_MAX, CERTIFICATE_CHAIN_MAX, CERTIFICATE_MESSAGE_TIMEOUT},
    verified::Verified,
};
use postroad_core::{
    codec::{self, Message},
    time::{Clock, MonotonicTime, WallTime},
};
use postroad_trust::{Anchors, PeerIdentity, Signed, TrustError};
use quinn::{RecvStream, Side};
use serde::{Deserialize, Serialize};

use super::{CloseCode, ConnectionCore, count};
use crate::tls::{Identity, SharedIdentity, SharedTrust};

/// Messages that the two ends exchange independently of the connection's protocol.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum CertificateMessage {
    /// The server has accepted the client's certificate. TLS itself does not tell the client this.
    Accepted,
    /// The sender has a new certificate.
    Renewed {
        /// The new chain in DER, leaf first.
        chain: Vec<Vec<u8>>,
        /// The new key's signature over this connection's TLS exporter value.
        proof: Signed,
    },
}

impl Message for CertificateMessage {
    const NAME: &'static str = "certificate message";
}

/// The maximum size of a certificate message: a chain, a signature and their framing.
const CERTIFICATE_MESSAGE_BYTES_MAX: usize = CERTIFICATE_CHAIN_MAX * CERTIFICATE_BYTES_MAX + 1024;

/// The purpose of the signature.
const PROOF_CONTEXT: &str = "postroad renewed certificate";

/// The label of the TLS exporter value that is signed.
const PROOF_LABEL: &str = "EXPORTER-postroad-renewed-certificate";

/// A peer's chain and the time at which it was verified. Later checks reuse that time, so they detect new revocations
/// but are unaffected by clock jumps.
struct VerifiedChain {
    chain: Vec<Vec<u8>>,
    wall: WallTime,
    expires: MonotonicTime,
}

/// The certificate monitor of one connection, a task that runs as long as the connection.
pub(crate) struct CertificateMonitor {
    core: Arc<ConnectionCore>,
    clock: Arc<dyn Clock>,
    trust: SharedTrust,
    identity: SharedIdentity,
    /// The local certificate that the peer last saw.
    presented: Arc<Identity>,
    checked: VerifiedChain,
    /// The anchors that the peer's chain was last checked against, or `None` before the first check.
    checked_by: Option<Arc<Anchors>>,
    /// A renewed chain that is not trusted yet, usually because this node's snapshot is older than the chain.
    waiting: Option<Vec<Vec<u8>>>,
}

type PendingRead = Pin<Box<dyn Future<Output = Option<CertificateMessage>> + Send>>;

/// Verifies a chain from a handshake against the current anchors in `trust`.
pub(crate) fn verify(
    trust: &SharedTrust,
    chain: &[Vec<u8>],
    wall: WallTime,
) -> Result<Verified<PeerIdentity>, TrustError> {
    let links: Vec<&[u8]> = chain.iter().map(Vec::as_slice).collect();
    trust.current().verify_chain(&links, wall)
}

impl CertificateMonitor {
    /// Creates the monitor for a connection. The peer presented `chain` at `wall`, and this node presented `presented`.
    pub(crate) fn new(
        core: Arc<ConnectionCore>,
        clock: Arc<dyn Clock>,
        trust: SharedTrust,
        identity: SharedIdentity,
        presented: Arc<Identity>,
        chain: Vec<Vec<u8>>,
        wall: WallTime,
    ) -> Self {
        let expires = clock.now().saturating_add(core.peer().get().expires.since(wall));
        let checked = VerifiedChain { chain, wall, expires };
        Self { core, clock, trust, identity, presented, checked, checked_by: None, waiting: None }
    }

    /// Runs until the connection ends.
    pub(crate) async fn run(mut self) {
        let mut reading: Option<PendingRead> = None;
        let quinn = self.core.quinn.clone();
        let trust = self.trust.clone();
        let identity = self.identity.clone();
        while quinn.close_reason().is_none() {
            // Subscribe before reading the values, so that no change is missed in between.
            let trust_changed = trust.changed();
            let identity_changed = identity.changed();
            self.recheck();
            self.prove();
            let expiry = self.clock.sleep_until(self.checked.expires);
            let expires = self.checked.expires;
            let idle = reading.is_none();
            tokio::select! {
                biased;
                _ = quinn.closed() => return,
                () = trust_changed => {}
                () = identity_changed => {}
                () = expiry => self.expire(expires),
                message = next(&mut reading) => {
                    reading = None;
                    self.handle_message(message);
                }
                stream = quinn.accept_uni(), if idle => {
                    let Ok(stream) = stream else { return };
                    reading = Some(Box::pin(read_within(stream, Arc::clone(&self.clock))));
                }
            }
        }
    }

    /// Closes the connection if the peer's certificate is no longer valid. The check is skipped if the anchors are
    /// unchanged, because most snapshots do not change them and a relay has thousands of connections.
    fn recheck(&mut self) {
        let trust = self.trust.current();
        if self.checked_by.as_ref().is_some_and(|before| *before == trust) {
            return;
        }
        self.checked_by = Some(trust);
        if let Some(chain) = self.waiting.take() {
            self.extend(chain);
        }
        let Err(error) = verify(&self.trust, &self.checked.chain, self.checked.wall) else { return };
        self.core.close(error.code().as_str(), CloseCode::CertificateRevoked, &error.to_string());
    }

    fn expire(&mut self, expired: MonotonicTime) {
        if let Some(chain) = self.waiting.take() {
            self.extend(chain);
        }
        if self.checked.expires <= expired {
            let reason = "the certificate has expired and no newer one was presented; renew it, then reconnect";
            self.core.close("CERTIFICATE_EXPIRED", CloseCode::CertificateExpired, reason);
        }
    }

    /// Sends this node's certificate and a proof of its key, if the certificate is newer than the one that the peer
    /// last saw.
    fn prove(&mut self) {
        let current = self.identity.current();
        if Arc::ptr_eq(&current, &self.presented) {
            return;
        }
        let content = self.statement(self.core.quinn.side());
        let proof = Signed::sign(current.key(), current.peer_identity().node, PROOF_CONTEXT, content);
        let message = CertificateMessage::Renewed { chain: current.chain().to_vec(), proof };
        self.presented = current;
        tokio::spawn(send_message(self.core.quinn.clone(), message));
    }

    /// Returns the bytes to sign. They are bound to this connection and to `side`, so a proof cannot be replayed
    /// elsewhere.
    fn statement(&self, side: Side) -> Vec<u8> {
        let context: &[u8] = if side == Side::Client { b"client" } else { b"server" };
        self.core.exporter(PROOF_LABEL, context).to_vec()
    }

    fn handle_message(&mut self, message: Option<CertificateMessage>) {
        match message {
            // This is sent only to clients, which read it before the monitor starts.
            Some(CertificateMessage::Accepted) => {}
            Some(CertificateMessage::Renewed { chain, proof }) => self.renew(chain, &proof),
            None => {
                self.core.close("PROTOCOL", CloseCode::Protocol, "a one-way stream carried no certificate message");
            }
        }
    }

    fn renew(&mut self, chain: Vec<Vec<u8>>, proof: &Signed) {
        if let Err(error) = self.check_proof(&chain, proof) {
            self.core.close(
                error.code().as_str(),
                CloseCode::Refused,
                &format!("cannot verify a renewed certificate: {error}"),
            );
        } else {
            count(&self.core.counters.proofs);
            self.extend(chain);
        }
    }

    /// Checks that the sender has the chain's private key and that the chain is for the same node.
    fn check_proof(&self, chain: &[Vec<u8>], proof: &Signed) -> Result<(), TrustError> {
        let links: Vec<&[u8]> = chain.iter().map(Vec::as_slice).collect();
        let claimed = postroad_trust::read_identity(&links)?;
        let node = self.core.peer().get().node;
        proof.verify(PROOF_CONTEXT, &|signer, key| signer == node && claimed.node == node && *key == claimed.public)?;
        let expected = self.statement(!self.core.quinn.side());
        if proof.content == expected { Ok(()) } else { Err(TrustError::SignatureInvalid) }
    }

    /// Accepts a renewed chain if it is trusted. Otherwise keeps it until this node's anchors change.
    fn extend(&mut self, chain: Vec<Vec<u8>>) {
        let wall = self.clock.wall();
        match verify(&self.trust, &chain, wall).and_then(|peer| self.check_role(peer.get()).map(|()| peer)) {
            Ok(peer) => {
                let expires = self.clock.now().saturating_add(peer.get().expires.since(wall));
                self.checked = VerifiedChain { chain, wall, expires };
                self.core.set_peer(peer);
            }
            Err(error) => {
                tracing::info!(peer = self.core.peer_label(), %error, "a renewed certificate is not trusted yet");
                self.waiting = Some(chain);
            }
        }
    }

    fn check_role(&self, peer: &PeerIdentity) -> Result<(), TrustError> {
        if self.core.quinn.side() == Side::Client {
            self.core.protocol.check_server(peer)
        } else {
            self.core.protocol.check_client(peer)
        }
    }
}

/// Waits for the message that is being read. Never completes if there is none.
async fn next(reading: &mut Option<PendingRead>) -> Option<CertificateMessage> {
    match reading {
        Some(reading) => reading.await,
        None => pending().await,
    }
}

async fn read_within(stream: RecvStream, clock: Arc<dyn Clock>) -> Option<CertificateMessage> {
    let deadline = clock.sleep_until(clock.now().saturating_add(CERTIFICATE_MESSAGE_TIMEOUT));
    tokio::select! {
        biased;
        message = read(stream) => message,
        () = deadline => None,
    }
}

/// Reads one message. Returns `None` if it cannot be decoded.
pub(crate) async fn read(mut stream: RecvStream) -> Option<CertificateMessage> {
    let bytes = stream.read_to_end(CERTIFICATE_MESSAGE_BYTES_MAX).await.ok()?;
    codec::decode(&bytes).ok()
}

/// Sends one message. Errors are ignored, because the message is not needed once the connection has closed.
pub(crate) async fn send_message(quinn: quinn::Connection, message: CertificateMessage) {
    let Ok(mut stream) = quinn.open_uni().await else { return };
    if stream.write_all(&codec::encode(&message)).await.is_ok() {
        let _ = stream.finish();
    }
}
