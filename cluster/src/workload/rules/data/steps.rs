//! Applies the leader's steps for a workload's data.

use postroad_core::collect::Collect;

use super::{
    super::{deploy, refusals::name_of},
    begin_change, describe, end_change, is_move, restrict_to_owner, set_receivers,
};
use crate::{
    capability::{ClusterInfo, Entry},
    id::{NodeId, Role},
    workload::{
        change::DataStep,
        data::{ChangeCause, ChangeStep, DataRoot, Origin},
        limits::CANDIDATES_MAX,
        record::WorkloadRecord,
        revision::Revision,
    },
};

/// Applies a step that was planned for the current ownership, and returns the audit message for the workload. The
/// lease's revision changes only if the lease changes, so that no step delays the start of a new owner.
pub(crate) fn advance(
    known: &mut WorkloadRecord,
    entry: Entry,
    revision: u64,
    step: DataStep,
    cluster: &dyn ClusterInfo,
) -> Option<String> {
    let has_command = known.history.command.run.is_some();
    let has_no_adoption = known.adoption_under_way().is_none();
    let is_for_restore = known.is_promoting_for_restore();
    let may_get_copies = match &step {
        DataStep::Begun { to, .. } | DataStep::Receivers { next: Some(to), .. } => known.may_get_copies(*to),
        _ => true,
    };
    let ownership =
        known.ownership.as_deref_mut().filter(|ownership| ownership.revision == revision && may_get_copies)?;
    let owner = name_of(ownership.owner, cluster);
    let change = ownership.change;
    ownership.revision = entry.version.0;
    match (step, change.map(|change| change.step)) {
        (DataStep::Recorded, _) => ownership.is_recorded = true,
        (DataStep::Receivers { standby, next }, None) => {
            let new = standby.filter(|_| standby != ownership.standby);
            set_receivers(ownership, entry, standby, next);
            return Some(format!("has {} as its standby", name_of(new?, cluster)));
        }
        (DataStep::Discarded(node), _) => {
            ownership.discarding.take(&node)?;
            ownership.replaced.remove(&node);
            return Some(format!("has no data left on {}", name_of(node, cluster)));
        }
        (DataStep::Begun { to, cause }, None) if has_no_adoption => {
            begin_change(known, entry, to, cause);
            let to = name_of(to, cluster);
            return Some(if is_move(cause) {
                format!("is to move to {to} with its data, since {owner} is drained")
            } else {
                format!("is to have {to} promoted, since {owner} has been silent for too long")
            });
        }
        (DataStep::Stopping, Some(ChangeStep::Copying)) if !has_command => {
            ownership.change.as_mut()?.step = ChangeStep::Stopping;
            known.lease.revision = entry.version.0;
        }
        (DataStep::Fencing, Some(ChangeStep::Closing)) => {
            ownership.change.as_mut()?.step = ChangeStep::Fencing;
            ownership.term = entry.version.0;
        }
        (DataStep::Committed { origin: origin @ Origin::Moved(_), .. }, Some(ChangeStep::Stopping)) => {
            commit(known, entry, origin, cluster);
            return Some(format!("has moved from {owner} to {} with all its data", name_of(change?.to, cluster)));
        }
        (
            DataStep::Committed { origin: origin @ (Origin::Promoted(_) | Origin::PromotedIncomplete(_)), age_seconds },
            Some(ChangeStep::Fencing),
        ) => {
            commit(known, entry, origin, cluster);
            let how = if change?.cause == ChangeCause::AutomaticPromotion { " automatically" } else { "" };
            let missing = if matches!(origin, Origin::Promoted(_)) { "" } else { " and lacks a mount or a directory" };
            return Some(format!(
                "has {} promoted{how}, with a copy that is {age_seconds} s old{missing}; it loses what {owner} has \
                 written since",
                name_of(change?.to, cluster)
            ));
        }
        (DataStep::Committed { origin: Origin::Own, .. }, Some(ChangeStep::Closing)) => {
            let to = change?.to;
            let is_other = change?.to != ownership.owner;
            commit(known, entry, Origin::Own, cluster);
            let loss = if is_other { format!("; it loses what only {owner} has") } else { String::new() };
            return Some(format!("goes on with the files that {} has now{loss}", name_of(to, cluster)));
        }
        (DataStep::Committed { origin: Origin::Own, .. }, Some(ChangeStep::Fencing)) if is_for_restore => {
            commit(known, entry, Origin::Own, cluster);
            // The new owner has no record of its role yet, so setting this flag makes it consider its data lost. Until
            // the restore ends, it then starts nothing and keeps all its copies.
            known.ownership.as_mut()?.is_recorded = true;
            return Some(format!("has {} promoted, for a restore", name_of(change?.to, cluster)));
        }
        (DataStep::GivenUp { node, reason }, Some(_)) => {
            let reason = format!("{} {reason}", name_of(node, cluster));
            let audit_text = format!("gives up the {}: {reason}", describe(&change?, cluster));
            end_change(known, entry, Some(reason));
            return Some(audit_text);
        }
        (DataStep::Resolved { owner, since, is_recorded, replaced }, None) if ownership.is_doubted => {
            let is_known = (owner, since) == (ownership.owner, ownership.since);
            if !is_known && (since >= entry.version.0 || cluster.check_role(owner, Role::Node).is_err()) {
                return None;
            }
            ownership.is_recorded = is_recorded;
            resolve(known, entry, owner, since, &replaced);
            return Some(format!("has its data on {}, as the hosts have shown", name_of(owner, cluster)));
        }
        _ => {}
    }
    None
}

