//! The rules for starting, advancing and aborting the restore of a workload's data.

use std::collections::BTreeSet;

use postroad_core::{level::Level, time::WallTime};

use super::refusals::{check_idle, name_of};
use crate::{
    capability::{Applied, ClusterInfo, Entry},
    id::{Name, NodeId},
    printable::{cleaned, printable},
    refusal::{Refusal, code},
    workload::{
        backup::is_snapshot_id,
        data::{DataRoot, Origin},
        limits::{DATA_REASON_BYTES_MAX, RELEASED_MAX, SETTING_PATH_BYTES_MAX},
        record::WorkloadRecord,
        restore::{Restore, RestoreOrder, RestoreOutcome, RestoreResult, RestoreSource, RestoreStep, Restored},
    },
};

pub(super) fn in_progress(name: &Name) -> Refusal {
    Refusal::new(
        code::DATA_CHANGE_IN_PROGRESS,
        format!("the workload {name} is being restored"),
        format!(
            "Check its progress: postroad workload data {name}. To cancel it: postroad workload restore {name} \
             --cancel"
        ),
    )
}

pub(super) fn begin(
    known: &mut WorkloadRecord,
    entry: Entry,
    name: &Name,
    order: RestoreOrder,
    cluster: &dyn ClusterInfo,
) -> Result<Applied, Refusal> {
    match &known.restores.current {
        // Be idempotent, because a client resends the command if the response is lost.
        Some(restore) if restore.order == order => return Ok(Applied::Unchanged),
        Some(_) => return Err(in_progress(name)),
        None => check_idle(name, known)?,
    }
    let node = known.settled_backup_host().ok_or_else(|| without_host(name, known))?;
    check_order(name, known, &order, cluster)?;
    Ok(Applied::audited(start(known, entry, name, node, order, cluster)))
}

/// Records a validated restore on a node, and returns the audit message.
pub(super) fn start(
    known: &mut WorkloadRecord,
    entry: Entry,
    name: &Name,
    node: NodeId,
    order: RestoreOrder,
    cluster: &dyn ClusterInfo,
) -> String {
    let from = match &order.source {
        RestoreSource::Copy { node } => format!("a copy on {}", name_of(*node, cluster)),
        RestoreSource::Backup { snapshot } => format!("the backup {}", &snapshot[..8]),
    };
    let audit = match &order.directory {
        Some(directory) => {
            format!("{from} of workload {name} is to be written to {directory} on {}", name_of(node, cluster))
        }
        None => format!("workload {name} is to be restored from {from}"),
    };
    let roots = known.data_roots();
    known.restores.current =
        Some(Restore { id: entry.version, began: entry.at, node, roots, order, is_writing: false });
    audit
}

fn without_host(name: &Name, known: &WorkloadRecord) -> Refusal {
    let look = format!("See what it is waiting for: postroad workload data {name}");
    match known.ownership.as_deref() {
        _ if !known.has_data() && known.needs_backups() => Refusal::new(
            code::DATA_OWNER_UNCERTAIN,
            format!("no node has been chosen to load the images of {name} yet"),
            format!("See which nodes are eligible: postroad workload explain {name}"),
        ),
        _ if !known.has_data() => Refusal::new(
            code::DATA_NO_COPY,
            format!("the workload {name} has no data"),
            format!("See which of its mounts and directories count as data: postroad workload show {name}"),
        ),
        Some(ownership) if ownership.change.is_some() => Refusal::new(
            code::DATA_CHANGE_IN_PROGRESS,
            format!("the data of {name} is being transferred to another node"),
            look,
        ),
        Some(ownership) if ownership.is_doubted => Refusal::new(
            code::DATA_OWNER_UNCERTAIN,
            format!("the cluster was restored and has not yet determined which node owns the data of {name}"),
            look,
        ),
        _ => Refusal::new(
            code::DATA_OWNER_UNCERTAIN,
            format!("the node that had the data of {name} was removed from the cluster"),
            format!(
                "Promote a copy first, which gives up the writes that followed it: postroad workload promote {name}. \
                 If there is no copy, remove the workload and add it again under the same name, which keeps its \
                 backups"
            ),
        ),
    }
}

