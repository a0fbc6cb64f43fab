//! The JSON of container engines, and of the jobs that a control node gives to a host.

use std::time::Duration;

use postroad_cluster::{
    id::{Name, NodeId},
    workload::container::EngineReport,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{OriginalQuery, storage::StorageTask};

/// The hosts that run workloads and have a container engine in their configuration, and those that have not reported.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnginePage {
    pub hosts: Vec<EngineHost>,
    /// How many relays the cluster has. Strict mode needs three.
    pub relays: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EngineHost {
    pub id: NodeId,
    pub node: String,
    /// The engine of an unreachable host has that as its problem.
    pub engine: EngineReport,
    /// Whether it is a control node, whose word the cluster takes anyway.
    #[serde(default)]
    pub is_control: bool,
}

/// What a host is to do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Task {
    /// The result is a `Description`, or null.
    Describe(OriginalQuery),
    /// The result is a text that is equal on hosts with the same image, or null. No registry is asked.
    FindImage { reference: String },
    /// The result is a `PinnedImage`. Without an id, the host's image of that name is pinned, or else the registry's.
    Pin { reference: String, id: Option<String> },
    /// Each of these names its result. They need format level 3.
    Storage(StorageTask),
    /// The result is an [`ExecResult`].
    Exec { workload: Name, service: Option<String>, command: Vec<String>, timeout_seconds: u32 },
    /// The result has a `ListedBackup` for each backup of a workload whose data is on the host. It needs format level 4.
    #[doc(hidden)]
    ListBackups { workload: Name },
    /// The result is the path of a Compose file with which a project runs on the host without Postroad.
    #[doc(hidden)]
    ExportProject { workload: Name },
    /// The result has a `RunningContainer` for each that no node has created.
    #[doc(hidden)]
    ListRunning,
    /// The result has a `ListedBackup` for each backup of the cluster's own state. The host must be a control node.
    #[doc(hidden)]
    ListClusterBackups,
}

impl Task {
    /// The longest timeout of a command in a replica. The command's output comes only at its end.
    pub const EXEC_SECONDS_MAX: u32 = 3_600;

    /// How long a host works on it. A pin may pull and read gigabytes, and the rest are a few calls to the engine.
    #[must_use]
    pub fn time_limit(&self) -> Duration {
        match self {
            Self::Describe(_) | Self::FindImage { .. } | Self::ExportProject { .. } => Duration::from_mins(2),
            // Somebody who has lost data waits for this, and may get on with a copy instead.
            Self::ListBackups { .. } | Self::ListClusterBackups => Duration::from_mins(1),
            // It is one call to the engine, and the list of all hosts waits for it.
            Self::ListRunning => Duration::from_secs(5),
            Self::Pin { .. } | Self::Storage(_) => Duration::from_mins(30),
            Self::Exec { timeout_seconds, .. } => Duration::from_secs(u64::from(*timeout_seconds) + 60),
        }
    }
}

/// A command's request to a control node for a new job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JobRequest {
    pub node: String,
    pub task: Task,
}

/// A control node's request to a host. With a task it begins the job, unless the host has it already.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JobCall {
    pub id: String,
    pub task: Option<Task>,
}

/// A job that runs or has succeeded. A job that has failed is an error.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    pub id: String,
    pub is_done: bool,
    pub result: Value,
}

/// What a command in a replica has done. Its output is encoded, because a client replaces the control characters in
/// every string of an answer.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExecResult {
    /// Nothing if the command was killed at its timeout.
    pub exit_code: Option<i32>,
    pub stdout_base64: String,
    pub stderr_base64: String,
    /// Whether the command wrote more than was kept.
    pub is_cut: bool,
}

/// A request for a command whose input and output flow while it runs.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CommandStart {
    pub node: String,
    pub workload: Name,
    /// Whether it gets a container or a process of its own, beside the replica.
    pub is_one_off: bool,
    pub service: Option<String>,
    pub command: Vec<String>,
    pub has_input: bool,
    pub terminal: Option<WindowSize>,
}

impl CommandStart {
    /// What the request's connection is upgraded to.
    pub const PROTOCOL: &str = "postroad-command";
}

#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WindowSize {
    pub rows: u16,
    pub columns: u16,
}
