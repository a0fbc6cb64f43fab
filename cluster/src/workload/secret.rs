//! Secrets: values that workloads receive as files or variables, and that the cluster stores only in encrypted form.
//!
//! Each version of a secret has its own key. The log and the snapshots contain the ciphertext and the key's number. The
//! keys themselves are sent directly between nodes, and never enter the log or a snapshot.

use core::{cmp::Reverse, fmt};
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{collect::Collect, time::WallTime};
use serde::{Deserialize, Serialize};

use self::limits::{TARGET_BYTES_MAX, USES_MAX, VALUE_BYTES_MAX};
use super::container::is_engine_name;
pub use crate::sealed::{Ciphertext, Sealed};
use crate::{
    id::{Name, Version},
    printable::some,
    refusal::{Refusal, code},
};

pub mod limits;

/// The variable that contains the directory of a replica's secret files. systemd uses the same variable for its
/// services.
pub const DIRECTORY_VARIABLE: &str = "CREDENTIALS_DIRECTORY";

/// A secret that a workload's replicas receive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretUse {
    pub name: Name,
    pub target: SecretTarget,
    /// The log entry that set the value. If a command omits it, the newest value is used.
    #[serde(default)]
    pub version: Option<Version>,
}

impl SecretUse {
    /// A use of whichever value is the newest when the command is applied.
    #[must_use]
    pub const fn newest(name: Name, target: SecretTarget) -> Self {
        Self { name, target, version: None }
    }

    /// The approximate size of this reference in the cluster state, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let (SecretTarget::File(target) | SecretTarget::Variable(target)) = &self.target;
        self.name.as_str().len() + target.len() + size_of::<Version>()
    }
}

/// How a replica receives a secret. A name that starts with `SERVICE:` applies only to that service of a project.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SecretTarget {
    /// As a file with this name in the directory given by [`DIRECTORY_VARIABLE`].
    File(String),
    /// As an environment variable with this name.
    Variable(String),
}

impl fmt::Display for SecretTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.without_service() {
            Self::File(name) => write!(f, "file {name}")?,
            Self::Variable(name) => write!(f, "variable {name}")?,
        }
        match self.service() {
            Some(service) => write!(f, " of the service {service}"),
            None => Ok(()),
        }
    }
}

impl SecretTarget {
    /// The only service that receives the secret, or `None` if all services do.
    #[doc(hidden)]
    #[must_use]
    pub fn service(&self) -> Option<&str> {
        let (Self::File(text) | Self::Variable(text)) = self;
        text.split_once(':').map(|(service, _)| service)
    }

    /// The same file or variable for all services.
    #[doc(hidden)]
    #[must_use]
    pub fn without_service(&self) -> Self {
        let plain = |text: &str| text.split_once(':').map_or(text, |(_, name)| name).to_owned();
        match self {
            Self::File(text) => Self::File(plain(text)),
            Self::Variable(text) => Self::Variable(plain(text)),
        }
    }

    /// Whether some service would receive both targets under the same name.
    #[doc(hidden)]
    #[must_use]
    pub fn overlaps(&self, other: &Self) -> bool {
        self == other || self.without_service() == *other || *self == other.without_service()
    }

    /// Whether the name is a plain file name or a portable variable name, so that it cannot refer to anything else.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        let plain = self.without_service();
        let (name, signs, may_begin) = match &plain {
            Self::File(name) => (name, "_-.", !name.starts_with('.')),
            Self::Variable(name) => (name, "_", !name.starts_with(|first: char| first.is_ascii_digit())),
        };
        may_begin
            && self.service().is_none_or(is_engine_name)
            && (1..=TARGET_BYTES_MAX).contains(&name.len())
            && name.chars().all(|ch| ch.is_ascii_alphanumeric() || signs.contains(ch))
    }
}

/// Validates a workload's secret references, including conflicts with its own environment variables.
///
/// # Errors
/// Returns `SECRET_INVALID` if there are too many references, or if a file or variable name is invalid or conflicts
/// with another.
pub fn check_uses(workload: &Name, uses: &[SecretUse], environment: &BTreeMap<String, String>) -> Result<(), Refusal> {
    let invalid = |found: String, hint: &str| Err(Refusal::new(code::SECRET_INVALID, found, hint));
    if uses.len() > USES_MAX {
        let found = format!("{workload} uses {} secrets, but the limit is {USES_MAX}", uses.len());
        return invalid(found, "Combine several values into one secret, and pass it as a file");
    }
    let mut taken: BTreeSet<SecretTarget> = environment.keys().cloned().map(SecretTarget::Variable).collect_set();
    if uses.iter().any(|used| matches!(used.target, SecretTarget::File(_)))
        && !taken.insert(SecretTarget::Variable(DIRECTORY_VARIABLE.to_owned()))
    {
        let found =
            format!("{workload} sets {DIRECTORY_VARIABLE}, which is reserved for the directory of its secret files");
        return invalid(found, "Remove that variable");
    }
    for SecretUse { name, target, .. } in uses {
        if !target.is_valid() {
            let (kind, hint) = match target {
                SecretTarget::File(_) => ("file", "Use letters, digits, _, - and . without a directory or leading dot"),
                SecretTarget::Variable(_) => ("variable", "Use letters, digits and _, and do not start with a digit"),
            };
            return invalid(format!("{workload} uses an invalid {kind} name for secret {name}"), hint);
        }
        if taken.iter().any(|other| other.overlaps(target)) {
            return invalid(format!("{workload} defines the {target} twice"), "Remove or rename one of them");
        }
        taken.insert(target.clone());
    }
    Ok(())
}

