//! Makes a control node keep trusting the control nodes in the replicated state, even if a snapshot revokes them
//! (RP-51).
//!
//! A snapshot is signed by a single control node. If that node could revoke the others in a snapshot, they would reject
//! each other and could never agree to remove it.

use std::sync::Arc;

use postroad_cluster::{
    command::Action, limits::PINNING_AUDIT_INTERVAL, snapshot::ActiveSnapshot, state::ClusterState,
};
use postroad_runtime::locks::lock;

use super::{ControlContext, stale_policy};
use crate::ports::sleep;

fn revokes_a_signer(snapshot: &ActiveSnapshot, state: &ClusterState) -> bool {
    state.issuers.keys().any(|signer| snapshot.content.revoked_nodes.contains(signer))
}

/// Whether the local state, even if it is behind, proves that a snapshot falsely revokes a control node. Either of
/// these is proof:
/// - The state is at least as new as the snapshot.
/// - The snapshot revokes its own recipient. A removed node gets no snapshot.
fn is_false_revocation(snapshot: &ActiveSnapshot, state: &ClusterState) -> bool {
    let ActiveSnapshot { header, content, .. } = snapshot;
    revokes_a_signer(snapshot, state)
        && (header.version <= state.version || content.revoked_nodes.contains(&header.recipient))
}

/// Whether a newly arrived snapshot revokes a control node that the cluster has not removed.
///
/// Without a leader this may be impossible to tell. The snapshot is then accepted, because it may be the only notice
/// that a control node was stolen.
pub(super) async fn refuses(context: &ControlContext, snapshot: &ActiveSnapshot) -> bool {
    let Some(group) = context.group().filter(|group| revokes_a_signer(snapshot, &group.state())) else { return false };
    let is_false = is_false_revocation(snapshot, &group.state())
        || group.read_index().await.is_ok() && revokes_a_signer(snapshot, &group.state());
    if is_false {
        pin(context, &group.state(), snapshot);
    }
    is_false
}

/// Checks the snapshot that the node starts with, which an older release may have accepted.
pub(super) fn check_stored(context: &ControlContext) {
    if let Some((group, snapshot)) = context.group().zip(context.node.snapshot())
        && is_false_revocation(&snapshot, &group.state())
    {
        pin(context, &group.state(), &snapshot);
    }
}

fn pin(context: &ControlContext, state: &ClusterState, refused: &ActiveSnapshot) {
    context.node.pin_controls(state.controls());
    *lock(&context.pinning.signer) = refused.signer;
    context.pinning.noted.notify_one();
}

/// Writes a log line and an audit entry each time the control nodes' keys are pinned.
pub(super) async fn audit(context: Arc<ControlContext>) {
    loop {
        context.pinning.noted.notified().await;
        let signer = lock(&context.pinning.signer).take();
        let named = signer.map(tracing::field::display);
        tracing::error!(signer = named, "a snapshot revoked valid control nodes; pinning their keys again");
        stale_policy::write_audit_entry(&context, Action::AuditKeysPinned { signer }).await;
        sleep(&*context.node.clock, PINNING_AUDIT_INTERVAL).await;
    }
}
