//! Simulates restic on a host. It flags any backup that is not a consistent point-in-time image of the data.

use std::{sync::Arc, time::Duration};

use postroad_actors::ports::{
    backup::{BackupContent, BackupFuture, BackupStore, Download, Repository, Snapshot},
    data::DataRequest,
};
use postroad_api::types::recovery::BackupDocument;
use postroad_cluster::{
    id::{Name, Version},
    workload::backup::{
        BackupCause, BackupError, MadeBackup,
        contents::Contents,
        verification::{Damage, DataPart},
    },
};
use postroad_copier::files::Files;
use tokio::time::sleep;

use super::{
    SimData,
    history::Image,
    host::{SimDataHost, places, root_names, scratch},
    storage::{SimBackup, failure},
    truth::Truth,
};

const CALL_DURATION: Duration = Duration::from_millis(200);

/// Longer than the interval between copies, so that a copy becomes due during every upload or download.
const TRANSFER_DURATION: Duration = Duration::from_secs(15);

impl SimData {
    /// Makes the backup storage fail with this cause from now on. `None` clears the fault.
    pub fn fail_backups(&self, cause: Option<BackupCause>) {
        self.truth().storage.fault = cause;
    }

    /// Makes every check fail to run with this cause from now on. `None` clears the fault.
    pub fn fail_checks(&self, cause: Option<BackupCause>) {
        self.truth().storage.check_fault = cause;
    }

    /// Deletes a pack file that all backups of a workload depend on. `None` selects the cluster's backups.
    pub fn lose_pack(&self, workload: Option<&Name>) {
        self.truth().storage.lose_pack(workload);
    }

    /// Returns the backups of a workload, oldest first. `None` selects the cluster's backups.
    #[must_use]
    pub fn backups(&self, workload: Option<&Name>) -> Vec<SimBackup> {
        self.truth().storage.backups(workload)
    }
}

impl SimDataHost {
    /// Runs a call after its simulated delay, unless the node's process has exited in the meantime.
    fn call_after<T: Send + 'static>(
        &self,
        takes: Duration,
        call: impl FnOnce(&mut Truth) -> Result<T, BackupError> + Send + 'static,
    ) -> BackupFuture<T> {
        let port = self.clone();
        Box::pin(async move {
            sleep(takes).await;
            let mut truth = port.data.truth();
            if truth.machine(port.host).run != port.run {
                return Err(failure(BackupCause::Other));
            }
            call(&mut truth)
        })
    }
}

impl BackupStore for SimDataHost {
    fn open(&self, repository: Repository, may_create: bool) -> BackupFuture<()> {
        self.call_after(CALL_DURATION, move |truth| {
            truth.storage.open(&repository, may_create)?;
            Ok(())
        })
    }

    fn warm_up(&self, repository: Repository, _data: DataRequest) -> BackupFuture<()> {
        BackupStore::open(self, repository, false)
    }

    fn back_up(&self, repository: Repository, content: BackupContent) -> BackupFuture<MadeBackup> {
        let BackupContent { data, is_staged, taken, run, .. } = content;
        let host = self.host;
        let directory = if is_staged { scratch(&data.workload, "stage") } else { String::new() };
        let roots = places(&directory, &root_names(&data));
        let at_start = Image::of(&self.data.truth().machine(host).disk, &roots);
        let images = self.images.as_ref().map_or_default(|store| store.export(host, &data.program));
        self.call_after(TRANSFER_DURATION, move |truth| {
            let files = Image::of(&truth.machine(host).disk, &roots);
            let is_spoiled = files != at_start;
            if !roots.is_empty()
                && let Err(why) = truth.history.find(&at_start)
            {
                truth.find("data-backup", format!("the backup from {host:?} does not match any point in time: {why}"));
            }
            let contents = Contents { roots: files.sizes(&data.roots), ..Contents::default() };
            let cluster = repository.cluster.clone();
            let backup = SimBackup { taken, host, files, images, is_spoiled, is_incomplete: false, run, cluster };
            let stored = truth.storage.add(&repository, backup)?;
            Ok(MadeBackup { contents: Some(Box::new(contents)), ..stored })
        })
    }

