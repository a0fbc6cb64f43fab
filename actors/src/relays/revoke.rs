//! Closes this node's flows when revocations arrive from a snapshot, a relay or another node.
//!
//! [`super::revocations`] notifies the relay service and the sessions.

use postroad_cluster::{
    relays::revocation::{Revocations, SignedRevocations},
    snapshot::ActiveSnapshot,
    verified::Verified,
};
use postroad_trust::TrustError;

use super::RelaysContext;

/// Applies forwarded revocations. An older list has no effect.
///
/// # Errors
///
/// Fails if the list cannot be verified.
pub(super) fn apply(context: &RelaysContext, signed: &SignedRevocations) -> Result<(), TrustError> {
    end_flows(context, context.revoked.accept(&context.node, signed)?.as_ref());
    context.circuits.recheck();
    Ok(())
}

/// Applies a snapshot's revocations, and drops any that the snapshot no longer has.
///
/// # Errors
///
/// Fails if the list cannot be verified.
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
