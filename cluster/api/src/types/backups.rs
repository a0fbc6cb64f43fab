//! The JSON types for restic backups and for restores of a workload's data. No response contains a key, a password or
//! an environment variable.

use std::collections::BTreeMap;

use postroad_cluster::{
    id::Name,
    printable::printable,
    refusal::{Refusal, code},
    workload::{backup::location, limits::VERIFY_DAYS_MAX},
};
use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

use crate::status::workload::backup::BackupStatus;

/// The minimum key length. Anyone who can read the storage can try an unlimited number of keys.
const KEY_CHARS_MIN: usize = 32;

/// The maximum key length, which is also the longest passphrase that `postroad restore` reads.
const KEY_BYTES_MAX: usize = 1_024;

/// The maximum length of a variable's value. An AWS session token is about half as long.
const VALUE_BYTES_MAX: usize = 4_096;

const MINUTES_OF_DAY: u32 = 24 * 60;

/// All backups of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupPage {
    /// The time of the response.
    pub now: WallTime,
    /// This field, `at` and `cluster` are null while backups are disabled.
    pub location: Option<String>,
    /// When the nightly backups start, as `HH:MM` in UTC.
    pub at: Option<String>,
    /// The number of nightly checks that together read all data. Zero means that they check only the structure.
    /// It is missing below format level 5, where the results of checks are not recorded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verify_days: Option<u32>,
    /// The backups of the cluster state.
    pub cluster: Option<BackupStatus>,
    /// The backups of each workload that has data or images of its own.
    pub workloads: BTreeMap<Name, BackupStatus>,
    /// The index of the latest log entry that this response reflects.
    pub as_of: u64,
    /// In the response to a change, the index of that change's log entry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub entry: Option<u64>,
}

/// The request body of `backups set`. It does not implement `Debug`, so that it cannot be logged.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[allow(missing_debug_implementations, reason = "it holds the key and the credentials")]
pub struct BackupSet {
    pub location: String,
    pub key: String,
    /// restic's environment variables. If this is omitted and the location is unchanged, the current variables are
    /// kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub variables: Option<BTreeMap<String, String>>,
    /// When the nightly backups start, in minutes after midnight UTC. If this is omitted, the current time of day is
    /// kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub minute_of_day: Option<u32>,
    /// The number of nightly checks that together read all data. If this is omitted, the current number is kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verify_days: Option<u32>,
}

impl BackupSet {
    /// Validates everything that can be checked without accessing the storage.
    ///
    /// # Errors
    /// Returns `BACKUP_LOCATION_INVALID` if a check fails. The message never includes a secret.
    pub fn check(&self) -> Result<(), Refusal> {
        location::check(&self.location)?;
        if let Some(variables) = &self.variables {
            Self::check_variables(variables)?;
        }
        if self.minute_of_day.is_some_and(|minute| minute >= MINUTES_OF_DAY) {
            let found = "the nightly backup time is not a valid time of day";
            return Err(Refusal::new(code::BACKUP_LOCATION_INVALID, found, "Use a time such as: --at 02:30"));
        }
        if self.verify_days.is_some_and(|days| days > VERIFY_DAYS_MAX) {
            let found = format!("verification can be spread over at most {VERIFY_DAYS_MAX} days");
            return Err(Refusal::new(code::BACKUP_LOCATION_INVALID, found, "Use a smaller value: --verify-days 90"));
        }
        Self::check_key(&self.key).map_err(|why| {
            let found = format!("the backup key is invalid: {why}");
            Refusal::new(code::BACKUP_LOCATION_INVALID, found, "Use a single line of random text")
        })
    }

    /// Checks that these variables may be passed to restic.
    ///
    /// # Errors
    /// Returns `BACKUP_LOCATION_INVALID` if a variable is rejected. The message never includes a value.
    pub fn check_variables(variables: &BTreeMap<String, String>) -> Result<(), Refusal> {
        for (name, value) in variables {
            if !location::VARIABLES.contains(&name.as_str()) {
                // Only echo a name that looks like a variable. A secret on its own line may end in `=`, and is then
                // parsed as a name.
                let is_name = name.len() <= 64
                    && name.contains('_')
                    && name.bytes().all(|byte| matches!(byte, b'A'..=b'Z' | b'0'..=b'9' | b'_'));
                let shown = if is_name { name.as_str() } else { "one of the variables" };
                let hint = format!(
                    "Remove it. The repository and its password are derived from the location and the key. These \
                     variables are allowed: {}",
                    location::VARIABLES.join(", ")
                );
                return Err(Refusal::new(
                    code::BACKUP_LOCATION_INVALID,
                    format!("{shown} cannot be passed to restic"),
                    hint,
                ));
            }
            if value.len() > VALUE_BYTES_MAX || printable(value) != value.as_str() {
                let found = format!(
                    "the value of {name} contains control characters or is longer than {VALUE_BYTES_MAX} bytes"
                );
                return Err(Refusal::new(code::BACKUP_LOCATION_INVALID, found, "Copy the value again"));
            }
        }
        Ok(())
    }

    /// Checks that restic and `postroad restore` would both read this exact key from its file.
    ///
    /// # Errors
    /// A clause that describes the problem. It never includes the key.
    pub fn check_key(key: &str) -> Result<(), String> {
        if key.contains('\n') {
            Err("it has more than one line".to_owned())
        } else if printable(key) != key {
            Err("it contains control characters".to_owned())
        } else if key.trim() != key {
            Err("it begins or ends with a space".to_owned())
        } else if key.chars().count() < KEY_CHARS_MIN {
            Err(format!("it is shorter than {KEY_CHARS_MIN} characters"))
        } else if key.len() > KEY_BYTES_MAX {
            Err(format!("it is longer than {KEY_BYTES_MAX} bytes"))
        } else {
            Ok(())
        }
    }
}

/// The request body of `backups run`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct BackupRequest {
    /// The workload to back up. The default is every workload with data or images of its own. The cluster state is
    /// always backed up as well.
    pub workload: Option<String>,
    /// Whether to also delete the damaged data in the workload's repository. Without a workload, only the cluster state
    /// is backed up and repaired.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub repair: bool,
}

/// One backup of a workload, as listed by its host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ListedBackup {
    /// restic's snapshot id.
    pub snapshot: String,
    pub taken: WallTime,
    pub bytes: Option<u64>,
    pub files: Option<u64>,
    /// Whether another cluster wrote this backup. It is set only if this cluster has backups of its own.
    pub is_foreign: bool,
    /// The id of the cluster that wrote it. Release 0.4.0 did not record this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
}

/// The request body of `workload restore` and `workload data --release`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum WorkloadRestoreOrder {
    Begin {
        source: MomentSource,
        /// A directory on the data host. If set, the files are written there, and the workload is not affected.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        directory: Option<String>,
    },
    /// Aborts the restore that is in progress.
    Cancel,
    /// Deletes the held copies with these ids. If the list includes a held backup, normal retention applies to it
    /// again.
    Release { copies: Vec<String> },
    /// Chooses which of the workload's nodes receives the data, after the owner was declared off and got no new host.
    ChooseHost { node: String },
    /// Replaces an unreachable owner with this standby, as in a promotion, but starts from a restore point instead of
    /// the standby's copy.
    BeginOnStandby { node: String, source: MomentSource },
    /// Rolls back without waiting for the images, which a restore may still have to load. No replica may be running.
    UseRevision { revision: u32 },
}

/// The location of a restore point.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum MomentSource {
    Copy { id: String },
    Backup { snapshot: String, taken: WallTime },
}
