//! Rollout records in the log. A rollout replaces a workload's replicas with another revision, and its record includes
//! the outcome.

use core::fmt;

use postroad_core::{recording::unless_shown, time::WallTime};
use serde::{Deserialize, Serialize};

use crate::id::{NodeId, Version};

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollout {
    /// The log entry that started the rollout.
    pub entry: Version,
    pub began: WallTime,
    /// The revision being rolled out. In a manual rollback, the revision being rolled back.
    pub revision: u32,
    /// The proven revision that a rollback returns to. A workload that was never healthy for long enough has none.
    pub fallback: Option<u32>,
    /// Whether an operator started the rollout as a rollback.
    pub is_manual_rollback: bool,
    pub state: RolloutState,
    /// When it entered that state.
    pub since: WallTime,
    /// When the rollback was committed.
    pub rollback_began: Option<WallTime>,
    /// The failed attempts to run `revision`, oldest first (AV-24).
    pub failures: Vec<Failure>,
    /// The failed attempts to run `fallback` again.
    pub rollback_failures: Vec<Failure>,
    /// The last output of the first failed replica that produced output. It is omitted from `Debug`, JSON and
    /// recordings.
    #[serde(serialize_with = "unless_shown")]
    pub output: String,
    /// Whether an operator has acknowledged the failure, so that it no longer needs attention.
    pub is_dismissed: bool,
}

impl fmt::Debug for Rollout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown = f.debug_struct("Rollout");
        shown.field("entry", &self.entry).field("revision", &self.revision).field("fallback", &self.fallback);
        shown.field("state", &self.state).field("since", &self.since).field("failures", &self.failures);
        shown.field("rollback_failures", &self.rollback_failures).finish_non_exhaustive()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RolloutState {
    /// The first replica runs the new revision, and the others wait until it has been healthy for long enough.
    Proving,
    /// The revision is proven, and the other replicas follow.
    Replacing,
    /// Every replica runs the revision.
    Done,
    /// The revision has failed, and there is no proven one to return to. Each replica keeps its revision.
    Failed,
    /// The replicas return to the proven revision.
    RollingBack,
    /// Every replica runs the proven revision again.
    RolledBack,
    /// The proven revision could not be restored on every node. It remains the current revision.
    RollbackFailed,
    /// Another rollout started before this rollout ended.
    Superseded,
}

impl RolloutState {
    /// The name that is shown to users.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Proving => "proving",
            Self::Replacing => "replacing",
            Self::Done => "done",
            Self::Failed => "failed",
            Self::RollingBack => "rolling-back",
            Self::RolledBack => "rolled-back",
            Self::RollbackFailed => "rollback-failed",
            Self::Superseded => "superseded",
        }
    }

    #[must_use]
    pub const fn is_under_way(self) -> bool {
        matches!(self, Self::Proving | Self::Replacing | Self::RollingBack)
    }
}

/// The progress of a rolling restart of replicas without a lease. A restart may pick up changed program files, and
/// cannot be rolled back. After a failure, the replicas that have not restarted may therefore be the only ones that
/// work.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestartState {
    /// One replica restarts, and the others wait until it has been healthy for long enough.
    Proving,
    /// The other replicas are restarting.
    Replacing,
    /// A restarted replica has failed, so the others keep running.
    Halted(Failure),
}

/// One failed attempt of a rollout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    pub kind: FailureKind,
    /// The node of the affected replica, if any.
    pub node: Option<NodeId>,
    /// When the failure was noticed, by the node's clock for a failed replica and by the log's clock otherwise.
    pub at: WallTime,
    pub reason: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FailureKind {
    /// A replica did not start, exited, or failed its health check.
    Replica,
    /// The node of the first replica became unreachable, which says nothing about the revision.
    NodeLost,
    /// The rollout made no progress for too long.
    Stalled,
    /// A host could not get an image, or its engine rejected the containers.
    Unprepared,
    /// The command before the rollout has failed, or its outcome is unknown.
    BeforeRollout,
}

impl Rollout {
    /// The first error of a failed rollout, which is kept as the cause of the failure (AV-24).
    #[must_use]
    pub fn first_error(&self) -> Option<&Failure> {
        self.failures.first().or_else(|| self.rollback_failures.first())
    }

    /// Whether the cluster has abandoned the revision, or a manual rollback has failed.
    #[must_use]
    pub const fn has_failed(&self) -> bool {
        matches!(self.state, RolloutState::Failed | RolloutState::RollbackFailed)
            || self.rollback_began.is_some() && !self.is_manual_rollback
    }

    /// Whether this rollout raises an alert while it is the latest rollout.
    #[must_use]
    pub const fn needs_attention(&self) -> bool {
        self.has_failed() && !self.is_dismissed
    }

    /// Whether its target is `fallback`, and not `revision`.
    #[must_use]
    pub const fn is_rollback(&self) -> bool {
        self.rollback_began.is_some()
    }

    /// The failed attempts to reach the current target.
    #[must_use]
    pub fn attempts(&self) -> &[Failure] {
        if self.is_rollback() { &self.rollback_failures } else { &self.failures }
    }
}
