//! The authority (the cluster's offline root CA), which certifies the issuing keys and snapshot keys of control nodes.

mod seal;

use postroad_cluster::{
    command::IssuerRecord,
    id::{Name, NodeId},
    limits::{AUTHORITY_LIFETIME, ISSUER_LIFETIME},
};
use postroad_core::time::{Entropy, WallTime};
use rustls_pki_types::CertificateDer;
use serde::{Deserialize, Serialize};

use crate::{
    Fingerprint, PublicKey, Serial, SigningKey, TrustError,
    certificate::{CertificateTemplate, Signer, SubjectKey, ValidityPeriod, read, unwritable},
    error::ChainPosition,
};

/// The cluster's root CA, decrypted in memory. It exists only while `init` or `control promote` runs. At all other
/// times it is kept sealed (encrypted) and offline.
#[derive(Debug)]
pub struct Authority {
    cluster: Name,
    key: SigningKey,
    certificate: Vec<u8>,
    validity: ValidityPeriod,
}

/// The public keys of a control node. The private keys never leave its host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlKeys {
    /// The control node.
    pub node: NodeId,
    /// Signs certificates.
    pub issuer: PublicKey,
    /// Signs snapshots and grants.
    pub snapshot: PublicKey,
}

impl Authority {
    /// Creates the authority for a new cluster, or a replacement for an existing authority.
    ///
    /// # Errors
    /// Returns [`TrustError::CertificateUnwritable`] if `wall` cannot be represented in a certificate.
    pub fn create(cluster: &Name, entropy: &dyn Entropy, wall: WallTime) -> Result<Self, TrustError> {
        let key = SigningKey::generate(entropy);
        let validity = ValidityPeriod::issued(wall, AUTHORITY_LIFETIME);
        let params =
            CertificateTemplate { cluster, validity, serial: Serial::random(entropy) }.authority(&key.public())?;
        let certificate = params.self_signed(&Signer::new(&key)).map_err(|error| unwritable(&error))?.der().to_vec();
        Ok(Self { cluster: cluster.clone(), key, certificate, validity })
    }

    /// Rebuilds a stored authority.
    fn assemble(key: SigningKey, certificate: Vec<u8>) -> Result<Self, TrustError> {
        let read = read::authority(&certificate)?;
        if read.public != key.public() {
            return Err(TrustError::IssuerKeyMismatch);
        }
        Ok(Self { cluster: read.cluster, key, certificate, validity: read.validity })
    }

    /// The name of the authority's cluster.
    pub const fn cluster(&self) -> &Name {
        &self.cluster
    }

    /// The authority's DER certificate, as used in [`crate::Anchors`].
    pub fn certificate(&self) -> &[u8] {
        &self.certificate
    }

    /// The fingerprint of the certificate, which is given to joining nodes.
    pub fn fingerprint(&self) -> Fingerprint {
        Fingerprint::of(&self.certificate)
    }

    /// Certifies both keys of a control node.
    ///
    /// # Errors
    /// Same as [`Authority::certify_issuer`].
    pub fn certify(
        &self,
        keys: &ControlKeys,
        wall: WallTime,
        entropy: &dyn Entropy,
    ) -> Result<IssuerRecord, TrustError> {
        Ok(IssuerRecord {
            certificate: self.certify_issuer(keys.issuer, keys.node, wall, entropy)?,
            snapshot_key: keys.snapshot.0,
            snapshot_key_signature: self.certify_snapshot_key(keys.node, &keys.snapshot),
        })
    }

    /// Certifies the issuing key of a control node. Returns the DER certificate of an intermediate CA that can only
    /// certify nodes of this cluster. It is valid for [`ISSUER_LIFETIME`], but no longer than the authority itself.
    ///
    /// # Errors
    /// Returns [`TrustError::CertificateExpired`] or [`TrustError::CertificateNotYetValid`] if the authority is not
    /// valid at `wall`.
    pub fn certify_issuer(
        &self,
        public: PublicKey,
        node: NodeId,
        wall: WallTime,
        entropy: &dyn Entropy,
    ) -> Result<Vec<u8>, TrustError> {
        self.validity.check(ChainPosition::Authority, wall)?;
        let validity = ValidityPeriod::issued(wall, ISSUER_LIFETIME).within(self.validity);
        let draft = CertificateTemplate { cluster: &self.cluster, validity, serial: Serial::random(entropy) };
        let own = CertificateDer::from(self.certificate.as_slice());
        let issuer =
            rcgen::Issuer::from_ca_cert_der(&own, Signer::new(&self.key)).map_err(|error| unwritable(&error))?;
        let certificate =
            draft.issuer(node, &public)?.signed_by(&SubjectKey(public), &issuer).map_err(|error| unwritable(&error))?;
        Ok(certificate.der().to_vec())
    }

