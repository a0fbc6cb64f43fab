//! Applies an operator's orders for a workload's data: move, promote, cancel, restore and discard.

use std::collections::BTreeSet;

use super::{
    super::{
        backup::backups_off,
        deploy,
        refusals::{check_idle, drained as drained_refusal, name_of, not_listed, unknown},
        restore,
    },
    begin_change, describe, end_change, in_progress, is_move, set_receivers,
    switched_off::choose_host,
};
use crate::{
    capability::{Applied, ClusterInfo, Entry},
    id::{Name, NodeId, Role},
    refusal::{Refusal, code},
    workload::{
        data::{ChangeCause, DataOrder, Ownership},
        record::{WorkloadRecord, WorkloadRecords},
        restore::{RestoreAction, RestoreOrder, RestoreSource},
    },
};

pub(crate) fn restore(
    records: &mut WorkloadRecords,
    entry: Entry,
    name: &Name,
    action: RestoreAction,
    cluster: &dyn ClusterInfo,
) -> Result<Applied, Refusal> {
    if let RestoreAction::Begin(order) | RestoreAction::BeginOnStandby(_, order) = &action
        && matches!(order.source, RestoreSource::Backup { .. })
        && records.backups.settings.is_none()
        && records.workloads.contains_key(name)
    {
        return Err(backups_off());
    }
    let known = records.workloads.get_mut(name).ok_or_else(|| unknown(name))?;
    match action {
        RestoreAction::Begin(order) => restore::begin(known, entry, name, order, cluster),
        RestoreAction::BeginOnStandby(node, order) => restore_on_standby(records, entry, name, node, order, cluster),
        RestoreAction::UseRevision(number) => use_revision(records, entry, name, number, cluster),
        RestoreAction::Cancel if known.restores.current.is_none() => Ok(Applied::Unchanged),
        RestoreAction::Cancel => {
            if known.is_promoting_for_restore() {
                end_change(known, entry, Some("it was cancelled".to_owned()));
            }
            restore::end(known, entry, Err("it was cancelled".to_owned()));
            Ok(Applied::audited(format!("the restore of workload {name} is cancelled")))
        }
        RestoreAction::Release(copies) => restore::release(known, name, copies),
        RestoreAction::ChooseHost(node) => choose_host(known, entry, name, node, cluster),
    }
}

/// Rolls back to a revision for a restore, on all nodes at the same time. Secrets keep their current values, because an
/// earlier value may have been replaced after a leak.
fn use_revision(
    records: &mut WorkloadRecords,
    entry: Entry,
    name: &Name,
    number: u32,
    cluster: &dyn ClusterInfo,
) -> Result<Applied, Refusal> {
    let mut next = records.clone();
    let known = next.workloads.get_mut(name).ok_or_else(|| unknown(name))?;
    if number == known.history().current {
        return Ok(Applied::Unchanged);
    }
    // This revision's volumes may have been left behind on a former owner. That does not prevent the rollback, because
    // the restore recreates them.
    if let Some(ownership) = &mut known.ownership {
        ownership.stale_revisions.remove(&number);
    }
    let targets = known.history.revisions.iter_mut().filter(|revision| revision.number == number);
    for used in targets.flat_map(|revision| &mut revision.template.program.secrets) {
        if let Some(current) = known.spec.program.secrets.iter().find(|current| current.name == used.name) {
            used.version = current.version;
        }
    }
    let applied = deploy::roll_back_to(&mut next, entry, name, number, cluster)?;
    deploy::start_with_current(next.workloads.get_mut(name).ok_or_else(|| unknown(name))?, entry);
    *records = next;
    Ok(applied)
}

/// Starts a promotion and a restore in one log entry. Both use the entry's index as their ID, which is how the rules
/// recognize that they belong together.
fn restore_on_standby(
    records: &mut WorkloadRecords,
    entry: Entry,
    name: &Name,
    node: NodeId,
    order: RestoreOrder,
    cluster: &dyn ClusterInfo,
) -> Result<Applied, Refusal> {
    let known = records.workloads.get(name).ok_or_else(|| unknown(name))?;
    // Be idempotent, because a client resends the command if the response is lost.
    if known.restores.current.as_ref().is_some_and(|restore| restore.node == node && restore.order == order) {
        return Ok(Applied::Unchanged);
    }
    if let Some(ownership) = known.ownership.as_deref() {
        if let Some(change) = &ownership.change {
            return Err(in_progress(name, change, cluster));
        }
        let is_elsewhere = matches!(order.source, RestoreSource::Copy { node: host } if host != node);
        if ownership.accepts_files_of(node) || is_elsewhere || order.directory.is_some() {
            let found = format!("{} cannot take over {name} with that restore point", name_of(node, cluster));
            let hint = format!("List the restore points: postroad workload restore {name}");
            return Err(Refusal::new(code::DATA_NO_COPY, found, hint));
        }
    }
    restore::check_order(name, known, &order, cluster)?;
    apply(records, entry, name, DataOrder::Promote(node), cluster)?;
    let known = records.workloads.get_mut(name).ok_or_else(|| unknown(name))?;
    restore::end(known, entry, Err("the data is passing to another node".to_owned()));
    let audit = restore::start(known, entry, name, node, order, cluster);
    Ok(Applied::audited(format!("{} is to be promoted, and {audit}", name_of(node, cluster))))
}

