//! Runs a restore on a host. It fetches and verifies the restore point while the workload is running, and writes it
//! after the workload has stopped.

use std::{sync::Arc, time::Duration};

use postroad_cluster::{
    id::Version,
    workload::{
        archivist::view::ErrandState,
        backup::BackupError,
        restore::{RestoreOrder, RestoreSource, Restored},
    },
};
use postroad_copier::{Error, Restore, Site, Source, files::Files};
use postroad_core::level::Level;
use tokio::sync::oneshot;

use super::TaskRunner;
use crate::{
    ports::{backup::Download, data::DataPurpose, sleep},
    workload::replicas::describe_error,
};

/// The number of attempts, one second apart, to open the data after the workload has stopped. An engine may still list
/// a container shortly after it has exited.
const OPEN_ATTEMPTS: u32 = 10;

impl TaskRunner {
    pub(super) async fn restore(
        &self,
        id: Version,
        order: &RestoreOrder,
        writing_allowed: oneshot::Receiver<()>,
    ) -> ErrandState {
        let workload = &self.runner.workload;
        // The node may have restarted between the last write and its report.
        if self.has_finished(id) {
            return ErrandState::Restored(Ok(Restored::default()));
        }
        let written = match &order.directory {
            Some(directory) => Box::pin(self.write_to_directory(order, directory)).await,
            None if self.view.has_only_images() => self.load_images(order).await,
            None => Box::pin(self.write_in_place(id, order, writing_allowed)).await,
        };
        self.runner.read_kept(&mut *self.runner.lock_site().await).await;
        match written {
            Ok(untouched) => {
                tracing::info!(%workload, directory = order.directory, "workload restore completed");
                ErrandState::Restored(Ok(Restored { untouched }))
            }
            // The files were restored and only freeing disk space failed, which the next cleanup retries.
            Err(_) if self.has_finished(id) => ErrandState::Restored(Ok(Restored::default())),
            Err(error) => {
                let (_, reason) = describe_error(&error);
                tracing::warn!(%workload, reason, "workload restore failed");
                ErrandState::Restored(Err(reason))
            }
        }
    }

    fn has_finished(&self, id: Version) -> bool {
        self.runner.custody.state().kept.restored == Some(id.0)
    }

    /// Downloads the files of a backup. Returns `None` if the restore point is a copy.
    async fn download(&self, order: &RestoreOrder) -> Result<Option<Arc<dyn Files>>, Error> {
        let RestoreSource::Backup { snapshot } = &order.source else { return Ok(None) };
        let downloaded = async {
            let (repository, _) = self.runner.workloads.repository(&self.runner.workload)?;
            let store = self.runner.workloads.backup_store()?;
            store.fetch(repository, snapshot.clone(), self.wanted(DataPurpose::Inspect)).await
        };
        downloaded.await.map(Some).map_err(|error| Error::Failed(error.reason))
    }

    async fn download_all(&self, snapshot: &str, target: &str) -> Result<Download, BackupError> {
        let (repository, _) = self.runner.workloads.repository(&self.runner.workload)?;
        let store = self.runner.workloads.backup_store()?;
        store.fetch_all(repository, snapshot.to_owned(), self.wanted(DataPurpose::Inspect), target.to_owned()).await
    }

    /// Downloads a backup's images into this host's engine, from which the other hosts then fetch them.
    async fn load_images(&self, order: &RestoreOrder) -> Result<Vec<String>, Error> {
        self.announce(ErrandState::Fetching);
        self.download(order).await?;
        Ok(Vec::new())
    }

    async fn begin_restore(&self, site: &mut Site, files: &Arc<dyn Files>) -> Result<Restore, Error> {
        let mut restore = Restore::begin(site, files).await?;
        if self.runner.workloads.node.snapshot().is_some_and(|snapshot| snapshot.content.level >= Level(5)) {
            restore.allow_other_disks();
        }
        Ok(restore)
    }

    /// Fetches and verifies the restore point. Returns the names of the roots that are missing from it.
    async fn fetch(
        &self,
        restore: &mut Restore,
        files: &Arc<dyn Files>,
        order: &RestoreOrder,
        download: Option<Arc<dyn Files>>,
    ) -> Result<Vec<String>, Error> {
        let runner = &self.runner;
        let taken = order.taken;
        if let Some(download) = download {
            return restore.fetch(files, Source::Files(download)).await;
        }
        match order.source {
            RestoreSource::Copy { node } if node != runner.workloads.node.me => {
                let term = runner.workloads.data_view(&runner.workload).map_or(0, |view| view.ownership.term);
                let added = self.view.added;
                let mut stream = runner.workloads.replicas.peers.open_copy(added, node).await.map_err(Error::Failed)?;
                restore.fetch(files, Source::Standby { stream: &mut stream, workload: added.0, term, taken }).await
            }
            _ => restore.fetch(files, Source::Own { taken }).await,
        }
    }

