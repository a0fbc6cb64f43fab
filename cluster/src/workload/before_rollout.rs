//! The `--before-rollout` command, such as a migration, which runs once with a new revision before any replica is
//! updated.
//!
//! The log assigns each run to one process on one node. The assignment remains until that node reports that the run has
//! ended, or until the node is lost. This prevents a later leader, or a later process on that node, from running the
//! command again.

use std::collections::BTreeMap;

use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

use super::{health::report::ReplicaFailure, spec::ProgramSpec};
use crate::id::{Name, NodeId, Version};

/// The progress of the latest rollout's command.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandState {
    /// Whether the command has yet to succeed. Read this through `WorkloadRecord::is_command_due`.
    pub is_due: bool,
    pub run: Option<CommandRun>,
}

/// A run whose outcome is not in the log yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandRun {
    /// The log entry that started the run.
    pub id: Version,
    pub node: NodeId,
    /// The start time of the node's process. The run is tied to that process, because a restarted process cannot know
    /// whether the command has already run.
    pub started: WallTime,
    /// Whether the run belongs to an earlier rollout, command or start of the workload.
    pub is_cancelled: bool,
}

/// A run, as its node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandView {
    pub id: Version,
    pub started: WallTime,
    /// `None` if the command must stop, or must not start.
    pub order: Option<CommandOrder>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandOrder {
    pub words: Vec<String>,
    /// The new revision.
    pub program: ProgramSpec,
    pub links: BTreeMap<Name, u16>,
    /// Whether the command needs the node's replica, either for its lease or for the other services of its project.
    pub needs_replica: bool,
}

/// A run, as its node reports it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandReport {
    pub id: Version,
    /// `None` while any part of the command is still running.
    pub outcome: Option<CommandOutcome>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommandOutcome {
    Succeeded,
    /// The command failed, or its outcome is unknown.
    Failed(Box<ReplicaFailure>),
}

impl CommandOutcome {
    /// Creates a failure without output. `what` completes a sentence whose subject is the command.
    #[must_use]
    pub fn failed(at: WallTime, what: &str) -> Self {
        Self::with_output(at, what, Vec::new())
    }

    #[must_use]
    pub fn with_output(at: WallTime, what: &str, output: Vec<String>) -> Self {
        let reason = format!("the command of --before-rollout {what}");
        Self::Failed(Box::new(ReplicaFailure { at, reason, output, ..ReplicaFailure::default() }.bounded()))
    }
}
