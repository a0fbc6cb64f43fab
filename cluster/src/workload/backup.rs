//! Backups of the workloads' data and images and of the cluster's state, which restic keeps off the cluster.
//!
//! The leader's [`scheduler`] begins a *run* for a workload. The host of the data carries it out, or hands it to the
//! standby, and the scheduler writes the result into the log. So the age of the last backup is known on every control
//! node, also after that host is lost.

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

/// What the cluster has agreed on about all backups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backups {
    /// Nothing while backups are off.
    pub settings: Option<BackupSettings>,
    /// The backups of the cluster's own state.
    pub cluster: BackupLog,
    /// This stays while backups are off.
    #[serde(default, with = "Since::<5>")]
    pub lineage: Lineage,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSettings {
    /// The entry that has set these.
    pub version: Version,
    /// The time of that entry, or of a later restore of the cluster.
    pub since: WallTime,
    pub target: BackupTarget,
}

/// What an operator says about backups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupTarget {
    /// In restic's notation. Each repository is directly below it.
    pub location: String,
    /// The variables with which restic reaches the location, as a JSON object.
    pub variables: Sealed,
    /// The password of the cluster's repository, from which those of the workloads follow. Only control nodes get it.
    pub key: Sealed,
    /// When the nightly backups begin, in minutes after midnight UTC.
    pub minute_of_day: u32,
    /// The number of checks that together read all data, or `None` for the default. Zero checks only the structure.
    #[serde(default, with = "Since::<5>")]
    pub verify_days: Option<u32>,
}

/// The backups of one workload.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkloadBackups {
    /// The password of its repository. The leader makes it as soon as there is something to back up.
    pub password: Option<Sealed>,
    pub log: BackupLog,
    pub run: Option<BackupRun>,
    /// The node that the leader has chosen for the backups while the workload has no data.
    pub image_host: Option<NodeId>,
    /// The backup with which the next one is compared.
    #[serde(default, with = "Since::<5>")]
    pub baseline: Option<Baseline>,
    #[serde(default, with = "Since::<5>")]
    pub held: Option<HeldBackup>,
    /// The last successful backups, oldest first.
    #[serde(default, with = "Since::<5>")]
    pub recorded: Vec<RecordedBackup>,
}

/// How the backups to one repository have gone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupLog {
    /// The entry that has asked for a backup at once. It stays until a backup that began later has ended.
    pub requested: Option<Version>,
    pub last: Option<LastBackup>,
    /// Set if the latest try has failed.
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
    /// Whether the last check found wrong data, which a repair finds by reading all of it.
    pub is_corrupt: bool,
    /// The last backup, which the repository should still have.
    pub last: Option<String>,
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
    /// How many tries have failed in a row.
    pub count: u32,
    pub error: BackupError,
}

/// A backup that is under way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupRun {
    /// The entry that began it.
    pub id: Version,
    pub began: WallTime,
    /// The node that has the data, or else the one that backs up the images.
    pub owner: NodeId,
    /// The standby, once that has got a fresh copy and is to back it up.
    pub standby: Option<NodeId>,
    /// The entry that last set the workload's specification. A change ends the run.
    pub changed: Version,
}

/// A snapshot that restic has stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MadeBackup {
    /// restic's id.
    pub snapshot: String,
    /// The moment that it shows.
    pub taken: WallTime,
    pub bytes: u64,
    /// By how much the repository has grown.
    pub added_bytes: u64,
    /// What went wrong without spoiling it, such as the removal of old snapshots.
    pub warning: Option<String>,
    /// The check that followed it. The log moves this into its [`Verification`].
    #[serde(default, with = "Since::<5>")]
    pub check: Option<Box<CheckOutcome>>,
    /// The log moves this into the workload's [`Baseline`].
    #[serde(default, with = "Since::<5>")]
    pub contents: Option<Box<Contents>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupError {
    pub cause: BackupCause,
    /// A sentence without a full stop, with the next step where one is known. It has no secret.
    pub reason: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupCause {
    /// The host lacks restic, or has a release that is too old.
    NoRestic,
    /// The repository, its bucket or its directory is not there.
    Absent,
    Unreachable,
    /// The storage refuses the credentials.
    Denied,
    WrongPassword,
    Locked,
    Full,
    /// The data or the images could not be copied, or their host does not answer.
    Data,
    Other,
}

pub type BackupResult = Result<MadeBackup, BackupError>;

/// What changes the backups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupAction {
    /// Turns backups on or changes them, and asks for one of everything.
    Set(Box<BackupTarget>),
    /// Turns backups off. The repositories stay as they are.
    Disable,
    /// Asks for a backup of the cluster, and of one workload or of all.
    Request { workload: Option<Name> },
    /// The scheduler's steps. They apply only while the settings have this version.
    Advance { settings: Version, steps: BTreeMap<Name, BackupStep> },
    /// A control node has tried to back up the cluster's state, as that was at `version`.
    ClusterEnded { settings: Version, version: Version, began: WallTime, node: NodeId, result: BackupResult },
    /// Requests a backup of a workload, or else of the cluster, that also deletes what is damaged in its repository.
    Repair { workload: Option<Name> },
    /// Returns a held backup to the normal retention.
    Release { workload: Name, snapshot: String },
}

/// What the scheduler does for one workload.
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

    /// The check after a backup found that this backup cannot be restored.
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
            held: None,
            lineage: lineage.clone(),
        }
    }
}

impl WorkloadBackups {
    #[must_use]
    pub fn maintenance(&self, target: &BackupTarget, lineage: &Lineage) -> Maintenance {
        let held = self.held.as_ref().map(|held| held.backup.snapshot.clone());
        Maintenance { held, ..self.log.maintenance(target, lineage) }
    }
}

impl BackupRun {
    /// The node that has to act next.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.standby.unwrap_or(self.owner)
    }
}
