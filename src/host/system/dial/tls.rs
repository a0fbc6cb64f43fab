//! A TLS client that verifies certificates against this host's trusted CAs, as a web client does.

use std::{
    io,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use data_encoding::HEXLOWER;
use postroad_cluster::printable::some;
use postroad_core::time::WallTime;
use postroad_runtime::locks::lock;
use postroad_transport::tls::crypto_provider;
use quinn::ConnectionError;
use tokio::{
    net::TcpStream,
    task::{JoinError, spawn_blocking},
};
use tokio_rustls::rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        Resumption, VerifierBuilderError, WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature},
    pki_types::{CertificateDer, ServerName, UnixTime},
};
use tokio_rustls::{TlsConnector, client::TlsStream};

use super::plain;

/// How long the trusted CAs are cached. The host's packages update them a few times a year, but an operator who has
/// just added a CA has to wait this long.
const AUTHORITIES_KEPT: Duration = Duration::from_mins(5);

/// This host's trusted CAs, from `$SSL_CERT_FILE` and `$SSL_CERT_DIR` or else from the system store.
#[derive(Debug, Default)]
pub struct TrustStore(tokio::sync::Mutex<Option<(Instant, Arc<WebPkiServerVerifier>)>>);

impl TrustStore {
    /// Creates a client for the server `host`, which is a name or an address, with an optional ALPN protocol.
    ///
    /// # Errors
    /// Fails if this host has no trusted CAs, or if `host` is not a valid server name.
    pub async fn client(&self, host: &str, protocol: Option<&str>) -> Result<TlsClient, String> {
        let authorities = self.authorities().await.map_err(|error| error.to_string())?;
        TlsClient::new(host, protocol, Trusted::Authorities(authorities))
    }

    /// Returns a client configuration for any server. If this host has no trusted CAs, the error is deferred to the
    /// handshake, so that requests without TLS still work.
    ///
    /// # Errors
    /// Fails if the TLS library supports no protocol version.
    pub async fn config(&self, protocol: Option<&str>) -> Result<ClientConfig, String> {
        client_config(
            protocol,
            self.authorities().await.map_or_else(|error| Trusted::Nobody(error.to_string()), Trusted::Authorities),
            LastHandshake::default(),
        )
    }

    async fn authorities(&self) -> Result<Arc<WebPkiServerVerifier>, LoadAuthoritiesError> {
        let mut kept = self.0.lock().await;
        if let Some((read, authorities)) = &*kept
            && read.elapsed() < AUTHORITIES_KEPT
        {
            return Ok(Arc::clone(authorities));
        }
        let read = spawn_blocking(read_authorities).await?;
        let authorities = match (read, kept.take()) {
            (Ok(authorities), _) => authorities,
            (Err(why), Some((_, old))) => {
                tracing::warn!(%why, "could not reload the trusted CAs, keeping the previous ones");
                old
            }
            (Err(why), None) => return Err(why),
        };
        *kept = Some((Instant::now(), Arc::clone(&authorities)));
        Ok(authorities)
    }
}

/// Why this host's trusted CAs could not be loaded.
#[derive(Debug, thiserror::Error)]
enum LoadAuthoritiesError {
    /// Holds the first error from reading the certificate store, if there was one.
    #[error(
        "this host has no trusted CA certificates{}: install ca-certificates, or set SSL_CERT_FILE",
        .0.as_ref().map_or_default(|error| format!(" ({error})"))
    )]
    NoCertificates(Option<rustls_native_certs::Error>),
    #[error(transparent)]
    Verifier(#[from] VerifierBuilderError),
    #[error(transparent)]
    Task(#[from] JoinError),
}

fn read_authorities() -> Result<Arc<WebPkiServerVerifier>, LoadAuthoritiesError> {
    let found = rustls_native_certs::load_native_certs();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(found.certs);
    if roots.is_empty() {
        return Err(LoadAuthoritiesError::NoCertificates(found.errors.into_iter().next()));
    }
    let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::new(crypto_provider()));
    Ok(verifier.build()?)
}

/// The result of the last full handshake: the expiry of the server's certificate, or why it was rejected.
type LastHandshake = Arc<Mutex<Option<Result<Option<WallTime>, String>>>>;

