//! The rules for enabling, disabling, requesting, starting and finishing backups.

use postroad_core::{level::Level, time::WallTime};

use super::refusals::{name_of, unknown};
use crate::{
    capability::{Applied, ClusterInfo, Entry},
    id::{Name, NodeId, Version},
    printable::cleaned,
    refusal::{Refusal, code},
    workload::{
        backup::{
            BackupAction, BackupError, BackupLog, BackupResult, BackupRun, BackupSettings, BackupStep, BackupTarget,
            FailedBackup, LastBackup, MadeBackup, WorkloadBackups,
            contents::{Baseline, Contents, DataLoss, HeldBackup, Totals},
            is_same_snapshot, location,
            verification::{CheckOutcome, Verification},
        },
        limits::DATA_REASON_BYTES_MAX,
        record::{WorkloadRecord, WorkloadRecords},
    },
};

const MINUTES_OF_DAY: u32 = 24 * 60;

/// restic's ids have 64 digits.
const SNAPSHOT_CHARS_MAX: usize = 64;

pub(crate) fn apply(
    records: &mut WorkloadRecords,
    entry: Entry,
    action: BackupAction,
    cluster: &dyn ClusterInfo,
) -> Result<Applied, Refusal> {
    let present = records.backups.settings.as_ref().map(|settings| settings.version);
    let verify_days = records.backups.settings.as_ref().and_then(|settings| settings.target.verify_days);
    match action {
        BackupAction::Set(target) => set(records, entry, *target),
        BackupAction::Disable if present.is_none() => Ok(Applied::Unchanged),
        BackupAction::Disable => {
            forget_all(records);
            Ok(Applied::audited("backups turned off".to_owned()))
        }
        BackupAction::Request { .. } | BackupAction::Repair { .. } if present.is_none() => Err(backups_off()),
        BackupAction::Request { workload } => request(records, entry, workload.as_ref()),
        BackupAction::Repair { workload } => request_repair(records, entry, workload.as_ref()),
        BackupAction::Release { workload, snapshot } => release(records, &workload, &snapshot),
        BackupAction::Advance { settings, .. } | BackupAction::ClusterEnded { settings, .. }
            if Some(settings) != present =>
        {
            Ok(Applied::Unchanged)
        }
        BackupAction::Advance { steps, .. } => {
            let mut findings = Vec::new();
            for (name, step) in steps {
                let Some(known) = records.workloads.get_mut(&name) else { continue };
                let failed_before = known.backups.log.failure.is_some();
                let held_before = known.backups.held.is_some();
                let before = known.backups.clone();
                advance(known, entry, step, verify_days);
                if cluster.check_level(Level(5)).is_ok() {
                    record_revision(known, &before);
                    if outdates_cluster_backup(known, &before, &records.backups.cluster) {
                        records.backups.cluster.requested = Some(entry.version);
                    }
                }
                match (held_before, known.backups.held.is_some()) {
                    (false, true) => {
                        findings.push(format!("workload {name} lost data, so its previous backup is held"));
                    }
                    (true, false) => findings.push(format!("workload {name} has its data back, so no backup is held")),
                    _ => {}
                }
                if let Some(failure) = &known.backups.log.failure
                    && !failed_before
                {
                    let node = name_of(failure.node, cluster);
                    findings.push(format!("the backup of workload {name} has failed on {node}"));
                }
            }
            Ok(if findings.is_empty() {
                Applied::Changed { audit: None }
            } else {
                Applied::Found { audit: findings.join(". ") }
            })
        }
        BackupAction::ClusterEnded { version, began, node, result, .. } => {
            record_result(&mut records.backups.cluster, entry, Attempt { version, began, node, verify_days }, result);
            Ok(Applied::Changed { audit: None })
        }
    }
}

pub(super) fn backups_off() -> Refusal {
    Refusal::new(
        code::BACKUPS_OFF,
        "backups are not configured for this cluster",
        "Set a backup location: postroad backups set LOCATION --key-file FILE",
    )
}