    /// Certifies the snapshot key of a control node. Returns a signature for [`crate::Anchors::verify_snapshot_key`],
    /// which is valid until it is revoked.
    pub fn certify_snapshot_key(&self, node: NodeId, public: &PublicKey) -> Vec<u8> {
        self.key.sign(&snapshot_key_statement(&self.cluster, node, public))
    }
}

/// Returns the bytes that an authority signs to certify a snapshot key. Each part has a fixed length or a length
/// prefix, so the encoding is unambiguous. The bytes start with a letter, unlike any certificate or TLS handshake.
pub(crate) fn snapshot_key_statement(cluster: &Name, node: NodeId, public: &PublicKey) -> Vec<u8> {
    let name = cluster.as_str().as_bytes();
    let mut statement = b"postroad snapshot key 1\0".to_vec();
    statement.push(name.len() as u8);
    statement.extend_from_slice(name);
    statement.extend_from_slice(&node.0.to_be_bytes());
    statement.extend_from_slice(&public.0);
    statement
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::fixture::{Seeded, WALL};

    fn authority(seed: u64) -> Authority {
        Authority::create(&"prod".parse().unwrap(), &Seeded::new(seed), WALL).unwrap()
    }

    #[test]
    fn same_entropy_produces_identical_certificates() {
        let one = authority(1);
        let two = authority(1);
        assert_eq!(one.certificate(), two.certificate());
        assert_ne!(one.fingerprint(), authority(2).fingerprint());
        let public = SigningKey::generate(&Seeded::new(3)).public();
        let certify = |root: &Authority| root.certify_issuer(public, NodeId(1), WALL, &Seeded::new(4)).unwrap();
        assert_eq!(certify(&one), certify(&two));
    }

    #[test]
    fn certificates_of_the_same_kind_have_equal_length() {
        let issuer = |seed| {
            let public = SigningKey::generate(&Seeded::new(seed)).public();
            let wall = WALL.after(Duration::from_hours(seed));
            authority(seed).certify_issuer(public, NodeId(seed % 10), wall, &Seeded::new(seed + 1)).unwrap().len()
        };
        let length = authority(0).certificate().len();
        assert!((1..50).all(|seed| authority(seed).certificate().len() == length));
        assert!((1..50).all(|seed| issuer(seed) == issuer(0)));
    }

    #[test]
    fn issuer_expires_no_later_than_its_authority() {
        let root = authority(1);
        let late = WALL.after(AUTHORITY_LIFETIME).before(Duration::from_hours(1));
        let public = SigningKey::generate(&Seeded::new(3)).public();
        let der = root.certify_issuer(public, NodeId(1), late, &Seeded::new(4)).unwrap();
        assert_eq!(
            read::issuer(&der).unwrap().validity.expires,
            read::authority(root.certificate()).unwrap().validity.expires
        );
        let refused = root.certify_issuer(public, NodeId(1), WALL.after(AUTHORITY_LIFETIME), &Seeded::new(4));
        assert_eq!(refused.unwrap_err().code().as_str(), "CERTIFICATE_EXPIRED");
        let refused = root.certify_issuer(public, NodeId(1), WallTime(0), &Seeded::new(4));
        assert_eq!(refused.unwrap_err().code().as_str(), "CERTIFICATE_NOT_YET_VALID");
    }

    #[test]
    fn rejects_out_of_range_time() {
        let result = Authority::create(&"prod".parse().unwrap(), &Seeded::new(1), WallTime(u64::MAX));
        assert_eq!(result.unwrap_err().code().as_str(), "CERTIFICATE_UNWRITABLE");
    }
}
