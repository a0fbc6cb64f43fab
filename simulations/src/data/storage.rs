//! The simulated backup storage, which all hosts share.

use std::collections::BTreeMap;

use postroad_actors::ports::backup::Repository;
use postroad_cluster::{
    id::{Name, Version},
    workload::backup::{BackupCause, BackupError, BackupResult, MadeBackup, lineage::ClusterId},
};
use postroad_core::time::WallTime;
use postroad_trust::SecretValue;

use super::history::Image;
use crate::network::Host;

/// A snapshot in a repository.
#[derive(Clone, Debug)]
pub struct SimBackup {
    pub taken: WallTime,
    /// The host that uploaded the backup.
    pub host: Host,
    /// The files. Empty for a backup of the cluster state.
    pub files: Image,
    /// The digests of the images that it contains.
    pub images: Vec<String>,
    /// Whether the files changed during the upload.
    pub is_spoiled: bool,
    /// Whether the storage has lost some of its data.
    pub is_incomplete: bool,
    pub run: Version,
    pub cluster: Option<ClusterId>,
}

/// A repository's snapshots by ID. IDs increase over time.
pub(super) type Snapshots = BTreeMap<String, SimBackup>;

#[derive(Debug, Default)]
pub(super) struct Storage {
    /// The error that every call fails with. Full storage can still be opened and read.
    pub(super) fault: Option<BackupCause>,
    /// What only a check fails with.
    pub(super) check_fault: Option<BackupCause>,
    /// By their workloads. The cluster's own has none.
    repositories: BTreeMap<Option<Name>, Stored>,
    last_id: u64,
}

#[derive(Debug)]
struct Stored {
    password: SecretValue,
    snapshots: Snapshots,
    /// Whether the index lists data that is gone. Every new snapshot then refers to that data too.
    has_stale_index: bool,
}

pub(super) fn failure(cause: BackupCause) -> BackupError {
    BackupError::new(cause, format!("the simulated storage answers {cause:?}"))
}

impl Storage {
    pub(super) fn open(&mut self, repository: &Repository, may_create: bool) -> Result<&mut Snapshots, BackupError> {
        if let Some(cause) = self.fault.filter(|cause| *cause != BackupCause::Full) {
            return Err(failure(cause));
        }
        if may_create {
            let empty = || Stored {
                password: repository.password.clone(),
                snapshots: Snapshots::new(),
                has_stale_index: false,
            };
            self.repositories.entry(repository.workload.clone()).or_insert_with(empty);
        }
        let stored = self.repositories.get_mut(&repository.workload).ok_or_else(|| failure(BackupCause::Absent))?;
        if stored.password != repository.password {
            return Err(failure(BackupCause::WrongPassword));
        }
        Ok(&mut stored.snapshots)
    }

    pub(super) fn add(&mut self, repository: &Repository, mut backup: SimBackup) -> BackupResult {
        if let Some(cause) = self.fault {
            return Err(failure(cause));
        }
        self.last_id += 1;
        let snapshot = format!("{:08x}", self.last_id);
        let taken = backup.taken;
        backup.is_incomplete = self.repositories.get(&repository.workload).is_some_and(|stored| stored.has_stale_index);
        self.open(repository, false)?.insert(snapshot.clone(), backup);
        Ok(MadeBackup { snapshot, taken, ..MadeBackup::default() })
    }

    pub(super) fn lose_pack(&mut self, workload: Option<&Name>) {
        let Some(stored) = self.repositories.get_mut(&workload.cloned()) else { return };
        stored.has_stale_index = true;
        for backup in stored.snapshots.values_mut() {
            backup.is_incomplete = true;
        }
    }

    pub(super) fn rebuild_index(&mut self, repository: &Repository) -> Result<(), BackupError> {
        self.open(repository, false)?;
        if let Some(stored) = self.repositories.get_mut(&repository.workload) {
            stored.has_stale_index = false;
        }
        Ok(())
    }

    pub(super) fn backups(&self, workload: Option<&Name>) -> Vec<SimBackup> {
        let stored = self.repositories.get(&workload.cloned());
        stored.map_or_default(|stored| stored.snapshots.values().cloned().collect())
    }
}
