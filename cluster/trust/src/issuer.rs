//! The issuer (a control node's intermediate CA), which certifies nodes, relays, control nodes and operators.

use std::{collections::BTreeSet, time::Duration};

use postroad_cluster::id::{Name, NodeId, Role};
use postroad_core::time::{Entropy, WallTime};
use rustls_pki_types::CertificateDer;

use crate::{
    PublicKey, Serial, SigningKey, TrustError,
    certificate::{CertificateTemplate, Signer, SubjectKey, ValidityPeriod, read, unwritable},
    error::ChainPosition,
    identity::certifiable_roles,
};

/// The subject of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subject {
    pub node: NodeId,
    /// The roles, of which there must be at least one. `control` is dropped unless the node's own issuing key signs.
    pub roles: BTreeSet<Role>,
    /// How long the certificate is valid from now, in whole seconds and at least 1 s. It never outlives the issuer's
    /// certificate.
    pub lifetime: Duration,
}

/// A control node's issuing key, certified by the authority.
#[derive(Debug)]
pub struct Issuer {
    cluster: Name,
    key: SigningKey,
    certificate: Vec<u8>,
    node: NodeId,
    validity: ValidityPeriod,
}

impl Issuer {
    /// Creates an issuer for `cluster` from an issuing key and its certificate from
    /// [`crate::Authority::certify_issuer`].
    ///
    /// # Errors
    /// Returns [`TrustError::IssuerKeyMismatch`], [`TrustError::CertificateForeign`], or an error from parsing the
    /// certificate.
    pub fn new(cluster: Name, key: SigningKey, certificate: Vec<u8>) -> Result<Self, TrustError> {
        let read = read::issuer(&certificate)?;
        if read.cluster != cluster {
            return Err(TrustError::CertificateForeign { found: read.cluster, expected: cluster });
        }
        if read.public != key.public() {
            return Err(TrustError::IssuerKeyMismatch);
        }
        Ok(Self { cluster, key, certificate, node: read.node, validity: read.validity })
    }

    /// The name of the issuer's cluster.
    pub const fn cluster(&self) -> &Name {
        &self.cluster
    }

    /// The control node that owns the key.
    pub const fn node(&self) -> NodeId {
        self.node
    }

    /// The issuer's public key.
    pub const fn public(&self) -> PublicKey {
        self.key.public()
    }

    /// Its certificate in DER.
    pub fn certificate(&self) -> &[u8] {
        &self.certificate
    }

    /// When the issuer's certificate expires. The control node must be promoted again before then.
    pub const fn expires(&self) -> WallTime {
        self.validity.expires
    }

    /// Issues a certificate that binds `public` to `subject`. Returns the DER chain: the leaf, then the issuer's
    /// certificate.
    ///
    /// # Errors
    /// Returns [`TrustError::SubjectInvalid`] for an invalid subject. Returns [`TrustError::CertificateExpired`] or
    /// [`TrustError::CertificateNotYetValid`] if the issuer's own certificate is not valid at `wall`.
    pub fn issue(
        &self,
        subject: &Subject,
        public: PublicKey,
        wall: WallTime,
        entropy: &dyn Entropy,
    ) -> Result<Vec<Vec<u8>>, TrustError> {
        let roles = certifiable_roles(&subject.roles, subject.node, self.node);
        if roles.is_empty() {
            return Err(TrustError::SubjectInvalid {
                reason: "a certificate needs a role that this issuer is allowed to grant",
            });
        }
        if subject.lifetime < Duration::from_secs(1) {
            return Err(TrustError::SubjectInvalid { reason: "a certificate must be valid for at least a second" });
        }
        self.validity.check(ChainPosition::Issuer, wall)?;
        let validity = ValidityPeriod::issued(wall, subject.lifetime).within(self.validity);
        let draft = CertificateTemplate { cluster: &self.cluster, validity, serial: Serial::random(entropy) };
        let own = CertificateDer::from(self.certificate.as_slice());
        let issuer =
            rcgen::Issuer::from_ca_cert_der(&own, Signer::new(&self.key)).map_err(|error| unwritable(&error))?;
        let params = draft.leaf(subject.node, &roles)?;
        let leaf = params.signed_by(&SubjectKey(public), &issuer).map_err(|error| unwritable(&error))?;
        Ok(vec![leaf.der().to_vec(), self.certificate.clone()])
    }
}

