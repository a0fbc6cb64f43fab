//! The port to restic, which stores, encrypts and expires the backups.

use std::{fmt, sync::Arc};

use postroad_api::types::recovery::BackupDocument;
pub use postroad_cluster::workload::backup::history::Snapshot;
use postroad_cluster::{
    id::{Name, Version},
    workload::{
        backup::{
            BackupError, MadeBackup,
            lineage::ClusterId,
            verification::{Damage, DataPart},
        },
        data::DataRoot,
    },
};
use postroad_copier::files::Files;
use postroad_core::time::WallTime;
use postroad_trust::SecretValue;

use super::data::{Pending, WantedData};

pub type BackupFuture<T> = Pending<Result<T, BackupError>>;

/// Every call ends within a bounded time. Dropping its future ends restic, which then removes its lock.
pub trait BackupStore: Send + Sync + fmt::Debug + 'static {
    /// Checks that the repository can be opened. A missing one is made if `may_create`, and is `Absent` otherwise.
    fn open(&self, repository: Repository, may_create: bool) -> BackupFuture<()>;

    /// Uploads the files in the data's own roots while they may still change, so that the next backup has little left
    /// to upload. It leaves nothing that counts as a backup.
    fn warm_up(&self, repository: Repository, data: WantedData) -> BackupFuture<()>;

    /// Stores a snapshot of files that do not change meanwhile, with the workload's images that no registry has. It
    /// fails, and leaves no snapshot, if a file could not be read, or an image of a workload without data.
    fn back_up(&self, repository: Repository, content: BackupContent) -> BackupFuture<MadeBackup>;

    /// Stores a snapshot of the cluster's state, as a file that `postroad restore` opens with the repository's password.
    fn back_up_cluster(
        &self,
        repository: Repository,
        document: BackupDocument,
        run: Version,
    ) -> BackupFuture<MadeBackup>;

    /// Removes one snapshot that turned out to be spoiled.
    fn forget(&self, repository: Repository, snapshot: String) -> BackupFuture<()>;

    /// Removes these snapshots and what a warm-up has left, and frees their space.
    fn expire(&self, repository: Repository, snapshots: Vec<String>) -> BackupFuture<()>;

    /// Checks the repository's structure, and reads one part of its data. An error means that the check could not run.
    /// The damage lists no snapshots yet. It counts as located if data is only missing, which [`Self::is_complete`] finds.
    fn check(&self, repository: Repository, part: Option<DataPart>) -> BackupFuture<Option<Damage>>;

    /// Rebuilds the index from the pack files that exist, so that the next backup uploads what is missing.
    fn rebuild_index(&self, repository: Repository) -> BackupFuture<()>;

    /// Salvages the intact data of corrupt pack files, and deletes those files.
    fn repair_packs(&self, repository: Repository, packs: Vec<String>) -> BackupFuture<()>;

    /// Whether the index has all the data of a snapshot.
    fn is_complete(&self, repository: Repository, snapshot: String) -> BackupFuture<bool>;

    /// The backups, with the times that they claim. A repository that is missing is `Absent`.
    fn snapshots(&self, repository: Repository) -> BackupFuture<Vec<Snapshot>>;

    /// Downloads a snapshot into the workload's scratch directory, and gives the engine those of its images that it
    /// lacks. The result has the roots of `data`, of which those that the snapshot lacks are missing. Without any
    /// root, it fails if an image could not be loaded, or if the workload's own images are still lacking.
    fn fetch(&self, repository: Repository, snapshot: String, data: WantedData) -> BackupFuture<Arc<dyn Files>>;

    /// The same with all that the snapshot contains, whichever roots the workload has now. Returns those roots too.
    /// The download may use the disk of `target`, the directory into which the files will be written.
    fn fetch_all(
        &self,
        repository: Repository,
        snapshot: String,
        data: WantedData,
        target: String,
    ) -> BackupFuture<Download>;
}

#[derive(Clone, Debug)]
pub struct Download {
    pub files: Arc<dyn Files>,
    pub roots: Vec<DataRoot>,
}

#[derive(Clone, Debug)]
pub struct Repository {
    /// Where all repositories are.
    pub location: String,
    /// Nothing for the cluster's own repository.
    pub workload: Option<Name>,
    /// The variables with which restic reaches the location, as a JSON object.
    pub variables: SecretValue,
    pub password: SecretValue,
    /// The cluster that new snapshots name as their writer, from format level 5.
    pub cluster: Option<ClusterId>,
}

#[derive(Clone, Debug)]
pub struct BackupContent {
    pub data: WantedData,
    /// Whether the files are those of [`DataHost::open_stage`](super::data::DataHost::open_stage), and not the data's
    /// own roots.
    pub is_staged: bool,
    /// The moment that they show.
    pub taken: WallTime,
    /// The log entry that started the backup.
    pub run: Version,
}