/// Makes the destination of the owner change the new owner. At this point, no replica is running, and none can start
/// under an earlier lease revision.
fn commit(known: &mut WorkloadRecord, entry: Entry, origin: Origin, cluster: &dyn ClusterInfo) -> Option<()> {
    let roots = known.data_roots();
    let is_transferred = |root: &DataRoot| roots.iter().any(|outer| outer.contains(root));
    let is_stale = |revision: &&Revision| !revision.template.program.data_roots().iter().all(is_transferred);
    let stale = known.history.revisions.iter().filter(is_stale).map(|revision| revision.number).collect_set();
    let ownership = known.ownership.as_deref_mut()?;
    let old = ownership.owner;
    let new = ownership.change?.to;
    let standby = if matches!(origin, Origin::Moved(_)) {
        Some(old)
    } else {
        // Remember that the old owner still has files. That does not apply if it was removed from the cluster (it is
        // then no longer listed), or if its host is gone and has not been replaced yet.
        if known.spec.on.contains(&old) && !cluster.is_vacant(old) {
            ownership.replaced.insert(old, entry.at);
        }
        ownership.receivers().find(|node| *node != new)
    };
    set_receivers(ownership, entry, standby, None);
    ownership.replaced.remove(&new);
    if old != new {
        ownership.stale_revisions = stale;
    }
    ownership.owner = new;
    ownership.term = entry.version.0;
    ownership.since = entry.version.0;
    ownership.origin = origin;
    ownership.is_recorded = false;
    ownership.is_doubted = false;
    end_change(known, entry, None);
    known.unleased = None;
    if !known.has_lease() {
        known.placements.clear();
        deploy::place(known, entry, new);
        known.unleased = Some(new);
    }
    restrict_to_owner(known, entry);
    Some(())
}

/// Records the owner that the hosts' reports identified after a cluster restore, and starts a term that is higher than
/// any that a host has seen.
fn resolve(known: &mut WorkloadRecord, entry: Entry, owner: NodeId, since: u64, replaced: &[NodeId]) {
    let Some(ownership) = known.ownership.as_deref_mut() else { return };
    let old = ownership.owner;
    if (owner, since) != (old, ownership.since) {
        ownership.owner = owner;
        ownership.since = since;
        ownership.origin = Origin::Own;
    }
    let at = |node: &NodeId| (*node, ownership.replaced.get(node).copied().unwrap_or(entry.at));
    ownership.replaced = replaced.iter().map(at).collect_map();
    let mut kept = ownership.receivers().chain(known.spec.on.contains(&old).then_some(old));
    let standby = kept.find(|node| *node != owner && !replaced.contains(node));
    set_receivers(ownership, entry, standby, None);
    ownership.term = entry.version.0;
    ownership.is_doubted = false;
    if owner != old && !known.spec.on.contains(&owner) {
        known.spec.on.truncate(CANDIDATES_MAX - 1);
        known.spec.on.push(owner);
        known.changed = entry.version;
    }
    known.lease.revision = entry.version.0;
    restrict_to_owner(known, entry);
}
