//! Signs and verifies grants. A grant states what a node may do on a link, and is signed with a control node's snapshot
//! key.

use postroad_cluster::{
    id::NodeId,
    relays::grant::{Grant, SignedGrant},
    verified::Verified,
};
use postroad_core::codec;

use crate::{PublicKey, Signed, SigningKey, TrustError};

const CONTEXT: &str = "grant";

/// Signs `grant` as the control node `signer`.
pub fn sign_grant(key: &SigningKey, signer: NodeId, grant: &Grant) -> SignedGrant {
    let Signed { content, signer, key, signature } = Signed::sign(key, signer, CONTEXT, codec::encode(grant));
    SignedGrant { grant: content, signer, key: key.0, signature, key_signature: Vec::new() }
}

/// Verifies the signature on a grant. `trusted` decides whether to accept a given node and key. The grant's permissions
/// and expiry are checked separately by [`postroad_cluster::relays::grant::check`].
///
/// # Errors
/// Returns [`TrustError::SignerUnknown`] (the next snapshot may include the signer), [`TrustError::SignatureInvalid`]
/// or [`TrustError::ContentMalformed`].
pub fn verify_grant(
    signed: &SignedGrant,
    trusted: &dyn Fn(NodeId, &PublicKey) -> bool,
) -> Result<Verified<Grant>, TrustError> {
    let SignedGrant { grant, signer, key, signature, .. } = signed.clone();
    let signed = Signed { content: grant, signer, key: PublicKey(key), signature };
    let bytes = signed.verify(CONTEXT, trusted)?;
    codec::decode(bytes.get()).map(Verified::new_unchecked).map_err(|_| TrustError::ContentMalformed { what: "grant" })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use postroad_cluster::{
        id::{Generation, LinkId},
        relays::grant::Right,
    };

    use super::*;
    use crate::fixture::{Seeded, WALL};

    #[test]
    fn a_grant_is_accepted_only_from_a_known_key_and_unaltered() {
        let key = SigningKey::generate(&Seeded::new(1));
        let trusted = |node: NodeId, public: &PublicKey| node == NodeId(1) && *public == key.public();
        let grant = Grant {
            cluster: "prod".parse().unwrap(),
            link: LinkId(1),
            generation: Generation(2),
            holder: NodeId(7),
            target: NodeId(8),
            right: Right::Open,
            issued: WALL,
            expires: WALL.after(Duration::from_hours(1)),
        };
        let signed = sign_grant(&key, NodeId(1), &grant);
        assert_eq!(verify_grant(&signed, &trusted).unwrap().get(), &grant);
        let code = |signed: &SignedGrant| verify_grant(signed, &trusted).unwrap_err().code().as_str();
        let other = codec::encode(&Grant { holder: NodeId(9), ..grant.clone() });
        assert_eq!(code(&SignedGrant { grant: other, ..signed.clone() }), "SIGNATURE_INVALID");
        assert_eq!(code(&SignedGrant { signer: NodeId(2), ..signed.clone() }), "SIGNER_UNKNOWN");
        // Valid signatures by the same key, over content that is not a grant or for a different purpose.
        let convert = |signed: Signed| SignedGrant {
            grant: signed.content,
            signer: signed.signer,
            key: signed.key.0,
            signature: signed.signature,
            key_signature: Vec::new(),
        };
        let garbage = Signed::sign(&key, NodeId(1), CONTEXT, vec![1, 2, 3]);
        assert_eq!(code(&convert(garbage)), "CONTENT_MALFORMED");
        let elsewhere = Signed::sign(&key, NodeId(1), "snapshot", codec::encode(&grant));
        assert_eq!(code(&convert(elsewhere)), "SIGNATURE_INVALID");
    }
}