/// An encrypted connection.
pub type Encrypted = TlsStream<TcpStream>;

/// A client for one server. It resumes its last session, in which case the server does not send its certificate.
#[derive(Debug)]
pub struct TlsClient {
    config: Arc<ClientConfig>,
    name: ServerName<'static>,
    last_handshake: LastHandshake,
}

impl TlsClient {
    /// Creates a client that accepts only the certificate with this hex-encoded SHA-256 fingerprint.
    ///
    /// # Errors
    /// Fails if `host` is not a valid server name.
    pub fn pinned(host: &str, protocol: Option<&str>, fingerprint: &str) -> Result<Self, String> {
        Self::new(host, protocol, Trusted::Fingerprint(fingerprint.to_owned()))
    }

    fn new(host: &str, protocol: Option<&str>, trusted: Trusted) -> Result<Self, String> {
        let name = ServerName::try_from(host.to_owned()).map_err(|_| format!("{host:?} is not a valid server name"))?;
        let last_handshake = Arc::new(Mutex::new(None));
        let mut config = client_config(protocol, trusted, Arc::clone(&last_handshake))?;
        config.resumption = Resumption::in_memory_sessions(1);
        Ok(Self { config: Arc::new(config), name, last_handshake })
    }

    /// Performs the TLS handshake on a connection.
    ///
    /// # Errors
    /// Returns a readable reason if the handshake fails.
    pub async fn encrypt(&self, stream: TcpStream) -> Result<Encrypted, String> {
        let connecting = TlsConnector::from(Arc::clone(&self.config)).connect(self.name.clone(), stream);
        connecting.await.map_err(|error| self.refusal().unwrap_or_else(|| plain(&error)))
    }

    /// The configuration, for QUIC.
    pub fn config(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.config)
    }

    /// Explains a failed QUIC handshake. `alpn_message` supplies the message if the server rejects the ALPN protocol.
    pub fn quic_failure(&self, error: &ConnectionError, alpn_message: impl FnOnce() -> String) -> String {
        /// The QUIC error code for the TLS alert "no application protocol".
        const NO_PROTOCOL: u64 = 0x178;
        self.refusal().unwrap_or_else(|| match error {
            ConnectionError::ConnectionClosed(close) if u64::from(close.error_code) == NO_PROTOCOL => alpn_message(),
            other => other.to_string(),
        })
    }

    /// Returns why the server's certificate was rejected, if it was.
    pub fn refusal(&self) -> Option<String> {
        lock(&self.last_handshake).as_ref()?.as_ref().err().cloned()
    }

    /// Returns when the server's certificate expires.
    pub fn certificate_ends(&self) -> Option<WallTime> {
        lock(&self.last_handshake).as_ref()?.as_ref().ok().copied().flatten()
    }
}

fn client_config(
    protocol: Option<&str>,
    trusted: Trusted,
    last_handshake: LastHandshake,
) -> Result<ClientConfig, String> {
    let provider = crypto_provider();
    let verifier = Verifier { trusted, algorithms: provider.signature_verification_algorithms, last_handshake };
    let config = ClientConfig::builder_with_provider(Arc::new(provider));
    let config = config.with_safe_default_protocol_versions().map_err(|error| error.to_string())?;
    let mut config = config.dangerous().with_custom_certificate_verifier(Arc::new(verifier)).with_no_client_auth();
    config.alpn_protocols = protocol.iter().map(|protocol| protocol.as_bytes().to_vec()).collect();
    Ok(config)
}

/// Verifies a certificate as web clients do, and records the result in `last_handshake`. This is needed because after a
/// rejection, rustls and quinn return no certificate and give the reason only as a string.
#[derive(Debug)]
struct Verifier {
    trusted: Trusted,
    algorithms: WebPkiSupportedAlgorithms,
    last_handshake: LastHandshake,
}

