//! Rules for which copies a view allows: who may send, who may receive, and whether a running copy may continue.

use super::standing::ActiveTransfer;
use crate::{
    id::NodeId,
    workload::data::{ChangeStep, DataRoot, DataView},
};

/// The nodes that receive copies. A former owner receives none until it has discarded its files.
pub(super) fn receivers(view: &DataView) -> impl Iterator<Item = NodeId> + '_ {
    let ownership = &view.ownership;
    let standbys = [ownership.standby, ownership.next_standby].into_iter().flatten();
    standbys.filter(move |node| !ownership.replaced.contains_key(node) && !ownership.discarding.contains(node))
}

pub(super) fn is_receiver(node: NodeId, view: &DataView) -> bool {
    receivers(view).any(|receiver| receiver == node)
}

/// Whether a move or promotion is in progress and is at this step.
pub(super) fn is_at_step(view: &DataView, step: ChangeStep) -> bool {
    view.ownership.change.is_some_and(|change| change.step == step)
}

/// Whether the view has a root that is not in `roots`. A copy that is missing a root cannot be promoted.
pub(super) fn is_missing_a_root(roots: &[DataRoot], view: &DataView) -> bool {
    view.roots.iter().any(|root| !roots.contains(root))
}

pub(super) fn may_receive(me: NodeId, view: &DataView, from: NodeId) -> bool {
    may_send(from, view) && is_receiver(me, view) && !is_at_step(view, ChangeStep::Fencing)
}

/// Only the owner sends. After a restore, no node sends until the cluster has confirmed the owner.
pub(super) fn may_send(node: NodeId, view: &DataView) -> bool {
    view.ownership.owner == node && !view.ownership.is_doubted
}

/// Whether the view still allows the copy of `roots` that this host is sending.
pub(super) fn may_keep_sending(me: NodeId, view: &DataView, active: ActiveTransfer, roots: &[DataRoot]) -> bool {
    let ActiveTransfer { transfer, awaits_stop } = active;
    if !may_send(me, view) || transfer.term != view.ownership.term {
        return false;
    }
    let Some(change) = view.ownership.change else {
        return transfer.for_move.is_none() && is_receiver(transfer.to, view) && !is_missing_a_root(roots, view);
    };
    // During a move or promotion, only that move's own copy may continue.
    if transfer.for_move != Some(change.id) {
        return false;
    }
    // Once the replica is stopping, only the attempt that requested the stop may continue. Any other attempt would have
    // to copy everything while the workload is down.
    change.step == ChangeStep::Copying || awaits_stop
}