    fn back_up_cluster(
        &self,
        repository: Repository,
        document: BackupDocument,
        run: Version,
    ) -> BackupFuture<MadeBackup> {
        let backup = SimBackup {
            taken: document.time,
            host: self.host,
            files: Image::default(),
            images: Vec::new(),
            is_spoiled: false,
            is_incomplete: false,
            run,
            cluster: repository.cluster.clone(),
        };
        self.call_after(CALL_DURATION, move |truth| truth.storage.add(&repository, backup))
    }

    fn forget(&self, repository: Repository, snapshot: String) -> BackupFuture<()> {
        self.call_after(CALL_DURATION, move |truth| {
            truth.storage.open(&repository, false)?.remove(&snapshot);
            Ok(())
        })
    }

    /// A host calls this once it has accepted its backup.
    fn expire(&self, repository: Repository, snapshots: Vec<String>) -> BackupFuture<()> {
        self.call_after(CALL_DURATION, move |truth| {
            truth.storage.open(&repository, false)?.retain(|id, _| !snapshots.contains(id));
            let has_spoiled = truth.storage.open(&repository, false)?.values().any(|backup| backup.is_spoiled);
            if has_spoiled {
                truth.find(
                    "data-backup",
                    "a backup was kept although its files changed while it was running".to_owned(),
                );
            }
            Ok(())
        })
    }

    fn check(&self, repository: Repository, _part: Option<DataPart>) -> BackupFuture<Option<Damage>> {
        let takes = if repository.workload.is_some() { TRANSFER_DURATION } else { CALL_DURATION };
        self.call_after(takes, move |truth| {
            if let Some(cause) = truth.storage.check_fault {
                return Err(failure(cause));
            }
            let is_damaged = truth.storage.open(&repository, false)?.values().any(|backup| backup.is_incomplete);
            Ok(is_damaged.then(|| Damage {
                reason: "a pack does not exist".to_owned(),
                is_located: true,
                ..Damage::default()
            }))
        })
    }

    fn rebuild_index(&self, repository: Repository) -> BackupFuture<()> {
        self.call_after(CALL_DURATION, move |truth| truth.storage.rebuild_index(&repository))
    }

    /// The simulated storage loses pack files, but does not corrupt them.
    fn repair_packs(&self, repository: Repository, _packs: Vec<String>) -> BackupFuture<()> {
        BackupStore::open(self, repository, false)
    }

    fn is_complete(&self, repository: Repository, snapshot: String) -> BackupFuture<bool> {
        self.call_after(CALL_DURATION, move |truth| {
            Ok(truth.storage.open(&repository, false)?.get(&snapshot).is_some_and(|backup| !backup.is_incomplete))
        })
    }

    fn snapshots(&self, repository: Repository) -> BackupFuture<Vec<Snapshot>> {
        self.call_after(CALL_DURATION, move |truth| {
            let stored = truth.storage.open(&repository, false)?.iter();
            Ok(stored
                .map(|(id, backup)| Snapshot {
                    id: id.clone(),
                    taken: backup.taken,
                    run: Some(backup.run),
                    cluster: backup.cluster.clone(),
                    ..Snapshot::default()
                })
                .collect())
        })
    }

    /// The roots of a simulated workload never change.
    fn fetch_all(
        &self,
        repository: Repository,
        snapshot: String,
        data: DataRequest,
        _: String,
    ) -> BackupFuture<Download> {
        let roots = data.roots.clone();
        let fetching = self.fetch(repository, snapshot, data);
        Box::pin(async move { Ok(Download { files: fetching.await?, roots }) })
    }

    fn fetch(&self, repository: Repository, snapshot: String, data: DataRequest) -> BackupFuture<Arc<dyn Files>> {
        self.remove_scratch(&data.workload);
        let host = self.host;
        let directory = scratch(&data.workload, "download");
        let roots = places(&directory, &root_names(&data));
        let files = self.files_of(scratch(&data.workload, "reader"), &directory, root_names(&data));
        let download = self.call_after(TRANSFER_DURATION, move |truth| {
            let stored = truth.storage.open(&repository, false)?.get(&snapshot).cloned();
            let backup = stored.filter(|backup| !backup.is_incomplete).ok_or_else(|| failure(BackupCause::Other))?;
            backup.files.write(&mut truth.machine(host).disk, &roots).expect("the scratch directory is empty");
            Ok(backup.images)
        });
        let store = self.images.clone();
        Box::pin(async move {
            let digests = download.await?;
            if let Some(store) = store {
                store.import(host, digests);
            }
            Ok(files)
        })
    }
}
