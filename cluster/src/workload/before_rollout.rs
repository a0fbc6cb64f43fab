//! The command that runs once with a new revision before any replica gets it, such as a migration.
//!
//! The log names one process of one node for each run, and forgets the run only when that node has reported its end or
//! is lost. So no later leader, and no later process of that node, runs the command again.

use std::collections::BTreeMap;

use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

use super::{health::report::ReplicaFailure, spec::ProgramSpec};
use crate::id::{Name, NodeId, Version};

/// How far the command of the latest rollout has come.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandState {
    /// Whether it has yet to succeed. Read it through `WorkloadRecord::is_command_due`.
    pub is_due: bool,
    pub run: Option<CommandRun>,
}

/// A run whose end the log does not know yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandRun {
    /// The log entry that began it.
    pub id: Version,
    pub node: NodeId,
    /// When the node's process started. A later process cannot know whether the command has run.
    pub started: WallTime,
    /// Whether the run belongs to an earlier rollout, command or start of the workload.
    pub is_cancelled: bool,
}

/// A run, as its node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandView {
    pub id: Version,
    pub started: WallTime,
    /// `None` if the command is to stop, or must not begin.
    pub order: Option<CommandOrder>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandOrder {
    pub words: Vec<String>,
    /// The new revision.
    pub program: ProgramSpec,
    pub links: BTreeMap<Name, u16>,
    /// Whether it needs the node's replica: for its lease, or for the other services of its project.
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
    /// It has failed, or nobody knows whether it has.
    Failed(Box<ReplicaFailure>),
}

impl CommandOutcome {
    /// A failure without output. `what` continues a sentence about the command.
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
