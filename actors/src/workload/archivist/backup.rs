//! Runs a backup on a host.
//!
//! restic only backs up files that do not change while it reads them. It reads either the standby's copy while new
//! copies are blocked, or a staging copy on the same host.

use std::{sync::Arc, time::Duration};

use postroad_cluster::workload::{
    archivist::view::{Errand, ErrandState, Task},
    backup::{BackupCause, BackupError, BackupResult, MadeBackup},
    data::{DataView, custodian::Transfer},
};
use postroad_copier::{Ending, Error, Staging, files::Files};
use postroad_core::time::WallTime;

use super::TaskRunner;
use crate::{
    ports::{backup::BackupContent, data::DataPurpose, sleep},
    workload::{backups::OpenRepository, replicas::describe_error},
};

/// The delay before retrying a copy. A copy always fails while a replica is starting.
const RETRY_AFTER: Duration = Duration::from_secs(5);

fn backup_source(error: &Error) -> BackupError {
    BackupError::new(BackupCause::Data, describe_error(error).1)
}

impl TaskRunner {
    /// Runs the backup task on the host that owns the data.
    pub(super) async fn back_up_data(&self) -> ErrandState {
        if self.view.has_only_images() {
            return self.end_backup(self.back_up_images().await);
        }
        let (opened, data) = match self.prepare_data().await {
            Ok(prepared) => prepared,
            Err(error) => return self.end_backup(Err(error)),
        };
        if let Some(data) = &data
            && self.refresh_standby(data).await
        {
            return ErrandState::HandedOver;
        }
        self.end_backup(self.back_up_staged(opened).await)
    }

    /// Runs the backup task of the standby.
    pub(super) async fn back_up_copy(&self) -> ErrandState {
        let result = match self.open_repository().await {
            Ok(opened) => self.back_up_in_place(opened).await,
            Err(error) => Err(error),
        };
        self.end_backup(result)
    }

    /// Backs up the images of a workload without data. Images are immutable, so no pause or staging copy is needed.
    async fn back_up_images(&self) -> BackupResult {
        let opened = self.open_repository().await?;
        opened.repair_if_requested().await?;
        self.announce(ErrandState::Uploading);
        let taken = self.runner.workloads.node.wall();
        let content = self.content(false, taken);
        let backup = opened.store.back_up(opened.repository.clone(), content).await?;
        self.finish(&opened, backup).await
    }

    fn content(&self, is_staged: bool, taken: WallTime) -> BackupContent {
        let maintenance = self.runner.workloads.maintenance(&self.runner.workload);
        let unmeasured = maintenance.filter(|known| known.needs_baseline).and_then(|known| known.last);
        BackupContent { data: self.wanted(DataPurpose::Inspect), is_staged, taken, run: self.id, unmeasured }
    }

    /// Verifies the repository and applies the retention. This holds no lock on the files, so copies continue.
    async fn finish(&self, opened: &OpenRepository, backup: MadeBackup) -> BackupResult {
        if opened.maintenance.is_some() {
            self.announce(ErrandState::Checking);
        }
        Box::pin(opened.finish(backup)).await
    }

    fn end_backup(&self, result: BackupResult) -> ErrandState {
        let workload = &self.runner.workload;
        match &result {
            Ok(backup) => tracing::info!(%workload, snapshot = backup.snapshot, "workload backup completed"),
            Err(error) => tracing::warn!(%workload, reason = error.reason, "workload backup failed"),
        }
        ErrandState::BackedUp(result)
    }

    async fn open_repository(&self) -> Result<OpenRepository, BackupError> {
        let store = self.runner.workloads.backup_store()?;
        // The first task starts a second after the password is created, so the key that decrypts it may not have
        // arrived yet.
        self.runner.workloads.control.fetch_keys().await;
        let (repository, is_new) = self.runner.workloads.repository(&self.runner.workload)?;
        store.open(repository.clone(), is_new).await?;
        let maintenance = self.runner.workloads.maintenance(&self.runner.workload);
        Ok(OpenRepository { store, repository, is_new, maintenance })
    }

    /// Checks that the repository works and that the volumes and directories still contain the workload's data. This
    /// runs before the workload is paused.
    async fn prepare_data(&self) -> Result<(OpenRepository, Option<DataView>), BackupError> {
        let opened = self.open_repository().await?;
        let runner = &self.runner;
        if runner.custody.state().kept.is_half_restored {
            return Err(BackupError::new(BackupCause::Data, "an interrupted restore is not undone yet"));
        }
        let data = runner.workloads.data_view(&runner.workload);
        if data.is_some() {
            let open =
                runner.host.open(self.wanted(DataPurpose::Inspect)).await.map_err(|error| backup_source(&error))?;
            postroad_copier::check_roots(&open.files, &*runner.host.threads())
                .await
                .map_err(|error| backup_source(&error))?;
        }
        Ok((opened, data))
    }

