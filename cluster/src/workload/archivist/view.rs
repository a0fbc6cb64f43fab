//! The backup and restore instructions for a host that stores a workload's data, and the reports that the host sends.

use core::time::Duration;

use postroad_core::{codec::Since, level::Level, time::WallTime};
use serde::{Deserialize, Serialize};

pub use super::stray_link::StrayLink;
use crate::{
    id::{NodeId, Version},
    sealed::Sealed,
    workload::{
        backup::{BackupResult, Backups, Maintenance},
        data::DataRoot,
        record::{ProgramSpec, WorkloadRecord},
        restore::{RestoreOrder, RestoreResult},
    },
};

/// The view for a node that holds a workload's data, may receive it, or backs up the images of a workload without data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchivistView {
    /// The log entry that added the workload.
    pub added: Version,
    pub roots: Vec<DataRoot>,
    pub program: ProgramSpec,
    pub max_pause: Duration,
    /// The ages of the earlier copies that a standby keeps.
    pub earlier_ages: Vec<Duration>,
    /// The held copies that the operator has released, which this host may therefore delete.
    pub released: Vec<WallTime>,
    /// Only the backup host and the standby receive this.
    pub repository: Option<RepositoryView>,
    pub errand: Option<Errand>,
}

/// The settings that a host needs to open one workload's repository.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepositoryView {
    pub location: String,
    pub variables: Sealed,
    pub password: Sealed,
    /// Whether a missing repository may be created, which is true until the first backup. After that, a missing
    /// repository is an error.
    pub may_create: bool,
    #[serde(default, with = "Since::<5>")]
    pub maintenance: Option<Maintenance>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Errand {
    /// The log entry that started the backup or restore.
    pub id: Version,
    pub task: Task,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Task {
    /// Send a fresh copy to the standby, which then backs it up. If there is no standby or the transfer fails, make a
    /// local copy and back that up. If the workload has no data, back up its images.
    BackUpData,
    /// Back up this standby's copy.
    BackUpCopy,
    /// Fetch the restore point, and write it once `may_write` indicates that the workload is being stopped.
    Restore { order: RestoreOrder, may_write: bool },
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchivistReport {
    pub added: Version,
    /// The copies that can be restored from this host, oldest first.
    pub copies: Vec<KeptCopy>,
    /// The disk space that the earlier copies use.
    pub earlier_bytes: u64,
    /// Whether an interrupted restore has not been rolled back yet, which prevents the workload from starting.
    pub is_half_restored: bool,
    /// The last restore that this host finished writing. The log may have recorded a cancellation before this report.
    pub restored: Option<Version>,
    /// Set if the owner offered files that are older than this standby's copy, which indicates that the owner's disk
    /// was rolled back. The value is the term in which that owner took over.
    pub set_back_since: Option<u64>,
    /// A sample of the owner's symbolic links whose targets are not in any copy.
    pub stray_links: Vec<StrayLink>,
    pub errand: Option<ErrandReport>,
    /// The error that prevented the host from rolling back a restore or deleting released copies.
    pub trouble: Option<String>,
    /// The copies that this host dropped early.
    #[doc(hidden)]
    #[serde(default, with = "Since::<5>")]
    pub dropped: DroppedCopies,
    /// The held copies that this standby would lose if it became the owner now, because it could not complete them.
    #[doc(hidden)]
    #[serde(default, with = "Since::<5>")]
    pub dropped_by_promotion: Vec<WallTime>,
    /// The free space for a restore. Only the host that stores the data reports this.
    #[doc(hidden)]
    #[serde(default, with = "Since::<5>")]
    pub restore_space: Option<RestoreSpace>,
}

/// The free bytes in which a host can stage a restore, excluding each disk's reserve.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreSpace {
    /// The free space in the node's data directory.
    pub node: u64,
    /// The free space on another disk that holds some of the data.
    pub other: u64,
}

impl RestoreSpace {
    /// The minimum number of bytes to free so that the replaced files and the download each fit on one of the disks.
    #[must_use]
    pub fn shortfall(self, replaced: u64, download: u64) -> u64 {
        let together = replaced.saturating_add(download).saturating_sub(self.node.max(self.other));
        if self.other == 0 {
            return together;
        }
        let larger = replaced.max(download).saturating_sub(self.node.max(self.other));
        let smaller = replaced.min(download).saturating_sub(self.node.min(self.other));
        together.min(larger.saturating_add(smaller))
    }
}

/// The timestamps of copies that a host dropped early.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DroppedCopies {
    /// The last remaining earlier copy, if it was dropped for lack of disk space.
    pub for_space: Option<WallTime>,
    /// The held copy that was most recently dropped because too many were held.
    pub at_limit: Option<WallTime>,
    /// A held copy that was removed because the files that it depended on changed.
    pub incomplete: Option<WallTime>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptCopy {
    /// When the copy was taken, by its host's clock.
    pub taken: WallTime,
    pub files: u64,
    pub bytes: u64,
    pub kind: KeptKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeptKind {
    /// The standby's current copy, which the next copy replaces.
    Newest,
    Earlier,
    /// Held because the next copy deleted most of the data.
    BeforeDeletion,
    /// Held because the operator accepted an owner whose disk was rolled back.
    BeforeSetBack,
    /// Held because a restore replaced these files.
    BeforeRestore,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrandReport {
    pub id: Version,
    pub state: ErrandState,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ErrandState {
    /// The host has other work to finish first.
    Waiting,
    /// The host is opening the repository, or waiting for a copy that is in progress.
    Opening,
    /// The host is copying the current files, either for a backup or so that a restore can be undone.
    Copying,
    Uploading,
    /// The standby has a fresh copy.
    HandedOver,
    BackedUp(BackupResult),
    /// The host is fetching and verifying the restore point.
    Fetching,
    /// The host has verified the restore point, and is waiting for the workload to stop.
    Verified,
    Writing,
    Restored(RestoreResult),
    /// The backup is stored, and restic is checking the repository. Hosts report this from format level 5.
    Checking,
}

impl KeptKind {
    /// Whether the copy is *held*, which means that it is kept until the operator releases it.
    #[must_use]
    pub const fn is_held(self) -> bool {
        matches!(self, Self::BeforeDeletion | Self::BeforeSetBack | Self::BeforeRestore)
    }
}

impl ArchivistView {
    /// Whether the host must run its actors for this data, even if there is no standby and the host keeps no copies.
    #[must_use]
    pub const fn has_work(&self) -> bool {
        self.repository.is_some() || self.errand.is_some()
    }

    /// Whether the workload has no data, so that its backups contain only images.
    #[must_use]
    pub const fn has_only_images(&self) -> bool {
        self.roots.is_empty()
    }
}

impl WorkloadRecord {
    /// The node that holds the data: the owner, or the only node that the workload may run on.
    #[doc(hidden)]
    #[must_use]
    pub fn data_host(&self) -> Option<NodeId> {
        match (self.ownership.as_deref(), &self.spec.on[..]) {
            (Some(ownership), listed) => listed.contains(&ownership.owner).then_some(ownership.owner),
            (None, [only]) if self.has_data() => Some(*only),
            (None, _) => None,
        }
    }

    /// The node that lists, starts and restores the workload's backups. This is the data host if there is one, and
    /// otherwise a node that has the images.
    #[doc(hidden)]
    #[must_use]
    pub fn backup_host(&self) -> Option<NodeId> {
        self.data_host().or_else(|| self.image_host())
    }

    /// Like [`Self::backup_host`], but `None` while the host is changing or uncertain.
    pub(in crate::workload) fn settled_backup_host(&self) -> Option<NodeId> {
        let host = self.backup_host()?;
        let is_settled = self.ownership.as_ref().is_none_or(|ownership| ownership.is_settled_on(host));
        (is_settled && self.adoption_under_way().is_none()).then_some(host)
    }

    /// The node on which a backup can start now.
    pub(in crate::workload) fn host_for_backup(&self) -> Option<NodeId> {
        if self.restores.current.is_some() || self.restores.is_awaited || self.awaits_images_of_rollout() {
            None
        } else {
            self.settled_backup_host()
        }
    }

    /// The nodes that may hold restore points: the backup host and the nodes that receive copies from it.
    #[doc(hidden)]
    #[must_use]
    pub fn hosts_of_copies(&self) -> Vec<NodeId> {
        let receivers = self.ownership.iter().flat_map(|ownership| ownership.receivers());
        self.backup_host().into_iter().chain(receivers).collect()
    }

    pub(in crate::workload) fn archivist_view(
        &self,
        node: NodeId,
        backups: &Backups,
        level: Level,
    ) -> Option<ArchivistView> {
        let host = self.backup_host();
        let is_host = host == Some(node);
        if !is_host && !self.data_nodes().contains(&node) {
            return None;
        }
        let is_standby = self.ownership.as_ref().is_some_and(|ownership| ownership.standby == Some(node));
        let released = self.restores.released.iter().filter(|(host, _)| *host == node);
        let runs_on = host.unwrap_or(node);
        Some(ArchivistView {
            added: self.added,
            roots: self.data_roots(),
            program: self.template_on(runs_on).program.clone(),
            max_pause: self.spec.data.max_pause(),
            earlier_ages: self.spec.data.earlier_ages(),
            released: released.map(|(_, taken)| *taken).collect(),
            repository: if is_host || is_standby { self.repository_view(backups, level) } else { None },
            errand: self.task_for(node),
        })
    }

    fn repository_view(&self, backups: &Backups, level: Level) -> Option<RepositoryView> {
        let target = &backups.settings.as_ref()?.target;
        Some(RepositoryView {
            location: target.location.clone(),
            variables: target.variables.clone(),
            password: self.backups.password.clone()?,
            may_create: self.backups.log.last.is_none(),
            maintenance: (level >= Level(5)).then(|| self.backups.maintenance(target, &backups.lineage)),
        })
    }

    fn task_for(&self, node: NodeId) -> Option<Errand> {
        if self.is_promoting_for_restore() {
            return None;
        }
        if let Some(restore) = self.restores.current.as_ref().filter(|restore| restore.node == node) {
            let task = Task::Restore { order: restore.order.clone(), may_write: restore.is_writing };
            return Some(Errand { id: restore.id, task });
        }
        let run = self.backups.run.filter(|run| run.node() == node)?;
        let task = if run.standby.is_some() { Task::BackUpCopy } else { Task::BackUpData };
        Some(Errand { id: run.id, task })
    }
}
