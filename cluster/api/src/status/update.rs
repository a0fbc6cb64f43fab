//! The status of an update, and the progress of each node.

use postroad_cluster::{
    id::{Name, NodeId, Version},
    printable::some,
    update::{
        fleet::Kind,
        record::{Phase, RunState},
    },
};
use postroad_core::{level::Level, time::WallTime};
use serde::{Deserialize, Serialize};

/// The response to `update status`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateStatus {
    pub now: WallTime,
    /// The cluster's format level.
    pub level: Level,
    /// The latest run.
    pub run: Option<RunStatus>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunStatus {
    /// The log entry that started the run.
    pub id: Version,
    /// The log entry that last changed the run.
    pub changed: Version,
    pub began: WallTime,
    /// The release that the run installs, or that a restore removes.
    pub version: String,
    pub state: RunState,
    pub is_restore: bool,
    /// Whether `update restore` would roll back any node.
    pub can_restore: bool,
    /// The format level that `update confirm` would enable.
    pub next_level: Option<Level>,
    /// The nodes in order: relays, then other nodes, then control nodes.
    pub nodes: Vec<NodeStep>,
}

impl RunStatus {
    #[must_use]
    pub fn title(&self) -> String {
        format!("{} {}", if self.is_restore { "restore from" } else { "update to" }, self.version)
    }

    #[must_use]
    pub fn done(&self) -> usize {
        self.nodes.iter().filter(|node| node.phase == Phase::Done).count()
    }

    /// Whether the run is still making progress without operator action.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.state == RunState::Running || self.nodes.iter().any(|node| node.phase.is_under_way())
    }

    /// Whether the run has not ended yet.
    #[must_use]
    pub const fn is_open(&self) -> bool {
        !matches!(self.state, RunState::Finished | RunState::Abandoned)
    }

    /// A one-line summary, such as `update to 0.3.0 is running: 2 of 5 nodes done, fra-1 draining`. If the update
    /// stopped halfway, the summary also lists the nodes that it reached.
    #[must_use]
    pub fn summary(&self) -> String {
        let busy = self.nodes.iter().filter(|node| node.phase.is_under_way());
        let busy = some(busy.map(|node| format!("{} {}", node.name, node.phase.as_str())));
        let verb = if matches!(self.state, RunState::Failed | RunState::Finished) { "has" } else { "is" };
        let title = self.title();
        let state = self.state.as_str();
        let done = self.done();
        let all = self.nodes.len();
        let is_interrupted = !self.is_restore && !matches!(self.state, RunState::Running | RunState::Finished);
        let reached = self.nodes.iter().filter(|node| matches!(node.phase, Phase::Done | Phase::Unobserved));
        let reached = if is_interrupted { some(reached.map(|node| node.name.as_str())) } else { String::new() };
        let after = |lead: &str, names: String| if names.is_empty() { names } else { format!("{lead}{names}") };
        let busy = after(", ", busy);
        let reached = after("; the new release is running on ", reached);
        format!("{title} {verb} {state}: {done} of {all} nodes done{busy}{reached}")
    }

    /// The node that failed most recently. Nodes that finished before it may have rolled back since.
    fn failed(&self) -> Option<&NodeStep> {
        self.nodes.iter().rev().filter(|node| node.phase == Phase::Failed).max_by_key(|node| node.since)
    }

    /// Describes the node at which the run failed, and the reason.
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        let node = self.failed()?;
        Some(format!("the {} failed on {}: {}", self.title(), node.name, node.note))
    }

    /// What an operator can do next, if anything.
    #[must_use]
    pub fn advice(&self) -> Option<String> {
        let has_remaining_nodes = self.nodes.iter().any(|node| node.phase != Phase::Done);
        let mut advice = match self.state {
            RunState::Running => return Some("To stop after the current node: postroad update pause".to_owned()),
            RunState::Paused => vec!["To continue: postroad update retry".to_owned()],
            RunState::Failed => {
                let skip =
                    self.failed().map(|node| format!("to skip the node: postroad update retry --skip {}", node.name));
                ["To try again: postroad update retry".to_owned()].into_iter().chain(skip).collect()
            }
            RunState::Finished if self.failed().is_some() => {
                vec!["To update the nodes that were rolled back: postroad update start ARCHIVE".to_owned()]
            }
            RunState::Finished if has_remaining_nodes => {
                vec![
                    "To update the remaining nodes, fix the problems listed in their notes and run: postroad update \
                     retry"
                        .to_owned(),
                ]
            }
            RunState::Finished | RunState::Abandoned => Vec::new(),
        };
        let to = |advice: &[String]| if advice.is_empty() { "To" } else { "to" };
        if self.can_restore {
            advice.push(format!("{} roll back: postroad update restore", to(&advice)));
        }
        if let Some(level) = self.next_level
            && self.state == RunState::Finished
            && self.failed().is_none()
        {
            advice.push(format!("{} raise the format level to {level}: postroad update confirm", to(&advice)));
        }
        (!advice.is_empty()).then(|| advice.join("; "))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStep {
    pub id: NodeId,
    pub name: Name,
    pub kind: Kind,
    pub phase: Phase,
    pub since: WallTime,
    /// The version that the node ran before the update. Set once its turn has started.
    pub previous: Option<String>,
    /// The version that the node should run.
    pub goal: String,
    /// The version that the node last reported to the leader. Set once the run has stopped.
    #[serde(default)]
    pub runs: Option<String>,
    pub note: String,
}
