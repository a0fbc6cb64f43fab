//! TLS for probe connections. Certificates are verified as in libpq: any certificate is accepted if no CA is
//! configured, and otherwise the check matches `verify-ca`. Host names are never verified, because nodes are addressed
//! by IP and report their own identity (DB-11).

use std::{
    future::Future,
    io,
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use postroad_transport::tls::crypto_provider;
use postroad_trust::{is_signed_with, verify_foreign_chain};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};
use tokio_postgres::tls::{ChannelBinding, TlsConnect, TlsStream};
use tokio_rustls::rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::WebPkiSupportedAlgorithms,
    pki_types::{CertificateDer, ServerName, UnixTime},
};
use tokio_rustls::{TlsConnector, client};

use super::settings::{Authorities, Tls};

/// A client that checks the server's certificate in the handshake.
pub(super) fn client_config(tls: &Tls) -> ClientConfig {
    Verifier::new(tls).into_config()
}

/// Completes the TLS handshake first and reports separately whether the server is trusted, so that the caller can close
/// an untrusted connection cleanly.
pub(super) async fn encrypt_then_check(
    stream: TcpStream,
    tls: &Tls,
    address: SocketAddr,
) -> io::Result<(client::TlsStream<TcpStream>, Result<(), &'static str>)> {
    let config = Verifier { is_chain_checked_later: true, ..Verifier::new(tls) }.into_config();
    let DatabaseTls(stream) = Connector::new(config, address).connect(stream).await?;
    let trusted = match stream.get_ref().1.peer_certificates() {
        Some([server, intermediates @ ..]) => Verifier::new(tls).check_chain(server, intermediates, UnixTime::now()),
        _ => Err("the node has no certificate"),
    };
    Ok((stream, trusted))
}

/// Whether a handshake failed although the other side speaks TLS.
pub(super) fn is_refusal(error: &io::Error) -> bool {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<Error>());
    cause.is_some_and(|cause| !matches!(cause, Error::InvalidMessage(_)))
}

/// Encrypts a connection to one node.
pub(super) struct Connector {
    config: Arc<ClientConfig>,
    name: ServerName<'static>,
}

impl Connector {
    pub(super) fn new(config: ClientConfig, address: SocketAddr) -> Self {
        Self { config: Arc::new(config), name: ServerName::IpAddress(address.ip().into()) }
    }
}

#[derive(Debug)]
struct Verifier {
    /// If `None`, the connection is encrypted but not authenticated.
    authorities: Option<Authorities>,
    is_chain_checked_later: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    fn new(tls: &Tls) -> Self {
        let authorities = match tls {
            Tls::Required { ca } => ca.clone(),
            Tls::Preferred | Tls::Disabled => None,
        };
        let algorithms = crypto_provider().signature_verification_algorithms;
        Self { authorities, is_chain_checked_later: false, algorithms }
    }

    fn into_config(self) -> ClientConfig {
        let config = ClientConfig::builder_with_provider(Arc::new(crypto_provider()));
        let config = config.with_safe_default_protocol_versions().expect("ring has ciphers for the default versions");
        config.dangerous().with_custom_certificate_verifier(Arc::new(self)).with_no_client_auth()
    }

    fn check_chain(
        &self,
        server: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), &'static str> {
        let Some(authorities) = &self.authorities else { return Ok(()) };
        verify_foreign_chain(server, intermediates, authorities, self.algorithms.all, now)
    }

    /// Checks that the server owns the certificate's key. The check is skipped if any certificate is accepted, because
    /// it would prove nothing.
    fn check_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let mut schemes = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        if self.authorities.is_none()
            || schemes.any(|(_, algorithms)| is_signed_with(certificate, algorithms, message, signed.signature()))
        {
            return Ok(HandshakeSignatureValid::assertion());
        }
        Err(CertificateError::BadSignature.into())
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if !self.is_chain_checked_later {
            self.check_chain(certificate, intermediates, now).map_err(|reason| Error::General(reason.to_owned()))?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.check_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.check_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let mut schemes = self.algorithms.supported_schemes();
        if self.authorities.is_none() {
            schemes.extend([SignatureScheme::ECDSA_NISTP521_SHA512, SignatureScheme::ED448]);
        }
        schemes
    }
}

/// A connection with TLS.
pub(super) struct DatabaseTls(client::TlsStream<TcpStream>);

impl TlsConnect<TcpStream> for Connector {
    type Stream = DatabaseTls;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<DatabaseTls>> + Send>>;

    fn connect(self, stream: TcpStream) -> Self::Future {
        let connecting = TlsConnector::from(self.config).connect(self.name, stream);
        Box::pin(async move { connecting.await.map(DatabaseTls) })
    }
}

impl TlsStream for DatabaseTls {
    fn channel_binding(&self) -> ChannelBinding {
        // The driver then authenticates without channel binding, which servers accept.
        ChannelBinding::none()
    }
}

impl AsyncRead for DatabaseTls {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl AsyncWrite for DatabaseTls {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
