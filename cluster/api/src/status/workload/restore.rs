//! The restore points of a workload's data, and the status of its restores.

use std::time::Duration;

use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

use crate::format;

/// A restore point: the data at one point in time, stored as a copy on a host or as a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Moment {
    /// The value for `workload restore --at` that selects exactly this restore point.
    pub id: String,
    /// When the restore point was taken. For a copy, this is by its host's clock.
    pub taken: WallTime,
    pub age_seconds: u64,
    pub kind: MomentKind,
    /// The node that stores the copy. `None` for a backup.
    pub node: Option<String>,
    /// The full restic snapshot id of a backup.
    pub snapshot: Option<String>,
    pub bytes: Option<u64>,
    pub files: Option<u64>,
    /// Whether a check found that this backup cannot be restored.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_damaged: bool,
    /// Whether another cluster wrote this backup, in which case it can only be restored by its id.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_foreign: bool,
    /// Whether promoting the standby now would discard this held copy, as reported by the standby.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_dropped_by_promotion: bool,
    /// The id of the cluster that made it. This field and the next two are set only in the list of restore points.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    /// The revision that wrote its data, according to the cluster's state.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<u32>,
    /// The images of that revision, if the workload can still roll back to it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub images: Vec<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MomentKind {
    /// The standby's current copy, which the next copy replaces.
    NewestCopy,
    EarlierCopy,
    /// Held because the next copy deleted most of the data.
    BeforeDeletion,
    /// Held because the owner's disk was rolled back, and the operator chose to continue with the older data.
    BeforeSetBack,
    /// Held because a restore replaced these files.
    BeforeRestore,
    Backup,
    /// A kind that was added in a later release.
    #[default]
    Unknown,
}

/// A restore that is in progress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RestoreStatus {
    /// The index of the log entry that started it.
    pub id: u64,
    /// The id of the restore point.
    pub moment: String,
    pub taken: WallTime,
    /// The node that stores the data.
    pub node: String,
    /// The directory that the files are written to, if they do not replace the workload's own files.
    pub directory: Option<String>,
    pub began: WallTime,
    /// Whether the restore is in its writing phase, during which no replica may run.
    pub is_writing: bool,
    /// Whether only the backup's images are restored, because the workload has no data.
    pub has_only_images: bool,
    /// What the restore is waiting for, as a sentence without a final period.
    pub waits_for: String,
}

/// A restore that has ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RestoreOutcomeStatus {
    /// The index of the log entry that started it.
    pub id: u64,
    /// The id of the restore point.
    pub moment: String,
    pub taken: WallTime,
    pub node: String,
    pub directory: Option<String>,
    pub began: WallTime,
    pub ended: WallTime,
    /// Whether the restore reached the writing phase, during which no replica may run.
    pub was_writing: bool,
    /// Whether only the backup's images were restored, because the workload had no data.
    pub has_only_images: bool,
    /// Why the restore was aborted, or `None` if it succeeded.
    pub failure: Option<String>,
    /// The volumes and directories that were left unchanged because the restore point does not contain them.
    pub untouched: Vec<String>,
}

/// A host that still has to roll back an interrupted restore, or that is failing to delete files that are no longer
/// needed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CleanupStatus {
    pub node: String,
    /// Whether the host has a mix of old and restored files. If so, no replica starts on it.
    pub is_half_restored: bool,
    /// The host's error message from its last attempt.
    pub failure: Option<String>,
}

/// A copy that a host dropped early.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub struct DroppedCopy {
    /// The id that the copy had in the list of restore points.
    pub id: String,
    pub age_seconds: u64,
    pub node: String,
    pub cause: DropCause,
}

/// Why a copy was dropped. The most urgent cause comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[doc(hidden)]
pub enum DropCause {
    /// The host was short of disk space, and has no earlier copy left.
    NoSpace,
    /// The copy was held, and the files that it depended on changed.
    Incomplete,
    TooManyHeld,
    /// A cause that was added in a later release.
    #[serde(other)]
    Unknown,
}

/// A data host that may not have enough disk space for a restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub struct RestoreShortfall {
    pub node: String,
    /// An upper bound, because the replaced files are stored compressed.
    pub missing_bytes: u64,
}

impl MomentKind {
    /// Whether the copy stays until the operator releases it.
    #[must_use]
    pub const fn is_held(self) -> bool {
        matches!(self, Self::BeforeDeletion | Self::BeforeSetBack | Self::BeforeRestore)
    }

    /// The display name.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::NewestCopy => "newest copy",
            Self::EarlierCopy => "earlier copy",
            Self::BeforeDeletion => "copy from before a deletion",
            Self::BeforeSetBack => "copy from before the disk was reverted",
            Self::BeforeRestore => "copy from before a restore",
            Self::Backup => "backup",
            Self::Unknown => "copy",
        }
    }
}

impl Moment {
    /// The id of a backup, which is restic's short snapshot id.
    #[must_use]
    pub fn id_of_backup(snapshot: &str) -> String {
        snapshot.chars().take(8).collect()
    }

    /// The restore point's age, formatted for display.
    #[must_use]
    pub fn age(&self) -> String {
        format::duration(Duration::from_secs(self.age_seconds.max(1)))
    }

    /// Describes the kind and location of the restore point, such as `earlier copy on par-1`.
    #[must_use]
    pub fn summary(&self) -> String {
        match &self.node {
            Some(node) => format!("{} on {node}", self.kind.as_str()),
            None if self.is_damaged => format!("damaged {}", self.kind.as_str()),
            None if self.is_foreign => format!("{} from another cluster", self.kind.as_str()),
            None => self.kind.as_str().to_owned(),
        }
    }
}

impl RestoreStatus {
    /// Describes the restore and what it is waiting for, as a sentence without a final period.
    #[must_use]
    pub fn summary(&self) -> String {
        let Self { moment, waits_for, .. } = self;
        match &self.directory {
            Some(directory) => format!("restore point {moment} is being written to {directory}: {waits_for}"),
            None if self.has_only_images => format!("the images of backup {moment} are being loaded: {waits_for}"),
            None => format!("its data is being restored from restore point {moment}: {waits_for}"),
        }
    }
}

impl RestoreOutcomeStatus {
    /// Describes the outcome, as a sentence without a final period.
    #[must_use]
    pub fn summary(&self) -> String {
        let Self { moment, node, .. } = self;
        match (&self.failure, &self.directory) {
            (Some(failure), _) => format!("the restore of {moment} was aborted: {failure}"),
            (None, Some(directory)) => format!("restore point {moment} was written to {directory} on {node}"),
            (None, None) if self.has_only_images => format!("the images of backup {moment} were loaded on {node}"),
            (None, None) => format!("its data was restored from restore point {moment}"),
        }
    }
}
