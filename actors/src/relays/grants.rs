//! Presents and verifies grants. A grant is verified before any behavior sees it, and the result is cached per
//! snapshot.

use std::{collections::BTreeMap, time::Duration};

use postroad_cluster::{
    id::{NodeId, Version},
    limits::GRANTS_REMEMBERED_MAX,
    relays::{
        grant::{Grant, SignedGrant},
        service::GrantVerification,
        wire::session::{NodeRequest, NodeResponse},
    },
    snapshot::NodeSnapshot,
    verified::Verified,
};
use postroad_runtime::locks::lock;
use postroad_transport::connection::{CallError, Connection};
use postroad_trust::{PublicKey, TrustError, verify_grant};

use super::RelaysContext;

/// A grant with its signatures is about 250 bytes. A larger grant is padded, and must not be cached or kept waiting for
/// its policy, or a node could exhaust a relay's memory.
const GRANT_BYTES_MAX: usize = 1 << 10;

/// A cache of the grants that were verified against one snapshot's issuers. Every tunnel of a link presents the same
/// grant, and verifying it each time would dominate the cost of a tunnel.
#[derive(Debug, Default)]
pub(super) struct VerifiedGrants {
    version: Option<Version>,
    /// Keyed by signature. Each entry keeps the full signed grant for comparison.
    grants: BTreeMap<Vec<u8>, (SignedGrant, Verified<Grant>)>,
}

impl VerifiedGrants {
    /// The grant, if it was verified with the snapshot of this version. Another version may have other issuers, so it
    /// clears the cache.
    fn known(&mut self, version: Option<Version>, signed: &SignedGrant) -> Option<Verified<Grant>> {
        if self.version != version || self.grants.len() >= GRANTS_REMEMBERED_MAX {
            *self = Self { version, grants: BTreeMap::new() };
        }
        let (known, grant) = self.grants.get(&signed.signature)?;
        (known == signed).then(|| grant.clone())
    }
}

/// Returns the authority's signature over the key that signed one of this node's own grants.
pub(super) fn key_signature(context: &RelaysContext, grant: &SignedGrant) -> Vec<u8> {
    let signature = |content: &NodeSnapshot| Some(content.issuers.get(&grant.signer)?.snapshot_key_signature.clone());
    context.node.snapshot().and_then(|accepted| signature(&accepted.content)).unwrap_or_default()
}

/// Sends a request to a relay, adding the key signature so that the relay can verify the grant without knowing its
/// signer (RP-26).
pub(super) async fn present(
    context: &RelaysContext,
    session: &Connection,
    request: &mut NodeRequest,
    wait: Duration,
) -> Result<NodeResponse, CallError> {
    if let NodeRequest::Register { grant, .. }
    | NodeRequest::Admit { grant, .. }
    | NodeRequest::AdmitBatch { grant, .. } = request
    {
        grant.key_signature = key_signature(context, grant);
    }
    session.call_at(session.level(), &*request, wait).await
}

/// Verifies a grant against the issuers in this node's snapshot, or against the authority if the signer may have been
/// promoted since that snapshot.
pub(super) fn verify(context: &RelaysContext, signed: &SignedGrant) -> GrantVerification {
    if signed.grant.len() + signed.signature.len() + signed.key_signature.len() > GRANT_BYTES_MAX {
        return GrantVerification::Bad;
    }
    match find_or_verify(context, signed) {
        Ok(grant) => GrantVerification::Good(grant),
        Err(TrustError::SignerUnknown { .. }) => GrantVerification::Unknown,
        Err(_) => GrantVerification::Bad,
    }
}

/// Whether a node is awaiting promotion in this snapshot, or joined after it. A node joined later if its ID is higher
/// than every ID in the snapshot, because IDs only increase and the newest removals are never forgotten.
///
/// The authority's signature never expires, so it must not be accepted for any other node, which may have lost the
/// right to sign.
fn may_be_promoted_since(content: &NodeSnapshot, node: NodeId) -> bool {
    let mut known = content.issuers.keys().chain(content.relays.keys()).chain(content.revoked_nodes.last());
    content.relays.get(&node).is_some_and(|view| view.awaits_promotion) || known.all(|known| *known < node)
}

/// # Errors
///
/// Returns [`TrustError::SignerUnknown`] if the next snapshot may know the signer. Any other error is final.
fn find_or_verify(context: &RelaysContext, signed: &SignedGrant) -> Result<Verified<Grant>, TrustError> {
    let accepted = context.node.snapshot();
    let version = accepted.as_ref().map(|accepted| accepted.header.version);
    if let Some(grant) = lock(&context.verified_grants).known(version, signed) {
        return Ok(grant);
    }
    let is_new = accepted.as_ref().is_some_and(|accepted| may_be_promoted_since(&accepted.content, signed.signer));
    if is_new && !signed.key_signature.is_empty() {
        // Do not cache the result, because a forwarded list may revoke the signer while the snapshot stays the same.
        let anchors = context.node.credentials.trust.current();
        // No later snapshot can make a bad signature valid, so such a grant does not wait for one.
        anchors.verify_snapshot_key(signed.signer, &PublicKey(signed.key), &signed.key_signature)?;
        return verify_grant(signed, &|_, _| true);
    }
    if context.node.departed_signer_key(signed.signer) == Some(signed.key) {
        // This result is not cached either, because the departed signer's grace period is about to end.
        return verify_grant(signed, &|_, _| true);
    }
    let grant = verify_grant(signed, &|signer: NodeId, key: &PublicKey| {
        let issuer = accepted.as_ref().and_then(|accepted| accepted.content.issuers.get(&signer));
        issuer.is_some_and(|issuer| issuer.snapshot_key == key.0)
    })?;
    let mut verified = lock(&context.verified_grants);
    // A newer snapshot may have arrived in the meantime. Its cache must not hold results from an older one.
    if verified.version == version {
        verified.grants.insert(signed.signature.clone(), (signed.clone(), grant.clone()));
    }
    Ok(grant)
}
