//! Makes a TLS server use the key exchange that the client prefers.
//!
//! If a rustls server supports P-384, it selects that group for every client that lists it, which browsers do. The
//! client then has to send a second hello, and the handshake costs many times as much CPU time as it does with X25519.
//! P-384 is therefore usable only for the clients that prefer it.
//!
//! A QUIC server cannot choose a configuration for each client, because it does not see the hello first. But rustls
//! shows the hello to the certificate resolver, and selects the group later in the same call. The resolver therefore
//! passes the preference to the group in a thread-local variable.

use std::cell::Cell;

use postroad_transport::tls::crypto_provider;
use tokio_rustls::rustls::{
    Error, NamedGroup, PeerIncompatible, ProtocolVersion,
    crypto::{ActiveKeyExchange, CryptoProvider, SupportedKxGroup},
    server::ClientHello,
};

thread_local! {
    /// Whether the last hello that this thread has processed prefers P-384.
    static PREFERS_P384: Cell<bool> = const { Cell::new(false) };
}

/// Returns the cryptography for a server whose certificate resolver calls [`note_hello`].
pub(super) fn provider() -> CryptoProvider {
    let mut provider = crypto_provider();
    provider.kx_groups.retain(|group| group.name() != NamedGroup::secp384r1);
    provider.kx_groups.push(&P384IfPreferred);
    provider
}

pub(super) fn note_hello(hello: &ClientHello<'_>) {
    let supported = [NamedGroup::X25519, NamedGroup::secp256r1, NamedGroup::secp384r1];
    let offered = hello.named_groups().unwrap_or_default();
    PREFERS_P384.set(offered.iter().find(|group| supported.contains(group)) == Some(&NamedGroup::secp384r1));
}

#[derive(Debug)]
struct P384IfPreferred;

impl SupportedKxGroup for P384IfPreferred {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let group = crypto_provider().kx_groups.into_iter().find(|group| group.name() == self.name());
        group.ok_or(PeerIncompatible::NoKxGroupsInCommon)?.start()
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::secp384r1
    }

    fn usable_for_version(&self, _version: ProtocolVersion) -> bool {
        PREFERS_P384.get()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio_rustls::TlsConnector;
    use tokio_rustls::rustls::{
        ClientConfig, HandshakeKind, RootCertStore,
        crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519},
        pki_types::PrivatePkcs8KeyDer,
        version::{TLS12, TLS13},
    };

    use super::*;
    use crate::system::certificate::{CertifiedKey, acceptor};

    #[tokio::test]
    async fn handshake_uses_the_first_group_of_the_client_without_a_retry() {
        let generated = rcgen::generate_simple_self_signed(["example.org".to_owned()]).unwrap();
        let private = PrivatePkcs8KeyDer::from(generated.signing_key.serialize_der());
        let chain = vec![generated.cert.der().clone()];
        let key = Arc::new(CertifiedKey::from_der(chain, private.into(), &crypto_provider()).unwrap());
        let server = acceptor(&[], move |_| Some(Arc::clone(&key))).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(generated.cert.der().clone()).unwrap();

        for (kx_groups, expected) in [
            (crypto_provider().kx_groups, NamedGroup::X25519),
            (vec![SECP256R1, SECP384R1], NamedGroup::secp256r1),
            (vec![SECP384R1, X25519], NamedGroup::secp384r1),
            (vec![SECP384R1], NamedGroup::secp384r1),
            // The previous client's preference must not carry over.
            (vec![X25519, SECP384R1], NamedGroup::X25519),
        ] {
            for version in [&TLS12, &TLS13] {
                let provider = CryptoProvider { kx_groups: kx_groups.clone(), ..crypto_provider() };
                let builder = ClientConfig::builder_with_provider(Arc::new(provider));
                let builder = builder.with_protocol_versions(&[version]).unwrap();
                let config = builder.with_root_certificates(roots.clone()).with_no_client_auth();
                let (near, far) = tokio::io::duplex(16 << 10);
                let connecting = TlsConnector::from(Arc::new(config)).connect("example.org".try_into().unwrap(), near);
                let (_client, accepted) = tokio::try_join!(connecting, server.accept(far)).unwrap();
                let session = accepted.get_ref().1;
                assert_eq!(session.negotiated_key_exchange_group().unwrap().name(), expected, "{version:?}");
                assert_eq!(session.handshake_kind(), Some(HandshakeKind::Full), "{expected:?} {version:?}");
            }
        }
    }
}
