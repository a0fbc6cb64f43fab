//! On the leader, removes nodes from the Raft group that were revoked or are no longer control nodes.
//!
//! Re-enrolling a control node leaves a revoked member in the group, and so does a removal whose leader failed halfway.

use std::{sync::Arc, time::Duration};

use postroad_cluster::id::{NodeId, Role};
use postroad_raft::Consensus;

use super::ControlContext;
use crate::ports::sleep;

/// The pause before each attempt. `control remove` removes its node itself within this time, and would fail if the
/// leader got there first.
const PAUSE: Duration = Duration::from_secs(3);

fn revoked_member(consensus: &Consensus) -> Option<NodeId> {
    let state = consensus.state();
    let status = consensus.is_leader().then(|| consensus.status())?;
    let has_other_role =
        |member: &NodeId| state.nodes.get(member).is_some_and(|record| !record.roles.contains(&Role::Control));
    let mut members = status.voters.keys().chain(status.learners.keys()).copied();
    members.find(|member| state.revoked_nodes.contains(member) || has_other_role(member))
}

/// Checks for revoked members whenever a log entry is applied. Every new leader writes an entry, so it checks too.
pub(super) async fn expel_revoked(context: Arc<ControlContext>, consensus: Consensus) {
    let mut applied = consensus.applied();
    while applied.changed().await {
        while revoked_member(&consensus).is_some() {
            sleep(&*context.node.clock, PAUSE).await;
            let Some(node) = revoked_member(&consensus) else { break };
            match consensus.remove(node).await {
                Ok(()) => tracing::info!(%node, "removed a former control node from the control plane"),
                Err(error) => {
                    tracing::debug!(%node, %error, "cannot remove the former control node from the control plane yet");
                }
            }
        }
    }
}
