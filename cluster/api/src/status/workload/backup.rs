//! How the backups of a workload, or those of the cluster's own state, have gone.

use std::time::Duration;

use postroad_cluster::{
    id::Name,
    workload::backup::{BackupCause, is_same_snapshot},
};
use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

use super::{StrayLinkStatus, restore::Moment};
use crate::format;

/// Where all backups go, and how those of the cluster's own state have gone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterBackups {
    pub location: String,
    /// When the nightly backups begin, as `HH:MM` in UTC.
    pub at: String,
    /// The number of nightly checks that together read all data. Zero means that they check only the structure.
    pub verify_days: u32,
    pub cluster: BackupStatus,
}

/// The backups to one repository.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupStatus {
    pub last: Option<LastBackupStatus>,
    /// Set if the latest try has failed.
    pub failure: Option<BackupFailureStatus>,
    /// The backup that is under way. Those of the cluster's own state take seconds, and never show here.
    pub running: Option<RunningBackupStatus>,
    /// Whether a backup was asked for and has not ended yet.
    pub is_requested: bool,
    /// Whether there has been no backup for 36 hours.
    pub is_stale: bool,
    /// When the next one is due. Nothing while one runs.
    pub next: Option<WallTime>,
    /// Why none can begin now, as a sentence without a full stop.
    pub obstacle: Option<String>,
    /// The node that lists, begins and restores the backups of a workload.
    pub host: Option<String>,
    /// When `restic check` last passed.
    pub verified: Option<WallTime>,
    /// Why the check after the last backup could not run.
    pub verification_skipped: Option<String>,
    /// What a check found. It stays until a check passes.
    pub damage: Option<DamageStatus>,
    /// The last backup before a loss of data. Later ones are missing that data.
    pub held: Option<HeldBackupStatus>,
    /// Some of the symbolic links in the last backup whose targets it does not have.
    pub stray_links: Vec<StrayLinkStatus>,
}

