//! The JSON of secrets. No answer holds a value, its size or anything that is computed from it.

use postroad_cluster::id::Name;
use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret {
    pub name: Name,
    /// The log entry that set its newest value.
    pub version: u64,
    /// When that was.
    pub set: WallTime,
    /// How many earlier values are kept for running replicas and for rollbacks.
    pub earlier_values: usize,
    /// The workloads that use it.
    pub used_by: Vec<Name>,
    /// Those of them that were rolled back to an earlier value.
    pub outdated: Vec<Name>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretList {
    pub secrets: Vec<Secret>,
}

/// The request that sets a secret. It has no `Debug`, so that no log can show it.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[allow(missing_debug_implementations, reason = "it holds the value")]
pub struct SecretSet {
    pub value_base64: String,
}

/// The answer to [`SecretSet`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretChange {
    pub name: Name,
    /// The log entry that set the value.
    pub version: u64,
    /// Whether the secret had another value, or none.
    pub changed: bool,
    /// The rollouts that bring the value to running workloads.
    pub rollouts: Vec<SecretRollout>,
    /// The stopped workloads that use the secret, which get the value when they start.
    pub stopped: Vec<Name>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretRollout {
    pub workload: Name,
    /// The log entry that began it.
    pub entry: u64,
}
