//! Lets a node whose certificate has expired prove that it still has the key that it joined with.

use postroad_cluster::id::NodeId;

use crate::{PublicKey, Signed, SigningKey, TrustError};

const CONTEXT: &str = "certificate renewal";

/// Signs the TLS exporter value of a connection as `node`. The signature is valid only on that connection.
#[must_use]
pub fn prove_key(key: &SigningKey, node: NodeId, exporter: &[u8; 32]) -> Vec<u8> {
    Signed::sign(key, node, CONTEXT, exporter.to_vec()).signature
}

/// Verifies a signature from [`prove_key`] against the node's known public key.
///
/// # Errors
/// Returns [`TrustError::SignatureInvalid`] if the signature does not match.
pub fn verify_key(public: PublicKey, node: NodeId, exporter: &[u8; 32], signature: &[u8]) -> Result<(), TrustError> {
    let signed = Signed { content: exporter.to_vec(), signer: node, key: public, signature: signature.to_vec() };
    signed.verify(CONTEXT, &|_, _| true).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::Seeded;

    #[test]
    fn a_proof_is_bound_to_key_node_and_connection() {
        let key = SigningKey::generate(&Seeded::new(1));
        let other = SigningKey::generate(&Seeded::new(2));
        let proof = prove_key(&key, NodeId(7), &[5; 32]);
        assert_eq!(verify_key(key.public(), NodeId(7), &[5; 32], &proof), Ok(()));
        let refused = Err(TrustError::SignatureInvalid);
        assert_eq!(verify_key(other.public(), NodeId(7), &[5; 32], &proof), refused);
        assert_eq!(verify_key(key.public(), NodeId(8), &[5; 32], &proof), refused);
        assert_eq!(verify_key(key.public(), NodeId(7), &[6; 32], &proof), refused);
        assert_eq!(verify_key(key.public(), NodeId(7), &[5; 32], &[]), refused);
    }
}
