//! The profile of Postroad's certificates: their names, their validity periods, and how each kind is built.

pub(crate) mod foreign;
pub(crate) mod read;

use std::{collections::BTreeSet, time::Duration};

use postroad_cluster::{
    id::{Name, NodeId, Role},
    limits::CERTIFICATE_EARLY,
};
use postroad_core::time::WallTime;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa,
    KeyUsagePurpose, NameConstraints, PublicKeyData, SanType, SerialNumber, SignatureAlgorithm,
};
use time::OffsetDateTime;

use crate::{PublicKey, Serial, SigningKey, TrustError, error::ChainPosition};

/// The domain of every name in a certificate. It is reserved for private use, so no name can belong to anyone else.
const DOMAIN: &str = "postroad.internal";

/// A subject alternative name in a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CertificateName {
    Authority,
    Issuer(NodeId),
    Node(NodeId),
    Role(Role),
}

impl CertificateName {
    pub(crate) fn dns(&self, cluster: &Name) -> String {
        let suffix = cluster_domain(cluster);
        match self {
            Self::Authority => format!("authority.{suffix}"),
            Self::Issuer(node) => format!("{}.issuer.{suffix}", node.0),
            Self::Node(node) => format!("{}.node.{suffix}", node.0),
            Self::Role(role) => format!("{role}.role.{suffix}"),
        }
    }

    /// Parses a DNS name into a name and its cluster. Accepts only the exact form that [`CertificateName::dns`]
    /// produces.
    pub(crate) fn parse(dns: &str) -> Option<(Self, Name)> {
        let (name, cluster) = Self::parse_loosely(dns)?;
        (name.dns(&cluster) == dns).then_some((name, cluster))
    }

    fn parse_loosely(dns: &str) -> Option<(Self, Name)> {
        let labels = dns.strip_suffix(DOMAIN)?.strip_suffix('.')?;
        let (labels, cluster) = labels.rsplit_once('.')?;
        let name = match labels.split_once('.') {
            None if labels == "authority" => Self::Authority,
            Some((node, "issuer")) => Self::Issuer(NodeId(node.parse().ok()?)),
            Some((node, "node")) => Self::Node(NodeId(node.parse().ok()?)),
            Some((role, "role")) => Self::Role(role.parse().ok()?),
            _ => return None,
        };
        Some((name, cluster.parse().ok()?))
    }
}

/// The common suffix of all names in a cluster's certificates.
pub(crate) fn cluster_domain(cluster: &Name) -> String {
    format!("{cluster}.{DOMAIN}")
}

/// The validity period of a certificate in whole seconds, from `starts` (inclusive) to `expires` (exclusive).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ValidityPeriod {
    pub(crate) starts: WallTime,
    pub(crate) expires: WallTime,
}

impl ValidityPeriod {
    /// Returns the validity period of a certificate issued at `wall`. It is backdated to allow for clocks that are
    /// behind.
    pub(crate) const fn issued(wall: WallTime, lifetime: Duration) -> Self {
        let starts = wall.before(CERTIFICATE_EARLY);
        let expires = wall.after(lifetime);
        Self { starts: WallTime(starts.0 / 1_000 * 1_000), expires: WallTime(expires.0 / 1_000 * 1_000) }
    }

    /// Checks that the certificate is valid at `wall`. `position` identifies the certificate in errors.
    pub(crate) fn check(self, position: ChainPosition, wall: WallTime) -> Result<(), TrustError> {
        if wall < self.starts {
            return Err(TrustError::CertificateNotYetValid { position, starts: self.starts, wall });
        }
        if wall >= self.expires {
            return Err(TrustError::CertificateExpired { position, expired: self.expires, wall });
        }
        Ok(())
    }

    /// Returns the intersection of this period and `outer`.
    pub(crate) fn within(self, outer: Self) -> Self {
        Self { starts: self.starts.max(outer.starts), expires: self.expires.min(outer.expires) }
    }
}

/// The fields that all three kinds of certificates have in common.
pub(crate) struct CertificateTemplate<'a> {
    pub(crate) cluster: &'a Name,
    pub(crate) validity: ValidityPeriod,
    pub(crate) serial: Serial,
}

impl CertificateTemplate<'_> {
    /// The root CA. It can certify one level of issuers, and is constrained to this cluster's names.
    pub(crate) fn authority(&self, public: &PublicKey) -> Result<CertificateParams, TrustError> {
        let subject = format!("Postroad authority {}", short(public));
        let mut params = self.params(&subject, &[CertificateName::Authority])?;
        self.make_issuer(&mut params, 1);
        params.use_authority_key_identifier_extension = false;
        Ok(params)
    }

    /// The intermediate CA of a control node, which can certify nodes of this cluster.
    pub(crate) fn issuer(&self, node: NodeId, public: &PublicKey) -> Result<CertificateParams, TrustError> {
        let subject = format!("Postroad issuer {node} {}", short(public));
        let mut params = self.params(&subject, &[CertificateName::Issuer(node)])?;
        self.make_issuer(&mut params, 0);
        Ok(params)
    }

    /// A node certificate, valid for both TLS client and TLS server authentication.
    pub(crate) fn leaf(&self, node: NodeId, roles: &BTreeSet<Role>) -> Result<CertificateParams, TrustError> {
        let mut names = vec![CertificateName::Node(node)];
        names.extend(roles.iter().copied().map(CertificateName::Role));
        let mut params = self.params(&format!("Postroad node {node}"), &names)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth, ExtendedKeyUsagePurpose::ServerAuth];
        Ok(params)
    }

    fn params(&self, subject: &str, names: &[CertificateName]) -> Result<CertificateParams, TrustError> {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, self.cluster.as_str());
        params.distinguished_name.push(DnType::CommonName, subject);
        params.not_before = date(self.validity.starts)?;
        params.not_after = date(self.validity.expires)?;
        params.serial_number = Some(SerialNumber::from_slice(&self.serial.0));
        params.use_authority_key_identifier_extension = true;
        for name in names {
            params
                .subject_alt_names
                .push(SanType::DnsName(name.dns(self.cluster).try_into().map_err(|error| unwritable(&error))?));
        }
        Ok(params)
    }

    fn make_issuer(&self, params: &mut CertificateParams, path_length: u8) {
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(path_length));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        params.name_constraints = Some(NameConstraints {
            permitted_subtrees: vec![GeneralSubtree::DnsName(cluster_domain(self.cluster))],
            excluded_subtrees: Vec::new(),
        });
    }
}

