//! The status of a rollout, and the messages that describe it.

use std::collections::BTreeMap;

use postroad_cluster::{
    id::NodeId,
    workload::rollout::{Failure, FailureKind, Rollout, RolloutState},
};
use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

use super::{ReplicaStatus, WorkloadStatus};

/// The status of a rollout. It omits the failed replica's output, because every node may read the status and the output
/// may contain secrets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolloutStatus {
    /// The index of the log entry that started the rollout.
    pub id: u64,
    pub state: RolloutState,
    /// The revision being rolled out. In a manual rollback, this is the revision being reverted.
    pub revision: u32,
    /// The proven revision that a rollback returns to.
    pub fallback: Option<u32>,
    pub is_manual_rollback: bool,
    pub began: WallTime,
    /// When the rollout entered its current state.
    pub since: WallTime,
    pub rollback_began: Option<WallTime>,
    /// The first failure of `revision` (AV-24).
    pub error: Option<RolloutError>,
    /// The first failure of `fallback` during the rollback.
    pub rollback_error: Option<RolloutError>,
    /// Whether the cluster has abandoned the change that the operator requested.
    pub has_failed: bool,
    /// Whether an operator has acknowledged the failure.
    pub is_dismissed: bool,
}

impl RolloutStatus {
    /// The end of the description of a failed rollout that was not rolled back. A `Problem` has no field for this.
    #[doc(hidden)]
    pub const NO_PROVEN_REVISION: &str = "there is no proven revision to roll back to";

    /// Builds the status of a rollout from the cluster state. `name` resolves a node ID to its name.
    #[must_use]
    pub fn of(rollout: &Rollout, name: &dyn Fn(NodeId) -> String) -> Self {
        let error = |failure: &Failure| RolloutError::of(failure, name);
        Self {
            id: rollout.entry.0,
            state: rollout.state,
            revision: rollout.revision,
            fallback: rollout.fallback,
            is_manual_rollback: rollout.is_manual_rollback,
            began: rollout.began,
            since: rollout.since,
            rollback_began: rollout.rollback_began,
            error: rollout.failures.first().map(error),
            rollback_error: rollout.rollback_failures.first().map(error),
            has_failed: rollout.has_failed(),
            is_dismissed: rollout.is_dismissed,
        }
    }

    /// Returns the revision that all replicas should eventually run.
    #[must_use]
    pub fn target(&self) -> u32 {
        self.fallback.filter(|_| self.rollback_began.is_some()).unwrap_or(self.revision)
    }

    /// Describes the rollout's state and its cause, as a sentence without a full stop.
    #[must_use]
    pub fn summary(&self) -> String {
        let revision = self.revision;
        let target = self.target();
        let why = |error: &Option<RolloutError>| error.as_ref().map_or_default(RolloutError::sentence);
        let cause = if self.is_manual_rollback {
            format!("an operator reverted revision {revision}")
        } else {
            format!("revision {revision} failed{}", why(&self.error))
        };
        match self.state {
            RolloutState::Proving if self.error.is_some() => {
                format!("retrying revision {revision}, which failed{}", why(&self.error))
            }
            RolloutState::Proving => format!("revision {revision} is on trial until a replica stays healthy"),
            RolloutState::Replacing => {
                format!("revision {revision} is proven, and the other replicas are being updated")
            }
            RolloutState::Done => format!("revision {revision} is proven and rolled out"),
            RolloutState::Failed => format!("{cause}; {}", Self::NO_PROVEN_REVISION),
            RolloutState::RollingBack => format!("{cause}; rolling back to revision {target}"),
            RolloutState::RolledBack => format!("{cause}; rolled back to revision {target}"),
            RolloutState::RollbackFailed => {
                format!("{cause}; the rollback to revision {target} failed{}", why(&self.rollback_error))
            }
            RolloutState::Superseded if self.has_failed => format!("{cause}; a later change superseded the rollout"),
            RolloutState::Superseded => format!("a later change superseded the rollout of revision {target}"),
        }
    }
}

/// Why a rollout attempt failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolloutError {
    pub kind: FailureKind,
    /// The name of the failed replica's node.
    pub node: Option<String>,
    pub at: WallTime,
    pub reason: String,
}

impl RolloutError {
    #[doc(hidden)]
    #[must_use]
    pub fn of(failure: &Failure, name: &dyn Fn(NodeId) -> String) -> Self {
        Self { kind: failure.kind, node: failure.node.map(name), at: failure.at, reason: failure.reason.clone() }
    }

    pub(super) fn sentence(&self) -> String {
        let place = self.node.as_ref().map_or_default(|node| format!(" on {node}"));
        format!("{place}: {}", self.reason)
    }
}

impl ReplicaStatus {
    /// Describes what the replica runs and whether it is healthy. The text only changes when one of those does.
    fn progress(&self) -> String {
        let revision =
            self.revision.map_or_else(|| "the outgoing revision".to_owned(), |number| format!("revision {number}"));
        match (&self.obstacle, &self.failed_check) {
            _ if self.is_stopping() => format!("{revision} is stopping"),
            (Some(_), _) => format!("{revision} has started but is not healthy yet"),
            _ if self.next_slot.is_some() => format!("{revision} keeps serving until its replacement is healthy"),
            // For a Compose project, this also reports which other service is still starting.
            (None, Some(why)) if !self.services.is_empty() => format!("{revision} is serving, but {why}"),
            (None, Some(why)) => format!("{revision} failed a health check: {why}"),
            (None, None) => format!("{revision} is healthy"),
        }
    }
}

