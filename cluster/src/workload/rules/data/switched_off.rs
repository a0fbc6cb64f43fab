//! Handles the data on hosts that an operator has marked as lost (`--off`), so that no replica starts on a replacement
//! host's empty disk.

use std::collections::BTreeSet;

use super::{
    super::refusals::{name_of, not_listed},
    end_change, in_progress, is_move, set_receivers,
};
use crate::{
    capability::{Applied, ClusterInfo, Entry},
    id::{Name, NodeId, Role},
    refusal::{Refusal, code},
    workload::{
        data::{ChangeCause, ChangeOutcome, ChangeStep, Origin, OwnerChange},
        record::WorkloadRecord,
    },
};

/// Records that the hosts of the nodes in `empty` are lost, so their replacements start with empty disks.
pub(crate) fn record_lost_disks(known: &mut WorkloadRecord, entry: Entry, empty: &BTreeSet<NodeId>) {
    let data_nodes = known.data_nodes();
    let Some(ownership) = known.ownership.as_deref_mut() else {
        if known.has_data() && matches!(known.spec.on[..], [only] if empty.contains(&only)) {
            known.restores.is_awaited = true;
        }
        return;
    };
    if data_nodes.is_disjoint(empty) {
        return;
    }
    ownership.revision = entry.version.0;
    ownership.replaced.retain(|node, _| !empty.contains(node));
    ownership.discarding.retain(|node| !empty.contains(node));
    let is_owner_lost = empty.contains(&ownership.owner);
    if is_owner_lost {
        // With this flag, the new host treats its missing ownership record as data loss. Otherwise, it would treat its
        // empty disk as authoritative and replicate it to the standby.
        ownership.is_recorded = true;
    }
    if data_nodes.is_subset(empty) {
        // After a cluster restore, the owner is uncertain because a host may have a record of a newer owner. All hosts
        // that had the data are lost, so no such record can exist.
        ownership.is_doubted = false;
    }
    let Some(change) = ownership.change else { return };
    if empty.contains(&change.to) || is_owner_lost && is_move(change.cause) {
        end_change(known, entry, Some("one of its hosts was declared off".to_owned()));
    }
}

/// Transfers ownership from a node whose host is gone to another of the workload's `--on` nodes. The new owner is
/// marked as having lost the data, so the workload stays stopped until it is restored.
pub(crate) fn choose_host(
    known: &mut WorkloadRecord,
    entry: Entry,
    name: &Name,
    node: NodeId,
    cluster: &dyn ClusterInfo,
) -> Result<Applied, Refusal> {
    cluster.check_role(node, Role::Node)?;
    if !known.spec.on.contains(&node) {
        return Err(not_listed(name, node, cluster));
    }
    let chosen = name_of(node, cluster);
    let refuse = |found: String| {
        let hint = format!("Check the data on each node: postroad workload data {name}");
        Err(Refusal::new(code::DATA_IN_THE_WAY, found, hint))
    };
    let may_get_copies = known.may_get_copies(node);
    let Some(ownership) = known.ownership.as_deref_mut() else {
        return refuse(format!("the data of {name} has no owner for {chosen} to replace"));
    };
    if ownership.owner == node {
        return Ok(Applied::Unchanged);
    }
    if let Some(change) = &ownership.change {
        return Err(in_progress(name, change, cluster));
    }
    if !cluster.is_vacant(ownership.owner) || ownership.is_doubted {
        return refuse(format!("a host may still have the data of {name}"));
    }
    if !may_get_copies {
        return refuse(format!("{chosen} still has old data of {name}"));
    }
    let standby = ownership.receivers().find(|receiver| *receiver != node);
    set_receivers(ownership, entry, standby, None);
    ownership.owner = node;
    ownership.term = entry.version.0;
    ownership.since = entry.version.0;
    ownership.revision = entry.version.0;
    ownership.origin = Origin::Own;
    // Record a completed promotion. Without one, a former standby would refuse to take ownership of the restored files,
    // because its own record says that another node is the owner.
    let change = OwnerChange {
        id: entry.version,
        began: entry.at,
        to: node,
        cause: ChangeCause::Promotion,
        step: ChangeStep::Fencing,
    };
    ownership.outcome = Some(ChangeOutcome { change, ended: entry.at, failure: None });
    ownership.is_recorded = true;
    known.lease.revision = entry.version.0;
    Ok(Applied::audited(format!("{chosen} is to get the data of workload {name} from a backup")))
}
