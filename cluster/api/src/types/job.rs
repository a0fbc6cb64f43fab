//! JSON types for container engines, and for the jobs that a control node assigns to a host.

use std::{collections::BTreeMap, time::Duration};

use postroad_cluster::{
    id::{Name, NodeId},
    workload::container::EngineReport,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{OriginalQuery, storage::StorageTask};

/// The hosts that run workloads and have a container engine configured, plus the hosts that have not reported yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnginePage {
    pub hosts: Vec<EngineHost>,
    /// The number of relays in the cluster. Strict mode needs three.
    pub relays: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EngineHost {
    pub id: NodeId,
    pub node: String,
    /// If the host is unreachable, that is reported as the engine's problem.
    pub engine: EngineReport,
    /// Whether the host is a control node, which the cluster already trusts.
    #[serde(default)]
    pub is_control: bool,
}

/// A task for a host to perform.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Task {
    /// The result is a `Description`, or null.
    Describe(OriginalQuery),
    /// The result is a string that is identical on all hosts that have the same image, or null. No registry is
    /// contacted.
    FindImage { reference: String },
    /// The result is a `PinnedImage`. Without an ID, this pins the host's image of that name, or the registry's image
    /// if the host has none.
    Pin { reference: String, id: Option<String> },
    /// Each storage task documents its own result. They require format level 3.
    Storage(StorageTask),
    /// The result is an [`ExecResult`].
    Exec { workload: Name, service: Option<String>, command: Vec<String>, timeout_seconds: u32 },
    /// The result contains a `ListedBackup` for each backup of a workload whose data is on the host. It requires format
    /// level 4.
    #[doc(hidden)]
    ListBackups { workload: Name },
    /// The result is the path of a Compose file that can run the project on the host without Postroad.
    #[doc(hidden)]
    ExportProject { workload: Name },
    /// The result contains a `RunningContainer` for each container that was not created by a node.
    #[doc(hidden)]
    ListRunning,
    /// The result contains a `ListedBackup` for each backup of the cluster state. The host must be a control node.
    #[doc(hidden)]
    ListClusterBackups,
    /// Waits for the host to remove the containers and networks of a removed workload. The result is whether it did so
    /// in time.
    #[doc(hidden)]
    AwaitRemoval { workload: Name },
    /// The result lists those of the networks and volumes that already exist with other settings. Both maps are keyed
    /// by name. A network has the settings from a definition, and a volume has its driver options.
    #[doc(hidden)]
    FindOutdated { networks: BTreeMap<String, Value>, volumes: BTreeMap<String, Value> },
}

impl Task {
    /// The maximum timeout of a command in a replica. The output is only returned when the command exits.
    pub const EXEC_SECONDS_MAX: u32 = 3_600;

    /// Returns how long a host may spend on the task. Pinning may pull and read gigabytes, whereas most other tasks
    /// only make a few engine calls.
    #[must_use]
    pub fn time_limit(&self) -> Duration {
        match self {
            Self::Describe(_)
            | Self::FindImage { .. }
            | Self::ExportProject { .. }
            | Self::AwaitRemoval { .. }
            | Self::FindOutdated { .. } => Duration::from_mins(2),
            // A user who has lost data is waiting for this, and may be able to continue with a copy instead.
            Self::ListBackups { .. } | Self::ListClusterBackups => Duration::from_mins(1),
            // This is a single engine call, and it holds up the listing for all hosts.
            Self::ListRunning => Duration::from_secs(5),
            Self::Pin { .. } | Self::Storage(_) => Duration::from_mins(30),
            Self::Exec { timeout_seconds, .. } => Duration::from_secs(u64::from(*timeout_seconds) + 60),
        }
    }
}

/// A command's request to a control node to start a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JobRequest {
    pub node: String,
    pub task: Task,
}

/// A control node's request to a host. If it includes a task, it starts the job unless the host already has that job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JobCall {
    pub id: String,
    pub task: Option<Task>,
}

/// A job that is running or has succeeded. A failed job is returned as an error.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    pub id: String,
    pub is_done: bool,
    pub result: Value,
}

/// The result of a command in a replica. The output is Base64-encoded, because clients replace control characters in
/// every string of a response.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExecResult {
    /// `None` if the command was killed because it timed out.
    pub exit_code: Option<i32>,
    pub stdout_base64: String,
    pub stderr_base64: String,
    /// Whether the output was truncated.
    pub is_cut: bool,
}

/// A request to run a command with streaming input and output.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CommandStart {
    pub node: String,
    pub workload: Name,
    /// Whether the command runs in its own container or process, separately from the replica.
    pub is_one_off: bool,
    pub service: Option<String>,
    pub command: Vec<String>,
    pub has_input: bool,
    pub terminal: Option<WindowSize>,
}

impl CommandStart {
    /// The protocol to which the request's connection is upgraded.
    pub const PROTOCOL: &str = "postroad-command";
}

#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WindowSize {
    pub rows: u16,
    pub columns: u16,
}
