//! The moments to which a workload's data can return, and the restores that do that.

use std::time::Duration;

use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

use crate::format;

/// The data as it was at one time: a copy on a host, or a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Moment {
    /// What `workload restore --at` takes for exactly this moment.
    pub id: String,
    /// For a copy, this is by its host's clock.
    pub taken: WallTime,
    pub age_seconds: u64,
    pub kind: MomentKind,
    /// The host of a copy.
    pub node: Option<String>,
    /// restic's whole id of a backup.
    pub snapshot: Option<String>,
    pub bytes: Option<u64>,
    pub files: Option<u64>,
    /// Whether a check found that this backup cannot be restored.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_damaged: bool,
    /// Whether another cluster wrote this backup, so that it is restored only by its id.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_foreign: bool,
    /// Whether the standby reports that it could not keep this held copy if it became the owner now.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_dropped_by_promotion: bool,
    /// The id of the cluster that made it. This field and the next two are set only in the list of restore points.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    /// The revision that wrote its data, according to the cluster's state.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<u32>,
    /// The images of that revision, if the workload can still return to it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub images: Vec<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MomentKind {
    /// The standby's present copy, which the next one replaces.
    NewestCopy,
    EarlierCopy,
    /// Held, because the next copy has deleted most of the data.
    BeforeDeletion,
    /// Held, because the operator has accepted an owner whose disk was set back.
    BeforeSetBack,
    /// Held, because a restore has replaced these files.
    BeforeRestore,
    Backup,
    /// One of a later release.
    #[default]
    Unknown,
}

/// A restore that is under way.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RestoreStatus {
    /// The index of the log entry that began it.
    pub id: u64,
    /// The id of its moment.
    pub moment: String,
    pub taken: WallTime,
    /// The host of the data.
    pub node: String,
    /// Where the files go, if they do not replace the workload's own.
    pub directory: Option<String>,
    pub began: WallTime,
    /// Whether no replica may run, so that the files can be written.
    pub is_writing: bool,
    /// Whether the workload has no data, so that only the images of a backup are loaded.
    pub has_only_images: bool,
    /// What it waits for, as a sentence without a full stop.
    pub waits_for: String,
}

/// A restore that has ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RestoreOutcomeStatus {
    /// The index of the log entry that began it.
    pub id: u64,
    /// The id of its moment.
    pub moment: String,
    pub taken: WallTime,
    pub node: String,
    pub directory: Option<String>,
    pub began: WallTime,
    pub ended: WallTime,
    /// Whether it had come so far that no replica could run.
    pub was_writing: bool,
    /// Whether the workload had no data, so that only the images of a backup were to be loaded.
    pub has_only_images: bool,
    /// Why it was given up; nothing if it has succeeded.
    pub failure: Option<String>,
    /// The volumes and directories that the moment lacks, and that were left as they are.
    pub untouched: Vec<String>,
}

/// A host that has yet to undo an interrupted restore, or that fails to delete what is no longer needed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CleanupStatus {
    pub node: String,
    /// Whether its files are a mix of two moments, so that nothing starts there.
    pub is_half_restored: bool,
    /// Why its last try has failed, in the host's own words.
    pub failure: Option<String>,
}

/// A copy that a host removed before its time.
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
    /// One of a later release.
    #[serde(other)]
    Unknown,
}

/// A host of the data that may not have the disk space for a restore.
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

    /// The name that people read.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::NewestCopy => "newest copy",
            Self::EarlierCopy => "earlier copy",
            Self::BeforeDeletion => "copy from before a deletion",
            Self::BeforeSetBack => "copy from before a set-back",
            Self::BeforeRestore => "copy from before a restore",
            Self::Backup => "backup",
            Self::Unknown => "copy",
        }
    }
}

impl Moment {
    /// The id of a backup: the digits that restic shows for its snapshot.
    #[must_use]
    pub fn id_of_backup(snapshot: &str) -> String {
        snapshot.chars().take(8).collect()
    }

    /// Its age, for people.
    #[must_use]
    pub fn age(&self) -> String {
        format::duration(Duration::from_secs(self.age_seconds.max(1)))
    }

    /// What and where it is, such as `earlier copy on par-1`.
    #[must_use]
    pub fn summary(&self) -> String {
        match &self.node {
            Some(node) => format!("{} on {node}", self.kind.as_str()),
            None if self.is_damaged => format!("damaged {}", self.kind.as_str()),
            None if self.is_foreign => format!("{} of another cluster", self.kind.as_str()),
            None => self.kind.as_str().to_owned(),
        }
    }
}

impl RestoreStatus {
    /// What is under way and what it waits for, as a sentence without a full stop.
    #[must_use]
    pub fn summary(&self) -> String {
        let Self { moment, waits_for, .. } = self;
        match &self.directory {
            Some(directory) => format!("the moment {moment} is being written to {directory}: {waits_for}"),
            None if self.has_only_images => format!("the images of the backup {moment} are being loaded: {waits_for}"),
            None => format!("its data is being restored to the moment {moment}: {waits_for}"),
        }
    }
}

impl RestoreOutcomeStatus {
    /// How it has ended, as a sentence without a full stop.
    #[must_use]
    pub fn summary(&self) -> String {
        let Self { moment, node, .. } = self;
        match (&self.failure, &self.directory) {
            (Some(failure), _) => format!("the restore of the moment {moment} was given up: {failure}"),
            (None, Some(directory)) => format!("the moment {moment} was written to {directory} on {node}"),
            (None, None) if self.has_only_images => format!("the images of the backup {moment} were loaded on {node}"),
            (None, None) => format!("its data was restored to the moment {moment}"),
        }
    }
}