pub(super) fn check_order(
    name: &Name,
    known: &WorkloadRecord,
    order: &RestoreOrder,
    cluster: &dyn ClusterInfo,
) -> Result<(), Refusal> {
    let exists = match &order.source {
        RestoreSource::Copy { node } => known.has_data() && known.hosts_of_copies().contains(node),
        RestoreSource::Backup { snapshot } => is_snapshot_id(snapshot),
    };
    if !exists {
        let hint = format!("List the restore points: postroad workload restore {name}");
        return Err(Refusal::new(code::DATA_NO_COPY, format!("that restore point of {name} is not available"), hint));
    }
    let Some(directory) = &order.directory else { return Ok(()) };
    // Older backups may contain volumes that have since been removed from the workload.
    let mut programs = known.history.revisions.iter().map(|revision| &revision.template.program);
    let had_data = known.backups.held.is_some() || programs.any(|program| !program.data_roots().is_empty());
    let may_have_files = known.has_data() || (had_data && cluster.check_level(Level(5)).is_ok());
    if !may_have_files {
        return Err(Refusal::new(
            code::DATA_NO_COPY,
            format!("workload {name} has no data to restore into a directory, because its backups contain only images"),
            format!("Load the images on its hosts: postroad workload restore {name} --at latest"),
        ));
    }
    let is_path = directory.starts_with('/')
        && directory.len() <= SETTING_PATH_BYTES_MAX
        && printable(directory) == *directory
        && directory.split('/').all(|part| part != "..");
    let place = DataRoot::of_path(directory);
    if !is_path || known.data_roots().iter().any(|root| root.contains(&place) || place.contains(root)) {
        return Err(Refusal::new(
            code::DATA_IN_THE_WAY,
            format!("the files of {name} cannot be written to {:?}", cleaned(directory, 100)),
            "Use the absolute path of a new directory outside the workload's data: --to /srv/restored",
        ));
    }
    Ok(())
}

pub(super) fn release(
    known: &mut WorkloadRecord,
    name: &Name,
    copies: BTreeSet<(NodeId, WallTime)>,
) -> Result<Applied, Refusal> {
    if known.restores.current.is_some() {
        return Err(in_progress(name));
    }
    if copies.len() > RELEASED_MAX {
        let found = format!("at most {RELEASED_MAX} copies can be released at a time");
        return Err(Refusal::new(code::TOO_MANY, found, "Release them in several commands"));
    }
    if copies.is_empty() || copies == known.restores.released {
        return Ok(Applied::Unchanged);
    }
    let count = copies.len();
    known.restores.released = copies;
    Ok(Applied::audited(format!("held copies of workload {name} are released: {count}")))
}

/// Applies a step that the leader planned, and returns the audit message about the workload, if any.
pub(super) fn advance(known: &mut WorkloadRecord, entry: Entry, step: RestoreStep) -> Option<String> {
    let has_command = known.history.command.run.is_some();
    let restore = known.restores.current.as_mut()?;
    match step {
        RestoreStep::Writing if restore.is_writing || !restore.replaces_files() || has_command => None,
        RestoreStep::Writing => {
            restore.is_writing = true;
            known.lease.revision = entry.version.0;
            Some("stops for the restore of its data".to_owned())
        }
        RestoreStep::Ended(Ok(Restored { mut untouched })) => {
            let has_written = restore.is_writing;
            untouched.retain(|name| restore.roots.iter().any(|root| root.to_string() == *name));
            untouched.truncate(restore.roots.len());
            end(known, entry, Ok(Restored { untouched }));
            if !has_written {
                return None;
            }
            known.restores.is_awaited = false;
            accept_files(known, entry);
            Some("has its data restored".to_owned())
        }
        RestoreStep::Ended(Err(reason)) => {
            let reason = cleaned(&reason, DATA_REASON_BYTES_MAX);
            let audit_text = format!("gives up its restore: {reason}");
            end(known, entry, Err(reason));
            Some(audit_text)
        }
    }
}

/// Starts a new term in which the owner's current files are authoritative. This is needed for two reasons: the owner
/// may have been marked as having lost its data, and copies from before the restore must not be promoted automatically.
fn accept_files(known: &mut WorkloadRecord, entry: Entry) {
    let Some(ownership) = known.ownership.as_deref_mut() else { return };
    ownership.term = entry.version.0;
    ownership.since = entry.version.0;
    ownership.revision = entry.version.0;
    ownership.origin = Origin::Own;
    ownership.is_recorded = false;
}

/// Ends the current restore, which allows the workload to run again.
pub(super) fn end(known: &mut WorkloadRecord, entry: Entry, result: RestoreResult) {
    let Some(restore) = known.restores.current.take() else { return };
    if restore.is_writing {
        known.lease.revision = entry.version.0;
    }
    known.restores.outcome = Some(RestoreOutcome { restore, ended: entry.at, result });
}

/// Aborts a restore if the workload's host or roots have changed.
pub(super) fn settle(known: &mut WorkloadRecord, entry: Entry) {
    if known.restores.is_awaited && !known.has_data() {
        known.restores.is_awaited = false;
    }
    let Some(restore) = &known.restores.current else { return };
    if known.is_promoting_for_restore() {
        return;
    }
    let promotion = known.ownership.as_ref().and_then(|ownership| ownership.outcome.as_ref());
    if let Some(failure) =
        promotion.filter(|ended| ended.change.id == restore.id).and_then(|ended| ended.failure.clone())
    {
        end(known, entry, Err(format!("its standby was not promoted: {failure}")));
    } else if known.settled_backup_host() != Some(restore.node) {
        let why = if known.has_data() {
            "the data is passing to another node, or its node was removed"
        } else {
            "another node backs up its images now, or none does"
        };
        end(known, entry, Err(why.to_owned()));
    } else if known.data_roots() != restore.roots {
        end(known, entry, Err("the workload's volumes or directories were changed".to_owned()));
    }
}