/// Creates a self-signed certificate for `localhost` and its key, both in DER, for demonstrations. Browsers accept a
/// certificate by its hash only if it has a P-256 key and is valid for less than 14 days.
pub fn browser_certificate(wall: WallTime) -> Result<(Vec<u8>, Vec<u8>), TrustError> {
    self_signed_certificate("localhost", wall)
}

/// Like [`browser_certificate`], for any host name.
#[doc(hidden)]
pub fn self_signed_certificate(host: &str, wall: WallTime) -> Result<(Vec<u8>, Vec<u8>), TrustError> {
    let validity = ValidityPeriod::issued(wall, Duration::from_hours(13 * 24));
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(|error| unwritable(&error))?;
    let mut params = CertificateParams::new([host.to_owned()]).map_err(|error| unwritable(&error))?;
    params.not_before = date(validity.starts)?;
    params.not_after = date(validity.expires)?;
    let certificate = params.self_signed(&key).map_err(|error| unwritable(&error))?;
    Ok((certificate.der().to_vec(), key.serialize_der()))
}

/// Returns a short prefix of a key, which distinguishes the subjects of two authorities, or of two issuers on one node.
fn short(public: &PublicKey) -> String {
    public.to_string()[..16].to_owned()
}

fn date(at: WallTime) -> Result<OffsetDateTime, TrustError> {
    let seconds = i64::try_from(at.0 / 1_000).unwrap_or(i64::MAX);
    OffsetDateTime::from_unix_timestamp(seconds)
        .map_err(|_| TrustError::CertificateUnwritable { reason: "its time is after the year 9999".to_owned() })
}

pub(crate) fn unwritable(error: &rcgen::Error) -> TrustError {
    TrustError::CertificateUnwritable { reason: error.to_string() }
}

/// Adapts our signing key to rcgen.
pub(crate) struct Signer<'a>(pub(crate) &'a SigningKey, PublicKey);

impl<'a> Signer<'a> {
    pub(crate) const fn new(key: &'a SigningKey) -> Self {
        Self(key, key.public())
    }
}

impl PublicKeyData for Signer<'_> {
    fn der_bytes(&self) -> &[u8] {
        &self.1.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &rcgen::PKCS_ED25519
    }
}

impl rcgen::SigningKey for Signer<'_> {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        Ok(self.0.sign(message))
    }
}

/// Adapts the subject's public key to rcgen.
pub(crate) struct SubjectKey(pub(crate) PublicKey);

impl PublicKeyData for SubjectKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &rcgen::PKCS_ED25519
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_only_canonical_names() {
        let cluster: Name = "prod-1".parse().unwrap();
        let names = [
            CertificateName::Authority,
            CertificateName::Issuer(NodeId(1)),
            CertificateName::Node(NodeId(u64::MAX)),
            CertificateName::Role(Role::Relay),
        ];
        for name in names {
            let dns = name.dns(&cluster);
            assert_eq!(CertificateName::parse(&dns), Some((name, cluster.clone())), "{dns}");
        }
        for bad in [
            "",
            "postroad.internal",
            "prod.postroad.internal",
            "node.prod.postroad.internal",
            "07.node.prod.postroad.internal",
            "+7.node.prod.postroad.internal",
            "7.node.PROD.postroad.internal",
            "7.node.prod.postroad.internal.",
            "7.node.prod.evil.postroad.internal",
            "7.node.prodpostroad.internal",
            "x.7.node.prod.postroad.internal",
            "18446744073709551616.node.prod.postroad.internal",
            "root.role.prod.postroad.internal",
            "Control.role.prod.postroad.internal",
            "*.role.prod.postroad.internal",
        ] {
            assert_eq!(CertificateName::parse(bad), None, "{bad}");
        }
    }

    #[test]
    fn validity_periods_round_to_seconds_and_saturate() {
        let validity = ValidityPeriod::issued(WallTime(7_200_999), Duration::from_secs(1));
        assert_eq!(validity, ValidityPeriod { starts: WallTime(3_600_000), expires: WallTime(7_201_000) });
        assert_eq!(ValidityPeriod::issued(WallTime(5), Duration::ZERO).starts, WallTime(0));
        let late = ValidityPeriod::issued(WallTime(u64::MAX), Duration::MAX);
        let draft = CertificateTemplate { cluster: &"a".parse().unwrap(), validity: late, serial: Serial([0x40; 16]) };
        let refused = draft.leaf(NodeId(1), &BTreeSet::new()).unwrap_err();
        assert_eq!(refused.code().as_str(), "CERTIFICATE_UNWRITABLE");
    }
}
