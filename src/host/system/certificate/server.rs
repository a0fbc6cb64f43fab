//! Accepts TLS connections with the key exchange that the client prefers.
//!
//! If a rustls server supports P-384, it selects that group for every client that lists it, which browsers do. The
//! client then has to send a second hello, and the handshake costs many times as much CPU time as it does with X25519.
//! P-384 is therefore enabled only for the clients that prefer it.

use std::{fmt, io, sync::Arc};

use postroad_transport::tls::crypto_provider;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::rustls::{
    Error, NamedGroup, ServerConfig,
    crypto::CryptoProvider,
    server::{Acceptor, ClientHello, ResolvesServerCert},
};
use tokio_rustls::{LazyConfigAcceptor, server::TlsStream};

use super::CertifiedKey;

/// The TLS settings of one port.
#[derive(Clone, Debug)]
pub struct TlsServer {
    without_p384: Arc<ServerConfig>,
    with_p384: Arc<ServerConfig>,
}

impl TlsServer {
    /// Creates a server for these ALPN protocols. `choose` selects the certificate for the server name that a client
    /// requests. If it returns `None`, the handshake fails.
    ///
    /// # Errors
    /// Cannot fail with the TLS versions that are compiled in.
    pub fn new(
        protocols: &[&str],
        choose: impl Fn(Option<&str>) -> Option<Arc<CertifiedKey>> + Send + Sync + 'static,
    ) -> Result<Self, Error> {
        let resolver: Arc<dyn ResolvesServerCert> = Arc::new(Resolver(choose));
        let mut without_p384 = crypto_provider();
        without_p384.kx_groups.retain(|group| group.name() != NamedGroup::secp384r1);
        Ok(Self {
            without_p384: server_config(without_p384, protocols, Arc::clone(&resolver))?,
            with_p384: server_config(crypto_provider(), protocols, resolver)?,
        })
    }

    /// Performs the handshake.
    ///
    /// # Errors
    /// Returns `InvalidData` if the client violates the protocol or has no parameters in common with the server.
    pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(&self, stream: S) -> io::Result<TlsStream<S>> {
        let start = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
        let config = if prefers_p384(&start.client_hello()) { &self.with_p384 } else { &self.without_p384 };
        start.into_stream(Arc::clone(config)).await
    }

    /// The configuration for a QUIC endpoint, which cannot inspect the client's hello first.
    #[must_use]
    pub fn without_p384(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.without_p384)
    }

    /// The configuration that accepts every client, although most of them need a second round trip.
    pub(super) fn with_p384(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.with_p384)
    }
}

fn prefers_p384(hello: &ClientHello<'_>) -> bool {
    let supported = [NamedGroup::X25519, NamedGroup::secp256r1, NamedGroup::secp384r1];
    let offered = hello.named_groups().unwrap_or_default();
    offered.iter().find(|group| supported.contains(group)) == Some(&NamedGroup::secp384r1)
}

fn server_config(
    provider: CryptoProvider,
    protocols: &[&str],
    resolver: Arc<dyn ResolvesServerCert>,
) -> Result<Arc<ServerConfig>, Error> {
    let builder = ServerConfig::builder_with_provider(Arc::new(provider));
    let builder = builder.with_safe_default_protocol_versions()?.with_no_client_auth();
    let mut config = builder.with_cert_resolver(resolver);
    config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
    Ok(Arc::new(config))
}

struct Resolver<F>(F);

impl<F> fmt::Debug for Resolver<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Resolver")
    }
}

impl<F: Fn(Option<&str>) -> Option<Arc<CertifiedKey>> + Send + Sync> ResolvesServerCert for Resolver<F> {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.0(hello.server_name())
    }
}

#[cfg(test)]
mod tests {
    use tokio_rustls::TlsConnector;
    use tokio_rustls::rustls::{
        ClientConfig, HandshakeKind, RootCertStore,
        crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519},
        pki_types::PrivatePkcs8KeyDer,
        version::{TLS12, TLS13},
    };

    use super::*;

    #[tokio::test]
    async fn handshake_uses_the_first_group_of_the_client_without_a_retry() {
        let generated = rcgen::generate_simple_self_signed(["example.org".to_owned()]).unwrap();
        let private = PrivatePkcs8KeyDer::from(generated.signing_key.serialize_der());
        let chain = vec![generated.cert.der().clone()];
        let key = Arc::new(CertifiedKey::from_der(chain, private.into(), &crypto_provider()).unwrap());
        let server = TlsServer::new(&[], move |_| Some(Arc::clone(&key))).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(generated.cert.der().clone()).unwrap();

        for (kx_groups, expected) in [
            (crypto_provider().kx_groups, NamedGroup::X25519),
            (vec![SECP256R1, SECP384R1], NamedGroup::secp256r1),
            (vec![SECP384R1, X25519], NamedGroup::secp384r1),
            (vec![SECP384R1], NamedGroup::secp384r1),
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