#[cfg(test)]
mod tests {
    use postroad_cluster::limits::{CERTIFICATE_EARLY, CERTIFICATE_LIFETIME, ISSUER_LIFETIME};

    use super::*;
    use crate::fixture::{Seeded, WALL, World};

    fn subject(node: u64) -> Subject {
        Subject { node: NodeId(node), roles: [Role::Node].into(), lifetime: CERTIFICATE_LIFETIME }
    }

    #[test]
    fn same_inputs_produce_identical_certificates() {
        let issue = |seed| {
            let world = World::new(1);
            let public = SigningKey::generate(&Seeded::new(2)).public();
            world.issuer.issue(&subject(7), public, WALL, &Seeded::new(seed)).unwrap()
        };
        assert_eq!(issue(3), issue(3));
        assert_ne!(issue(3)[0], issue(4)[0]);
    }

    #[test]
    fn leaves_with_equal_length_names_have_equal_length() {
        let world = World::new(1);
        let length = |seed| {
            let public = SigningKey::generate(&Seeded::new(seed)).public();
            let wall = WALL.after(Duration::from_millis(seed * 77_777_777));
            world.issuer.issue(&subject(seed % 10), public, wall, &Seeded::new(seed)).unwrap()[0].len()
        };
        assert!((1..200).all(|seed| length(seed) == length(0)));
    }

    #[test]
    fn leaf_is_backdated_and_expires_no_later_than_its_issuer() {
        let world = World::new(1);
        let public = SigningKey::generate(&Seeded::new(2)).public();
        let validity = |wall| {
            let chain = world.issuer.issue(&subject(7), public, wall, &Seeded::new(3)).unwrap();
            read::leaf(&chain[0]).unwrap().validity
        };
        let usual = WALL.after(Duration::from_hours(24));
        assert_eq!(validity(usual).starts, usual.before(CERTIFICATE_EARLY));
        assert_eq!(validity(usual).expires, usual.after(CERTIFICATE_LIFETIME));
        let late = WALL.after(ISSUER_LIFETIME).before(Duration::from_hours(1));
        assert_eq!(validity(late).expires, world.issuer.expires());
        let refused = world.issuer.issue(&subject(7), public, world.issuer.expires(), &Seeded::new(3));
        assert_eq!(refused.unwrap_err().code().as_str(), "CERTIFICATE_EXPIRED");
    }

    #[test]
    fn rejects_subjects_without_role_or_lifetime() {
        let world = World::new(1);
        let public = SigningKey::generate(&Seeded::new(2)).public();
        for bad in [
            Subject { roles: BTreeSet::new(), ..subject(7) },
            Subject { lifetime: Duration::from_millis(999), ..subject(7) },
        ] {
            let refused = world.issuer.issue(&bad, public, WALL, &Seeded::new(3)).unwrap_err();
            assert_eq!(refused.code().as_str(), "SUBJECT_INVALID");
        }
    }

    #[test]
    fn issuer_key_must_match_its_certificate() {
        let world = World::new(1);
        let certificate = world.issuer.certificate().to_vec();
        let other = || SigningKey::generate(&Seeded::new(9));
        let code = |cluster: &str, certificate: Vec<u8>| {
            Issuer::new(cluster.parse().unwrap(), other(), certificate).unwrap_err().code().as_str()
        };
        assert_eq!(code("prod", certificate.clone()), "ISSUER_KEY_MISMATCH");
        assert_eq!(code("test", certificate), "CERTIFICATE_FOREIGN");
        assert_eq!(code("prod", world.issue(7, &[Role::Node]).remove(0)), "CERTIFICATE_ISSUER_FLAG");
        assert_eq!(code("prod", world.authority.certificate().to_vec()), "CERTIFICATE_PATH_TOO_LONG");
    }
}