pub(crate) fn apply(
    records: &mut WorkloadRecords,
    entry: Entry,
    name: &Name,
    order: DataOrder,
    cluster: &dyn ClusterInfo,
) -> Result<Applied, Refusal> {
    let known = records.workloads.get_mut(name).ok_or_else(|| unknown(name))?;
    let Some(ownership) = known.ownership.as_deref() else {
        let (found, hint) = if known.has_data() {
            ("has no standby", format!("Add a second node: postroad workload set {name} --on NODE"))
        } else {
            ("has no replicated data", format!("Check its configuration: postroad workload show {name}"))
        };
        return Err(Refusal::new(code::DATA_NO_COPY, format!("the workload {name} {found}"), hint));
    };
    let what = match (order, ownership.change) {
        (DataOrder::Cancel, None) => return Ok(Applied::Unchanged),
        (DataOrder::Cancel, Some(change)) => {
            end_change(known, entry, Some("it was cancelled".to_owned()));
            format!("the {} is cancelled for workload {name}", describe(&change, cluster))
        }
        (DataOrder::Promote(node), Some(change)) if change.to == node && !is_move(change.cause) => {
            return Ok(Applied::Unchanged);
        }
        (DataOrder::Discard(node), _) if ownership.discarding.contains(&node) => return Ok(Applied::Unchanged),
        (DataOrder::Promote(_) | DataOrder::Discard(_), Some(change)) => {
            return Err(in_progress(name, &change, cluster));
        }
        (DataOrder::Promote(node), None) => {
            check_idle(name, known)?;
            check_promotion(name, known, ownership, node, cluster)?;
            if node != ownership.owner && records.drained.contains(&node) {
                return Err(drained_refusal(node, cluster));
            }
            begin_change(known, entry, node, ChangeCause::Promotion);
            format!("{} is to be promoted for workload {name}", name_of(node, cluster))
        }
        (DataOrder::Discard(node), None) => {
            check_discard(name, known, ownership, node, cluster)?;
            discard(known, entry, node);
            format!("{} is to discard its data of workload {name}", name_of(node, cluster))
        }
    };
    Ok(Applied::audited(what))
}

fn check_promotion(
    name: &Name,
    known: &WorkloadRecord,
    ownership: &Ownership,
    node: NodeId,
    cluster: &dyn ClusterInfo,
) -> Result<(), Refusal> {
    cluster.check_role(node, Role::Node)?;
    let to = name_of(node, cluster);
    let owner = name_of(ownership.owner, cluster);
    let has_data = ownership.accepts_files_of(node) || ownership.receivers().any(|receiver| receiver == node);
    if !has_data || ownership.discarding.contains(&node) {
        let hint = format!("See which node has a copy: postroad workload data {name}");
        return Err(Refusal::new(code::DATA_NO_COPY, format!("{to} has no copy of the data of {name}"), hint));
    }
    if !known.spec.on.contains(&node) {
        return Err(not_listed(name, node, cluster));
    }
    // If the owner was marked as lost (`--off`) and its placement has been removed, it cannot be running a replica.
    let is_owner_off = cluster.is_vacant(ownership.owner) && known.placements.is_empty();
    let may_run_unleased = !known.has_lease() && !is_owner_off;
    let may_outlast = known.stopped.is_none() && (may_run_unleased || known.unconfirmed().is_some());
    if may_outlast && node != ownership.owner && !ownership.is_doubted && known.spec.on.contains(&ownership.owner) {
        return Err(Refusal::new(
            code::DATA_OWNER_UNCERTAIN,
            format!(
                "two replicas of {name} could run at the same time, because {owner} has not confirmed its lease yet"
            ),
            format!(
                "If {owner} is reachable, move the data instead: postroad workload move {name} {to}. If it is gone \
                 for good, give up the writes that only it has: postroad node remove {owner} --force"
            ),
        ));
    }
    Ok(())
}

