//! The trust anchors of a node: the authorities of its cluster and what was revoked, and the check of every chain
//! against them.

use std::{collections::BTreeSet, time::Duration};

use postroad_cluster::{
    command::IssuerRecord,
    id::{Name, NodeId, Role},
    verified::Verified,
};
use postroad_core::time::WallTime;
use rustls_pki_types::{CertificateDer, UnixTime};
use serde::{Deserialize, Serialize};
use webpki::{EndEntityCert, KeyUsage, anchor_from_trusted_cert, ring::ED25519};

use crate::{
    Fingerprint, PeerIdentity, PublicKey, TrustError,
    authority::snapshot_key_statement,
    certificate::{
        ValidityPeriod,
        read::{self, AuthorityCertificate},
    },
    error::ChainPosition,
    verify_signature,
};

/// What a node trusts. There can be several authorities, so that one can be replaced while both are valid.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Anchors {
    pub cluster: Name,
    /// The certificates of its authorities in DER; an unreadable or foreign one is skipped.
    pub authorities: Vec<Vec<u8>>,
    /// Nodes whose certificates and snapshot keys are all revoked. Certificates that such a node has *issued* stay
    /// valid, so that their holders keep working. If it certifies a node for another key, that key is refused.
    pub revoked_nodes: BTreeSet<NodeId>,
}

/// A snapshot key that an authority has certified.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotKey {
    /// The control node that signs with it.
    pub node: NodeId,
    /// The key.
    pub public: PublicKey,
}

impl Anchors {
    /// Trust in one authority and nothing revoked.
    pub fn of_authority(cluster: Name, authority: Vec<u8>) -> Self {
        Self { cluster, authorities: vec![authority], revoked_nodes: BTreeSet::new() }
    }

    /// Checks a chain in DER, leaf first, as of `wall`: leaf, issuer, and possibly the authority, in that order.
    ///
    /// # Errors
    /// The `Certificate…` and [`TrustError::ChainLength`] errors, one for each kind of defect. No claim of a refused
    /// chain can be trusted, not even in the text of the error.
    pub fn verify_chain(&self, chain: &[&[u8]], wall: WallTime) -> Result<Verified<PeerIdentity>, TrustError> {
        read::check_bounds(chain)?;
        let leaf = read::leaf(chain[0])?;
        self.check_cluster(&leaf.cluster)?;
        let issuer_der = self.only_issuer(&chain[1..])?;
        let issuer = read::issuer(issuer_der)?;
        self.check_cluster(&issuer.cluster)?;
        leaf.validity.check(ChainPosition::Leaf, wall)?;
        issuer.validity.check(ChainPosition::Issuer, wall)?;
        let authority = self.verify_path(chain[0], issuer_der, wall)?;
        authority.validity.check(ChainPosition::Authority, wall)?;
        self.check_revoked(leaf.node)?;
        let mut identity = PeerIdentity::assemble(&leaf, &issuer);
        let validity = ValidityPeriod { starts: identity.starts, expires: identity.expires }.within(authority.validity);
        identity.starts = validity.starts;
        identity.expires = validity.expires;
        Ok(Verified::new_unchecked(identity))
    }

    /// Checks an authority's signature ([`crate::Authority::certify_snapshot_key`]) over the snapshot key of a control
    /// node.
    ///
    /// # Errors
    /// [`TrustError::CertificateRevoked`] for a revoked node, [`TrustError::SignatureInvalid`] when no authority
    /// of this cluster signed it.
    pub fn verify_snapshot_key(
        &self,
        node: NodeId,
        public: &PublicKey,
        signature: &[u8],
    ) -> Result<Verified<SnapshotKey>, TrustError> {
        self.check_revoked(node)?;
        let statement = snapshot_key_statement(&self.cluster, node, public);
        let stands_behind = |authority: &[u8]| {
            self.readable(authority).is_some_and(|read| verify_signature(&read.public, &statement, signature).is_ok())
        };
        if self.authorities.iter().any(|authority| stands_behind(authority)) {
            return Ok(Verified::new_unchecked(SnapshotKey { node, public: *public }));
        }
        Err(TrustError::SignatureInvalid)
    }

    /// Checks that an authority has certified both keys of a control node.
    ///
    /// # Errors
    /// Those of [`Anchors::verify_snapshot_key`], and those of a chain that its issuer has.
    pub fn verify_issuer(&self, node: NodeId, record: &IssuerRecord, wall: WallTime) -> Result<(), TrustError> {
        self.verify_snapshot_key(node, &PublicKey(record.snapshot_key), &record.snapshot_key_signature)?;
        let issuer = read::issuer(&record.certificate)?;
        self.check_cluster(&issuer.cluster)?;
        if issuer.node != node {
            let reason = "it is another control node's";
            return Err(TrustError::CertificateMalformed { position: ChainPosition::Issuer, reason });
        }
        issuer.validity.check(ChainPosition::Issuer, wall)?;
        let mut authorities = self.authorities.iter().filter_map(|authority| self.readable(authority));
        if authorities.any(|authority| read::is_signed_by(&record.certificate, &authority.public)) {
            return Ok(());
        }
        Err(self.foreign(issuer.cluster))
    }

