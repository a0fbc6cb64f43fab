//! Implements the node's port to restic, for the data on this host and for the cluster state.
//!
//! - `upload`, `download`: store a workload's files in a snapshot, and retrieve them
//! - `survey`: measures the files of a backup
//! - `previous`: measures a backup from before format level 5
//! - `manifest`: the metadata file in each snapshot
//! - `account`: maps the owner of restored files to this host's IDs
//! - `location`: the requirements for a directory that holds backups

mod account;
mod download;
mod location;
mod manifest;
mod previous;
mod survey;
mod upload;

use std::{fs, io, path::Path, sync::Arc, time::Duration};

use postroad_actors::ports::{
    backup::{BackupContent, BackupFuture, BackupStore, Download, Repository, Snapshot},
    data::DataRequest,
};
use postroad_api::types::recovery::BackupDocument;
use postroad_cluster::{
    id::Version,
    workload::backup::{
        BackupCause, BackupError, BackupResult, MadeBackup,
        verification::{Damage, DataPart},
    },
};
use postroad_copier::files::Files;
use postroad_core::time::Entropy as _;
use postroad_host::system::entropy::SystemEntropy;
use tokio::{task::spawn_blocking, time::timeout};

use self::location::Purpose;
use super::SystemData;
use crate::workload::{
    backup_file,
    restic::{Restic, Tags, failure},
};

/// The only file in a snapshot of the cluster.
const CLUSTER_FILE: &str = "cluster.backup";

/// The scrypt work factor for that file, which needs 1 MiB of memory. It can be low because the passphrase is a random
/// key that cannot be guessed.
const CLUSTER_WORK_FACTOR: u8 = 10;

/// The timeout for accessing a location's directory, which may hang forever on a network share.
const SHARE_TIME_MAX: Duration = Duration::from_secs(30);

/// Runs blocking work in the node's data directory.
async fn on_own_disk<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, BackupError> {
    let done = spawn_blocking(work).await.map_err(io::Error::other);
    done.flatten().map_err(|error| {
        let what = format!("could not use the scratch directory in the node's data directory: {error}");
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                failure(BackupCause::Full, &what, "Free some space on that disk")
            }
            _ => failure(BackupCause::Other, &what, "Check that disk"),
        }
    })
}

/// Runs blocking work in a location's directory, with a timeout.
async fn on_share<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, BackupError> + Send + 'static,
) -> Result<T, BackupError> {
    if let Ok(Ok(done)) = timeout(SHARE_TIME_MAX, spawn_blocking(work)).await {
        return done;
    }
    let advice = "Check its disk or file server, and the mount on this host";
    Err(failure(BackupCause::Unreachable, "the backup directory is not responding", advice))
}

/// Creates a repository under a temporary name and renames it into place.
///
/// This makes the creation atomic, even if two hosts attempt it concurrently. Otherwise each would add its own key, and
/// only one of the keys would work.
async fn create_by_renaming(restic: &Restic, path: String) -> Result<(), BackupError> {
    let mut random = [0; 8];
    SystemEntropy.fill(&mut random);
    let unfinished = format!("{path}.new-{:x}", u64::from_le_bytes(random));
    let initialized = restic.at(unfinished.clone()).init().await;
    on_share(move || {
        let renamed = initialized.and_then(|()| {
            fs::rename(&unfinished, &path).map_err(|error| {
                let what = format!("could not create the repository {path}: {error}");
                failure(BackupCause::Other, &what, "Move the existing files at that path elsewhere")
            })
        });
        if renamed.is_err() {
            let _ = fs::remove_dir_all(&unfinished);
        }
        renamed
    })
    .await
}

impl SystemData {
    /// Prepares restic for a repository. Fails if restic or the repository's directory is unavailable on this host.
    async fn restic(&self, repository: &Repository, purpose: Purpose) -> Result<Restic, BackupError> {
        let restic = Restic::find(&self.node, repository).await?;
        if location::is_directory(repository) {
            let repository = repository.clone();
            let node = self.node.clone();
            on_share(move || location::check(&repository, &node, purpose)).await?;
        }
        Ok(restic)
    }

    /// Prepares restic for a call that locks the repository exclusively. If the call is cancelled, the workload's next
    /// backup waits until the cancelled restic process has removed that lock.
    async fn exclusive_restic(&self, repository: &Repository) -> Result<Restic, BackupError> {
        let restic = self.restic(repository, Purpose::Write).await?;
        let Some(workload) = &repository.workload else { return Ok(restic) };
        Ok(restic.with_lock(self.scratches.take(workload).await.scratch_lock))
    }

    async fn open_repository(&self, repository: &Repository, may_create: bool) -> Result<(), BackupError> {
        let restic = self.restic(repository, Purpose::Write).await?;
        match restic.check().await {
            Err(error) if error.cause == BackupCause::Absent && may_create => {}
            checked => return checked,
        }
        let created = self.create_repository(&restic, repository).await;
        // Another host may have created the repository first, so report a failure only if it is still missing.
        match restic.check().await {
            Err(error) if error.cause == BackupCause::Absent => created.and(Err(error)),
            checked => checked,
        }
    }

