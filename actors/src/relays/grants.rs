//! Presents grants, and verifies them before any behavior sees them, each once for every snapshot.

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

/// A grant has some 250 bytes with its signatures. A larger one is padded, and must be neither remembered nor kept waiting
/// for its policy, or a node could fill a relay's memory.
const GRANT_BYTES_MAX: usize = 1 << 10;

/// Grants whose signature is valid by the issuers of one snapshot. Every tunnel of a link presents the same grant, and
/// verifying it each time would be the largest part of a tunnel's cost.
#[derive(Debug, Default)]
pub(super) struct VerifiedGrants {
    version: Option<Version>,
    /// By signature, with the signed grant that it belongs to.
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

/// The authority's signature over the key that has signed one of this node's own grants.
pub(super) fn key_signature(context: &RelaysContext, grant: &SignedGrant) -> Vec<u8> {
    let signature = |content: &NodeSnapshot| Some(content.issuers.get(&grant.signer)?.snapshot_key_signature.clone());
    context.node.snapshot().and_then(|accepted| signature(&accepted.content)).unwrap_or_default()
}

/// Sends a request to a relay, so that the relay can verify a grant in it without knowing the signer (RP-26).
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

/// Verifies a grant by the issuers of this node's own snapshot, or by the authority if its signer may have been promoted since.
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

/// Whether a node awaits its promotion in this snapshot, or has joined after it. A node has joined later if its id is
/// above all that the snapshot names, because ids only grow and the newest removals are never forgotten.
///
/// The authority's signature lasts for ever, so it must not count for any other node: that one may have lost the
/// right to sign.
fn may_be_promoted_since(content: &NodeSnapshot, node: NodeId) -> bool {
    let mut known = content.issuers.keys().chain(content.relays.keys()).chain(content.revoked_nodes.last());
    content.relays.get(&node).is_some_and(|view| view.awaits_promotion) || known.all(|known| *known < node)
}

/// # Errors
/// [`TrustError::SignerUnknown`] where the next snapshot may know the signer, else what is wrong.
fn find_or_verify(context: &RelaysContext, signed: &SignedGrant) -> Result<Verified<Grant>, TrustError> {
    let accepted = context.node.snapshot();
    let version = accepted.as_ref().map(|accepted| accepted.header.version);
    if let Some(grant) = lock(&context.verified_grants).known(version, signed) {
        return Ok(grant);
    }
    let is_new = accepted.as_ref().is_some_and(|accepted| may_be_promoted_since(&accepted.content, signed.signer));
    if is_new && !signed.key_signature.is_empty() {
        // Not remembered: a forwarded list may revoke the signer while the snapshot stays the same.
        let anchors = context.node.credentials.trust.current();
        // No later snapshot makes a false signature valid, so such a grant does not wait for one.
        anchors.verify_snapshot_key(signed.signer, &PublicKey(signed.key), &signed.key_signature)?;
        return verify_grant(signed, &|_, _| true);
    }
    if context.node.departed_signer_key(signed.signer) == Some(signed.key) {
        // This result is not cached either, because the departed signer's grace ends in a moment.
        return verify_grant(signed, &|_, _| true);
    }
    let grant = verify_grant(signed, &|signer: NodeId, key: &PublicKey| {
        let issuer = accepted.as_ref().and_then(|accepted| accepted.content.issuers.get(&signer));
        issuer.is_some_and(|issuer| issuer.snapshot_key == key.0)
    })?;
    let mut verified = lock(&context.verified_grants);
    // A newer snapshot may have come meanwhile; its cache must not hold what was verified with an older one.
    if verified.version == version {
        verified.grants.insert(signed.signature.clone(), (signed.clone(), grant.clone()));
    }
    Ok(grant)
}