fn set(records: &mut WorkloadRecords, entry: Entry, target: BackupTarget) -> Result<Applied, Refusal> {
    // Be idempotent, because a client resends the command if the response is lost.
    if records.backups.settings.as_ref().is_some_and(|settings| settings.target == target) {
        return Ok(Applied::Unchanged);
    }
    location::check(&target.location)?;
    if target.minute_of_day >= MINUTES_OF_DAY {
        let found = "the nightly backup time is not a valid time of day";
        return Err(Refusal::new(code::BACKUP_LOCATION_INVALID, found, "For example: --at 02:30"));
    }
    let audit = format!("backups go to {}", target.location);
    // The location or the key may have changed, so forget the last backup. This also lets hosts create missing
    // repositories.
    let location = target.location.trim_end_matches('/');
    let current = records.backups.settings.as_ref();
    if current.is_some_and(|settings| settings.target.location.trim_end_matches('/') == location) {
        forget_runs(records);
    } else {
        forget_all(records);
    }
    records.backups.settings = Some(BackupSettings { version: entry.version, since: entry.at, target });
    request_all(records, entry);
    Ok(Applied::audited(audit))
}

fn forget_all(records: &mut WorkloadRecords) {
    records.backups.settings = None;
    records.backups.cluster = BackupLog::default();
    for known in records.workloads.values_mut() {
        *known.backups = WorkloadBackups::default();
    }
}

/// Like [`forget_all`], but keeps what is known about the repositories' contents. Alerts about damage or data loss
/// depend on that, and must stay open when only the credentials or the time of day change.
fn forget_runs(records: &mut WorkloadRecords) {
    let findings = |log: &BackupLog| BackupLog {
        verification: Verification { is_repair_requested: false, ..log.verification.clone() },
        ..BackupLog::default()
    };
    records.backups.cluster = findings(&records.backups.cluster);
    for known in records.workloads.values_mut() {
        *known.backups = WorkloadBackups {
            log: findings(&known.backups.log),
            baseline: known.backups.baseline.take(),
            held: known.backups.held.take(),
            recorded: core::mem::take(&mut known.backups.recorded),
            ..WorkloadBackups::default()
        };
    }
}

fn request_repair(records: &mut WorkloadRecords, entry: Entry, workload: Option<&Name>) -> Result<Applied, Refusal> {
    let Some(name) = workload else {
        records.backups.cluster.requested = Some(entry.version);
        records.backups.cluster.verification.is_repair_requested = true;
        return Ok(Applied::audited("a repair of the cluster's backups was requested".to_owned()));
    };
    request(records, entry, workload)?;
    let known = records.workloads.get_mut(name).ok_or_else(|| unknown(name))?;
    known.backups.log.verification.is_repair_requested = true;
    Ok(Applied::audited(format!("a repair of the backups of workload {name} was requested")))
}

fn release(records: &mut WorkloadRecords, name: &Name, snapshot: &str) -> Result<Applied, Refusal> {
    let known = records.workloads.get_mut(name).ok_or_else(|| unknown(name))?;
    if known.backups.held.take_if(|held| is_same_snapshot(&held.backup.snapshot, snapshot)).is_none() {
        return Ok(Applied::Unchanged);
    }
    Ok(Applied::audited(format!("the held backup of workload {name} was released")))
}

fn request(records: &mut WorkloadRecords, entry: Entry, workload: Option<&Name>) -> Result<Applied, Refusal> {
    let Some(name) = workload else {
        request_all(records, entry);
        return Ok(Applied::audited("a backup of everything is asked for".to_owned()));
    };
    let known = records.workloads.get_mut(name).ok_or_else(|| unknown(name))?;
    if !known.needs_backups() {
        let found = format!(
            "workload {name} has nothing to back up: it has no data, and no images that exist only on its hosts"
        );
        let hint = format!("See which of its mounts and directories count as data: postroad workload show {name}");
        return Err(Refusal::new(code::DATA_NO_COPY, found, hint));
    }
    known.backups.log.requested = Some(entry.version);
    // Also back up the cluster, because a restored cluster must know the workload and the images in its backup.
    records.backups.cluster.requested = Some(entry.version);
    Ok(Applied::audited(format!("a backup of workload {name} is asked for")))
}

