//! Signs snapshots, grants and revocations on a certified control node.

use postroad_cluster::{
    id::NodeId,
    relays::{
        grant::{Grant, SignedGrant},
        revocation::{RevocationList, SignedRevocations},
    },
    snapshot::{SignedSnapshot, SnapshotHeader},
};
use postroad_trust::{SigningKey, sign_grant, sign_revocations, sign_snapshot};

/// The signing keys of a certified control node.
pub(super) struct Signer {
    /// The control node.
    pub(super) node: NodeId,
    /// Its snapshot key.
    pub(super) key: SigningKey,
    /// The authority's signature over that key.
    pub(super) key_signature: Vec<u8>,
}

impl Signer {
    pub(super) fn snapshot(&self, header: &SnapshotHeader, content: Option<Vec<u8>>) -> SignedSnapshot {
        sign_snapshot(&self.key, self.node, self.key_signature.clone(), header, content)
    }

    pub(super) fn grant(&self, grant: &Grant) -> SignedGrant {
        sign_grant(&self.key, self.node, grant)
    }

    pub(super) fn revocations(&self, list: &RevocationList) -> SignedRevocations {
        sign_revocations(&self.key, self.node, self.key_signature.clone(), list)
    }
}
