//! The status of the backups of a workload or of the cluster state.

use std::time::Duration;

use postroad_cluster::{
    id::Name,
    workload::backup::{BackupCause, is_same_snapshot},
};
use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

use super::{StrayLinkStatus, restore::Moment};
use crate::format;

/// The settings for all backups, and the status of the backups of the cluster state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterBackups {
    pub location: String,
    /// When the nightly backups start, as `HH:MM` in UTC.
    pub at: String,
    /// The number of nightly checks that together read all data. Zero means that they check only the structure.
    pub verify_days: u32,
    pub cluster: BackupStatus,
}

/// The status of the backups to one repository.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupStatus {
    pub last: Option<LastBackupStatus>,
    /// Set if the latest attempt failed.
    pub failure: Option<BackupFailureStatus>,
    /// The backup that is in progress. Backups of the cluster state take only seconds, and never appear here.
    pub running: Option<RunningBackupStatus>,
    /// Whether a backup was requested and has not finished yet.
    pub is_requested: bool,
    /// Whether there has been no backup for 36 hours, or the last one is dated in the future.
    pub is_stale: bool,
    /// When the next backup is due. `None` while one is running.
    pub next: Option<WallTime>,
    /// Why no backup can start now, as a sentence without a final period.
    pub obstacle: Option<String>,
    /// The node that lists, starts and restores a workload's backups.
    pub host: Option<String>,
    /// When `restic check` last passed.
    pub verified: Option<WallTime>,
    /// Why the check after the last backup could not run.
    pub verification_skipped: Option<String>,
    /// The damage that a check found. It is cleared when a check passes.
    pub damage: Option<DamageStatus>,
    /// The last backup before a data loss. Later backups are missing that data.
    pub held: Option<HeldBackupStatus>,
    /// A sample of the symbolic links in the last backup whose targets are not in that backup.
    pub stray_links: Vec<StrayLinkStatus>,
}

/// A backup that retention keeps until it is released, or until a later backup contains the data again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HeldBackupStatus {
    /// restic's snapshot id.
    pub snapshot: String,
    pub taken: WallTime,
    pub age_seconds: u64,
    /// When the loss was detected.
    pub since: WallTime,
    /// What was lost, as a sentence without a final period.
    pub reason: String,
    /// Whether a restore has brought the data back since.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_restored: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DamageStatus {
    pub since: WallTime,
    /// restic's first error.
    pub reason: String,
    /// restic's ids of the snapshots that cannot be restored.
    pub incomplete: Vec<String>,
    /// The pack files with corrupt contents.
    pub corrupt_packs: Vec<String>,
    /// Whether the check determined which snapshots are affected. If so, all snapshots other than those in `incomplete`
    /// can be restored.
    pub is_located: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LastBackupStatus {
    /// restic's snapshot id.
    pub snapshot: String,
    /// The point in time that the backup represents.
    pub taken: WallTime,
    pub age_seconds: u64,
    pub bytes: u64,
    /// The number of bytes by which the repository grew.
    pub added_bytes: u64,
    /// The node that ran restic.
    pub node: String,
    pub took_seconds: u64,
    /// A problem that did not affect the backup itself.
    pub warning: Option<String>,
    /// Whether the backup is dated in the future, because a clock was ahead. If so, its age is unknown.
    pub is_future_dated: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupFailureStatus {
    pub cause: BackupFault,
    /// The error message from the node.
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
    /// What the backup is waiting for, as a sentence without a final period.
    pub waits_for: String,
}

/// The cause of a failed backup.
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
    /// A cause that was added in a later release.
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
    /// The backup's age, formatted for display.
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

    /// A single recommended next step that covers both the failure and the damage, or `None` if there is neither.
    #[doc(hidden)]
    #[must_use]
    pub fn remedy(&self, workload: Option<&Name>) -> Option<String> {
        let Some(failure) = &self.failure else { return Some(self.damage.as_ref()?.remedy(workload, false)) };
        Some(match &self.damage {
            Some(damage) if damage.needs_repair(true) => failure.remedy_with("repair", workload),
            // A backup fails with `Other` if the check found it incomplete. The damage is then the only thing to fix.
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
    /// The id to pass to `workload restore --at`.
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
        if self.is_restored {
            return format!(
                "The data was restored from before the loss. Back it up again: postroad backups run {workload}"
            );
        }
        format!(
            "If a disk is not mounted, mount it. If the loss was intended, delete the held copies: postroad workload \
             data {workload} --release; otherwise restore the data, which undoes all later writes: postroad workload \
             restore {workload} --at {}",
            self.id()
        )
    }
}

impl DamageStatus {
    /// Describes the effect and its cause. `subject` is `the cluster` or `workload NAME`.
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

    /// The recommended next step. An ordinary backup is preferred if it may help, because it deletes nothing.
    #[must_use]
    pub fn remedy(&self, workload: Option<&Name>, has_last_try_failed: bool) -> String {
        let name = workload.map_or_default(|name| format!(" {name}"));
        if self.needs_repair(has_last_try_failed) {
            format!("Create a complete backup and delete the damaged ones: postroad backups repair{name}")
        } else {
            format!("Upload the missing data and verify again: postroad backups run{name}")
        }
    }

    const fn needs_repair(&self, has_last_try_failed: bool) -> bool {
        !self.is_located || !(has_last_try_failed || self.incomplete.is_empty())
    }
}

impl BackupFailureStatus {
    /// The recommended next step. `workload` is `None` for a backup of the cluster state.
    #[must_use]
    pub fn remedy(&self, workload: Option<&Name>) -> String {
        self.remedy_with("run", workload)
    }

    /// Like [`Self::remedy`]. `verb` is the `postroad backups` subcommand to retry with.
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
                "Make the storage available on {node}, and try again: {again}. If the repository is permanently lost, \
                 create a new one: {set}"
            ),
            BackupFault::Unreachable => format!("Check that {node} can reach the storage, and try again: {again}"),
            BackupFault::Denied => format!("Provide valid credentials for the storage: {set} --env-file FILE"),
            BackupFault::WrongPassword => {
                format!("Provide the key that the repository was created with, or choose another location: {set}")
            }
            BackupFault::Locked => {
                format!(
                    "Wait until no other restic process is using the repository, or run restic unlock. Then try \
                     again: {again}"
                )
            }
            BackupFault::Full => {
                format!("Free up space on {node} or in the storage, whichever is full, and try again: {again}")
            }
            BackupFault::Data | BackupFault::Other | BackupFault::Unknown => {
                format!("Fix the error, and try again: {again}")
            }
        }
    }
}