#[derive(Debug)]
enum Trusted {
    Authorities(Arc<WebPkiServerVerifier>),
    Fingerprint(String),
    /// No CA is trusted, for the given reason.
    Nobody(String),
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verified = match &self.trusted {
            Trusted::Authorities(authorities) => {
                authorities.verify_server_cert(certificate, intermediates, name, ocsp, now)
            }
            Trusted::Fingerprint(pinned) => match HEXLOWER.encode(&postroad_trust::sha256(&[certificate])) {
                found if found.eq_ignore_ascii_case(pinned) => Ok(ServerCertVerified::assertion()),
                found => Err(Error::General(format!("certificate fingerprint mismatch: got {found}"))),
            },
            Trusted::Nobody(why) => Err(Error::General(why.clone())),
        };
        *lock(&self.last_handshake) = Some(match &verified {
            Ok(_) => Ok(postroad_trust::certificate_ends(certificate)),
            Err(error) => Err(describe_tls_error(error)),
        });
        verified
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Describes a connection error in plain words, including a wrapped TLS handshake error.
pub(in crate::system) fn explain(error: &io::Error) -> String {
    let inner = error.get_ref();
    match (inner.and_then(|inner| inner.downcast_ref()), inner.and_then(|inner| inner.downcast_ref())) {
        (Some(handshake), _) => describe_tls_error(handshake),
        (None, Some(wrapped)) => explain(wrapped),
        (None, None) => plain(error),
    }
}

fn describe_tls_error(error: &Error) -> String {
    let why = match error {
        Error::InvalidCertificate(why) => why,
        Error::General(why) => return why.clone(),
        other => return other.to_string(),
    };
    match why {
        CertificateError::ExpiredContext { time, not_after } => {
            format!("certificate expired {} ago", span(time.as_secs().saturating_sub(not_after.as_secs())))
        }
        CertificateError::NotValidYetContext { time, not_before } => {
            let wait = span(not_before.as_secs().saturating_sub(time.as_secs()));
            format!("certificate not valid for another {wait}, unless this host's clock is wrong")
        }
        CertificateError::NotValidForNameContext { presented, .. } if !presented.is_empty() => {
            // They are written as `DnsName("a.example")` and `IpAddress(192.0.2.7)`.
            let name = |name: &String| {
                let inner = name.split_once('(').map_or(name.as_str(), |(_, inner)| inner);
                inner.trim_matches(['"', ')']).to_owned()
            };
            format!("the certificate is for {}", some(presented.iter().map(name)))
        }
        // The other two errors mean that a trusted CA has the issuer's name but a different key, which is common with
        // self-signed certificates.
        CertificateError::UnknownIssuer
        | CertificateError::BadSignature
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "certificate signed by a CA that this host does not trust".to_owned()
        }
        other => format!("certificate rejected: {other}"),
    }
}

/// Formats a duration in the largest unit that fits.
fn span(seconds: u64) -> String {
    let units = [(86_400, "day"), (3_600, "hour"), (60, "minute"), (1, "second")];
    let (unit, name) = units.into_iter().find(|(unit, _)| seconds >= *unit).unwrap_or((1, "second"));
    let count = seconds / unit;
    format!("{count} {name}{}", if count == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn explains_why_a_certificate_was_rejected() {
        let at = |seconds| UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        let expired = |seconds| CertificateError::ExpiredContext { time: at(1_000_000), not_after: at(seconds) };
        let named = |names: &[&str]| CertificateError::NotValidForNameContext {
            expected: ServerName::try_from("a.example").unwrap(),
            presented: names.iter().map(ToString::to_string).collect(),
        };
        let cases = [
            (expired(1_000_000 - 3 * 86_400 - 5), "certificate expired 3 days ago"),
            (expired(1_000_000 - 3_600), "certificate expired 1 hour ago"),
            (expired(1_000_000), "certificate expired 0 seconds ago"),
            (
                CertificateError::NotValidYetContext { time: at(60), not_before: at(180) },
                "certificate not valid for another 2 minutes, unless this host's clock is wrong",
            ),
            (named(&["DnsName(\"other.example\")"]), "the certificate is for other.example"),
            (
                named(&["DnsName(\"*.b.example\")", "IpAddress(192.0.2.7)"]),
                "the certificate is for *.b.example, 192.0.2.7",
            ),
            (CertificateError::UnknownIssuer, "certificate signed by a CA that this host does not trust"),
        ];
        for (why, expected) in cases {
            assert_eq!(describe_tls_error(&Error::InvalidCertificate(why)), expected);
        }
    }
}
