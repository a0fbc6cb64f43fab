//! Secrets: values that workloads get as files or variables, and that the cluster holds only in encrypted form.
//!
//! Each version of a secret has a key of its own. The log and the snapshots carry the ciphertext and the key's number.
//! The keys travel from node to node and never enter either.

use core::fmt;
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{collect::Collect, time::WallTime};
use serde::{Deserialize, Serialize};

use self::limits::{TARGET_BYTES_MAX, USES_MAX, VALUE_BYTES_MAX};
use super::container::is_engine_name;
pub use crate::sealed::{Ciphertext, Sealed};
use crate::{
    id::{Name, Version},
    refusal::{Refusal, code},
};

pub mod limits;

/// The variable that holds the directory of a replica's secret files. systemd gives its services the same one.
pub const DIRECTORY_VARIABLE: &str = "CREDENTIALS_DIRECTORY";

/// A secret that a workload's replicas get.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretUse {
    pub name: Name,
    pub target: SecretTarget,
    /// The log entry that set the value. A command may leave it out, and then gets the newest.
    #[serde(default)]
    pub version: Option<Version>,
}

impl SecretUse {
    /// A use of whichever value is the newest when the command is applied.
    #[must_use]
    pub const fn newest(name: Name, target: SecretTarget) -> Self {
        Self { name, target, version: None }
    }

    /// About how many bytes of the state it takes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let (SecretTarget::File(target) | SecretTarget::Variable(target)) = &self.target;
        self.name.as_str().len() + target.len() + size_of::<Version>()
    }
}

/// How a replica gets a secret. A name that begins with `SERVICE:` is for that service of a project alone.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SecretTarget {
    /// As the file of this name in the directory [`DIRECTORY_VARIABLE`].
    File(String),
    /// As the environment variable of this name.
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
    /// The only service that gets the secret; nothing if all do.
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

    /// Whether some service would get both under one name.
    #[doc(hidden)]
    #[must_use]
    pub fn overlaps(&self, other: &Self) -> bool {
        self == other || self.without_service() == *other || *self == other.without_service()
    }

    /// Whether the name is a plain file name or a portable variable name, so that it cannot lead anywhere else.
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
            && name.chars().all(|letter| letter.is_ascii_alphanumeric() || signs.contains(letter))
    }
}

/// Checks how a workload asks for its secrets, beside the variables that it sets itself.
///
/// # Errors
/// `SECRET_INVALID`.
pub fn check_uses(workload: &Name, uses: &[SecretUse], environment: &BTreeMap<String, String>) -> Result<(), Refusal> {
    let invalid = |found: String, hint: &str| Err(Refusal::new(code::SECRET_INVALID, found, hint));
    if uses.len() > USES_MAX {
        let found = format!("{workload} uses {} secrets, and the limit is {USES_MAX}", uses.len());
        return invalid(found, "Put several values into one secret, and pass it as a file");
    }
    let mut taken: BTreeSet<SecretTarget> = environment.keys().cloned().map(SecretTarget::Variable).collect_set();
    if uses.iter().any(|used| matches!(used.target, SecretTarget::File(_)))
        && !taken.insert(SecretTarget::Variable(DIRECTORY_VARIABLE.to_owned()))
    {
        let found = format!("{workload} sets {DIRECTORY_VARIABLE}, which holds the directory of its secret files");
        return invalid(found, "Remove that variable");
    }
    for SecretUse { name, target, .. } in uses {
        if !target.is_valid() {
            let (kind, hint) = match target {
                SecretTarget::File(_) => ("file", "Use letters, digits, _, - and . without a directory or leading dot"),
                SecretTarget::Variable(_) => ("variable", "Use letters, digits and _, and do not begin with a digit"),
            };
            return invalid(format!("{workload} asks for the secret {name} under an invalid {kind} name"), hint);
        }
        if taken.iter().any(|other| other.overlaps(target)) {
            return invalid(format!("{workload} gets the {target} twice"), "Remove one of the two, or rename it");
        }
        taken.insert(target.clone());
    }
    Ok(())
}

