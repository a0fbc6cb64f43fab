//! The record of an update run in the cluster state.
//!
//! A *run* is one update of the entire fleet. It has a [`Step`] for each node, which goes through these phases:
//!
//! ```text
//! Waiting ─▶ Preparing ─▶ Held ─▶ Draining ─▶ Replacing ─▶ Rejoining ─▶ Observing ─▶ Done
//! ```
//!
//! A node skips the phases that it does not need, and only relays drain and rejoin. A node has its *turn* from
//! `Preparing` until it is `Done`. `coordinator/decision.rs` decides each transition.

use std::collections::BTreeMap;

use postroad_core::{codec::Message, collect::Collect, level::Level, time::WallTime};
use serde::{Deserialize, Serialize};

use super::limits::{ARCHITECTURES_MAX, BATCH_MAX, OBSERVE_MAX};
use crate::{
    archive::{Archive, ReleaseVersion},
    id::{NodeId, Version},
    refusal::{Refusal, code},
};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateRecords {
    /// The latest run. Earlier runs are in the audit log.
    pub run: Option<Box<Run>>,
}

impl Message for UpdateRecords {
    const NAME: &'static str = "records of updates";
    const SINCE: Level = Level(2);
}

impl UpdateRecords {
    /// Whether the format level must not be raised automatically, because the operator may still want to roll back.
    #[must_use]
    pub fn holds_level(&self) -> bool {
        self.run.as_ref().is_some_and(|run| match run.state {
            // Nodes that support a higher level than the run's release were upgraded manually.
            _ if run.is_confirmed || run.target.level <= run.level_before => false,
            RunState::Running | RunState::Paused | RunState::Failed => true,
            RunState::Finished if run.is_restore => false,
            RunState::Finished | RunState::Abandoned => run.steps.values().any(|step| step.is_changed),
        })
    }

    /// Returns the relays that the run is draining, each with the log entry that started the drain.
    #[must_use]
    pub fn drains(&self) -> BTreeMap<NodeId, Version> {
        let steps = self.run.iter().flat_map(|run| &run.steps);
        steps.filter_map(|(node, step)| Some((*node, step.drain?))).collect_map()
    }
}

pub(super) const START: &str = "To start one: postroad update start ARCHIVE";

/// Returns the error for an action that needs a run in a cluster that has never had one.
#[must_use]
pub fn no_run() -> Refusal {
    Refusal::new(code::UPDATE_NONE, "no update has been started", START)
}

/// The release that a run installs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    pub version: String,
    /// The highest format level that it reads.
    pub level: Level,
    /// One for each architecture.
    pub archives: Vec<Archive>,
}

impl Target {
    /// # Errors
    /// Returns `UPDATE_INVALID` unless all archives are for the same release and for different architectures.
    pub fn of(archives: Vec<Archive>) -> Result<Self, Refusal> {
        let invalid = |found: String| {
            Refusal::new(code::UPDATE_INVALID, found, "Provide one archive per architecture, all from the same release")
        };
        let Some(first) = archives.first().filter(|_| archives.len() <= ARCHITECTURES_MAX) else {
            return Err(invalid(format!("an update takes 1 to {ARCHITECTURES_MAX} archives, not {}", archives.len())));
        };
        let version = first.description.version.clone();
        let level = first.description.level;
        for (index, archive) in archives.iter().enumerate() {
            archive.check()?;
            let own = &archive.description;
            if own.version != version || own.level != level {
                return Err(invalid(format!(
                    "the archives are from different releases, {version} and {}",
                    own.version
                )));
            }
            if archives[..index].iter().any(|other| other.description.architecture == own.architecture) {
                return Err(invalid(format!("there are two archives for {}", own.architecture)));
            }
        }
        Ok(Self { version, level, archives })
    }

    /// # Errors
    /// Returns `LEVEL_UNSUPPORTED` if the release could not read the data of a cluster at that level.
    pub fn check_level(&self, level: Level) -> Result<(), Refusal> {
        if self.level >= level {
            return Ok(());
        }
        let found =
            format!("{} supports format level {}, but the cluster is at level {level}", self.version, self.level);
        Err(Refusal::new(code::LEVEL_UNSUPPORTED, found, format!("Use {}", level.releases())))
    }

