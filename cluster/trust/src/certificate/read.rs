//! Parses untrusted peer certificates. Only the exact forms that Postroad issues are accepted.

use std::collections::BTreeSet;

use postroad_cluster::{
    id::{Name, NodeId, Role},
    limits::{CERTIFICATE_BYTES_MAX, CERTIFICATE_CHAIN_MAX},
};
use postroad_core::time::WallTime;
use x509_parser::{
    certificate::{BasicExtension, TbsCertificate, X509Certificate},
    error::X509Error,
    extensions::GeneralName,
    oid_registry::OID_SIG_ED25519,
    prelude::FromDer,
};

use super::{CertificateName, ValidityPeriod, cluster_domain};
use crate::{PublicKey, Serial, TrustError, error::ChainPosition, verify_signature};

/// A node's certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Leaf {
    pub(crate) cluster: Name,
    pub(crate) node: NodeId,
    pub(crate) roles: BTreeSet<Role>,
    pub(crate) public: PublicKey,
    pub(crate) serial: Serial,
    pub(crate) validity: ValidityPeriod,
}

/// The certificate of a control node's issuing key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct IssuerCertificate {
    pub(crate) cluster: Name,
    pub(crate) node: NodeId,
    pub(crate) public: PublicKey,
    pub(crate) serial: Serial,
    pub(crate) validity: ValidityPeriod,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AuthorityCertificate {
    pub(crate) cluster: Name,
    pub(crate) public: PublicKey,
    pub(crate) validity: ValidityPeriod,
}

/// Checks the length of a chain and the size of each certificate before anything is parsed.
pub(crate) fn check_bounds(chain: &[&[u8]]) -> Result<(), TrustError> {
    if !(1..=CERTIFICATE_CHAIN_MAX).contains(&chain.len()) {
        return Err(TrustError::ChainLength { found: chain.len() });
    }
    chain.iter().try_for_each(|certificate| check_size(certificate))
}

fn check_size(der: &[u8]) -> Result<(), TrustError> {
    if der.len() > CERTIFICATE_BYTES_MAX {
        return Err(TrustError::CertificateTooLarge { bytes: der.len() });
    }
    Ok(())
}

/// Returns the expiry time of any X.509 certificate, such as a web server's, or `None` if it cannot be parsed.
#[must_use]
pub fn certificate_ends(der: &[u8]) -> Option<WallTime> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    let seconds = u64::try_from(certificate.validity().not_after.timestamp()).ok()?;
    Some(WallTime(seconds.saturating_mul(1_000)))
}

pub(crate) fn leaf(der: &[u8]) -> Result<Leaf, TrustError> {
    let certificate = open(der, ChainPosition::Leaf)?;
    let reader = Reader { tbs: &certificate.tbs_certificate, position: ChainPosition::Leaf };
    reader.leaf_usage()?;
    let (names, cluster) = reader.names()?;
    let mut node = None;
    let mut roles = BTreeSet::new();
    for name in names {
        let first = match name {
            CertificateName::Node(found) => node.replace(found).is_none(),
            CertificateName::Role(role) => roles.insert(role),
            _ => false,
        };
        if !first {
            return Err(reader.malformed("its names do not identify a single node"));
        }
    }
    let Some(node) = node.filter(|_| !roles.is_empty()) else {
        return Err(reader.malformed("it does not specify a node or a role"));
    };
    let public = reader.public()?;
    let serial = reader.serial()?;
    let validity = reader.window()?;
    Ok(Leaf { cluster, node, roles, public, serial, validity })
}

pub(crate) fn issuer(der: &[u8]) -> Result<IssuerCertificate, TrustError> {
    let certificate = open(der, ChainPosition::Issuer)?;
    let reader = Reader { tbs: &certificate.tbs_certificate, position: ChainPosition::Issuer };
    reader.issuer_usage(0)?;
    let (names, cluster) = reader.names()?;
    let [CertificateName::Issuer(node)] = names[..] else {
        return Err(reader.malformed("its names do not identify a single issuer"));
    };
    reader.confined_to(&cluster)?;
    let public = reader.public()?;
    let serial = reader.serial()?;
    let validity = reader.window()?;
    Ok(IssuerCertificate { cluster, node, public, serial, validity })
}

pub(crate) fn authority(der: &[u8]) -> Result<AuthorityCertificate, TrustError> {
    let certificate = open(der, ChainPosition::Authority)?;
    let reader = Reader { tbs: &certificate.tbs_certificate, position: ChainPosition::Authority };
    reader.issuer_usage(1)?;
    let (names, cluster) = reader.names()?;
    if names != [CertificateName::Authority] {
        return Err(reader.malformed("its names do not identify a single authority"));
    }
    reader.confined_to(&cluster)?;
    let public = reader.public()?;
    let validity = reader.window()?;
    reader.serial()?;
    Ok(AuthorityCertificate { cluster, public, validity })
}

/// Whether this key signed the certificate.
pub(crate) fn is_signed_by(der: &[u8], key: &PublicKey) -> bool {
    open(der, ChainPosition::Issuer).is_ok_and(|certificate| {
        verify_signature(key, certificate.tbs_certificate.as_ref(), &certificate.signature_value.data).is_ok()
    })
}