/// Checks the size of a value. Empty values are rejected, because a failed command in a pipeline produces an empty
/// value.
///
/// # Errors
/// Returns `SECRET_INVALID` if the value is empty or too large.
pub fn check_size(name: &Name, bytes: usize) -> Result<(), Refusal> {
    let (found, hint) = match bytes {
        0 => ("is empty".to_owned(), "Check the file, or the command that writes the value"),
        1..=VALUE_BYTES_MAX => return Ok(()),
        _ => (format!("exceeds the limit of {} KiB", VALUE_BYTES_MAX >> 10), "Split it into several secrets"),
    };
    Err(Refusal::new(code::SECRET_INVALID, format!("the value for the secret {name} {found}"), hint))
}

/// All secrets in the cluster. Each has its newest version, and any older versions that workloads still refer to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretRecords(pub BTreeMap<Name, BTreeMap<Version, SecretVersion>>);

/// One version of a secret's value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretVersion {
    pub sealed: Sealed,
    pub set: WallTime,
    /// Whether the value is UTF-8 without a zero byte, as required for an environment variable.
    pub is_text: bool,
}

/// The values that one node's replicas use, keyed by the log entry that set each value.
pub type SecretsView = BTreeMap<Version, Sealed>;

/// An action that changes the secrets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SecretAction {
    /// Sets a new value for a secret, and starts a rollout of every workload that uses it.
    Set { name: Name, sealed: Sealed, is_text: bool },
    /// Starts a rollout of the workloads that do not have this version yet, provided that it is still the newest.
    Reapply { name: Name, version: Version },
    /// Removes a secret that no workload uses, with all its versions.
    Remove { name: Name },
}

impl SecretRecords {
    /// The newest version of a secret.
    ///
    /// # Errors
    /// Returns `SECRET_UNKNOWN` if no secret has that name.
    pub fn newest(&self, name: &Name) -> Result<(Version, &SecretVersion), Refusal> {
        let newest = self.0.get(name).and_then(BTreeMap::last_key_value);
        newest.map(|(version, value)| (*version, value)).ok_or_else(|| self.unknown(name))
    }

    /// The error for a missing secret. It lists the most similar names first, because the name may be mistyped.
    fn unknown(&self, name: &Name) -> Refusal {
        let mut names: Vec<&str> = self.0.keys().map(Name::as_str).collect();
        names
            .sort_by_key(|known| Reverse(known.bytes().zip(name.as_str().bytes()).take_while(|(a, b)| a == b).count()));
        let create = format!("postroad secret set {name} --file FILE");
        let hint = if names.is_empty() {
            format!("The cluster has no secrets yet. Create it: {create}")
        } else {
            format!("Use an existing secret ({}), or create it: {create}", some(names))
        };
        Refusal::new(code::SECRET_UNKNOWN, format!("there is no secret {name}"), hint)
    }

    /// The version that a use refers to, if it is still stored.
    #[must_use]
    pub fn of(&self, used: &SecretUse) -> Option<&SecretVersion> {
        self.0.get(&used.name)?.get(&used.version?)
    }

    /// Pins each use without a version to the newest version, and checks that every use can be satisfied.
    ///
    /// # Errors
    /// Returns `SECRET_UNKNOWN`, or `SECRET_INVALID` if a binary value is used as a variable.
    pub fn pin(&self, uses: &mut [SecretUse]) -> Result<(), Refusal> {
        for used in uses {
            let (newest, _) = self.newest(&used.name)?;
            let version = *used.version.get_or_insert(newest);
            let SecretUse { name, target, .. } = &*used;
            let Some(value) = self.of(used) else {
                return Err(Refusal::new(
                    code::SECRET_UNKNOWN,
                    format!("version {version} of secret {name} is no longer stored"),
                    "Make the change with postroad workload set, and specify the secret again to use its latest value",
                ));
            };
            if matches!(target, SecretTarget::Variable(_)) && !value.is_text {
                return Err(Refusal::new(
                    code::SECRET_INVALID,
                    format!("secret {name} has a binary value, so it cannot be passed as the {target}"),
                    format!("Use a text value, or pass the secret as a file: --secret-file {name}"),
                ));
            }
        }
        Ok(())
    }

    /// The encrypted values that a node needs for replicas with these uses.
    pub fn view<'a>(&self, uses: impl Iterator<Item = &'a SecretUse>) -> SecretsView {
        uses.filter_map(|used| Some((used.version?, self.of(used)?.sealed.clone()))).collect_map()
    }

    /// Every version of every secret.
    pub fn versions(&self) -> impl Iterator<Item = &SecretVersion> {
        self.0.values().flat_map(BTreeMap::values)
    }
}
