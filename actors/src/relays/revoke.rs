//! Applies revocations, which come with a snapshot, from a relay or from a node, to this node's flows. Its relay
//! service and its sessions are told by [`super::revocations`].

use postroad_cluster::{
    relays::revocation::{Revocations, SignedRevocations},
    snapshot::ActiveSnapshot,
    verified::Verified,
};
use postroad_trust::TrustError;

use super::RelaysContext;

/// Applies revocations that somebody has forwarded; older ones change nothing.
///
/// # Errors
/// What is wrong with them.
pub(super) fn apply(context: &RelaysContext, signed: &SignedRevocations) -> Result<(), TrustError> {
    end_flows(context, context.revoked.accept(&context.node, signed)?.as_ref());
    context.circuits.recheck();
    Ok(())
}

/// Applies those of a snapshot, and forgets what it does not have any more.
///
/// # Errors
/// What is wrong with them.
pub(super) fn apply_snapshot(context: &RelaysContext, snapshot: &ActiveSnapshot) -> Result<(), TrustError> {
    end_flows(context, context.revoked.accept_snapshot(&context.node, snapshot)?.as_ref());
    Ok(())
}

fn end_flows(context: &RelaysContext, news: Option<&Verified<Revocations>>) {
    for (link, revocation) in news.iter().flat_map(|revocations| &revocations.get().routes) {
        let ended = context.flows.revoke(*link, Some(revocation.below_generation));
        if ended > 0 {
            tracing::info!(%link, ended, "link route revoked: closing its flows");
        }
    }
}