fn open(der: &[u8], position: ChainPosition) -> Result<X509Certificate<'_>, TrustError> {
    check_size(der)?;
    match X509Certificate::from_der(der) {
        Ok(([], certificate)) => Ok(certificate),
        Ok(_) => Err(TrustError::CertificateMalformed { position, reason: "it has trailing bytes" }),
        Err(_) => Err(TrustError::CertificateMalformed { position, reason: "it is not an X.509 certificate" }),
    }
}

/// A certificate that is being parsed, and its position in the chain for error messages.
struct Reader<'a> {
    tbs: &'a TbsCertificate<'a>,
    position: ChainPosition,
}

impl Reader<'_> {
    const fn malformed(&self, reason: &'static str) -> TrustError {
        TrustError::CertificateMalformed { position: self.position, reason }
    }

    /// Returns the value of an extension that must be present exactly once.
    fn extension<'x, T>(&self, read: Result<Option<BasicExtension<&'x T>>, X509Error>) -> Result<&'x T, TrustError> {
        match read {
            Ok(Some(extension)) => Ok(extension.value),
            Ok(None) => Err(self.malformed("an extension is missing")),
            Err(_) => Err(self.malformed("an extension is duplicated or unreadable")),
        }
    }

    fn leaf_usage(&self) -> Result<(), TrustError> {
        if self.extension(self.tbs.basic_constraints())?.ca {
            return Err(TrustError::CertificateIssuerFlag { position: self.position });
        }
        let usage = self.extension(self.tbs.key_usage())?;
        let extended = match self.tbs.extended_key_usage() {
            Ok(None) => return Err(TrustError::CertificateUsage { position: self.position }),
            read => self.extension(read)?,
        };
        let other = extended.any
            || extended.code_signing
            || extended.email_protection
            || extended.time_stamping
            || extended.ocsp_signing
            || !extended.other.is_empty();
        let fits = usage.digital_signature() && !usage.key_cert_sign() && !other;
        if fits && extended.client_auth && extended.server_auth {
            return Ok(());
        }
        Err(TrustError::CertificateUsage { position: self.position })
    }

    fn issuer_usage(&self, path_length: u32) -> Result<(), TrustError> {
        let constraints = match self.tbs.basic_constraints() {
            Ok(None) => return Err(TrustError::CertificateIssuerFlag { position: self.position }),
            read => self.extension(read)?,
        };
        if !constraints.ca {
            return Err(TrustError::CertificateIssuerFlag { position: self.position });
        }
        if constraints.path_len_constraint != Some(path_length) {
            return Err(TrustError::CertificatePathTooLong);
        }
        if !self.extension(self.tbs.key_usage())?.key_cert_sign() {
            return Err(TrustError::CertificateUsage { position: self.position });
        }
        Ok(())
    }

    fn confined_to(&self, cluster: &Name) -> Result<(), TrustError> {
        let confined = match self.tbs.name_constraints() {
            Ok(None) => false,
            read => {
                let found = self.extension(read)?;
                let domain = cluster_domain(cluster);
                let permitted = found.permitted_subtrees.as_deref().unwrap_or_default();
                matches!(permitted, [only] if only.base == GeneralName::DNSName(&domain))
                    && found.excluded_subtrees.is_none()
            }
        };
        if confined { Ok(()) } else { Err(TrustError::CertificateNameConstraint { position: self.position }) }
    }

    /// Returns all subject alternative names and their cluster, which must be the same for all of them.
    fn names(&self) -> Result<(Vec<CertificateName>, Name), TrustError> {
        let found = &self.extension(self.tbs.subject_alternative_name())?.general_names;
        let mut names = Vec::with_capacity(found.len());
        let mut cluster = None;
        for name in found {
            let GeneralName::DNSName(dns) = name else {
                return Err(self.malformed("it has a name that is not a domain name"));
            };
            let Some((name, its_cluster)) = CertificateName::parse(dns) else {
                return Err(self.malformed("it has a name that is not a Postroad name"));
            };
            if cluster.get_or_insert_with(|| its_cluster.clone()) != &its_cluster {
                return Err(self.malformed("it names two clusters"));
            }
            names.push(name);
        }
        cluster.map(|cluster| (names, cluster)).ok_or_else(|| self.malformed("it has no name"))
    }

    fn public(&self) -> Result<PublicKey, TrustError> {
        let info = &self.tbs.subject_pki;
        let bits = &info.subject_public_key;
        match <[u8; 32]>::try_from(bits.data.as_ref()) {
            Ok(bytes) if info.algorithm.algorithm == OID_SIG_ED25519 && bits.unused_bits == 0 => Ok(PublicKey(bytes)),
            _ => Err(self.malformed("its key is not Ed25519")),
        }
    }

    fn serial(&self) -> Result<Serial, TrustError> {
        match <[u8; 16]>::try_from(self.tbs.raw_serial()) {
            Ok(bytes) if (0x40..=0x7f).contains(&bytes[0]) => Ok(Serial(bytes)),
            _ => Err(self.malformed("its serial number is not 16 bytes starting with 40 to 7f")),
        }
    }

    fn window(&self) -> Result<ValidityPeriod, TrustError> {
        let validity = self.tbs.validity();
        let starts = millis(validity.not_before.timestamp());
        let expires = millis(validity.not_after.timestamp());
        match (starts, expires) {
            (Some(starts), Some(expires)) if starts < expires => Ok(ValidityPeriod { starts, expires }),
            _ => Err(self.malformed("its validity period ends before it starts")),
        }
    }
}

fn millis(seconds: i64) -> Option<WallTime> {
    u64::try_from(seconds).ok()?.checked_mul(1_000).map(WallTime)
}
