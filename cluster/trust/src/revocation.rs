//! Signs and verifies route revocations.
//!
//! Revocations include the authority's signature over the signer's key. A node can therefore accept them from a relay
//! or another node, even if its snapshot does not list the signer.

use postroad_cluster::{
    id::NodeId,
    relays::revocation::{RevocationList, Revocations, SignedRevocations},
    verified::Verified,
};
use postroad_core::codec;

use crate::{Anchors, PublicKey, Signed, SigningKey, TrustError};

const CONTEXT: &str = "revocations";

/// Signs `list` as the control node `signer`. `key_signature` is the authority's signature over the snapshot key.
pub fn sign_revocations(
    key: &SigningKey,
    signer: NodeId,
    key_signature: Vec<u8>,
    list: &RevocationList,
) -> SignedRevocations {
    let signed = Signed::sign(key, signer, CONTEXT, codec::encode(list));
    SignedRevocations { list: signed.content, signer, key: signed.key.0, key_signature, signature: signed.signature }
}

/// Verifies the signature on revocations. The caller must compare versions to decide whether they are newer.
///
/// # Errors
/// - any error of [`Anchors::verify_snapshot_key`]
/// - [`TrustError::SignatureInvalid`] or [`TrustError::ContentMalformed`]
/// - [`TrustError::CertificateForeign`] if the list belongs to another cluster
pub fn verify_revocations(signed: &SignedRevocations, anchors: &Anchors) -> Result<Verified<Revocations>, TrustError> {
    let key = PublicKey(signed.key);
    anchors.verify_snapshot_key(signed.signer, &key, &signed.key_signature)?;
    let content = signed.list.clone();
    let signature = signed.signature.clone();
    let bytes = Signed { content, signer: signed.signer, key, signature }.verify(CONTEXT, &|_, _| true)?;
    let list: RevocationList =
        codec::decode(bytes.get()).map_err(|_| TrustError::ContentMalformed { what: "revocations" })?;
    if list.cluster != anchors.cluster {
        return Err(TrustError::CertificateForeign { found: list.cluster, expected: anchors.cluster.clone() });
    }
    Ok(Verified::new_unchecked(list.revocations))
}

#[cfg(test)]
mod tests {
    use postroad_cluster::{
        id::{Generation, LinkId, Version},
        relays::revocation::Revocation,
    };

    use super::*;
    use crate::fixture::{Seeded, WALL, World};

    // Revocations are signed so that a relay can forward them but cannot forge them.
    #[test]
    fn revocations_are_accepted_only_unaltered_and_from_a_certified_key() {
        let world = World::new(1);
        let key = SigningKey::generate(&Seeded::new(5));
        let certified = world.authority.certify_snapshot_key(NodeId(1), &key.public());
        let anchors = world.anchors();
        let mut revocations = Revocations::default();
        revocations.revoke(LinkId(1), Revocation { below_generation: Generation(2), version: Version(7), at: WALL });
        let list =
            |cluster: &str| RevocationList { cluster: cluster.parse().unwrap(), revocations: revocations.clone() };
        let good = sign_revocations(&key, NodeId(1), certified.clone(), &list("prod"));
        assert_eq!(*verify_revocations(&good, &anchors).unwrap().get(), revocations);
        let code = |signed: &SignedRevocations| verify_revocations(signed, &anchors).unwrap_err().code().as_str();
        let more =
            RevocationList { revocations: Revocations { version: Version(8), ..revocations.clone() }, ..list("prod") };
        assert_eq!(code(&SignedRevocations { list: codec::encode(&more), ..good.clone() }), "SIGNATURE_INVALID");
        assert_eq!(code(&SignedRevocations { signer: NodeId(2), ..good.clone() }), "SIGNATURE_INVALID");
        assert_eq!(code(&SignedRevocations { key_signature: Vec::new(), ..good }), "SIGNATURE_INVALID");
        let foreign = sign_revocations(&key, NodeId(1), certified, &list("test"));
        assert_eq!(code(&foreign), "CERTIFICATE_FOREIGN");
    }
}
