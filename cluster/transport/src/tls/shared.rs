//! This node's certificate and trust anchors. All connections share them, and they can be replaced atomically at run
//! time.

use std::{
    fmt,
    future::Future,
    sync::{Arc, PoisonError, RwLock},
};

use postroad_trust::{Anchors, PeerIdentity, SigningKey, TrustError, error::ChainPosition, read_identity};
use rustls::{
    crypto::ring::sign::any_eddsa_type,
    pki_types::{CertificateDer, PrivatePkcs8KeyDer},
    sign::CertifiedKey,
};
use tokio::sync::Notify;

/// This node's trust anchors. The authorities and revocations in a new snapshot apply immediately, to both new
/// handshakes and open connections.
pub type SharedTrust = Shared<Anchors>;

/// This node's certificate. A renewed certificate is presented in new handshakes and also sent on open connections.
pub type SharedIdentity = Shared<Identity>;

/// A value with many readers that is replaced atomically. Clones share the same value.
pub struct Shared<T>(Arc<Inner<T>>);

struct Inner<T> {
    value: RwLock<Arc<T>>,
    changed: Notify,
}

impl<T> Shared<T> {
    /// Shares `value`.
    pub fn new(value: T) -> Self {
        Self(Arc::new(Inner { value: RwLock::new(Arc::new(value)), changed: Notify::new() }))
    }

    /// Returns the current value.
    pub fn current(&self) -> Arc<T> {
        Arc::clone(&self.0.value.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Replaces the value and wakes the tasks that are waiting for a change.
    pub fn replace(&self, value: T) {
        *self.0.value.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(value);
        self.0.changed.notify_waiters();
    }

    /// Completes when the value is replaced after this call, even if the future is first polled later.
    pub fn changed(&self) -> impl Future<Output = ()> + Send + '_
    where
        T: Send + Sync,
    {
        self.0.changed.notified()
    }
}

impl<T> Clone for Shared<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T: fmt::Debug> fmt::Debug for Shared<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Shared").field(&self.current()).finish()
    }
}

/// A certificate of this node with its key.
pub struct Identity {
    peer: PeerIdentity,
    chain: Vec<Vec<u8>>,
    key: SigningKey,
    certified: Arc<CertifiedKey>,
    with_authority: Arc<CertifiedKey>,
}

impl Identity {
    /// Creates an identity from a DER chain (the leaf, then its issuer) and its key.
    ///
    /// One of the authorities must have issued the chain, but the current time is not checked. An expired certificate
    /// is accepted here and rejected by peers.
    ///
    /// # Errors
    /// Any error of [`Anchors::verify_chain`], or [`TrustError::CertificateMalformed`] if the key does not match.
    pub fn new(chain: Vec<Vec<u8>>, key: SigningKey, anchors: &Anchors) -> Result<Self, TrustError> {
        let links: Vec<&[u8]> = chain.iter().map(Vec::as_slice).collect();
        let peer = read_identity(&links)?;
        if peer.public != key.public() {
            let reason = "it does not match this node's key";
            return Err(TrustError::CertificateMalformed { position: ChainPosition::Leaf, reason });
        }
        let authority = authority_of(&links, &peer, anchors)?;
        let certified = certify(&chain, None, &key)?;
        let with_authority = certify(&chain, Some(&authority), &key)?;
        Ok(Self { peer, chain, key, certified, with_authority })
    }

    /// The identity in the certificate.
    pub const fn peer_identity(&self) -> &PeerIdentity {
        &self.peer
    }

    /// The chain in DER, leaf first.
    pub fn chain(&self) -> &[Vec<u8>] {
        &self.chain
    }

    pub const fn key(&self) -> &SigningKey {
        &self.key
    }

    pub(super) fn certified(&self) -> Arc<CertifiedKey> {
        Arc::clone(&self.certified)
    }

    /// Returns the chain including the authority's certificate, which TLS normally omits. Joining hosts compare it with
    /// their fingerprint.
    pub(super) fn with_authority(&self) -> Arc<CertifiedKey> {
        Arc::clone(&self.with_authority)
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Identity").field(&self.peer).finish()
    }
}

/// Returns the authority at the root of a chain. The chain is verified as of the start of its validity period.
fn authority_of(chain: &[&[u8]], described: &PeerIdentity, anchors: &Anchors) -> Result<Vec<u8>, TrustError> {
    let mut refusal =
        TrustError::CertificateForeign { found: described.cluster.clone(), expected: anchors.cluster.clone() };
    for authority in &anchors.authorities {
        let alone = Anchors::of_authority(anchors.cluster.clone(), authority.clone());
        match alone.verify_chain(chain, described.starts) {
            Ok(_) => return Ok(authority.clone()),
            Err(error) => refusal = error,
        }
    }
    Err(refusal)
}

fn certify(chain: &[Vec<u8>], authority: Option<&Vec<u8>>, key: &SigningKey) -> Result<Arc<CertifiedKey>, TrustError> {
    let unusable =
        TrustError::CertificateMalformed { position: ChainPosition::Leaf, reason: "TLS does not accept its key" };
    let pkcs8 = key.pkcs8_v1();
    let signer = any_eddsa_type(&PrivatePkcs8KeyDer::from(pkcs8.as_slice())).map_err(|_| unusable)?;
    let chain = chain.iter().chain(authority).cloned().map(CertificateDer::from).collect();
    Ok(Arc::new(CertifiedKey::new(chain, signer)))
}
