//! Reconnects control nodes whose addresses changed while the cluster had no quorum.
//!
//! A new address is a log entry, which cannot be committed if the voters know only each other's old addresses. An
//! operator therefore supplies the new addresses. They affect only where this node dials: the peer's certificate still
//! proves its identity, and the membership does not change.

use std::collections::BTreeMap;

use postroad_cluster::{
    id::NodeId,
    refusal::{Refusal, code},
};

use super::{ControlContext, broken_pairs, search};

/// The addresses of the control nodes in the Raft state.
fn agreed_addresses(context: &ControlContext) -> BTreeMap<NodeId, String> {
    context.group().map_or_default(|group| group.state().controls())
}

/// Whether this is a member of the Raft group that has no leader or cannot reach another member.
pub(crate) fn is_missing_members(context: &ControlContext) -> bool {
    let Some(group) = context.group() else { return false };
    let node = &context.node;
    let is_missing = |control: NodeId| control != node.me && !broken_pairs::is_reachable(node, control);
    group.leader().is_none() || agreed_addresses(context).into_keys().any(is_missing)
}

/// Makes this node dial the control node that responds at `address` there, and returns that node's ID.
///
/// # Errors
///
/// Fails if no member of this node's Raft group responds at the address.
pub(crate) async fn connect(context: &ControlContext, address: &str) -> Result<NodeId, Refusal> {
    let node = &context.node;
    let Some(found) = search::control_at(node, address).await else {
        let message = format!("no control node of {} responds at {address}", node.cluster);
        let hint = "Check that the address is correct and that the node is running";
        return Err(Refusal::new(code::CONTROL_UNREACHABLE, message, hint));
    };
    let Some(agreed) = agreed_addresses(context).remove(&found) else {
        let message = format!("the node at {address} ({found}) is not one of the control nodes that this node knows");
        return Err(Refusal::new(code::RECOVERY_REFUSED, message, "List them: postroad control list"));
    };
    if found != node.me {
        tracing::warn!(control = %found, address, recorded = agreed, "using an operator's address for a control node");
        // Raft dials the address from the state. Snapshots and reports use the stored address, which may differ.
        let stored = node.stored_identity().controls.remove(&found);
        for recorded in stored.into_iter().chain([agreed]) {
            context.client.moved.insert(found, recorded, address);
        }
    }
    Ok(found)
}

/// Forgets the entries whose outdated address is in neither the Raft state nor the snapshot's list of control nodes. A
/// node can then return to its old address.
pub(super) fn forget_committed(context: &ControlContext, in_snapshot: &BTreeMap<NodeId, String>) {
    context.client.moved.retain(|node, recorded| {
        in_snapshot.get(&node) == Some(recorded) || agreed_addresses(context).get(&node) == Some(recorded)
    });
}