    /// Sends a fresh copy to the standby, and returns whether that succeeded.
    async fn refresh_standby(&self, data: &DataView) -> bool {
        let Some(to) = data.ownership.standby else { return false };
        self.announce(ErrandState::Copying);
        let transfer = Transfer { to, term: data.ownership.term, for_move: None, is_thorough: false };
        let mut sent = self.send_copy(data, transfer).await;
        if matches!(sent, Err(Error::Failed(_))) {
            self.wait_for_retry().await;
            sent = self.send_copy(data, transfer).await;
        }
        let Err(error) = sent else { return true };
        let (_, reason) = describe_error(&error);
        tracing::info!(workload = %self.runner.workload, reason, "backing up here: the standby has no fresh copy");
        false
    }

    async fn send_copy(&self, data: &DataView, transfer: Transfer) -> Result<(), Error> {
        let mut site = self.runner.lock_site().await;
        // restic would store a silently corrupted block as if it were data.
        site.verify_standby_in_next_copy();
        self.runner.send_copy(&mut site, data, transfer, &self.writers, Ending::Freeze).await.map(drop)
    }

    async fn wait_for_retry(&self) {
        self.writers.release().await;
        sleep(&*self.runner.workloads.node.clock, RETRY_AFTER).await;
    }

    async fn back_up_staged(&self, opened: OpenRepository) -> BackupResult {
        opened.repair_if_requested().await?;
        self.announce(ErrandState::Copying);
        let mut staged = self.stage().await;
        if matches!(staged, Err(Error::Failed(_))) {
            self.wait_for_retry().await;
            staged = self.stage().await;
        }
        let taken = staged.map_err(|error| match error {
            Error::NoRoom(why) => backup_source(&Error::NoRoom(format!(
                "without a standby's copy, a backup needs disk space for a temporary copy of the data, in the node's \
                 data directory or next to the data: {why}"
            ))),
            other => backup_source(&other),
        })?;
        self.announce(ErrandState::Uploading);
        let content = self.content(true, taken);
        let backup = opened.store.back_up(opened.repository.clone(), content).await?;
        self.finish(&opened, backup).await
    }

    /// Copies the data into the scratch directory, and returns the point in time that the copy represents.
    async fn stage(&self) -> Result<WallTime, Error> {
        let runner = &self.runner;
        // The lock blocks the custodian's copies, which would freeze the workload or change the files during staging.
        let mut site = runner.lock_site().await;
        let is_standby = matches!(self.view.errand, Some(Errand { task: Task::BackUpCopy, .. }));
        let copy = if is_standby {
            let open = runner.host.open(self.wanted(DataPurpose::Inspect)).await?;
            Some(site.check_files(&open.files).await?.copy)
        } else {
            None
        };
        self.writers.wait_for_keepers().await.map_err(|error| Error::Failed(error.to_string()))?;
        let stage = runner.host.open_stage(self.wanted(DataPurpose::Send)).await?;
        let staging = Staging {
            data: stage.data,
            stage: stage.stage,
            freezer: Arc::new(self.writers.clone()),
            max_pause: self.view.max_pause,
        };
        let taken = postroad_copier::stage(staging, runner.host.threads(), runner.workloads.node.clock.clone()).await?;
        Ok(copy.map_or(taken, |copy| copy.taken))
    }

    async fn back_up_in_place(&self, opened: OpenRepository) -> BackupResult {
        let open =
            self.runner.host.open(self.wanted(DataPurpose::Inspect)).await.map_err(|error| backup_source(&error))?;
        // restic runs with the node's privileges, so it must not follow paths that a restricted user can swap.
        if open.is_confined {
            return self.back_up_staged(opened).await;
        }
        opened.repair_if_requested().await?;
        self.announce(ErrandState::Uploading);
        let result = if opened.is_new {
            self.upload_first_copy(&opened, &open.files).await
        } else {
            self.upload_copy(&opened, &open.files).await
        };
        self.finish(&opened, result?).await
    }

    /// Uploads the first backup, which may take hours, without blocking new copies for that long.
    ///
    /// If the upload is still running when the next copy is due, it switches to a warm-up, during which the files may
    /// change. The backup that follows has little left to upload.
    async fn upload_first_copy(&self, opened: &OpenRepository, files: &Arc<dyn Files>) -> BackupResult {
        let workloads = &self.runner.workloads;
        let copy_every = workloads.data_view(&self.runner.workload).map_or(Duration::ZERO, |view| view.copy_every);
        tokio::select! {
            biased;
            result = Box::pin(self.upload_copy(opened, files)) => return result,
            () = sleep(&*workloads.node.clock, copy_every) => {}
        }
        opened.store.warm_up(opened.repository.clone(), self.wanted(DataPurpose::Inspect)).await?;
        Box::pin(self.upload_copy(opened, files)).await
    }

    /// Stores a snapshot of the standby's files. New copies are blocked until it is done.
    async fn upload_copy(&self, opened: &OpenRepository, files: &Arc<dyn Files>) -> BackupResult {
        let OpenRepository { store, repository, .. } = opened;
        let mut site = self.runner.lock_site().await;
        let before = site.check_files(files).await.map_err(|error| backup_source(&error))?;
        let content = self.content(false, before.copy.taken);
        let backup = store.back_up(repository.clone(), content).await?;
        let after = site.check_files(files).await;
        drop(site);
        if after != Ok(before) {
            store.forget(repository.clone(), backup.snapshot).await?;
            let reason = "something has changed the standby's copy during the backup";
            return Err(BackupError::new(BackupCause::Data, reason));
        }
        Ok(backup)
    }
}
