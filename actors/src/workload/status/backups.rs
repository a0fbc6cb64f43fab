//! Builds the status of backups. It comes from the log, so it is available even after the host with the data is lost.

use std::time::Duration;

use postroad_api::{
    format::{bytes, plural},
    status::workload::{
        StrayLinkStatus,
        backup::{
            BackupFailureStatus, BackupFault, BackupStatus, ClusterBackups, DamageStatus, HeldBackupStatus,
            LastBackupStatus, RunningBackupStatus,
        },
    },
};
use postroad_cluster::{
    id::Name,
    workload::{
        backup::{
            BackupLog, BackupRun,
            contents::{DataLoss, HeldBackup, Totals},
            history::is_future_dated,
            scheduler::{next_due, unless_reset},
        },
        limits::VERIFY_DAYS_DEFAULT,
        record::WorkloadRecord,
    },
};
use postroad_core::time::WallTime;

use super::View;
use crate::component::StatusInput;

/// Allows for one day until the next nightly backup, plus half a day of retries.
const STALE_AFTER: Duration = Duration::from_hours(36);

/// Returns `None` while backups are disabled, or if this is not a control node.
pub(crate) fn cluster_backups(input: &StatusInput<'_>) -> Option<ClusterBackups> {
    let backups = &input.agreed.as_ref()?.workloads.backups;
    let settings = backups.settings.as_ref()?;
    let minute_of_day = settings.target.minute_of_day;
    Some(ClusterBackups {
        location: settings.target.location.clone(),
        at: format!("{:02}:{:02}", minute_of_day / 60, minute_of_day % 60),
        verify_days: settings.target.verify_days.unwrap_or(VERIFY_DAYS_DEFAULT),
        cluster: describe_log(input, &backups.cluster, settings.since, minute_of_day),
    })
}

/// Builds the status of one repository's backups. `since` is when there was first something to back up.
fn describe_log(input: &StatusInput<'_>, log: &BackupLog, since: WallTime, minute_of_day: u32) -> BackupStatus {
    let last = log.last.as_ref().map(|last| LastBackupStatus {
        snapshot: last.made.snapshot.clone(),
        taken: last.made.taken,
        age_seconds: input.now.since(last.made.taken).as_secs(),
        bytes: last.made.bytes,
        added_bytes: last.made.added_bytes,
        node: input.name(last.node),
        took_seconds: last.ended.since(last.began).as_secs(),
        warning: last.made.warning.clone(),
        is_future_dated: is_future_dated(last.ended, input.now),
    });
    let failure = log.failure.as_ref().map(|failure| BackupFailureStatus {
        cause: failure.error.cause.into(),
        reason: failure.error.reason.clone(),
        node: input.name(failure.node),
        ended: failure.ended,
    });
    let damage = log.verification.damage.as_ref().map(|open| DamageStatus {
        since: open.since,
        reason: open.damage.reason.clone(),
        incomplete: open.damage.incomplete.clone(),
        corrupt_packs: open.damage.corrupt_packs.clone(),
        is_located: open.damage.is_located,
    });
    let without_backup = input.now.since(last.as_ref().map_or(since, |last| last.taken));
    let is_stale = without_backup > STALE_AFTER || last.as_ref().is_some_and(|last| last.is_future_dated);
    let time = input.agreed.as_ref().map_or(input.now, |state| state.time);
    let next = next_due(&log.as_of(time), unless_reset(since, time), minute_of_day);
    BackupStatus {
        last,
        failure,
        running: None,
        is_requested: log.requested.is_some(),
        is_stale,
        next: Some(next.max(input.now)),
        obstacle: None,
        host: None,
        verified: log.verification.passed,
        verification_skipped: log.verification.skipped.clone(),
        damage,
        held: None,
        stray_links: Vec::new(),
    }
}