fn request_all(records: &mut WorkloadRecords, entry: Entry) {
    records.backups.cluster.requested = Some(entry.version);
    for known in records.workloads.values_mut().filter(|known| known.needs_backups()) {
        known.backups.log.requested = Some(entry.version);
    }
}

fn advance(known: &mut WorkloadRecord, entry: Entry, step: BackupStep, verify_days: Option<u32>) {
    let host = known.host_for_backup();
    let standby = known.ownership.as_ref().and_then(|ownership| ownership.standby);
    let backups = &mut *known.backups;
    match (step, &mut backups.run) {
        (BackupStep::Password(sealed), _) => {
            backups.password.get_or_insert(sealed);
        }
        (BackupStep::Begun, None) => {
            let changed = known.changed;
            backups.run =
                host.map(|owner| BackupRun { id: entry.version, began: entry.at, owner, standby: None, changed });
        }
        (BackupStep::HandedOver { run: id }, Some(run)) if run.id == id => {
            run.standby = standby;
            if standby.is_none() {
                backups.run = None;
            }
        }
        (BackupStep::Ended { run: id, mut result }, Some(run)) if run.id == id => {
            let ended = Attempt { version: run.id, began: run.began, node: run.node(), verify_days };
            backups.run = None;
            let contents = result.as_mut().ok().and_then(|backup| backup.contents.take());
            let previous = backups.log.last.clone();
            record_result(&mut backups.log, entry, ended, result);
            if let Some(contents) = contents
                && backups.log.failure.is_none()
            {
                compare_contents(known, entry, ended, *contents, previous);
            }
        }
        (BackupStep::Begun | BackupStep::HandedOver { .. } | BackupStep::Ended { .. }, _) => {}
    }
}

/// Records the revision of a backup that has just succeeded. It is the current revision, because a change would have
/// aborted the run.
fn record_revision(known: &mut WorkloadRecord, before: &WorkloadBackups) {
    if let Some(run) = before.run
        && let Some(last) = known.backups.log.last.clone().filter(|last| Some(last) != before.log.last.as_ref())
    {
        let revision = known.revision_on(run.owner);
        known.backups.record(&last.made, revision);
    }
}

/// Whether a workload's backup has just revealed something that a restored cluster must know: a deletion, damage, or a
/// revision that is newer than the cluster's last backup.
fn outdates_cluster_backup(known: &WorkloadRecord, before: &WorkloadBackups, cluster: &BackupLog) -> bool {
    let backups = &known.backups;
    let damage = |backups: &WorkloadBackups| backups.log.verification.damage.clone().map(|open| open.damage);
    if backups.held != before.held || damage(backups) != damage(before) {
        return true;
    }
    let newest = backups.recorded.last().filter(|_| backups.recorded != before.recorded);
    let revision = newest.and_then(|backup| known.history.revision(backup.revision));
    revision.zip(cluster.last.as_ref()).is_some_and(|(revision, last)| revision.made > last.began)
}

/// Compares the backup that was just recorded with the previous backup. If data was lost, *holds* the previous backup,
/// which protects it from pruning.
fn compare_contents(
    known: &mut WorkloadRecord,
    entry: Entry,
    ended: Attempt,
    mut contents: Contents,
    previous: Option<LastBackup>,
) {
    let Some(LastBackup { made, .. }) = known.backups.log.last.clone() else { return };
    let previous_contents = contents.take_previous().sanitized(&known.data_roots());
    let contents = contents.sanitized(&known.data_roots());
    let new = Baseline { snapshot: made.snapshot, taken: made.taken, run: ended.version, node: ended.node, contents };
    let earlier = known.backups.baseline.replace(new.clone());
    // If a backup is already held, do not hold a later one instead, because the later backup may be missing the data
    // that was lost first.
    if let Some(held) = &known.backups.held {
        if held.is_superseded_by(&new.contents) {
            known.backups.held = None;
        }
        return;
    }
    if let Some(earlier) = earlier {
        let is_restored = known.restores.outcome.as_ref().is_some_and(|outcome| {
            outcome.restore.id > earlier.run && outcome.restore.is_writing && outcome.result.is_ok()
        });
        let loss = new.loss_since(&earlier, known.ownership.is_none() && !is_restored);
        known.backups.held = loss.map(|loss| HeldBackup { backup: earlier, since: entry.at, loss });
    } else if let Some(LastBackup { made: old, node, .. }) = previous
        && known.has_data()
    {
        // The previous backup was made before format level 5, so the host has measured it from its file list.
        let mut backup =
            Baseline { snapshot: old.snapshot, taken: old.taken, run: Version(0), node, contents: previous_contents };
        let mut loss = new.loss_since(&backup, false);
        // If that failed or the roots were renamed, only the snapshot's size is known.
        if loss.is_none() && new.contents.total().files == 0 && made.bytes.saturating_mul(2) < old.bytes {
            let before = Totals { files: 0, bytes: old.bytes };
            loss = Some(DataLoss::Shrunk { root: None, before, after: Totals::default() });
            backup.contents = Contents::default();
        }
        known.backups.held = loss.map(|loss| HeldBackup { backup, since: entry.at, loss });
    }
}

