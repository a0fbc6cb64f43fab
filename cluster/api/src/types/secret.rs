//! JSON types for secrets. Responses never contain a value, its size, or anything derived from it.

use postroad_cluster::id::Name;
use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret {
    pub name: Name,
    /// The log entry that set its newest value.
    pub version: u64,
    /// When the newest value was set.
    pub set: WallTime,
    /// How many earlier values are kept for running replicas and for rollbacks.
    pub earlier_values: usize,
    /// The workloads that use it.
    pub used_by: Vec<Name>,
    /// The workloads in `used_by` that were rolled back to an earlier value.
    pub outdated: Vec<Name>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretList {
    pub secrets: Vec<Secret>,
}

/// The request that sets a secret. It does not implement `Debug`, so that it cannot be logged.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[allow(missing_debug_implementations, reason = "it holds the value")]
pub struct SecretSet {
    pub value_base64: String,
}

/// The response to [`SecretSet`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretChange {
    pub name: Name,
    /// The log entry that set the value.
    pub version: u64,
    /// Whether the secret previously had a different value or did not exist.
    pub changed: bool,
    /// The rollouts that deliver the value to running workloads.
    pub rollouts: Vec<SecretRollout>,
    /// The stopped workloads that use the secret. They receive the value when they start.
    pub stopped: Vec<Name>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretRollout {
    pub workload: Name,
    /// The log entry that started the rollout.
    pub entry: u64,
}