impl WorkloadStatus {
    /// Describes the progress on each node that has a replica, is about to get one, or is unreachable.
    #[must_use]
    pub fn placements(&self) -> BTreeMap<String, String> {
        let is_candidate = |node: &String| self.candidates.iter().any(|candidate| candidate.node == *node);
        let unreached = self.unreached.iter().filter(|(node, _)| is_candidate(node));
        let unreached =
            unreached.map(|(node, why)| (node.clone(), format!("the node is not receiving changes: {why}")));
        let starting = self.starting.iter().map(|node| (node.clone(), "a replica is about to start".to_owned()));
        let running = self.replicas.iter().map(|replica| (replica.node.clone(), replica.progress()));
        let command =
            self.command_node.iter().map(|node| (node.clone(), "the --before-rollout command is running".to_owned()));
        unreached.chain(starting).chain(running).chain(self.preparing.iter().cloned()).chain(command).collect()
    }

    /// Returns the latest rollout if its `--before-rollout` command failed and there is no proven revision to roll back
    /// to.
    #[doc(hidden)]
    #[must_use]
    pub fn failed_command(&self) -> Option<&RolloutStatus> {
        let is_command = |error: &RolloutError| error.kind == FailureKind::BeforeRollout;
        self.rollout
            .as_ref()
            .filter(|rollout| rollout.state == RolloutState::Failed && rollout.error.as_ref().is_some_and(is_command))
    }

    /// Explains what the workload is waiting for, if that is its `--before-rollout` command.
    #[doc(hidden)]
    #[must_use]
    pub fn why_command(&self) -> Option<String> {
        if let Some(node) = &self.command_node {
            return Some(format!("the --before-rollout command is running on {node}"));
        }
        let error = self.failed_command().filter(|_| self.is_wanted())?.error.as_ref()?;
        let name = &self.name;
        Some(format!("it failed{}. Try again: postroad workload retry {name}", error.sentence()))
    }

    /// Returns the latest rollout if it failed and the failure has not been acknowledged.
    #[must_use]
    pub fn failed_rollout(&self) -> Option<&RolloutStatus> {
        self.rollout.as_ref().filter(|rollout| rollout.has_failed && !rollout.is_dismissed)
    }

    /// Whether the latest rollout failed with nothing to roll back to, and every replica now serves that revision. The
    /// rollout completes once the revision is proven.
    #[doc(hidden)]
    #[must_use]
    pub fn is_serving_failed_revision(&self) -> bool {
        let Some(rollout) = self.failed_rollout().filter(|rollout| rollout.state == RolloutState::Failed) else {
            return false;
        };
        let serving = self.serving().filter(|replica| replica.revision == Some(rollout.revision));
        serving.count() >= self.wanted.max(1) as usize
    }

    /// Describes the open rollout, briefly enough for a table cell. A revision that is still serving is never described
    /// as failed.
    #[doc(hidden)]
    #[must_use]
    pub fn rollout_note(&self) -> Option<String> {
        let rollout = self.open_rollout()?;
        let target = rollout.target();
        let still_serves = self.serving().any(|replica| replica.revision == Some(rollout.revision));
        Some(match rollout.state {
            _ if !rollout.has_failed => format!("rolling out revision {target}"),
            RolloutState::RollbackFailed => format!("the rollback to revision {target} failed"),
            RolloutState::RollingBack if still_serves => format!("rolling back to revision {target}"),
            _ if self.is_serving_failed_revision() => format!("revision {target} is back on trial"),
            _ => format!("revision {} failed", rollout.revision),
        })
    }

    /// Returns the latest rollout if it is in progress or needs attention. A rollout with a single replica is finished
    /// once that replica is proven, because there are no others to wait for.
    #[must_use]
    pub fn open_rollout(&self) -> Option<&RolloutStatus> {
        let is_open =
            |state: RolloutState| state.is_under_way() && (state != RolloutState::Replacing || self.wanted > 1);
        self.rollout.as_ref().filter(|rollout| is_open(rollout.state)).or_else(|| self.failed_rollout())
    }
}

#[cfg(test)]
mod tests {
    use postroad_cluster::workload::view::ReplicaUsage;
    use serde_json::json;

    use super::*;

    #[test]
    fn note_does_not_call_the_serving_revision_failed() {
        for (state, fallback, serving, expected) in [
            ("rolled-back", Some(4), Some(4), "revision 5 failed"),
            ("failed", None, None, "revision 5 failed"),
            ("failed", None, Some(5), "revision 5 is back on trial"),
            ("rolling-back", Some(4), Some(5), "rolling back to revision 4"),
            ("rollback-failed", Some(4), Some(5), "the rollback to revision 4 failed"),
        ] {
            let usage = ReplicaUsage::default();
            let replica = json!({
                "node": "a", "epoch": 1, "since": 0, "is_old": false, "usage": usage, "revision": serving,
            });
            let replicas = if serving.is_some() { vec![replica] } else { Vec::new() };
            let rollout = json!({
                "id": 1, "state": state, "revision": 5, "fallback": fallback, "is_manual_rollback": false, "began": 0,
                "since": 0, "rollback_began": fallback, "has_failed": true, "is_dismissed": false,
            });
            let status = json!({
                "name": "api", "state": "running", "copies": replicas, "wanted": 1, "failover": "fast",
                "candidates": [], "voters": [], "rollout": rollout,
            });
            let status: WorkloadStatus = serde_json::from_value(status).unwrap();
            assert_eq!(status.rollout_note().as_deref(), Some(expected), "{state}");
        }
    }
}