    #[must_use]
    pub fn archive_for(&self, architecture: &str) -> Option<&Archive> {
        self.archives.iter().find(|archive| archive.description.architecture == architecture)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Options {
    /// The number of non-relay nodes that are updated concurrently.
    pub batch: u32,
    /// How long the first node of each architecture must run the new binary before other nodes follow.
    pub observe_seconds: u64,
    /// Whether a node resets the connections that it cannot hand over. Without this, the node's update fails instead.
    pub force: bool,
}

impl Options {
    /// # Errors
    /// Returns `UPDATE_INVALID` if the batch size or the observation time is out of range.
    pub fn check(&self) -> Result<(), Refusal> {
        let (found, flag) = if !(1..=BATCH_MAX).contains(&self.batch) {
            (format!("a batch must have 1 to {BATCH_MAX} nodes, not {}", self.batch), "--batch")
        } else if self.observe_seconds > OBSERVE_MAX.as_secs() {
            (format!("the first node can be observed for at most {} min", OBSERVE_MAX.as_secs() / 60), "--observe")
        } else {
            return Ok(());
        };
        Err(Refusal::new(code::UPDATE_INVALID, found, format!("Change {flag}")))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    /// The log entry that started the run or turned it into a restore.
    pub id: Version,
    pub began: WallTime,
    /// The log entry that last changed the run.
    pub changed: Version,
    pub target: Target,
    /// The cluster's format level before the run, which the previous releases can read.
    pub level_before: Level,
    pub options: Options,
    pub state: RunState,
    /// Whether the run rolls the nodes back to their previous releases.
    pub is_restore: bool,
    /// Whether the operator has confirmed the update, which rules out a rollback.
    pub is_confirmed: bool,
    pub steps: BTreeMap<NodeId, Step>,
}

impl Run {
    /// Returns the version that a node should run.
    #[must_use]
    pub fn goal<'a>(&'a self, step: &'a Step) -> &'a str {
        step.previous.as_deref().filter(|_| self.is_restore).unwrap_or(&self.target.version)
    }

    /// Whether the leader has work to do. A replacement that has started is always followed to completion, regardless
    /// of the run's state.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.state == RunState::Running || self.steps.values().any(|step| step.phase.is_committed())
    }

    /// Describes the run in a form that can be the subject of a sentence.
    #[must_use]
    pub fn title(&self) -> String {
        let kind = if self.is_restore { "the restore from" } else { "the update to" };
        format!("{kind} {}", self.target.version)
    }
}

/// Whether a node that was updated to `goal` has rolled back. Builds of the same version have no order, so the build
/// from before the update counts as older.
#[must_use]
pub fn has_gone_back(runs: &str, goal: &str, previous: Option<&str>) -> bool {
    runs != goal && (previous == Some(runs) || ReleaseVersion::parse(runs) < ReleaseVersion::parse(goal))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RunState {
    Running,
    Paused,
    /// The run stopped at a failed node and is waiting for an operator.
    Failed,
    /// Every node is done, absent or skipped.
    Finished,
    Abandoned,
}

impl RunState {
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Paused => "paused",
            Self::Failed => "failed",
            Self::Finished => "finished",
            Self::Abandoned => "abandoned",
        }
    }
}

/// The state of one node in a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    pub phase: Phase,
    /// The log entry that started the phase.
    pub entry: Version,
    pub since: WallTime,
    /// The log entry that started the latest attempt. The node includes it in its reports.
    pub attempt: Version,
    /// The version that the node ran before the run.
    pub previous: Option<String>,
    /// Whether the node was ordered to replace its binary, regardless of the outcome.
    pub is_changed: bool,
    /// The log entry that started the drain of the node's relay.
    pub drain: Option<Version>,
    /// Why the node is in this phase, or what was interrupted when its binary was replaced.
    pub note: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Phase {
    #[default]
    Waiting,
    /// The node is fetching, verifying and testing the release.
    Preparing,
    /// The node is prepared, but the cluster cannot spare it yet.
    Held,
    Draining,
    /// The node is handing over to the new binary.
    Replacing,
    /// A relay runs the new binary, but is not yet confirmed to be reachable and voting.
    Rejoining,
    /// The first node of its architecture runs the new binary and is being watched for crashes.
    Observing,
    Done,
    /// The node is not reporting. It gets its turn if it returns during the run.
    Absent,
    Skipped,
    Failed,
    /// The node runs the new binary, but the run stopped before the observation finished. The node gets another turn if
    /// the run resumes.
    Unobserved,
}

impl Phase {
    /// Whether it is currently the node's turn.
    #[must_use]
    pub const fn is_under_way(self) -> bool {
        matches!(self, Self::Preparing | Self::Held | Self::Draining | Self::Observing) || self.is_committed()
    }

    /// Whether the node has been ordered to replace its binary and has not yet shown that the new binary works.
    #[must_use]
    pub const fn is_committed(self) -> bool {
        matches!(self, Self::Replacing | Self::Rejoining)
    }

    /// Whether a node can enter this phase after it has committed to replacing its binary.
    pub(super) const fn is_after_replacing(self) -> bool {
        matches!(self, Self::Unobserved | Self::Rejoining | Self::Failed) || self.is_settled()
    }

    /// Whether a run can finish with a node in this phase.
    #[must_use]
    pub const fn is_settled(self) -> bool {
        matches!(self, Self::Done | Self::Absent | Self::Skipped)
    }

    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Preparing => "preparing",
            Self::Held => "held",
            Self::Draining => "draining",
            Self::Replacing => "replacing",
            Self::Rejoining => "rejoining",
            Self::Observing => "observing",
            Self::Done => "done",
            Self::Absent => "absent",
            Self::Skipped => "skipped",
            Self::Failed => "failed",
            Self::Unobserved => "unobserved",
        }
    }
}

/// The leader's decision about one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transition {
    pub phase: Phase,
    pub note: String,
    /// The version that the node reports. It is set when the node's turn starts.
    pub runs: Option<String>,
}

impl Transition {
    #[must_use]
    pub fn to(phase: Phase, note: impl Into<String>) -> Self {
        Self { phase, note: note.into(), runs: None }
    }
}
