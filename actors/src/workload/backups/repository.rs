//! Repository maintenance around each upload: a repair before it, and a check and retention after it.

use std::sync::Arc;

use postroad_api::status::workload::restore::Moment;
use postroad_cluster::workload::backup::{
    BackupCause, BackupError, BackupResult, MadeBackup, Maintenance, history, is_same_snapshot,
    lineage::Writer,
    verification::{CheckOutcome, Damage, DataPart},
};

use crate::ports::backup::{BackupStore, Repository};

const DAY_MS: u64 = 24 * 3_600_000;

/// A repository that was opened successfully.
pub(in crate::workload) struct OpenRepository {
    pub(in crate::workload) store: Arc<dyn BackupStore>,
    pub(in crate::workload) repository: Repository,
    pub(in crate::workload) is_new: bool,
    /// `None` below format level 5, where the log cannot store the result of a check.
    pub(in crate::workload) maintenance: Option<Maintenance>,
}

fn add_warning(backup: &mut MadeBackup, warning: &str) {
    backup.warning = Some(match backup.warning.take() {
        Some(earlier) => format!("{earlier}; {warning}"),
        None => warning.to_owned(),
    });
}

impl OpenRepository {
    /// Runs the first half of a requested repair. This precedes the upload, which then replaces the lost data.
    pub(in crate::workload) async fn repair_if_requested(&self) -> Result<(), BackupError> {
        if !self.is_repair_requested() {
            return Ok(());
        }
        self.store.rebuild_index(self.repository.clone()).await?;
        if self.maintenance.as_ref().is_some_and(|maintenance| maintenance.is_corrupt)
            && let Some(damage) = self.store.check(self.repository.clone(), Some(DataPart::ALL)).await?
        {
            self.store.repair_packs(self.repository.clone(), damage.corrupt_packs).await?;
        }
        Ok(())
    }

    fn is_repair_requested(&self) -> bool {
        self.maintenance.as_ref().is_some_and(|maintenance| maintenance.is_repair_requested)
    }

    /// Checks the repository after an upload, and then removes old snapshots.
    pub(in crate::workload) async fn finish(&self, mut backup: MadeBackup) -> BackupResult {
        let part = match &self.maintenance {
            Some(maintenance) => maintenance.part,
            None => DataPart::in_rotation(backup.taken.0 / DAY_MS, None),
        };
        let mut deleted = Vec::new();
        let outcome = self.verify(&backup.snapshot, part, &mut deleted).await;
        if !deleted.is_empty() {
            add_warning(&mut backup, &format!("the repair deleted these damaged backups: {}", deleted.join(", ")));
        }
        // Skip retention in a damaged repository, where an old snapshot may be the only intact one. A failure is only a
        // warning, because the storage may be configured to forbid deletions.
        if !matches!(outcome, CheckOutcome::Damaged(_))
            && let Err(error) = self.expire(&mut backup).await
        {
            add_warning(&mut backup, &format!("old backups were not removed: {}", error.reason));
        }
        if self.maintenance.is_some() {
            backup.check = Some(Box::new(outcome));
            return Ok(backup);
        }
        backup.contents = None;
        match outcome {
            CheckOutcome::Passed => {}
            CheckOutcome::Skipped(reason) => add_warning(&mut backup, &format!("the check could not run: {reason}")),
            CheckOutcome::Damaged(damage) if damage.includes(&backup.snapshot) => return Err(BackupError::incomplete()),
            CheckOutcome::Damaged(damage) if damage.is_located => {
                add_warning(&mut backup, &format!("the check found damage in older backups: {}", damage.reason));
            }
            CheckOutcome::Damaged(damage) => {
                let reason = format!("the repository is damaged: {}", damage.reason);
                return Err(BackupError::new(BackupCause::Other, reason));
            }
        }
        Ok(backup)
    }

    async fn expire(&self, backup: &mut MadeBackup) -> Result<(), BackupError> {
        let mut snapshots = self.store.snapshots(self.repository.clone()).await?;
        if let Some(last) = self.maintenance.as_ref().and_then(|maintenance| maintenance.last.as_ref())
            && !self.is_repair_requested()
            && !snapshots.iter().any(|snapshot| is_same_snapshot(&snapshot.id, last))
        {
            add_warning(backup, "the previous backup was missing: something other than Postroad deleted it");
        }
        match (self.repository.cluster.clone(), &self.maintenance) {
            (Some(id), Some(maintenance)) => {
                let writer = Writer { id, lineage: maintenance.lineage.clone() };
                snapshots.retain(|snapshot| writer.has_written(snapshot));
            }
            _ => snapshots.retain(|snapshot| snapshot.cluster.is_none()),
        }
        let expired = history::expired(&snapshots, &backup.snapshot, self.held());
        self.store.expire(self.repository.clone(), expired).await
    }

    fn held(&self) -> Option<&str> {
        self.maintenance.as_ref()?.held.as_deref()
    }

    /// Checks the repository. If a repair was requested, deletes the snapshots that are still incomplete after the
    /// upload, and adds their ids to `deleted`.
    async fn verify(&self, newest: &str, part: Option<DataPart>, deleted: &mut Vec<String>) -> CheckOutcome {
        let mut damage = match self.check(part).await {
            CheckOutcome::Damaged(damage) => damage,
            outcome => return outcome,
        };
        // Nothing is deleted unless the new backup is known to be complete.
        if !self.is_repair_requested() || !damage.is_located || damage.includes(newest) {
            return CheckOutcome::Damaged(damage);
        }
        for snapshot in damage.incomplete.clone() {
            if self.held().is_some_and(|held| is_same_snapshot(held, &snapshot)) {
                continue;
            }
            if let Err(error) = self.store.forget(self.repository.clone(), snapshot.clone()).await {
                damage.reason = format!("the repair failed: {}", error.reason);
                return CheckOutcome::Damaged(damage);
            }
            deleted.push(Moment::id_of_backup(&snapshot));
        }
        self.check(part).await
    }

    async fn check(&self, part: Option<DataPart>) -> CheckOutcome {
        let mut damage = match self.store.check(self.repository.clone(), part).await {
            Ok(None) => return CheckOutcome::Passed,
            Ok(Some(damage)) => damage,
            Err(error) => return CheckOutcome::Skipped(error.reason),
        };
        if let Err(error) = self.locate(&mut damage).await {
            damage.is_located = false;
            tracing::warn!(reason = error.reason, "could not determine which backups are damaged");
        }
        CheckOutcome::Damaged(damage)
    }

    /// Finds the incomplete snapshots. Rebuilding the index deletes no data, so it needs no confirmation.
    async fn locate(&self, damage: &mut Damage) -> Result<(), BackupError> {
        self.store.rebuild_index(self.repository.clone()).await?;
        for snapshot in self.store.snapshots(self.repository.clone()).await?.into_iter().rev() {
            if !self.store.is_complete(self.repository.clone(), snapshot.id.clone()).await? {
                damage.incomplete.push(snapshot.id);
            }
        }
        Ok(())
    }
}