/// A backup attempt.
#[derive(Clone, Copy)]
struct Attempt {
    /// The version of the state when the attempt started.
    version: Version,
    began: WallTime,
    node: NodeId,
    verify_days: Option<u32>,
}

/// Sanitizes and records a host's result. The backup's time is capped at the time of this log entry, because the host's
/// clock may be ahead.
fn record_result(log: &mut BackupLog, entry: Entry, ended: Attempt, result: BackupResult) {
    let Attempt { version, began, node, verify_days } = ended;
    if log.requested.is_some_and(|requested| requested <= version) {
        log.requested = None;
        log.verification.is_repair_requested = false;
    }
    let result = result.and_then(|mut backup| {
        let Some(check) = backup.check.take() else { return Ok(backup) };
        let is_incomplete = matches!(&*check, CheckOutcome::Damaged(damage) if damage.includes(&backup.snapshot));
        log.verification.record(*check, entry.at, verify_days);
        // Record an incomplete backup as a failure, so that it is retried soon and the missing data is uploaded.
        if is_incomplete { Err(BackupError::incomplete()) } else { Ok(backup) }
    });
    match result {
        Ok(reported) => {
            let backup = MadeBackup {
                snapshot: cleaned(&reported.snapshot, SNAPSHOT_CHARS_MAX),
                taken: reported.taken.min(entry.at),
                warning: reported.warning.map(|warning| cleaned(&warning, DATA_REASON_BYTES_MAX)),
                contents: None,
                ..reported
            };
            log.last = Some(LastBackup { began, ended: entry.at, node, made: backup });
            log.failure = None;
        }
        Err(BackupError { cause, reason }) => {
            let count = log.failure.as_ref().map_or(1, |failure| failure.count.saturating_add(1));
            let error = BackupError { cause, reason: cleaned(&reason, DATA_REASON_BYTES_MAX) };
            log.failure = Some(FailedBackup { ended: entry.at, node, count, error });
        }
    }
}

/// Aborts a run if the data is being moved or restored, or if the workload has changed. The backup remains due, and
/// starts again later.
pub(super) fn settle(known: &mut WorkloadRecord) {
    if *known.backups != WorkloadBackups::default() && !known.needs_backups() {
        *known.backups = WorkloadBackups::default();
    }
    let Some(run) = known.backups.run else { return };
    let standby = known.ownership.as_ref().and_then(|ownership| ownership.standby);
    let are_hosts_unchanged =
        known.host_for_backup() == Some(run.owner) && run.standby.is_none_or(|node| standby == Some(node));
    if !are_hosts_unchanged || known.changed != run.changed {
        known.backups.run = None;
    }
}

/// Postpones workload backups until the next night after a cluster restore. The hosts may be empty, and an immediate
/// backup would make that empty state the latest restore point.
pub(super) fn wait_for_next_night(records: &mut WorkloadRecords, entry: Entry) {
    let Some(settings) = &mut records.backups.settings else { return };
    settings.since = entry.at;
    for known in records.workloads.values_mut() {
        known.backups.run = None;
        known.backups.log.requested = None;
        known.backups.log.failure = None;
        known.backups.log.verification.is_repair_requested = false;
    }
}