/// A backup that retention keeps until it is released, or until a later one has the data again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HeldBackupStatus {
    /// restic's id.
    pub snapshot: String,
    pub taken: WallTime,
    pub age_seconds: u64,
    /// When the loss was found.
    pub since: WallTime,
    /// What was lost, as a sentence without a full stop.
    pub reason: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DamageStatus {
    pub since: WallTime,
    /// restic's first error.
    pub reason: String,
    /// restic's ids of the snapshots that cannot be restored.
    pub incomplete: Vec<String>,
    /// The pack files whose content is wrong.
    pub corrupt_packs: Vec<String>,
    /// Whether the snapshots that `incomplete` does not list can be restored.
    pub is_located: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LastBackupStatus {
    /// restic's id.
    pub snapshot: String,
    /// The moment that it shows.
    pub taken: WallTime,
    pub age_seconds: u64,
    pub bytes: u64,
    /// By how much the repository has grown.
    pub added_bytes: u64,
    /// The node that has run restic.
    pub node: String,
    pub took_seconds: u64,
    /// What went wrong without spoiling it.
    pub warning: Option<String>,
    /// Whether a clock was ahead when it was made, so that its age is unknown.
    pub is_future_dated: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupFailureStatus {
    pub cause: BackupFault,
    /// The node's own words.
    pub reason: String,
    pub node: String,
    pub ended: WallTime,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RunningBackupStatus {
    /// The node that has to act next.
    pub node: String,
    pub began: WallTime,
    /// What it waits for, as a sentence without a full stop.
    pub waits_for: String,
}

/// Why a backup has failed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BackupFault {
    NoRestic,
    Absent,
    Unreachable,
    Denied,
    WrongPassword,
    Locked,
    Full,
    Data,
    Other,
    /// One of a later release.
    #[default]
    Unknown,
}

impl From<BackupCause> for BackupFault {
    fn from(cause: BackupCause) -> Self {
        match cause {
            BackupCause::NoRestic => Self::NoRestic,
            BackupCause::Absent => Self::Absent,
            BackupCause::Unreachable => Self::Unreachable,
            BackupCause::Denied => Self::Denied,
            BackupCause::WrongPassword => Self::WrongPassword,
            BackupCause::Locked => Self::Locked,
            BackupCause::Full => Self::Full,
            BackupCause::Data => Self::Data,
            BackupCause::Other => Self::Other,
        }
    }
}

impl LastBackupStatus {
    /// Its age, for people.
    #[must_use]
    pub fn age(&self) -> String {
        format::duration(Duration::from_secs(self.age_seconds.max(1)))
    }
}

impl BackupStatus {
    /// Whether a check found that this snapshot cannot be restored.
    #[must_use]
    pub fn is_damaged(&self, snapshot: &str) -> bool {
        let mut incomplete = self.damage.iter().flat_map(|damage| &damage.incomplete);
        incomplete.any(|damaged| is_same_snapshot(damaged, snapshot))
    }

    /// The one next step for the failure and the damage together, or `None` if there is neither.
    #[doc(hidden)]
    #[must_use]
    pub fn remedy(&self, workload: Option<&Name>) -> Option<String> {
        let Some(failure) = &self.failure else { return Some(self.damage.as_ref()?.remedy(workload, false)) };
        Some(match &self.damage {
            Some(damage) if damage.needs_repair(true) => failure.remedy_with("repair", workload),
            // A backup that the check found incomplete fails with this cause, and leaves nothing to fix first.
            Some(damage) if failure.cause == BackupFault::Other => damage.remedy(workload, true),
            Some(_) | None => failure.remedy(workload),
        })
    }

    /// The age of the last backup, in a few words.
    #[must_use]
    pub fn summary(&self) -> String {
        match &self.last {
            Some(last) if last.is_future_dated => "backed up at an unknown time".to_owned(),
            Some(last) if self.damage.is_some() => format!("backed up {} ago, to a damaged repository", last.age()),
            Some(last) => format!("backed up {} ago", last.age()),
            None => "not backed up yet".to_owned(),
        }
    }
}

impl HeldBackupStatus {
    /// What `workload restore --at` takes.
    #[must_use]
    pub fn id(&self) -> String {
        Moment::id_of_backup(&self.snapshot)
    }

    #[must_use]
    pub fn summary(&self, workload: &Name) -> String {
        let age = format::duration(Duration::from_secs(self.age_seconds.max(1)));
        format!(
            "the newest backup of workload {workload} is missing data: {}. The last full backup, {}, is {age} old and \
             will not expire",
            self.reason,
            self.id()
        )
    }

    #[must_use]
    pub fn remedy(&self, workload: &Name) -> String {
        format!(
            "If a disk is not mounted, mount it. If the loss was intended: postroad workload data {workload} --release; \
             otherwise restore the data: postroad workload restore {workload} --at {}",
            self.id()
        )
    }
}

impl DamageStatus {
    /// The effect and its cause. `subject` is `the cluster` or `workload NAME`.
    #[must_use]
    pub fn summary(&self, subject: &str) -> String {
        let effect = if !self.is_located {
            format!("any backup of {subject} may be incomplete")
        } else if self.incomplete.is_empty() {
            format!("the backups of {subject} were damaged, but all are complete after a rebuild of the index")
        } else {
            format!("{} of {subject} cannot be restored", format::plural(self.incomplete.len() as u64, "backup"))
        };
        format!("{effect}. restic check reported: {}", self.reason)
    }

    /// What to do. A plain backup comes first where it may help, because it deletes nothing.
    #[must_use]
    pub fn remedy(&self, workload: Option<&Name>, has_last_try_failed: bool) -> String {
        let name = workload.map(|name| format!(" {name}")).unwrap_or_default();
        if self.needs_repair(has_last_try_failed) {
            format!("Make a complete backup, and delete the damaged ones: postroad backups repair{name}")
        } else {
            format!("Upload what is missing, and verify again: postroad backups run{name}")
        }
    }

    const fn needs_repair(&self, has_last_try_failed: bool) -> bool {
        !self.is_located || !(has_last_try_failed || self.incomplete.is_empty())
    }
}

impl BackupFailureStatus {
    /// What to do. Without a workload, the backup was that of the cluster's own state.
    #[must_use]
    pub fn remedy(&self, workload: Option<&Name>) -> String {
        self.remedy_with("run", workload)
    }

    /// `verb` is the verb of `postroad backups` that tries again.
    fn remedy_with(&self, verb: &str, workload: Option<&Name>) -> String {
        let node = &self.node;
        let again = match workload {
            Some(name) => format!("postroad backups {verb} {name}"),
            None => format!("postroad backups {verb}"),
        };
        let set = "postroad backups set LOCATION --key-file FILE";
        match self.cause {
            BackupFault::NoRestic => format!("Install restic on {node}, and try again: {again}"),
            BackupFault::Absent => format!(
                "Make the storage available on {node}, and try again: {again}; or, if the repository is gone for \
                 good, make it anew: {set}"
            ),
            BackupFault::Unreachable => format!("Check that {node} reaches the storage, and try again: {again}"),
            BackupFault::Denied => format!("Give credentials that the storage accepts: {set} --env-file FILE"),
            BackupFault::WrongPassword => {
                format!("Give the key with which the repository was made, or name another location: {set}")
            }
            BackupFault::Locked => {
                format!("Wait until no other restic uses the repository, or run restic unlock; then: {again}")
            }
            BackupFault::Full => format!("Make room in the storage, and try again: {again}"),
            BackupFault::Data | BackupFault::Other | BackupFault::Unknown => {
                format!("Mend that, and try again: {again}")
            }
        }
    }
}
