//! A node's trust anchors (the cluster's root CAs and its revoked nodes), and certificate chain verification against
//! them.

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

/// The trust anchors of a node. There can be several authorities (root CAs), so that they can overlap during a
/// rotation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Anchors {
    pub cluster: Name,
    /// The DER certificates of the authorities. Any that is unreadable or belongs to another cluster is skipped.
    pub authorities: Vec<Vec<u8>>,
    /// Nodes whose certificates and snapshot keys are all revoked. Certificates that such a node has *issued* stay
    /// valid, so that their holders keep working. If it certifies a node with a different key, that key is rejected.
    pub revoked_nodes: BTreeSet<NodeId>,
}

/// A snapshot key that an authority has certified.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotKey {
    /// The control node that signs with it.
    pub node: NodeId,
    /// The public half of the signing key.
    pub public: PublicKey,
}

impl Anchors {
    /// Creates anchors with a single authority and no revocations.
    pub fn of_authority(cluster: Name, authority: Vec<u8>) -> Self {
        Self { cluster, authorities: vec![authority], revoked_nodes: BTreeSet::new() }
    }

    /// Verifies a DER certificate chain at the time `wall`. The order is leaf, issuer and, optionally, authority.
    ///
    /// # Errors
    /// Returns [`TrustError::ChainLength`] or the `Certificate…` error that matches the defect. Nothing in a rejected
    /// chain can be trusted, including the parts that the error message quotes.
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

    /// Verifies an authority's signature ([`crate::Authority::certify_snapshot_key`]) over a control node's snapshot
    /// key.
    ///
    /// # Errors
    /// Returns [`TrustError::CertificateRevoked`] for a revoked node, or [`TrustError::SignatureInvalid`] if no
    /// authority of this cluster signed the key.
    pub fn verify_snapshot_key(
        &self,
        node: NodeId,
        public: &PublicKey,
        signature: &[u8],
    ) -> Result<Verified<SnapshotKey>, TrustError> {
        self.check_revoked(node)?;
        let statement = snapshot_key_statement(&self.cluster, node, public);
        let has_signed = |authority: &[u8]| {
            self.readable(authority).is_some_and(|read| verify_signature(&read.public, &statement, signature).is_ok())
        };
        if self.authorities.iter().any(|authority| has_signed(authority)) {
            return Ok(Verified::new_unchecked(SnapshotKey { node, public: *public }));
        }
        Err(TrustError::SignatureInvalid)
    }

    /// Verifies that an authority has certified both keys of a control node.
    ///
    /// # Errors
    /// Any error of [`Anchors::verify_snapshot_key`], or a chain error for the issuer's certificate.
    pub fn verify_issuer(&self, node: NodeId, record: &IssuerRecord, wall: WallTime) -> Result<(), TrustError> {
        self.verify_snapshot_key(node, &PublicKey(record.snapshot_key), &record.snapshot_key_signature)?;
        let issuer = read::issuer(&record.certificate)?;
        self.check_cluster(&issuer.cluster)?;
        if issuer.node != node {
            let reason = "it belongs to another control node";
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

    /// Returns the only intermediate certificate. Authority certificates sent by the peer prove nothing and are
    /// skipped.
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

    /// Parses an authority's certificate. Returns `None` if it is malformed or belongs to another cluster.
    fn readable(&self, authority: &[u8]) -> Option<AuthorityCertificate> {
        read::authority(authority).ok().filter(|read| read.cluster == self.cluster)
    }

    /// Finds the authority at the root of the leaf's path. webpki checks the signatures and constraints.
    fn verify_path(&self, leaf: &[u8], issuer: &[u8], wall: WallTime) -> Result<AuthorityCertificate, TrustError> {
        let mut refusal = self.foreign(self.cluster.clone());
        for der in &self.authorities {
            let Some(authority) = self.readable(der) else { continue };
            match verify_path_to(der, leaf, issuer, wall) {
                Ok(()) => return Ok(authority),
                // Prefer the error from the authority that issued the chain, because it is the most specific.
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

/// Translates a webpki error. Returns `None` if the chain was simply not issued by that authority. Our parser has
/// already rejected most of these cases, so webpki is a second line of defense.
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
            reason: "path validation rejected its format",
        },
    })
}

/// Verifies a control node's chain during a join, when the joining node trusts only a fingerprint. The chain must
/// include the authority's certificate, which TLS normally omits. `cluster` is the expected cluster name, if known.
///
/// # Errors
/// - [`TrustError::FingerprintMismatch`] if no certificate matches the fingerprint
/// - [`TrustError::CertificateForeign`] if the chain belongs to another cluster
/// - [`TrustError::RoleMissing`] if the peer is not a control node
/// - any error of [`Anchors::verify_chain`]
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
