//! TLS as web clients have it: certificates are checked against the authorities that this host trusts.

use std::{
    io,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use data_encoding::HEXLOWER;
use postroad_cluster::printable::some;
use postroad_core::time::WallTime;
use postroad_runtime::locks::lock;
use quinn::ConnectionError;
use tokio::{net::TcpStream, task::spawn_blocking};
use tokio_rustls::rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        Resumption, WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{self, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature},
    pki_types::{CertificateDer, ServerName, UnixTime},
};
use tokio_rustls::{TlsConnector, client::TlsStream};

use super::plain;

/// How long the authorities are kept before they are read again: the host's packages renew them some times a year, and
/// an operator who has just added one waits for that.
const AUTHORITIES_KEPT: Duration = Duration::from_mins(5);

/// The authorities that this host trusts: those in `$SSL_CERT_FILE` and `$SSL_CERT_DIR`, else the system's own.
#[derive(Debug, Default)]
pub struct TrustStore(tokio::sync::Mutex<Option<(Instant, Arc<WebPkiServerVerifier>)>>);

impl TrustStore {
    /// Prepares handshakes with the server `host`, a name or an address, for this application protocol, if one is asked for
    /// (ALPN).
    ///
    /// # Errors
    /// When this host trusts nobody, or no certificate could have that name.
    pub async fn client(&self, host: &str, protocol: Option<&str>) -> Result<TlsClient, String> {
        TlsClient::new(host, protocol, Trusted::Authorities(self.authorities().await?))
    }

    /// The configuration of a client for any server. Where this host trusts nobody, only handshakes fail, so that requests
    /// without TLS still work.
    ///
    /// # Errors
    /// When the TLS library supports no version of the protocol.
    pub async fn config(&self, protocol: Option<&str>) -> Result<ClientConfig, String> {
        client_config(
            protocol,
            self.authorities().await.map_or_else(Trusted::Nobody, Trusted::Authorities),
            Seen::default(),
        )
    }

    async fn authorities(&self) -> Result<Arc<WebPkiServerVerifier>, String> {
        let mut kept = self.0.lock().await;
        if let Some((read, authorities)) = &*kept
            && read.elapsed() < AUTHORITIES_KEPT
        {
            return Ok(Arc::clone(authorities));
        }
        let read = spawn_blocking(read_authorities).await.map_err(|error| error.to_string())?;
        let authorities = match (read, kept.take()) {
            (Ok(authorities), _) => authorities,
            (Err(why), Some((_, old))) => {
                tracing::warn!(%why, "using the authorities that this host trusted before");
                old
            }
            (Err(why), None) => return Err(why),
        };
        *kept = Some((Instant::now(), Arc::clone(&authorities)));
        Ok(authorities)
    }
}

fn read_authorities() -> Result<Arc<WebPkiServerVerifier>, String> {
    let found = rustls_native_certs::load_native_certs();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(found.certs);
    if roots.is_empty() {
        let why = found.errors.first().map(|error| format!(" ({error})")).unwrap_or_default();
        return Err(format!("this host trusts no authority{why}: install ca-certificates, or set SSL_CERT_FILE"));
    }
    let verifier =
        WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::new(crypto::ring::default_provider()));
    verifier.build().map_err(|error| error.to_string())
}

/// What the last whole handshake has seen of the server's certificate: when it ends, or why it was refused.
type Seen = Arc<Mutex<Option<Result<Option<WallTime>, String>>>>;

/// An encrypted connection.
pub type Encrypted = TlsStream<TcpStream>;

/// A client of one server, which resumes its last session: then the server shows no certificate again.
#[derive(Debug)]
pub struct TlsClient {
    config: Arc<ClientConfig>,
    name: ServerName<'static>,
    seen: Seen,
}

impl TlsClient {
    /// One that accepts the certificate with this SHA-256, in hexadecimal digits, and no other.
    ///
    /// # Errors
    /// When no server could have that name.
    pub fn pinned(host: &str, protocol: Option<&str>, fingerprint: &str) -> Result<Self, String> {
        Self::new(host, protocol, Trusted::Fingerprint(fingerprint.to_owned()))
    }

    fn new(host: &str, protocol: Option<&str>, trusted: Trusted) -> Result<Self, String> {
        let name = ServerName::try_from(host.to_owned()).map_err(|_| format!("{host:?} is not a valid server name"))?;
        let seen = Arc::new(Mutex::new(None));
        let mut config = client_config(protocol, trusted, Arc::clone(&seen))?;
        config.resumption = Resumption::in_memory_sessions(1);
        Ok(Self { config: Arc::new(config), name, seen })
    }