    async fn create_repository(&self, restic: &Restic, repository: &Repository) -> Result<(), BackupError> {
        let _guard = self.creating_repository.lock().await;
        if !location::is_directory(repository) {
            return restic.init().await;
        }
        let path = location::path(repository);
        let checked_path = path.clone();
        // If the directory exists, create the repository in place instead of replacing the directory. The operator may
        // have created it to mount something there or to set its owner.
        if on_share(move || Ok(Path::new(&checked_path).exists())).await? {
            return restic.init().await;
        }
        create_by_renaming(restic, path).await
    }

    async fn back_up_document(&self, repository: &Repository, document: BackupDocument, run: Version) -> BackupResult {
        let restic = self.restic(repository, Purpose::Write).await?;
        let taken = document.time;
        let key = repository.password.clone();
        let encrypting = spawn_blocking(move || {
            let passphrase = str::from_utf8(key.expose()).map_err(io::Error::other)?.to_owned();
            backup_file::encrypt_with_passphrase(&document, passphrase, CLUSTER_WORK_FACTOR)
        });
        let bytes = encrypting.await.map_err(io::Error::other).flatten().map_err(|error| {
            let what = format!("could not encrypt the cluster backup: {error}");
            failure(
                BackupCause::Other,
                &what,
                "Run postroad backups set with a key file that contains one line of text",
            )
        })?;
        let tags =
            Tags { bytes: Some(bytes.len() as u64), files: None, run: Some(run), cluster: repository.cluster.clone() };
        restic.back_up_bytes(CLUSTER_FILE, &bytes, taken, &tags).await
    }
}

impl BackupStore for SystemData {
    fn open(&self, repository: Repository, may_create: bool) -> BackupFuture<()> {
        let this = self.clone();
        Box::pin(async move { this.open_repository(&repository, may_create).await })
    }

    fn warm_up(&self, repository: Repository, data: DataRequest) -> BackupFuture<()> {
        let this = self.clone();
        Box::pin(async move { this.upload_ahead(&repository, &data).await })
    }

    fn back_up(&self, repository: Repository, content: BackupContent) -> BackupFuture<MadeBackup> {
        let this = self.clone();
        Box::pin(async move { this.upload(&repository, &content).await })
    }

    fn back_up_cluster(
        &self,
        repository: Repository,
        document: BackupDocument,
        run: Version,
    ) -> BackupFuture<MadeBackup> {
        let this = self.clone();
        Box::pin(async move { this.back_up_document(&repository, document, run).await })
    }

    fn forget(&self, repository: Repository, snapshot: String) -> BackupFuture<()> {
        let this = self.clone();
        Box::pin(async move {
            let restic = this.restic(&repository, Purpose::Write).await?;
            restic.forget(&snapshot).await
        })
    }

    fn expire(&self, repository: Repository, snapshots: Vec<String>) -> BackupFuture<()> {
        let this = self.clone();
        Box::pin(async move {
            let restic = this.exclusive_restic(&repository).await?;
            restic.expire(snapshots).await
        })
    }

    fn check(&self, repository: Repository, part: Option<DataPart>) -> BackupFuture<Option<Damage>> {
        let this = self.clone();
        Box::pin(async move { this.exclusive_restic(&repository).await?.verify(part).await })
    }

    fn rebuild_index(&self, repository: Repository) -> BackupFuture<()> {
        let this = self.clone();
        Box::pin(async move { this.exclusive_restic(&repository).await?.rebuild_index().await })
    }

    fn repair_packs(&self, repository: Repository, packs: Vec<String>) -> BackupFuture<()> {
        let this = self.clone();
        Box::pin(async move { this.exclusive_restic(&repository).await?.repair_packs(&packs).await })
    }

    fn is_complete(&self, repository: Repository, snapshot: String) -> BackupFuture<bool> {
        let this = self.clone();
        Box::pin(async move { this.restic(&repository, Purpose::Read).await?.is_complete(&snapshot).await })
    }

    fn snapshots(&self, repository: Repository) -> BackupFuture<Vec<Snapshot>> {
        let this = self.clone();
        Box::pin(async move {
            let restic = this.restic(&repository, Purpose::Read).await?;
            restic.snapshots().await
        })
    }

    fn fetch(&self, repository: Repository, snapshot: String, data: DataRequest) -> BackupFuture<Arc<dyn Files>> {
        let this = self.clone();
        Box::pin(async move { this.download(&repository, &snapshot, data).await })
    }

    fn fetch_all(
        &self,
        repository: Repository,
        snapshot: String,
        data: DataRequest,
        target: String,
    ) -> BackupFuture<Download> {
        let this = self.clone();
        Box::pin(async move { this.download_all(&repository, &snapshot, &data, &target).await })
    }
}
