//! Detects problems with backups, copies on hold and interrupted restores.

use std::time::Duration;

use postroad_api::format;
use postroad_api::status::workload::{
    StrayLinkStatus, WorkloadStatus,
    backup::{BackupStatus, ClusterBackups},
    restore::{CleanupStatus, DropCause, DroppedCopy, MomentKind, RestoreShortfall},
};
use postroad_cluster::id::Name;

use crate::problem::{Kind, ProblemCollector, Severity, immediate, persistent};

/// A problem's kind, message and hint.
type Finding = (Kind, String, String);

pub(in crate::workload) fn find(
    workloads: &[WorkloadStatus],
    backups: Option<&ClusterBackups>,
    collector: &mut ProblemCollector<'_>,
) {
    if let Some(ClusterBackups { cluster, .. }) = backups {
        let found = [failed(cluster, None), stale(cluster, None), damaged(cluster, None)];
        for (kind, message, hint) in found.into_iter().flatten() {
            collector.add(kind, "cluster", message, hint);
        }
    }
    for workload in workloads {
        let name = &workload.name;
        let backup = workload.backup.as_deref();
        let found = [
            backup.and_then(|backup| failed(backup, Some(name))),
            backup.and_then(|backup| stale(backup, Some(name))),
            backup.and_then(|backup| damaged(backup, Some(name))),
            deleted_data(workload).or_else(|| held_backup(workload)),
            stray_links(workload),
            dropped_copy(workload),
            no_space_for_restore(workload),
            half_restored(workload),
            failed_cleanup(workload),
        ];
        for (kind, message, hint) in found.into_iter().flatten() {
            collector.add(kind, format!("workload {name}"), message, hint);
        }
    }
}

/// Describes whose backup this is, for a message. `None` means the backup of the cluster state.
fn subject(workload: Option<&Name>) -> String {
    workload.map_or_else(|| "the cluster".to_owned(), |name| format!("workload {name}"))
}

fn failed(backup: &BackupStatus, workload: Option<&Name>) -> Option<Finding> {
    let failure = backup.failure.as_ref()?;
    let message = format!("the backup of {} failed on {}: {}", subject(workload), failure.node, failure.reason);
    Some((immediate(Severity::AtRisk, "BACKUP_FAILED").since(failure.ended), message, backup.remedy(workload)?))
}

fn damaged(backup: &BackupStatus, workload: Option<&Name>) -> Option<Finding> {
    let damage = backup.damage.as_ref()?;
    let kind = immediate(Severity::AtRisk, "BACKUP_CHECK_FAILED").since(damage.since);
    Some((kind, damage.summary(&subject(workload)), backup.remedy(workload)?))
}

fn stale(backup: &BackupStatus, workload: Option<&Name>) -> Option<Finding> {
    if !backup.is_stale {
        return None;
    }
    let subject = subject(workload);
    if backup.last.as_ref().is_some_and(|last| last.is_future_dated) {
        let message = format!("backups of {subject} are delayed, because the last one is dated in the future");
        let hint = "Correct the clocks of the control nodes, and then run: postroad node reset-time".to_owned();
        return Some((persistent(Severity::AtRisk, "BACKUP_STALE"), message, hint));
    }
    let mut message = match &backup.last {
        Some(last) => format!("the last backup of {subject} is {} old", last.age()),
        None => format!("{subject} is scheduled for nightly backups, but has no backup yet"),
    };
    if let Some(obstacle) = &backup.obstacle {
        message = format!("{message}; a new backup cannot start because {obstacle}");
    }
    let hint = "See why backups are waiting or failing: postroad backups list".to_owned();
    Some((persistent(Severity::AtRisk, "BACKUP_STALE"), message, hint))
}

/// Reports a copy that was put on hold after a mass deletion. It picks the oldest, because a later copy may be missing
/// the data from the first deletion.
fn deleted_data(workload: &WorkloadStatus) -> Option<Finding> {
    let name = &workload.name;
    let copy = workload.kept_copies.iter().rfind(|copy| copy.kind == MomentKind::BeforeDeletion)?;
    let node = copy.node.as_ref()?;
    let id = &copy.id;
    let message = format!(
        "most of the data of workload {name} was deleted. {node} is holding a copy from before the deletion, which is \
         {} old",
        copy.age()
    );
    let first = if workload.when_deletion_was_undone(copy.taken, copy.taken).is_some() {
        "The data was restored to a point before the deletion, and the copy is still held".to_owned()
    } else {
        format!("To restore that copy, which undoes all later writes: postroad workload restore {name} --at {id}")
    };
    let hint =
        format!("{first}. When you no longer need it, delete the held copies: postroad workload data {name} --release");
    Some((immediate(Severity::AtRisk, "WORKLOAD_DATA_DELETED"), message, hint))
}