    fn check_cluster(&self, found: &Name) -> Result<(), TrustError> {
        if *found == self.cluster { Ok(()) } else { Err(self.foreign(found.clone())) }
    }

    fn foreign(&self, found: Name) -> TrustError {
        TrustError::CertificateForeign { found, expected: self.cluster.clone() }
    }

    /// The one certificate between leaf and authority. Authorities that the peer sends prove nothing and are left out.
    fn only_issuer<'a>(&self, rest: &[&'a [u8]]) -> Result<&'a [u8], TrustError> {
        match rest {
            [] => Err(TrustError::CertificateMalformed {
                position: ChainPosition::Issuer,
                reason: "it is not in the chain",
            }),
            [issuer] => Ok(issuer),
            [issuer, others @ ..] => {
                for other in others {
                    if !self.authorities.iter().any(|authority| authority == other) {
                        return Err(match read::authority(other) {
                            Ok(unknown) => self.foreign(unknown.cluster),
                            Err(_) => TrustError::CertificatePathTooLong,
                        });
                    }
                }
                Ok(issuer)
            }
        }
    }

    /// The authority, if it is well-formed and of this cluster.
    fn readable(&self, authority: &[u8]) -> Option<AuthorityCertificate> {
        read::authority(authority).ok().filter(|read| read.cluster == self.cluster)
    }

    /// Finds the authority at the end of the leaf's path; webpki checks signatures and constraints.
    fn verify_path(&self, leaf: &[u8], issuer: &[u8], wall: WallTime) -> Result<AuthorityCertificate, TrustError> {
        let mut refusal = self.foreign(self.cluster.clone());
        for der in &self.authorities {
            let Some(authority) = self.readable(der) else { continue };
            match verify_path_to(der, leaf, issuer, wall) {
                Ok(()) => return Ok(authority),
                // The refusal of the authority at the path's end is more precise than that of another one.
                Err(error) => refusal = classify(&error).unwrap_or(refusal),
            }
        }
        Err(refusal)
    }

    fn check_revoked(&self, node: NodeId) -> Result<(), TrustError> {
        if self.revoked_nodes.contains(&node) { Err(TrustError::CertificateRevoked(node)) } else { Ok(()) }
    }
}

fn verify_path_to(authority: &[u8], leaf: &[u8], issuer: &[u8], wall: WallTime) -> Result<(), webpki::Error> {
    let authority = CertificateDer::from(authority);
    let anchors = [anchor_from_trusted_cert(&authority)?];
    let leaf = CertificateDer::from(leaf);
    let leaf = EndEntityCert::try_from(&leaf)?;
    let issuers = [CertificateDer::from(issuer)];
    let time = UnixTime::since_unix_epoch(Duration::from_millis(wall.0));
    for usage in [KeyUsage::client_auth(), KeyUsage::server_auth()] {
        leaf.verify_for_usage(&[ED25519], &anchors, &issuers, time, usage, None, None)?;
    }
    Ok(())
}

/// The meaning of webpki's refusal; `None` if the path just does not end at that authority. The reader has refused most
/// of this before: webpki is a second check.
const fn classify(error: &webpki::Error) -> Option<TrustError> {
    use webpki::Error;
    Some(match error {
        Error::UnknownIssuer | Error::InvalidSignatureForPublicKey => return None,
        Error::PathLenConstraintViolated => TrustError::CertificatePathTooLong,
        Error::EndEntityUsedAsCa => TrustError::CertificateIssuerFlag { position: ChainPosition::Issuer },
        Error::CaUsedAsEndEntity => TrustError::CertificateIssuerFlag { position: ChainPosition::Leaf },
        Error::NameConstraintViolation => TrustError::CertificateNameConstraint { position: ChainPosition::Leaf },
        Error::RequiredEkuNotFoundContext(_) => TrustError::CertificateUsage { position: ChainPosition::Leaf },
        _ => TrustError::CertificateMalformed {
            position: ChainPosition::Leaf,
            reason: "the check of its path refuses its form",
        },
    })
}

/// Checks the chain of a control node while nothing is trusted but the joiner's fingerprint. The chain holds the
/// authority's certificate too, since TLS leaves it out. `cluster` is its name, if the joiner knows it.
///
/// # Errors
/// [`TrustError::FingerprintMismatch`], [`TrustError::CertificateForeign`] for another cluster, those of
/// [`Anchors::verify_chain`], and [`TrustError::RoleMissing`] when the peer is not a control node.
pub fn verify_joined(
    fingerprint: &Fingerprint,
    cluster: Option<&Name>,
    chain: &[&[u8]],
    wall: WallTime,
) -> Result<(Verified<PeerIdentity>, Anchors), TrustError> {
    read::check_bounds(chain)?;
    let Some(der) = chain.iter().find(|der| Fingerprint::of(der) == *fingerprint) else {
        return Err(TrustError::FingerprintMismatch { expected: *fingerprint });
    };
    let found = read::authority(der)?.cluster;
    if let Some(expected) = cluster.filter(|expected| **expected != found) {
        return Err(TrustError::CertificateForeign { found, expected: expected.clone() });
    }
    let anchors = Anchors::of_authority(found, der.to_vec());
    let identity = anchors.verify_chain(chain, wall)?;
    identity.get().require(Role::Control)?;
    Ok((identity, anchors))
}

#[cfg(test)]
mod tests;
