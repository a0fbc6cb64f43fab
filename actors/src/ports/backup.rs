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

use super::data::{DataRequest, Pending};

pub type BackupFuture<T> = Pending<Result<T, BackupError>>;

/// Access to restic repositories. Every call completes within a bounded time. Dropping its future terminates restic,
/// which then removes its lock.
pub trait BackupStore: Send + Sync + fmt::Debug + 'static {
    /// Checks that the repository can be opened. A missing repository is created if `may_create` is set, and otherwise
    /// fails with `Absent`.
    fn open(&self, repository: Repository, may_create: bool) -> BackupFuture<()>;

    /// Uploads the live files in the data's own roots, so that the next backup has little left to upload. The files may
    /// change during the upload, so the result does not count as a backup.
    fn warm_up(&self, repository: Repository, data: DataRequest) -> BackupFuture<()>;

    /// Stores a snapshot of the files, which must not change during the call, and of the workload's images that are not
    /// in any registry.
    ///
    /// Fails without leaving a snapshot if a file cannot be read, or if the workload has no data and an image cannot be
    /// read.
    fn back_up(&self, repository: Repository, content: BackupContent) -> BackupFuture<MadeBackup>;

    /// Stores a snapshot of the cluster's state, as a file that `postroad restore` opens with the repository's password.
    fn back_up_cluster(
        &self,
        repository: Repository,
        document: BackupDocument,
        run: Version,
    ) -> BackupFuture<MadeBackup>;

    /// Removes one snapshot that turned out to be invalid.
    fn forget(&self, repository: Repository, snapshot: String) -> BackupFuture<()>;

    /// Removes these snapshots and any leftovers from a warm-up, and frees their space.
    fn expire(&self, repository: Repository, snapshots: Vec<String>) -> BackupFuture<()>;

    /// Checks the repository's structure, and reads one part of its data. An error means that the check could not run.
    ///
    /// The returned damage does not list any snapshots yet. It is marked as located if data is only missing rather than
    /// corrupt, because [`Self::is_complete`] can then find the affected snapshots.
    fn check(&self, repository: Repository, part: Option<DataPart>) -> BackupFuture<Option<Damage>>;

    /// Rebuilds the index from the pack files that exist, so that the next backup uploads what is missing.
    fn rebuild_index(&self, repository: Repository) -> BackupFuture<()>;

    /// Salvages the intact data of corrupt pack files, and deletes those files.
    fn repair_packs(&self, repository: Repository, packs: Vec<String>) -> BackupFuture<()>;

    /// Whether the index has all the data of a snapshot.
    fn is_complete(&self, repository: Repository, snapshot: String) -> BackupFuture<bool>;

    /// Lists the backups with their recorded times, which may be wrong. Fails with `Absent` if the repository is
    /// missing.
    fn snapshots(&self, repository: Repository) -> BackupFuture<Vec<Snapshot>>;

    /// Downloads a snapshot into the workload's scratch directory, and loads any of its images that the engine does not
    /// have.
    ///
    /// The result has the roots of `data`, but a root that is not in the snapshot does not exist there. If `data` has
    /// no roots, this fails if an image cannot be loaded, or if the workload's own images are still missing.
    fn fetch(&self, repository: Repository, snapshot: String, data: DataRequest) -> BackupFuture<Arc<dyn Files>>;

    /// Like [`Self::fetch`], but downloads and returns all roots in the snapshot, regardless of the workload's current
    /// roots. The download may use the disk of `target`, the directory that the files will be written to.
    fn fetch_all(
        &self,
        repository: Repository,
        snapshot: String,
        data: DataRequest,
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
    /// The base location of all repositories.
    pub location: String,
    /// `None` for the cluster's own repository.
    pub workload: Option<Name>,
    /// The environment variables that restic needs to access the location, as a JSON object.
    pub variables: SecretValue,
    pub password: SecretValue,
    /// The cluster id used to tag new snapshots. Set from format level 5.
    pub cluster: Option<ClusterId>,
}

#[derive(Clone, Debug)]
pub struct BackupContent {
    pub data: DataRequest,
    /// Whether to read the staging copy from [`DataHost::open_stage`](super::data::DataHost::open_stage) instead of the
    /// data's own roots.
    pub is_staged: bool,
    /// The point in time that the files represent.
    pub taken: WallTime,
    /// The log entry that started the backup.
    pub run: Version,
    /// The previous snapshot, if the log has no record of its contents. The host then reports them with this backup.
    pub unmeasured: Option<String>,
}
