//! Signs and verifies snapshots. The authority signs a control node's snapshot key, that key signs the header, and the
//! header contains the hash of the content.

use postroad_cluster::{
    id::NodeId,
    snapshot::{HeldSnapshot, SignedSnapshot, SnapshotHeader},
    verified::Verified,
};
use postroad_core::codec;

use crate::{Anchors, PublicKey, Signed, SigningKey, TrustError, sha256};

const CONTEXT: &str = "snapshot";

/// The value of [`SnapshotHeader::content_hash`] for the encoded content.
pub fn content_hash(content: &[u8]) -> [u8; 32] {
    sha256(&[content])
}

/// Signs `header` as the control node `signer`. `key_signature` is the authority's signature over the snapshot key.
/// `content` is the encoded content, or `None` if the recipient already has it.
pub fn sign_snapshot(
    key: &SigningKey,
    signer: NodeId,
    key_signature: Vec<u8>,
    header: &SnapshotHeader,
    content: Option<Vec<u8>>,
) -> SignedSnapshot {
    let signed = Signed::sign(key, signer, CONTEXT, codec::encode(header));
    SignedSnapshot {
        header: signed.content,
        signer,
        key: signed.key.0,
        key_signature,
        signature: signed.signature,
        content,
    }
}

/// Verifies a snapshot's signature and content hash. `held` is the encoded content that the recipient already has,
/// which is used if the snapshot has none. [`postroad_cluster::snapshot::check_version`] separately checks that the
/// snapshot is newer and is meant for this node.
///
/// # Errors
/// - any error of [`Anchors::verify_snapshot_key`]
/// - [`TrustError::SignatureInvalid`] or [`TrustError::ContentMalformed`]
/// - [`TrustError::CertificateForeign`] if the snapshot belongs to another cluster
/// - [`TrustError::ContentMismatch`] if the content is missing or does not match the header, in which case the caller
///   should request the full snapshot
pub fn verify_snapshot(
    signed: &SignedSnapshot,
    anchors: &Anchors,
    held: Option<&[u8]>,
) -> Result<Verified<HeldSnapshot>, TrustError> {
    let key = PublicKey(signed.key);
    anchors.verify_snapshot_key(signed.signer, &key, &signed.key_signature)?;
    let content = signed.header.clone();
    let signature = signed.signature.clone();
    let bytes = Signed { content, signer: signed.signer, key, signature }.verify(CONTEXT, &|_, _| true)?;
    let malformed = |what| TrustError::ContentMalformed { what };
    let header: SnapshotHeader = codec::decode(bytes.get()).map_err(|_| malformed("snapshot header"))?;
    if header.cluster != anchors.cluster {
        return Err(TrustError::CertificateForeign { found: header.cluster, expected: anchors.cluster.clone() });
    }
    let content = signed.content.as_deref().or(held).ok_or(TrustError::ContentMismatch)?;
    if content_hash(content) != header.content_hash {
        return Err(TrustError::ContentMismatch);
    }
    let mut held = HeldSnapshot::read(header, Some(signed.signer), content).map_err(|_| malformed("snapshot"))?;
    held.signature = Some(std::sync::Arc::new(SignedSnapshot {
        header: signed.header.clone(),
        key_signature: signed.key_signature.clone(),
        signature: signed.signature.clone(),
        content: None,
        ..*signed
    }));
    Ok(Verified::new_unchecked(held))
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, time::Duration};

    use postroad_cluster::{
        failure_domain::FailureDomain,
        id::Version,
        snapshot::{NodeSnapshot, NodeView},
    };

    use super::*;
    use crate::fixture::{Seeded, WALL, World};

    fn content() -> Vec<u8> {
        let me = NodeView {
            name: "web-1".parse().unwrap(),
            roles: BTreeSet::new(),
            public: [1; 32],
            domain: FailureDomain::default(),
        };
        codec::encode(&NodeSnapshot::new(me))
    }

    fn header(cluster: &str, content: &[u8]) -> SnapshotHeader {
        SnapshotHeader {
            cluster: cluster.parse().unwrap(),
            recipient: NodeId(7),
            version: Version(5),
            issued: WALL,
            lease: Duration::from_hours(72),
            content_hash: content_hash(content),
        }
    }

    #[test]
    fn a_snapshot_is_accepted_only_complete_signed_and_certified() {
        let world = World::new(1);
        let key = SigningKey::generate(&Seeded::new(5));
        let certified = world.authority.certify_snapshot_key(NodeId(1), &key.public());
        let content = content();
        let sign = |header: &SnapshotHeader, content: Option<Vec<u8>>| {
            sign_snapshot(&key, NodeId(1), certified.clone(), header, content)
        };
        let anchors = world.anchors();
        let good = header("prod", &content);
        let signed = sign(&good, Some(content.clone()));
        assert_eq!(verify_snapshot(&signed, &anchors, None).unwrap().get().active.header, good);
        let renewed = sign(&SnapshotHeader { version: Version(6), ..good.clone() }, None);
        assert_eq!(
            verify_snapshot(&renewed, &anchors, Some(&content)).unwrap().get().active.header.version,
            Version(6)
        );

        let code = |signed: &SignedSnapshot, held| verify_snapshot(signed, &anchors, held).unwrap_err().code().as_str();
        assert_eq!(code(&renewed, None), "CONTENT_MISMATCH");
        assert_eq!(code(&renewed, Some(b"older")), "CONTENT_MISMATCH");
        let altered = SignedSnapshot { content: Some(b"other".to_vec()), ..signed.clone() };
        assert_eq!(code(&altered, Some(&content)), "CONTENT_MISMATCH");
        // Extending the lease requires a new signature.
        let longer = codec::encode(&SnapshotHeader { lease: Duration::from_hours(99), ..good.clone() });
        assert_eq!(code(&SignedSnapshot { header: longer, ..signed.clone() }, None), "SIGNATURE_INVALID");
        assert_eq!(code(&SignedSnapshot { signer: NodeId(2), ..signed.clone() }, None), "SIGNATURE_INVALID");
        assert_eq!(code(&SignedSnapshot { key_signature: Vec::new(), ..signed.clone() }, None), "SIGNATURE_INVALID");
        assert_eq!(code(&sign(&header("test", &content), Some(content.clone())), None), "CERTIFICATE_FOREIGN");
        assert_eq!(code(&sign(&header("prod", b"junk"), Some(b"junk".to_vec())), None), "CONTENT_MALFORMED");
        let revoked = Anchors { revoked_nodes: [NodeId(1)].into(), ..anchors.clone() };
        assert_eq!(verify_snapshot(&signed, &revoked, None).unwrap_err().code().as_str(), "CERTIFICATE_REVOKED");
    }
}
