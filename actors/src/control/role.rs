//! Makes a node adopt the role that the cluster has assigned to it.
//!
//! The node stores the role along with a matching certificate, and its next worker starts in that role. The change
//! therefore survives a crash, and does not depend on the command that started it.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use postroad_cluster::{command::highest_role, id::Role};
use postroad_core::level::Level;
use postroad_raft::Consensus;
use postroad_runtime::locks::lock;
use postroad_transport::tls::Identity;
use postroad_trust::PeerIdentity;

use super::{ControlContext, certificate};
use crate::{context::NodeContext, ports::sleep};

/// The bounds of the retry backoff. Early retries only wait for the disk or a connection, and later ones for an
/// operator.
const RETRY_MIN: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(10);

/// The role that the node's next worker starts in.
pub fn stored(node: &NodeContext) -> Role {
    highest_role(&node.stored_identity().roles)
}

/// Waits until the stored role differs from `running`.
pub async fn outdated(control: &ControlContext, running: Role) {
    loop {
        let changed = control.role.stored.notified();
        if stored(&control.node) != running {
            return;
        }
        changed.await;
    }
}

/// Returns why the node has not stored the role from its snapshot.
pub fn obstacle(control: &ControlContext) -> Option<String> {
    lock(&control.role.obstacle).clone()
}

/// Checks that a plain node could open a relay's socket, because a worker that cannot do so fails to start.
///
/// # Errors
///
/// Returns a human-readable reason why the socket cannot be opened.
pub fn check_port(node: &NodeContext) -> Result<(), String> {
    try_bind(node).map_err(|error| error.to_string())
}

fn try_bind(node: &NodeContext) -> std::io::Result<()> {
    let _entered = node.io_runtime.enter();
    node.network.udp_bind(node.settings.listen).map(drop)
}

/// Keeps the stored role in sync with the snapshot while the worker runs in the role `running`.
pub(crate) async fn follow(control: Arc<ControlContext>, running: Role) {
    let node = &control.node;
    let mut pause = RETRY_MIN;
    loop {
        let next_snapshot = node.next_snapshot();
        let accepted =
            node.snapshot().filter(|snapshot| snapshot.content.level >= Level(3) && !node.settings.is_protected);
        let Some(accepted) = accepted.filter(|snapshot| highest_role(&snapshot.content.me.roles) != stored(node))
        else {
            *lock(&control.role.obstacle) = None;
            pause = RETRY_MIN;
            next_snapshot.await;
            continue;
        };
        // Wait until the snapshot is on disk, so that an older one cannot revert the role after a crash.
        if node.stored_version() >= accepted.header.version {
            let failure = adopt(&control, running, accepted.content.me.roles.clone()).await.err();
            let failure = failure.map(|error| error.to_string());
            let before = std::mem::replace(&mut *lock(&control.role.obstacle), failure.clone());
            if let Some(reason) = failure.filter(|reason| before.as_ref() != Some(reason)) {
                tracing::warn!(reason, "this node cannot switch to its new role yet");
            }
        }
        sleep(&*node.clock, pause).await;
        pause = pause.saturating_mul(2).min(RETRY_MAX);
    }
}

/// Why this node cannot switch to its new role yet.
#[derive(Debug, thiserror::Error)]
enum RoleChangeError {
    #[error("it is still a voter in the control plane")]
    StillVoter,
    #[error(transparent)]
    Socket(#[from] std::io::Error),
    #[error(transparent)]
    Renew(#[from] certificate::RenewError),
    #[error(transparent)]
    Untrusted(#[from] postroad_trust::TrustError),
    #[error("the control node that issued its certificate is not up to date")]
    StaleIssuer,
    #[error(transparent)]
    Store(#[from] postroad_store::StoreError),
}

async fn adopt(control: &ControlContext, running: Role, roles: BTreeSet<Role>) -> Result<(), RoleChangeError> {
    let node = &control.node;
    let role = highest_role(&roles);
    // A control node that still votes keeps its role. A snapshot has the signature of only one control node, which must
    // not be enough to make the others erase their keys (RP-51).
    let votes = |group: &Consensus| group.leader().is_some() && group.status().voters.contains_key(&node.me);
    if role != Role::Control && control.group().is_some_and(votes) {
        return Err(RoleChangeError::StillVoter);
    }
    if running == Role::Node && role != Role::Node {
        try_bind(node)?;
    }
    let identity = node.stored_identity();
    let chain = certificate::by_connection(control, &identity).await?;
    let issued = Identity::new(chain.clone(), identity.key(), &node.credentials.trust.current())?;
    // A control node certifies that role itself, once the authority has certified its keys.
    let peer = issued.peer_identity();
    let others = roles.iter().filter(|role| **role != Role::Control);
    if peer.node != node.me || !peer.roles.iter().eq(others) {
        return Err(RoleChangeError::StaleIssuer);
    }
    let mut next = identity;
    next.set_roles(roles.clone(), chain.clone());
    // Write to disk first. If the role were only in memory, the replacement worker would start with the old one.
    node.write_durably(vec![next.put()]).await?;
    // Another change may have overwritten `next` meanwhile. A handover waits for this second write.
    node.update_identity_in_background(|stored| stored.set_roles(roles, chain));
    node.credentials.identity.replace(issued);
    tracing::info!(%role, "this node's role changed; the next worker will start with the new role");
    control.role.stored.notify_waiters();
    Ok(())
}

/// Returns `peer` without the control role if the cluster has given that node another role. This is needed because the
/// node's old certificate stays valid.
pub(super) fn as_agreed(control: &ControlContext, mut peer: PeerIdentity) -> PeerIdentity {
    let has_other_role = |group: &Consensus| {
        group.state().nodes.get(&peer.node).is_some_and(|record| !record.roles.contains(&Role::Control))
    };
    if peer.roles.contains(&Role::Control) && control.consensus.as_ref().is_some_and(has_other_role) {
        peer.roles.remove(&Role::Control);
    }
    peer
}