fn held_backup(workload: &WorkloadStatus) -> Option<Finding> {
    let held = workload.backup.as_ref()?.held.as_ref()?;
    let kind = immediate(Severity::AtRisk, "WORKLOAD_DATA_DELETED").since(held.since);
    Some((kind, held.summary(&workload.name), held.remedy(&workload.name)))
}

/// Reports symlinks in a backup that point outside the data. This is skipped if there is a standby, because each copy
/// already reports them under the same code.
fn stray_links(workload: &WorkloadStatus) -> Option<Finding> {
    let mut links = workload.backup.as_ref()?.stray_links.clone();
    links.retain(|link| !link.is_volatile());
    if links.is_empty() || workload.data.is_some() {
        return None;
    }
    let name = &workload.name;
    let summaries: Vec<String> = links.iter().map(StrayLinkStatus::summary).collect();
    let message = format!(
        "workload {name} may lose data or fail to start after a restore of its backup: {}",
        summaries.join("; ")
    );
    let hint = links.first()?.remedy(name.as_str(), workload.kind.is_some());
    Some((persistent(Severity::AtRisk, "WORKLOAD_COPY_INCOMPLETE"), message, hint))
}

/// Reports a copy that was dropped early. A lack of disk space has priority, because it leaves the workload
/// unprotected.
fn dropped_copy(workload: &WorkloadStatus) -> Option<Finding> {
    let name = &workload.name;
    let DroppedCopy { id, age_seconds, node, cause } = workload.dropped_copies.iter().min_by_key(|copy| copy.cause)?;
    let age = format::duration(Duration::from_secs(*age_seconds));
    let lost_held = format!("workload {name} has lost its held copy {id}, taken {age} ago");
    let list = format!("To list the remaining restore points: postroad workload restore {name}");
    let (message, hint) = match cause {
        DropCause::NoSpace => (
            format!(
                "workload {name} has lost its earlier copies, because {node} is short of disk space. The last one was \
                 taken {age} ago"
            ),
            format!("Check that the data is intact, and free some space in the data directory of {node}. {list}"),
        ),
        DropCause::Incomplete | DropCause::Unknown => (
            format!("{lost_held}, because {node} could not save the files that it depended on before they changed"),
            format!("This alert closes after a day. {list}"),
        ),
        DropCause::TooManyHeld => (
            format!("{lost_held}, because {node} held too many copies"),
            format!(
                "Release the held copies once you no longer need any of them: postroad workload data {name} --release"
            ),
        ),
    };
    Some((immediate(Severity::AtRisk, "WORKLOAD_COPY_DROPPED"), message, hint))
}

fn no_space_for_restore(workload: &WorkloadStatus) -> Option<Finding> {
    let name = &workload.name;
    let RestoreShortfall { node, missing_bytes } = workload.restore_shortfall.as_deref()?;
    let missing = format::bytes(*missing_bytes);
    let message =
        format!("a restore of workload {name} may fail, because {node} needs up to {missing} more disk space");
    let hint = format!("Free that much space on the disk that holds the data directory of {node}, or enlarge the disk");
    Some((persistent(Severity::AtRisk, "WORKLOAD_RESTORE_NO_SPACE"), message, hint))
}

fn half_restored(workload: &WorkloadStatus) -> Option<Finding> {
    let name = &workload.name;
    let CleanupStatus { node, failure, .. } = workload.half_restored()?;
    let cause = failure.as_ref().map_or_default(|failure| format!(": {failure}"));
    let message = format!("workload {name} cannot start until {node} has rolled back an interrupted restore{cause}");
    let hint = format!(
        "{node} retries automatically, so fix what is blocking it. Alternatively, start a new restore: postroad \
         workload restore {name}"
    );
    Some((persistent(Severity::Failing, "WORKLOAD_HALF_RESTORED"), message, hint))
}

fn failed_cleanup(workload: &WorkloadStatus) -> Option<Finding> {
    let name = &workload.name;
    let CleanupStatus { node, failure, .. } = workload.cleanups.iter().find(|cleanup| !cleanup.is_half_restored)?;
    let failure = failure.as_ref()?;
    let message = format!("{node} cannot delete released copies or scratch files of workload {name}: {failure}");
    let hint = format!("Check the disk that holds the data directory of {node}. The cleanup is retried every minute");
    Some((persistent(Severity::AtRisk, "WORKLOAD_CLEANUP_FAILED"), message, hint))
}