/// Rejects an operation unless the owner is known to have the data.
fn check_certain(name: &Name, known: &WorkloadRecord, ownership: &Ownership) -> Result<(), Refusal> {
    let (found, hint) = if ownership.is_doubted {
        let found = format!("the cluster was restored and has not yet determined which node owns the data of {name}");
        (found, format!("See which host has not reported: postroad workload data {name}"))
    } else if !known.spec.on.contains(&ownership.owner) {
        let found = format!("the node that owned the data of {name} was removed from the cluster");
        (found, format!("Continue from a copy, without the writes that followed it: postroad workload promote {name}"))
    } else {
        return Ok(());
    };
    Err(Refusal::new(code::DATA_OWNER_UNCERTAIN, found, hint))
}

fn check_discard(
    name: &Name,
    known: &WorkloadRecord,
    ownership: &Ownership,
    node: NodeId,
    cluster: &dyn ClusterInfo,
) -> Result<(), Refusal> {
    cluster.check_role(node, Role::Node)?;
    check_certain(name, known, ownership)?;
    let owner = name_of(ownership.owner, cluster);
    if node == ownership.owner {
        return Err(Refusal::new(
            code::DATA_IN_THE_WAY,
            format!("cannot discard the data of {name} on {owner}, because that node is the owner"),
            format!("Move the data first: postroad workload move {name} NODE"),
        ));
    }
    if !ownership.is_recorded {
        return Err(Refusal::new(
            code::DATA_OWNER_UNCERTAIN,
            format!("{owner} has not taken over the data of {name} yet"),
            format!("See what it is waiting for: postroad workload data {name}"),
        ));
    }
    Ok(())
}

/// Orders a node to delete its data. The node receives no copies until it has reported the deletion, so a late order
/// cannot delete a newer copy.
fn discard(known: &mut WorkloadRecord, entry: Entry, node: NodeId) {
    let Some(ownership) = &mut known.ownership else { return };
    let [standby, next] =
        [ownership.standby, ownership.next_standby].map(|standby| standby.filter(|other| *other != node));
    set_receivers(ownership, entry, standby.or(next), next);
    ownership.discarding.insert(node);
    ownership.revision = entry.version.0;
}

/// Starts moving a workload with its data, whether or not it is running.
pub(crate) fn begin_move(
    known: &mut WorkloadRecord,
    drained: &BTreeSet<NodeId>,
    entry: Entry,
    name: &Name,
    node: NodeId,
    cluster: &dyn ClusterInfo,
) -> Result<Applied, Refusal> {
    let Some(ownership) = known.ownership.as_deref() else { return Ok(Applied::Unchanged) };
    cluster.check_role(node, Role::Node)?;
    match ownership.change {
        Some(change) if change.to == node && is_move(change.cause) => return Ok(Applied::Unchanged),
        Some(change) => return Err(in_progress(name, &change, cluster)),
        None if known.restores.current.is_some() => return Err(restore::in_progress(name)),
        None => check_certain(name, known, ownership)?,
    }
    let to = name_of(node, cluster);
    if node == ownership.owner {
        return Ok(Applied::Unchanged);
    } else if !known.spec.on.contains(&node) {
        return Err(not_listed(name, node, cluster));
    } else if drained.contains(&node) {
        return Err(drained_refusal(node, cluster));
    } else if !known.may_get_copies(node) {
        return Err(Refusal::new(
            code::DATA_IN_THE_WAY,
            format!("the move would overwrite old data of {name} that is still on {to}"),
            format!(
                "Save anything that you need, then delete the old data: postroad workload data {name} --discard {to}"
            ),
        ));
    }
    begin_change(known, entry, node, ChangeCause::Move);
    Ok(Applied::audited(format!("workload {name} is to move to {to} with its data")))
}

/// Rejects giving an adopted container or project back if its host does not have the latest data.
pub(crate) fn check_release_original(
    name: &Name,
    known: &WorkloadRecord,
    cluster: &dyn ClusterInfo,
) -> Result<(), Refusal> {
    let Some(ownership) = known.ownership.as_deref() else { return Ok(()) };
    let Some(adoption) = &known.adoption else { return Ok(()) };
    if adoption.state.is_ending() {
        return Ok(());
    }
    if let Some(change) = &ownership.change {
        return Err(in_progress(name, change, cluster));
    }
    check_certain(name, known, ownership)?;
    let [owner, home] = [ownership.owner, adoption.original.node].map(|node| name_of(node, cluster));
    if ownership.owner != adoption.original.node {
        return Err(Refusal::new(
            code::DATA_IN_THE_WAY,
            format!("the original on {home} would start without the data of {name}, which is on {owner}"),
            format!("Move the data back first: postroad workload move {name} {home}"),
        ));
    }
    Ok(())
}