    async fn write_to_directory(&self, order: &RestoreOrder, directory: &str) -> Result<Vec<String>, Error> {
        let runner = &self.runner;
        // This rejects an unsuitable directory before a download that may take hours.
        let mut wanted = self.wanted(DataPurpose::Inspect);
        let mut files = runner.host.open_directory(wanted.clone(), directory.to_owned()).await?;
        self.announce(ErrandState::Fetching);
        let mut download = None;
        let mut lacking = Vec::new();
        if let RestoreSource::Backup { snapshot } = &order.source {
            let all = self.download_all(snapshot, directory).await.map_err(|error| Error::Failed(error.reason))?;
            lacking.extend(self.view.roots.iter().filter(|root| !all.roots.contains(root)).map(ToString::to_string));
            wanted.roots = all.roots;
            files = runner.host.open_directory(wanted.clone(), directory.to_owned()).await?;
            download = Some(all.files);
        }

        let mut site = runner.lock_site().await;
        let mut restore = self.begin_restore(&mut site, &files).await?;
        lacking.extend(self.fetch(&mut restore, &files, order, download).await?);
        self.announce(ErrandState::Writing);
        restore.write_elsewhere(&files).await?;
        runner.host.isolate_directory(wanted, directory.to_owned()).await?;
        Ok(lacking)
    }

    async fn write_in_place(
        &self,
        id: Version,
        order: &RestoreOrder,
        writing_allowed: oneshot::Receiver<()>,
    ) -> Result<Vec<String>, Error> {
        let runner = &self.runner;
        // Open for `Send`, which rejects data that others are using and does not create missing volumes. If a volume
        // were created here, a replica could start on it while it is still empty.
        let files = runner.host.open(self.wanted(DataPurpose::Send)).await?.files;
        let mut site = runner.lock_site().await;
        let mut restore = self.begin_restore(&mut site, &files).await?;
        let mut download = None;
        if let RestoreSource::Backup { .. } = order.source {
            // A download may take hours, so allow copies to continue.
            drop(site);
            self.announce(ErrandState::Fetching);
            if runner.host.has_ample_space(self.wanted(DataPurpose::Inspect)).await {
                (download, ()) = tokio::try_join!(biased; self.download(order), restore.save_present(&files))?;
            } else {
                // Run the steps sequentially. Each must see the space that the other has used, to choose a disk and to
                // report a shortfall.
                download = self.download(order).await?;
                restore.save_present(&files).await?;
            }
            site = runner.lock_site().await;
        } else {
            // Keep the lock, because sending a copy could replace the restore point. Save the current files first, so
            // that only the blocks that they do not contain are fetched from the standby.
            self.announce(ErrandState::Copying);
            restore.save_present(&files).await?;
        }
        self.announce(ErrandState::Fetching);
        let lacking = self.fetch(&mut restore, &files, order, download).await?;
        restore.check_room(&files).await?;
        self.writers.wait_for_keepers().await.map_err(|error| Error::Failed(error.to_string()))?;
        self.announce(ErrandState::Verified);

        writing_allowed.await.map_err(|_| Error::Failed("the restore was aborted".to_owned()))?;
        self.writers.close_gate_and_wait().await.map_err(|error| Error::Failed(error.to_string()))?;
        self.announce(ErrandState::Writing);
        let files = self.open_stopped_data().await?;
        runner.host.check_restorable(self.wanted(DataPurpose::Inspect)).await?;
        // Set the flag before writing. If this task is canceled, replicas must stay blocked until the host has checked
        // whether the files are consistent.
        runner.custody.state().kept.is_half_restored = true;
        restore.write(&files, id.0).await?;
        drop(site);
        Ok(lacking)
    }

    /// Opens the data once nothing is using it, and creates any missing volumes.
    async fn open_stopped_data(&self) -> Result<Arc<dyn Files>, Error> {
        let mut tries = 1;
        loop {
            match self.runner.host.open(self.wanted(DataPurpose::Receive)).await {
                Err(Error::Failed(_)) if tries < OPEN_ATTEMPTS => tries += 1,
                opened => return opened.map(|open| open.files),
            }
            sleep(&*self.runner.workloads.node.clock, Duration::from_secs(1)).await;
        }
    }
}
