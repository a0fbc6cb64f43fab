//! Backups of workload data, images and the cluster state, which restic stores outside the cluster.
//!
//! The leader's [`scheduler`] starts a *run* for a workload. The host that holds the data performs the run or hands it
//! over to the standby, and the scheduler records the result in the log. Every control node therefore knows the age of
//! the last backup, even after that host is lost.

use std::collections::BTreeMap;

use postroad_core::{codec::Since, time::WallTime};
use serde::{Deserialize, Serialize};

pub use self::snapshot_id::{is_same_snapshot, is_snapshot_id};
use self::{
    contents::{Baseline, Contents, HeldBackup},
    lineage::Lineage,
    revisions::RecordedBackup,
    verification::{CheckOutcome, DataPart, Verification},
};
use crate::{
    id::{Name, NodeId, Version},
    sealed::Sealed,
};

pub mod contents;
pub mod history;
mod images;
pub mod lineage;
pub mod location;
pub mod revisions;
pub mod scheduler;
mod snapshot_id;
pub mod verification;

/// The replicated state that applies to all backups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backups {
    /// `None` while backups are disabled.
    pub settings: Option<BackupSettings>,
    /// The backups of the cluster's own state.
    pub cluster: BackupLog,
    /// Which snapshots this cluster treats as its own. This is preserved while backups are disabled.
    #[serde(default, with = "Since::<5>")]
    pub lineage: Lineage,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSettings {
    /// The log entry that set these settings.
    pub version: Version,
    /// The time of that entry, or of a later restore of the cluster.
    pub since: WallTime,
    pub target: BackupTarget,
}

/// The backup configuration that the operator provides.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupTarget {
    /// The location in restic's syntax. Each repository is directly below it.
    pub location: String,
    /// The environment variables that restic needs to access the location, as a JSON object.
    pub variables: Sealed,
    /// The password of the cluster's repository, from which the workloads' passwords are derived. Only control nodes
    /// receive it.
    pub key: Sealed,
    /// When the nightly backups start, in minutes after midnight UTC.
    pub minute_of_day: u32,
    /// The number of checks that together read all data, or `None` for the default. Zero checks only the structure.
    #[serde(default, with = "Since::<5>")]
    pub verify_days: Option<u32>,
}

/// The backups of one workload.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkloadBackups {
    /// The password of the workload's repository. The leader creates it as soon as there is something to back up.
    pub password: Option<Sealed>,
    pub log: BackupLog,
    pub run: Option<BackupRun>,
    /// The node that the leader has chosen for the backups while the workload has no data.
    pub image_host: Option<NodeId>,
    /// The backup that the next backup is compared with.
    #[serde(default, with = "Since::<5>")]
    pub baseline: Option<Baseline>,
    #[serde(default, with = "Since::<5>")]
    pub held: Option<HeldBackup>,
    /// The last successful backups, oldest first.
    #[serde(default, with = "Since::<5>")]
    pub recorded: Vec<RecordedBackup>,
}

/// The outcomes of the backups to one repository.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupLog {
    /// The log entry that requested an immediate backup. It is cleared when a backup that started after it has ended.
    pub requested: Option<Version>,
    pub last: Option<LastBackup>,
    /// Set if the latest attempt failed.
    pub failure: Option<FailedBackup>,
    #[serde(default, with = "Since::<5>")]
    pub verification: Verification,
}

/// What a host needs from the log to verify and clean up a repository. Hosts get it from format level 5.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Maintenance {
    /// The part of the data that the next check reads.
    pub part: Option<DataPart>,
    pub is_repair_requested: bool,
    /// Whether the last check found corrupt data. A repair then reads all data to locate the corruption.
    pub is_corrupt: bool,
    /// The last backup, which the repository should still have.
    pub last: Option<String>,
    /// Whether the log has no record of that backup's contents, because it was made below format level 5.
    pub needs_baseline: bool,
    /// The snapshot that must not be removed.
    pub held: Option<String>,
    pub lineage: Lineage,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastBackup {
    pub began: WallTime,
    pub ended: WallTime,
    pub node: NodeId,
    pub made: MadeBackup,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedBackup {
    pub ended: WallTime,
    pub node: NodeId,
    /// The number of consecutive failed attempts.
    pub count: u32,
    pub error: BackupError,
}

/// A backup that is in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupRun {
    /// The log entry that started the run.
    pub id: Version,
    pub began: WallTime,
    /// The node that holds the data, or the node that backs up the images if there is no data.
    pub owner: NodeId,
    /// The standby, once it has received a fresh copy to back up.
    pub standby: Option<NodeId>,
    /// The log entry that last changed the workload's specification. Another change aborts the run.
    pub changed: Version,
}