/// Checks the size of a value. An empty one is what a failed command in a pipeline leaves.
///
/// # Errors
/// `SECRET_INVALID`.
pub fn check_size(name: &Name, bytes: usize) -> Result<(), Refusal> {
    let (found, hint) = match bytes {
        0 => ("is empty".to_owned(), "Check the file, or the command that writes the value"),
        1..=VALUE_BYTES_MAX => return Ok(()),
        _ => (format!("has more than {} KiB, the limit", VALUE_BYTES_MAX >> 10), "Split it into several secrets"),
    };
    Err(Refusal::new(code::SECRET_INVALID, format!("the value for the secret {name} {found}"), hint))
}

/// All secrets of the cluster. Each has its newest version, and the older ones that workloads still name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretRecords(pub BTreeMap<Name, BTreeMap<Version, SecretVersion>>);

/// One value that a secret has or had.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretVersion {
    pub sealed: Sealed,
    pub set: WallTime,
    /// Whether the value is UTF-8 without a zero byte, as that of a variable must be.
    pub is_text: bool,
}

/// The values that the replicas of one node run with, by the log entry that set each.
pub type SecretsView = BTreeMap<Version, Sealed>;

/// What changes the secrets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SecretAction {
    /// Gives a secret a new value, and begins a rollout of every workload that uses it.
    Set { name: Name, sealed: Sealed, is_text: bool },
    /// Begins a rollout of the workloads that do not have this version yet, provided that it is still the newest.
    Reapply { name: Name, version: Version },
    /// Removes a secret that no workload uses, with all its versions.
    Remove { name: Name },
}

impl SecretRecords {
    /// The newest version of a secret.
    ///
    /// # Errors
    /// `SECRET_UNKNOWN`.
    pub fn newest(&self, name: &Name) -> Result<(Version, &SecretVersion), Refusal> {
        let newest = self.0.get(name).and_then(BTreeMap::last_key_value);
        newest.map(|(version, value)| (*version, value)).ok_or_else(|| {
            let hint = format!("Create it: postroad secret set {name} --file FILE");
            Refusal::new(code::SECRET_UNKNOWN, format!("there is no secret {name}"), hint)
        })
    }

    /// The version that a use names, if it is kept.
    #[must_use]
    pub fn of(&self, used: &SecretUse) -> Option<&SecretVersion> {
        self.0.get(&used.name)?.get(&used.version?)
    }

    /// Gives the newest version to each use that names none, and checks that every use can be served.
    ///
    /// # Errors
    /// `SECRET_UNKNOWN`, and `SECRET_INVALID` for a binary value as a variable.
    pub fn pin(&self, uses: &mut [SecretUse]) -> Result<(), Refusal> {
        for used in uses {
            let (newest, _) = self.newest(&used.name)?;
            let version = *used.version.get_or_insert(newest);
            let SecretUse { name, target, .. } = &*used;
            let Some(value) = self.of(used) else {
                return Err(Refusal::new(
                    code::SECRET_UNKNOWN,
                    format!("the value {version} of the secret {name} is no longer kept"),
                    "Make the change with postroad workload set, and name the secret again for its newest value",
                ));
            };
            if matches!(target, SecretTarget::Variable(_)) && !value.is_text {
                return Err(Refusal::new(
                    code::SECRET_INVALID,
                    format!("the value of the secret {name} is binary, so it cannot be the {target}"),
                    format!("Use a text value, or pass the secret as a file: --secret-file {name}"),
                ));
            }
        }
        Ok(())
    }

    /// What a node needs for replicas with these uses.
    pub fn view<'a>(&self, uses: impl Iterator<Item = &'a SecretUse>) -> SecretsView {
        uses.filter_map(|used| Some((used.version?, self.of(used)?.sealed.clone()))).collect_map()
    }

    /// Every version of every secret.
    pub fn versions(&self) -> impl Iterator<Item = &SecretVersion> {
        self.0.values().flat_map(BTreeMap::values)
    }
}