    /// Encrypts a connection.
    ///
    /// # Errors
    /// Why the handshake failed, in plain words.
    pub async fn encrypt(&self, stream: TcpStream) -> Result<Encrypted, String> {
        let connecting = TlsConnector::from(Arc::clone(&self.config)).connect(self.name.clone(), stream);
        connecting.await.map_err(|error| self.refusal().unwrap_or_else(|| plain(&error)))
    }

    /// The configuration, for QUIC.
    pub fn config(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.config)
    }

    /// Why a handshake over QUIC has failed. `unspoken` says that the server does not know the application protocol.
    pub fn quic_failure(&self, error: &ConnectionError, unspoken: impl FnOnce() -> String) -> String {
        /// QUIC's error for TLS's alert "no application protocol".
        const NO_PROTOCOL: u64 = 0x178;
        self.refusal().unwrap_or_else(|| match error {
            ConnectionError::ConnectionClosed(close) if u64::from(close.error_code) == NO_PROTOCOL => unspoken(),
            other => other.to_string(),
        })
    }

    /// Why the server's certificate was refused, if it was.
    pub fn refusal(&self) -> Option<String> {
        lock(&self.seen).as_ref()?.as_ref().err().cloned()
    }

    /// When the server's certificate ends.
    pub fn certificate_ends(&self) -> Option<WallTime> {
        lock(&self.seen).as_ref()?.as_ref().ok().copied().flatten()
    }
}

fn client_config(protocol: Option<&str>, trusted: Trusted, seen: Seen) -> Result<ClientConfig, String> {
    let provider = crypto::ring::default_provider();
    let verifier = Verifier { trusted, algorithms: provider.signature_verification_algorithms, seen };
    let config = ClientConfig::builder_with_provider(Arc::new(provider));
    let config = config.with_safe_default_protocol_versions().map_err(|error| error.to_string())?;
    let mut config = config.dangerous().with_custom_certificate_verifier(Arc::new(verifier)).with_no_client_auth();
    config.alpn_protocols = protocol.iter().map(|protocol| protocol.as_bytes().to_vec()).collect();
    Ok(config)
}

/// Checks a certificate as web clients do, and records the result in `seen`. That is needed because after a refusal,
/// rustls and quinn return no certificate, and give the reason only as a text.
#[derive(Debug)]
struct Verifier {
    trusted: Trusted,
    algorithms: WebPkiSupportedAlgorithms,
    seen: Seen,
}

#[derive(Debug)]
enum Trusted {
    Authorities(Arc<WebPkiServerVerifier>),
    Fingerprint(String),
    /// With the reason.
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
                found => Err(Error::General(format!("its certificate has another fingerprint: {found}"))),
            },
            Trusted::Nobody(why) => Err(Error::General(why.clone())),
        };
        *lock(&self.seen) = Some(match &verified {
            Ok(_) => Ok(postroad_trust::certificate_ends(certificate)),
            Err(error) => Err(refused(error)),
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

/// Why a connection failed, in plain words, also where a handshake within it did.
pub(in crate::system) fn explain(error: &io::Error) -> String {
    let inner = error.get_ref();
    match (inner.and_then(|inner| inner.downcast_ref()), inner.and_then(|inner| inner.downcast_ref())) {
        (Some(handshake), _) => refused(handshake),
        (None, Some(wrapped)) => explain(wrapped),
        (None, None) => plain(error),
    }
}

fn refused(error: &Error) -> String {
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
            format!("certificate not valid for another {wait}, if this host's clock is right")
        }
        CertificateError::NotValidForNameContext { presented, .. } if !presented.is_empty() => {
            // They are written as `DnsName("a.example")` and `IpAddress(192.0.2.7)`.
            let name = |name: &String| {
                let inner = name.split_once('(').map_or(name.as_str(), |(_, inner)| inner);
                inner.trim_matches(['"', ')']).to_owned()
            };
            format!("the certificate is for {}", some(presented.iter().map(name)))
        }
        // The other two mean that a trusted authority has the issuer's name and another key, as among self-signed ones.
        CertificateError::UnknownIssuer
        | CertificateError::BadSignature
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "certificate of an authority that this host does not trust".to_owned()
        }
        other => format!("certificate refused: {other}"),
    }
}

/// Some time in the largest unit that it has.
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
    fn refused_certificates_are_explained() {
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
                "certificate not valid for another 2 minutes, if this host's clock is right",
            ),
            (named(&["DnsName(\"other.example\")"]), "the certificate is for other.example"),
            (
                named(&["DnsName(\"*.b.example\")", "IpAddress(192.0.2.7)"]),
                "the certificate is for *.b.example, 192.0.2.7",
            ),
            (CertificateError::UnknownIssuer, "certificate of an authority that this host does not trust"),
        ];
        for (why, expected) in cases {
            assert_eq!(refused(&Error::InvalidCertificate(why)), expected);
        }
    }
}
