//! Verifies a peer's chain during a handshake, against this node's trust anchors or, when joining, against a
//! fingerprint.

use std::{fmt, sync::PoisonError};

use postroad_cluster::id::Name;
use postroad_core::time::WallTime;
use postroad_trust::{Anchors, Fingerprint, TrustError, verify_joined};
use rustls::{
    DigitallySignedStruct, DistinguishedName, Error, PeerIncompatible, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::danger::{ClientCertVerified, ClientCertVerifier},
};

use super::crypto_provider;
use super::{SharedTrust, VerifierOutput};

/// Formats a rejection for the peer: the code, followed by the message.
fn rejection(error: &TrustError) -> Error {
    Error::General(format!("{}: {error}", error.code()))
}

fn wall(now: UnixTime) -> WallTime {
    WallTime(now.as_secs().saturating_mul(1_000))
}

fn chain_slices<'a>(leaf: &'a CertificateDer<'_>, rest: &'a [CertificateDer<'_>]) -> Vec<&'a [u8]> {
    std::iter::once(leaf.as_ref()).chain(rest.iter().map(AsRef::as_ref)).collect()
}

/// Verifies that the peer holds the private key of its certificate. Only Ed25519 is accepted.
fn check_signature(
    algorithms: &WebPkiSupportedAlgorithms,
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    if signed.scheme != SignatureScheme::ED25519 {
        return Err(PeerIncompatible::NoSignatureSchemesInCommon.into());
    }
    verify_tls13_signature(message, certificate, signed, algorithms)
}

/// The signature verification methods that both verifiers share.
macro_rules! ed25519_only {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(PeerIncompatible::ServerDoesNotSupportTls12Or13.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            check_signature(&self.algorithms, message, certificate, signed)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }
    };
}

/// Accepts any peer that this node trusts. The peer's role is checked later, once the protocol is known.
pub(crate) struct PeerVerifier {
    trust: SharedTrust,
    algorithms: WebPkiSupportedAlgorithms,
    refusal: Option<VerifierOutput<TrustError>>,
}

impl PeerVerifier {
    /// Creates a verifier that stores its error in `refusal`, if that is given.
    pub(crate) fn new(trust: SharedTrust, refusal: Option<VerifierOutput<TrustError>>) -> Self {
        Self { trust, algorithms: crypto_provider().signature_verification_algorithms, refusal }
    }

    fn check(&self, leaf: &CertificateDer<'_>, rest: &[CertificateDer<'_>], now: UnixTime) -> Result<(), Error> {
        let Err(error) = self.trust.current().verify_chain(&chain_slices(leaf, rest), wall(now)) else { return Ok(()) };
        let refused = rejection(&error);
        if let Some(slot) = &self.refusal {
            *slot.lock().unwrap_or_else(PoisonError::into_inner) = Some(error);
        }
        Err(refused)
    }
}

impl fmt::Debug for PeerVerifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PeerVerifier")
    }
}

impl ServerCertVerifier for PeerVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(leaf, rest, now).map(|()| ServerCertVerified::assertion())
    }

    ed25519_only!();
}

impl ClientCertVerifier for PeerVerifier {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(leaf, rest, now).map(|()| ClientCertVerified::assertion())
    }

    ed25519_only!();
}

/// The result of verifying a seed during a join.
#[derive(Debug)]
pub(crate) enum SeedVerification {
    /// The peer is a control node of the expected cluster. Holds the trust anchors for its authority.
    Trusted(Anchors),
    /// The peer was rejected. `shown` is the fingerprint of the authority that it presented.
    Refused { error: TrustError, shown: Option<Fingerprint> },
}

/// Accepts only a control node whose authority matches the expected fingerprint.
pub(crate) struct JoinVerifier {
    fingerprint: Fingerprint,
    cluster: Option<Name>,
    algorithms: WebPkiSupportedAlgorithms,
    verification: VerifierOutput<SeedVerification>,
}

impl JoinVerifier {
    /// A verifier that stores its result in `verification`.
    pub(crate) fn new(
        fingerprint: Fingerprint,
        cluster: Option<Name>,
        verification: VerifierOutput<SeedVerification>,
    ) -> Self {
        let algorithms = crypto_provider().signature_verification_algorithms;
        Self { fingerprint, cluster, algorithms, verification }
    }
}

impl fmt::Debug for JoinVerifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JoinVerifier")
    }
}

impl ServerCertVerifier for JoinVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let chain = chain_slices(leaf, rest);
        let (verification, result) = match verify_joined(&self.fingerprint, self.cluster.as_ref(), &chain, wall(now)) {
            Ok((_, anchors)) => (SeedVerification::Trusted(anchors), Ok(ServerCertVerified::assertion())),
            Err(error) => {
                let refused = rejection(&error);
                // The authority is the third certificate. The fingerprints of the first two would mean nothing to a
                // user.
                let shown = chain.get(2).map(|der| Fingerprint::of(der));
                (SeedVerification::Refused { error, shown }, Err(refused))
            }
        };
        *self.verification.lock().unwrap_or_else(PoisonError::into_inner) = Some(verification);
        result
    }

    ed25519_only!();
}