impl View<'_> {
    /// Returns `None` while backups are disabled, or if the workload has nothing to back up.
    pub(super) fn backup(&self, name: &Name, record: &WorkloadRecord) -> Option<Box<BackupStatus>> {
        let settings = self.input.agreed.as_ref()?.workloads.backups.settings.as_ref()?;
        if !record.needs_backups() {
            return None;
        }
        let log = &record.backups.log;
        let since = record.made.max(settings.since);
        let mut status = describe_log(self.input, log, since, settings.target.minute_of_day);
        status.host = record.backup_host().map(|host| self.input.name(host));
        status.obstacle = blocker(record).map(str::to_owned);
        status.held = record.backups.held.as_ref().map(|held| describe_held(held, self.input.now));
        if let Some(baseline) = &record.backups.baseline {
            status.stray_links = baseline.contents.stray_links.iter().map(StrayLinkStatus::from).collect();
        }
        discount_without_journal(&mut status, name, record.spec.program.containers.is_some());
        if let Some(run) = &record.backups.run {
            status.running = Some(self.running_backup(name, record, run));
            status.next = None;
            // An old workload that has only just acquired data has not missed any backup.
            if log.last.is_none() && log.failure.is_none() {
                status.is_stale = false;
            }
        }
        Some(Box::new(status))
    }

    fn running_backup(&self, name: &Name, record: &WorkloadRecord, run: &BackupRun) -> RunningBackupStatus {
        let node = run.node();
        let waits_for = self.task_progress(name, record, node, run.id);
        RunningBackupStatus { node: self.input.name(node), began: run.began, waits_for }
    }
}

/// Shows the last backup as failed if it omits a database's journal. It is still stored and made every night, because
/// its other files are intact.
fn discount_without_journal(status: &mut BackupStatus, name: &Name, has_containers: bool) {
    let Some(journal) = status.stray_links.iter().find(|link| link.is_journal()) else { return };
    let Some(last) = status.last.take() else { return };
    let reason = format!("{}. {}", journal.summary(), journal.remedy(name.as_str(), has_containers));
    let failure = BackupFailureStatus { cause: BackupFault::Data, reason, node: last.node, ended: last.taken };
    status.failure.get_or_insert(failure);
}

fn describe_held(held: &HeldBackup, now: WallTime) -> HeldBackupStatus {
    // The number of files is unknown for a backup from before format level 5.
    let size = |totals: &Totals| match totals.files {
        0 => bytes(totals.bytes),
        files => format!("{} in {}", bytes(totals.bytes), plural(files, "file")),
    };
    let reason = match &held.loss {
        DataLoss::Shrunk { root, before, after } => {
            let what = root.as_ref().map_or_else(|| "its data".to_owned(), ToString::to_string);
            format!("{what} shrank from {} to {}", size(before), size(after))
        }
        DataLoss::Replaced { root, before, after } => {
            format!(
                "{root} was recreated or its disk is not mounted, and it shrank from {} to {}",
                size(before),
                size(after)
            )
        }
        DataLoss::SetBack => "its host's disk was rolled back to an earlier state".to_owned(),
    };
    HeldBackupStatus {
        snapshot: held.backup.snapshot.clone(),
        taken: held.backup.taken,
        age_seconds: now.since(held.backup.taken).as_secs(),
        since: held.since,
        reason,
        is_restored: false,
    }
}

/// The reason that the leader cannot start a backup of this workload now.
fn blocker(record: &WorkloadRecord) -> Option<&'static str> {
    let ownership = record.ownership.as_deref();
    if record.restores.current.is_some() {
        Some("it is being restored")
    } else if ownership.is_some_and(|ownership| ownership.change.is_some()) {
        Some("its data is being transferred to another node")
    } else if ownership.is_some_and(|ownership| ownership.is_doubted) {
        Some("the owner of its data has not been determined yet")
    } else if record.awaits_images_of_rollout() || record.awaits_end_of_update() {
        Some("it is being updated")
    } else if record.backup_host().is_some() {
        None
    } else if record.has_data() {
        Some("the node that had its data was removed")
    } else {
        Some("no node has been chosen to back up its images yet")
    }
}
