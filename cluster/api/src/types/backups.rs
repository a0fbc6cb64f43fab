//! The JSON of the backups that restic keeps, and of the restores of a workload's data. No answer holds a key, a
//! password or a variable.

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

/// The shortest key. Whoever can read the storage may try keys without a limit.
const KEY_CHARS_MIN: usize = 32;

/// The longest key, which is also the longest passphrase that `postroad restore` reads.
const KEY_BYTES_MAX: usize = 1_024;

/// The longest value of a variable. A session token of AWS has about half of that.
const VALUE_BYTES_MAX: usize = 4_096;

const MINUTES_OF_DAY: u32 = 24 * 60;

/// All backups of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupPage {
    /// The time of the answer.
    pub now: WallTime,
    /// This and the next two are null while backups are off.
    pub location: Option<String>,
    /// When the nightly backups begin, as `HH:MM` in UTC.
    pub at: Option<String>,
    /// The number of nightly checks that together read all data. Zero means that they check only the structure.
    /// It is missing below format level 5, where the results of checks are not recorded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verify_days: Option<u32>,
    /// The backups of the cluster's own state.
    pub cluster: Option<BackupStatus>,
    /// Those of each workload that has data.
    pub workloads: BTreeMap<Name, BackupStatus>,
    /// The index of the latest log entry that this answer reflects.
    pub as_of: u64,
    /// In the answer to a change, the index of the change's log entry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub entry: Option<u64>,
}

/// What `backups set` asks for. It has no `Debug`, so that no log can show it.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[allow(missing_debug_implementations, reason = "it holds the key and the credentials")]
pub struct BackupSet {
    pub location: String,
    pub key: String,
    /// restic's variables. Without this field, the present ones stay if the location does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub variables: Option<BTreeMap<String, String>>,
    /// When the nightly backups begin, in minutes after midnight UTC. By default, the present time stays.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub minute_of_day: Option<u32>,
    /// The number of nightly checks that together read all data. By default, the current number stays.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verify_days: Option<u32>,
}

impl BackupSet {
    /// Checks all that needs no storage.
    ///
    /// # Errors
    /// `BACKUP_LOCATION_INVALID`, which quotes no secret.
    pub fn check(&self) -> Result<(), Refusal> {
        location::check(&self.location)?;
        if let Some(variables) = &self.variables {
            Self::check_variables(variables)?;
        }
        if self.minute_of_day.is_some_and(|minute| minute >= MINUTES_OF_DAY) {
            let found = "the time of the nightly backups is not a time of day";
            return Err(Refusal::new(code::BACKUP_LOCATION_INVALID, found, "Give one such as: --at 02:30"));
        }
        if self.verify_days.is_some_and(|days| days > VERIFY_DAYS_MAX) {
            let found = format!("verification can be spread over at most {VERIFY_DAYS_MAX} days");
            return Err(Refusal::new(code::BACKUP_LOCATION_INVALID, found, "Use a smaller value: --verify-days 90"));
        }
        Self::check_key(&self.key).map_err(|why| {
            let found = format!("the key of the backups cannot be used: {why}");
            Refusal::new(code::BACKUP_LOCATION_INVALID, found, "Give one line of random text")
        })
    }

    /// Checks that restic may get these variables.
    ///
    /// # Errors
    /// `BACKUP_LOCATION_INVALID`, which quotes no value.
    pub fn check_variables(variables: &BTreeMap<String, String>) -> Result<(), Refusal> {
        for (name, value) in variables {
            if !location::VARIABLES.contains(&name.as_str()) {
                // A secret on a line of its own may end in `=`, and then looks like a name.
                let is_name = name.len() <= 64
                    && name.contains('_')
                    && name.bytes().all(|letter| matches!(letter, b'A'..=b'Z' | b'0'..=b'9' | b'_'));
                let shown = if is_name { name.as_str() } else { "one of the variables" };
                let hint = format!(
                    "Leave it out. The repository and its password follow from the location and the key, and these \
                     variables are allowed: {}",
                    location::VARIABLES.join(", ")
                );
                return Err(Refusal::new(code::BACKUP_LOCATION_INVALID, format!("restic may not get {shown}"), hint));
            }
            if value.len() > VALUE_BYTES_MAX || printable(value) != value.as_str() {
                let found = format!("the value of {name} has control characters, or more than {VALUE_BYTES_MAX} bytes");
                return Err(Refusal::new(code::BACKUP_LOCATION_INVALID, found, "Copy the value again"));
            }
        }
        Ok(())
    }

    /// Checks that restic and `postroad restore` would both read this key from its file.
    ///
    /// # Errors
    /// A clause about the key, which never quotes it.
    pub fn check_key(key: &str) -> Result<(), String> {
        if key.contains('\n') {
            Err("it has more than one line".to_owned())
        } else if printable(key) != key {
            Err("it has control characters".to_owned())
        } else if key.trim() != key {
            Err("it begins or ends with a space".to_owned())
        } else if key.chars().count() < KEY_CHARS_MIN {
            Err(format!("it has fewer than {KEY_CHARS_MIN} characters"))
        } else if key.len() > KEY_BYTES_MAX {
            Err(format!("it has more than {KEY_BYTES_MAX} bytes"))
        } else {
            Ok(())
        }
    }
}

/// What `backups run` asks for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct BackupRequest {
    /// By default, every workload with data or images of its own. The cluster's own state always goes along.
    pub workload: Option<String>,
    /// Also deletes what is damaged in the workload's repository. Without a workload, only the cluster's own state is
    /// backed up and repaired.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub repair: bool,
}

/// One backup of a workload, as its host has listed it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ListedBackup {
    /// restic's id.
    pub snapshot: String,
    pub taken: WallTime,
    pub bytes: Option<u64>,
    pub files: Option<u64>,
    /// Whether another cluster wrote it, while this one has backups of its own.
    pub is_foreign: bool,
    /// The id of the cluster that wrote it. Release 0.4.0 did not record this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
}

/// What `workload restore` and `workload data --release` ask for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum WorkloadRestoreOrder {
    Begin {
        source: MomentSource,
        /// A directory on the host of the data. With one, the files are written there, and the workload is left alone.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        directory: Option<String>,
    },
    /// The restore that is under way is given up.
    Cancel,
    /// The hosts delete the held copies with these ids. A held backup among them returns to the normal retention.
    Release { copies: Vec<String> },
    /// This listed node is to get the data, in the place of an owner that was declared off and has no new host.
    ChooseHost { node: String },
    /// This standby replaces an unreachable owner, as in a promotion, and starts on a restore point instead of its copy.
    BeginOnStandby { node: String, source: MomentSource },
    /// Rolls back without waiting for the images, which a restore may have yet to load. No replica may be running.
    UseRevision { revision: u32 },
}

/// Where the moment of a restore is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum MomentSource {
    Copy { id: String },
    Backup { snapshot: String, taken: WallTime },
}
