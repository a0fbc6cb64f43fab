//! The TLS configuration: mutual TLS 1.3 with Ed25519 certificates.
//!
//! - [`protocol`]: the protocols of connections, and the roles that may use them
//! - [`shared`]: this node's certificate and trust anchors, which can be replaced while connections use them
//! - `verifier`: certificate verification during a handshake

pub mod protocol;
pub mod shared;
mod verifier;

use std::{
    fmt,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use postroad_core::{level::Level, time::Clock};
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use rustls::{
    ClientConfig, ServerConfig,
    client::{ResolvesClientCert, Resumption, danger::ServerCertVerifier},
    crypto::{CryptoProvider, ring},
    pki_types::UnixTime,
    server::{ClientHello, NoServerSessionStorage, ResolvesServerCert},
    sign::CertifiedKey,
    time_provider::TimeProvider,
};

pub use protocol::Protocol;
pub use shared::{Identity, Shared, SharedIdentity, SharedTrust};
pub(crate) use verifier::{JoinVerifier, PeerVerifier, SeedVerification};

/// Passes a verifier's result to the code that started the handshake, because rustls errors carry only text.
pub(crate) type VerifierOutput<T> = Arc<Mutex<Option<T>>>;

/// Takes the result of a verifier.
pub(crate) fn take<T>(slot: &VerifierOutput<T>) -> Option<T> {
    slot.lock().unwrap_or_else(PoisonError::into_inner).take()
}

/// The server name that clients use. No certificate contains it, because peers are verified by cluster, node and role
/// instead.
pub(crate) const SERVER_NAME: &str = "postroad.internal";

/// Returns the cryptography for all of Postroad's TLS connections.
#[doc(hidden)]
#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, but it is the only cryptography library that we link"
)]
pub fn crypto_provider() -> CryptoProvider {
    // A client sends a key share only for the first group. The default is P-384, which takes far more CPU time.
    let kx_groups = vec![ring::kx_group::X25519, ring::kx_group::SECP256R1, ring::kx_group::SECP384R1];
    CryptoProvider { kx_groups, ..ring::default_provider() }
}

/// Offers a single cipher suite and key exchange, so there is less to negotiate and all handshakes have the same
/// length.
fn provider() -> Arc<CryptoProvider> {
    Arc::new(CryptoProvider {
        cipher_suites: vec![ring::cipher_suite::TLS13_AES_128_GCM_SHA256],
        kx_groups: vec![ring::kx_group::X25519],
        ..crypto_provider()
    })
}

/// Adapts the clock port to rustls.
struct ClockTime(Arc<dyn Clock>);

impl fmt::Debug for ClockTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClockTime")
    }
}

impl TimeProvider for ClockTime {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(Duration::from_millis(self.0.wall().0)))
    }
}

/// This node's current certificate, read for each handshake.
#[derive(Debug)]
struct OwnCertificate(SharedIdentity);

impl ResolvesServerCert for OwnCertificate {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let is_join = |alpn| matches!(Protocol::from_alpn(alpn), Some((Protocol::Join, _)));
        let joins = hello.alpn().is_some_and(|mut offered| offered.any(is_join));
        let identity = self.0.current();
        Some(if joins { identity.with_authority() } else { identity.certified() })
    }
}

impl ResolvesClientCert for OwnCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[rustls::SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.0.current().certified())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Returns the server configuration. Client certificates are optional here and are enforced once the protocol is known.
pub(crate) fn server_config(
    identity: &SharedIdentity,
    trust: &SharedTrust,
    clock: &Arc<dyn Clock>,
    protocols: &[Protocol],
    reads: Level,
) -> Arc<QuicServerConfig> {
    let mut config = ServerConfig::builder_with_details(provider(), Arc::new(ClockTime(Arc::clone(clock))))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("the provider has a TLS 1.3 cipher suite")
        .with_client_cert_verifier(Arc::new(PeerVerifier::new(trust.clone(), None)))
        .with_cert_resolver(Arc::new(OwnCertificate(identity.clone())));
    config.alpn_protocols = protocols.iter().flat_map(|protocol| protocol.alpns(reads)).collect();
    // Disable resumption and early data. A resumed session's chain is not verified again, and early data can be
    // replayed.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config.max_early_data_size = 0;
    Arc::new(QuicServerConfig::try_from(config).expect("the provider has the cipher suite for QUIC Initial packets"))
}

/// Returns the client configuration. `identity` is `None` for a host that is joining.
pub(crate) fn client_config(
    identity: Option<&SharedIdentity>,
    verifier: Arc<dyn ServerCertVerifier>,
    clock: &Arc<dyn Clock>,
    protocol: Protocol,
    reads: Level,
) -> Arc<QuicClientConfig> {
    let builder = ClientConfig::builder_with_details(provider(), Arc::new(ClockTime(Arc::clone(clock))))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("the provider has a TLS 1.3 cipher suite")
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let mut config = match identity {
        Some(identity) => builder.with_client_cert_resolver(Arc::new(OwnCertificate(identity.clone()))),
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = protocol.alpns(reads).collect();
    config.resumption = Resumption::disabled();
    config.enable_early_data = false;
    config.enable_sni = false;
    Arc::new(QuicClientConfig::try_from(config).expect("the provider has the cipher suite for QUIC Initial packets"))
}
