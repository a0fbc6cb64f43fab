//! The JSON types for update requests.

use postroad_cluster::archive::Archive;
use postroad_core::level::Level;
use serde::{Deserialize, Serialize};

/// The body of `update/plan` and `update/start`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UpdateStart {
    pub archives: Vec<Archive>,
    pub batch: Option<u32>,
    pub observe_seconds: Option<u64>,
    pub force: bool,
}

/// The body of `update/retry` and, without `skip`, of `update/restore`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UpdateRetry {
    /// The names of the nodes to skip.
    pub skip: Vec<String>,
    pub force: bool,
}

/// The cluster's format level before and after `update/confirm`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct UpdateConfirmed {
    pub before: Level,
    pub level: Level,
}