/// A snapshot that restic has stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MadeBackup {
    /// restic's snapshot id.
    pub snapshot: String,
    /// The point in time that the snapshot represents.
    pub taken: WallTime,
    pub bytes: u64,
    /// The number of bytes by which the repository grew.
    pub added_bytes: u64,
    /// A problem that did not affect the backup itself, such as a failure to remove old snapshots.
    pub warning: Option<String>,
    /// The result of the check after the backup. When the log entry is applied, this moves into the repository's
    /// [`Verification`].
    #[serde(default, with = "Since::<5>")]
    pub check: Option<Box<CheckOutcome>>,
    /// A summary of the backed-up files. When the log entry is applied, this moves into the workload's [`Baseline`].
    #[serde(default, with = "Since::<5>")]
    pub contents: Option<Box<Contents>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupError {
    pub cause: BackupCause,
    /// A message without a final period, including the next step if one is known. It contains no secrets.
    pub reason: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupCause {
    /// restic is not installed on the host, or is too old.
    NoRestic,
    /// The repository, its bucket or its directory does not exist.
    Absent,
    Unreachable,
    /// The storage rejected the credentials.
    Denied,
    WrongPassword,
    Locked,
    Full,
    /// The data or the images could not be copied, or their host is unreachable.
    Data,
    Other,
}

pub type BackupResult = Result<MadeBackup, BackupError>;

/// A change to the backup state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupAction {
    /// Enables or reconfigures backups, and requests a backup of everything.
    Set(Box<BackupTarget>),
    /// Disables backups. The repositories are not modified.
    Disable,
    /// Requests a backup of the cluster, and of either one workload or all workloads.
    Request { workload: Option<Name> },
    /// The scheduler's steps. They apply only while the settings have this version.
    Advance { settings: Version, steps: BTreeMap<Name, BackupStep> },
    /// A control node has finished an attempt to back up the cluster state as of `version`.
    ClusterEnded { settings: Version, version: Version, began: WallTime, node: NodeId, result: BackupResult },
    /// Requests a backup that also deletes the damaged data in its repository. `None` selects the cluster's repository.
    Repair { workload: Option<Name> },
    /// Releases a held backup, so that normal retention applies to it again.
    Release { workload: Name, snapshot: String },
}

/// A step that the scheduler takes for one workload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupStep {
    Password(Sealed),
    Begun,
    /// The standby has a fresh copy.
    HandedOver {
        run: Version,
    },
    Ended {
        run: Version,
        result: BackupResult,
    },
}

impl BackupError {
    pub fn new(cause: BackupCause, reason: impl Into<String>) -> Self {
        Self { cause, reason: reason.into() }
    }

    /// The error for a backup that the subsequent check found to be unrestorable.
    #[must_use]
    pub fn incomplete() -> Self {
        let reason = "the new backup is incomplete, because the storage has lost data. The next one uploads it again";
        Self::new(BackupCause::Other, reason)
    }
}

impl BackupLog {
    #[must_use]
    pub fn maintenance(&self, target: &BackupTarget, lineage: &Lineage) -> Maintenance {
        let verification = &self.verification;
        Maintenance {
            part: verification.next_part(target.verify_days),
            is_repair_requested: verification.is_repair_requested,
            is_corrupt: verification.damage.as_ref().is_some_and(|open| !open.damage.is_located),
            last: self.last.as_ref().map(|last| last.made.snapshot.clone()),
            needs_baseline: false,
            held: None,
            lineage: lineage.clone(),
        }
    }
}

impl WorkloadBackups {
    #[must_use]
    pub fn maintenance(&self, target: &BackupTarget, lineage: &Lineage) -> Maintenance {
        let held = self.held.as_ref().map(|held| held.backup.snapshot.clone());
        let needs_baseline = self.log.last.is_some() && self.baseline.is_none();
        Maintenance { needs_baseline, held, ..self.log.maintenance(target, lineage) }
    }
}

impl BackupRun {
    /// The node that has to act next.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.standby.unwrap_or(self.owner)
    }
}
