//! Collects each node's last snapshot after a restore, before the node gets a new one.
//!
//! This ensures that a node that knew of a removal or a newer lease never acts on the backup's older state.

use postroad_cluster::{
    command::{Action, Command, Outcome},
    control::wire::control::{ControlRequest, ControlResponse},
    id::Version,
    limits::CALL_TIMEOUT,
    refusal::{Refusal, code},
    snapshot::{ActiveSnapshot, HeldSnapshot, SignedSnapshot},
    state::ClusterState,
};
use postroad_core::collect::Collect;
use postroad_trust::{Anchors, PeerIdentity, TrustError, verify_snapshot};

use super::{
    ControlContext, client,
    inbound::{InboundConnections, NodeShare},
};
use crate::context::NodeContext;

/// Returns this node's snapshot in its signed form.
pub(super) fn show(node: &NodeContext) -> ControlResponse {
    let signed_if_complete = |held: HeldSnapshot| {
        Some(SignedSnapshot { content: Some(held.signed?.to_vec()), ..SignedSnapshot::clone(&*held.signature?) })
    };
    let signed = node.current_signed_snapshot().and_then(signed_if_complete);
    signed.map_or(ControlResponse::Unchanged, |signed| ControlResponse::Snapshot(Box::new(signed)))
}

/// If a node's last snapshot dates from between the backup and the restore, fetches it and proposes the changes that it
/// proves.
///
/// # Errors
///
/// Fails if the node or the leader does not respond. The node then has to poll again.
pub(super) async fn collect(
    context: &ControlContext,
    inbound: &InboundConnections,
    peer: &PeerIdentity,
    share: &NodeShare,
    held: Version,
) -> Result<(), Refusal> {
    let Some(group) = context.group() else { return Ok(()) };
    if !group.state().restore.as_ref().is_some_and(|restore| restore.awaits(peer.node, held)) {
        return Ok(());
    }
    let _permit = share.page().await;
    let no_response =
        || Refusal::new(code::NODE_SILENT, "this node did not send its last snapshot", "It is retried automatically");
    let connection = inbound.get(peer.node).ok_or_else(no_response)?;
    let response = connection.call_at(context.level(), &ControlRequest::LastSnapshot, CALL_TIMEOUT).await;
    let state = group.state();
    let snapshot = match response.map_err(|_| no_response())? {
        ControlResponse::Snapshot(signed) => verify(&context.node, &state, peer, &signed),
        _ => Err(EvidenceError::NoSignature),
    };
    // An invalid snapshot is only logged. Rejecting the node would protect nothing, because it can always withhold its
    // snapshot.
    let snapshot = snapshot.inspect_err(|error| {
        let reason = error.to_string();
        tracing::warn!(node = %peer.node, reason, "ignoring the node's snapshot from before the restore because it \
            cannot be verified");
    });
    let Some(evidence) = snapshot.ok().and_then(|snapshot| state.evidence_of(&snapshot)) else { return Ok(()) };
    let action = Action::RestoreEvidence(Box::new(evidence));
    let command = Command { at: context.node.wall(), proposer: context.node.me, expected: None, action };
    if let Outcome::Refused(refusal) = client::propose(context, command).await? {
        return Err(refusal);
    }
    // A follower responds from its own state, which may not have the entry yet.
    let applied = group.read_index().await;
    applied.map(drop).map_err(|error| Refusal::new(code::NO_LEADER, error.to_string(), "It is retried automatically"))
}

/// Why a node's snapshot from before the restore cannot be used.
#[derive(Debug, thiserror::Error)]
enum EvidenceError {
    #[error("the node did not keep the signature")]
    NoSignature,
    #[error("it was not signed by a control node from before the restore")]
    WrongSigner,
    #[error(transparent)]
    Invalid(#[from] TrustError),
    #[error("this control node cannot read all of it")]
    Unreadable,
    #[error("it is for another node or key")]
    WrongRecipient,
}

/// Checks that a control node from before the restore has signed the snapshot, for this peer and its key.
fn verify(
    node: &NodeContext,
    state: &ClusterState,
    peer: &PeerIdentity,
    signed: &SignedSnapshot,
) -> Result<ActiveSnapshot, EvidenceError> {
    let restore = state.restore.as_ref().filter(|restore| signed.signer < restore.node);
    let restore = restore.ok_or(EvidenceError::WrongSigner)?;
    let revoked_nodes = state.revoked_nodes.difference(&restore.signers).copied().collect_set();
    let anchors = Anchors { revoked_nodes, ..node.stored_identity().anchors() };
    let held = verify_snapshot(signed, &anchors, None)?.into_inner();
    if !held.unreadable.is_empty() {
        return Err(EvidenceError::Unreadable);
    }
    if held.active.header.recipient != peer.node || held.active.content.me.public != peer.public.0 {
        return Err(EvidenceError::WrongRecipient);
    }
    Ok(ActiveSnapshot::clone(&held.active))
}
