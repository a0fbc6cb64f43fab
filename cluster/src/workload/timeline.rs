//! A workload's timeline: its failovers, moves, failbacks, promotions, restores and restarts.
//!
//! The timeline is part of the replicated state, so it survives a change of leader. Orders and data changes are
//! recorded when their log entries are applied. Failovers and crashes happen without the leader, so the leader compares
//! the nodes' reports with the replicas that the timeline knows, and proposes the differences as [`Observation`]s.
//! Deploys are not stored here, because the workload's history already has them.

use std::collections::BTreeMap;

use postroad_core::{level::Level, time::WallTime, trace::TraceId};
use serde::{Deserialize, Serialize};

use super::{
    change::{Change, Step},
    lease::Epoch,
    limits::END_BYTES_MAX,
};
use crate::{
    id::{Name, NodeId, Version},
    printable::cleaned,
};

/// The first format level that stores timelines.
pub const TIMELINE_LEVEL: Level = Level(5);

/// The trace in which a node starts the replica with this epoch, including any lease election. The node and the leader
/// derive the same ID, so no report has to carry it.
#[must_use]
pub fn takeover_trace(workload: &Name, node: NodeId, epoch: Epoch) -> TraceId {
    TraceId::derived(workload.as_str(), &[node.0, epoch.0])
}

/// The trace of a proposal that places replicas without a lease, or `None` if it places none.
///
/// The planner derives the ID when it proposes the steps, and the timeline derives the same ID when it applies them.
#[must_use]
pub fn placement_trace(steps: &BTreeMap<Name, Step>) -> Option<TraceId> {
    let (workload, step) = steps.iter().find(|(_, step)| matches!(step.change, Change::Placed(_)))?;
    Some(TraceId::derived(workload.as_str(), &[step.revision]))
}

/// Makes a reported reason printable, and limits its size in bytes.
pub(super) fn bounded_reason(reason: &str) -> String {
    let mut reason = cleaned(reason, END_BYTES_MAX);
    reason.truncate(reason.floor_char_boundary(END_BYTES_MAX));
    reason
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timeline {
    /// In the order in which they were recorded.
    pub entries: Vec<TimelineEntry>,
    /// The last observed replica on each node.
    pub replicas: BTreeMap<NodeId, KnownReplica>,
    /// Owner changes, restores and restarts that started up to this log entry are not recorded again.
    pub recorded_up_to: Version,
    /// The [`placement_trace`] of each placed replica that has not been observed yet.
    pub placement_traces: BTreeMap<NodeId, TraceId>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimelineEntry {
    /// The log entry that started or recorded it.
    pub id: Version,
    pub kind: Kind,
    pub cause: Cause,
    pub began: WallTime,
    /// The name of the node that had the replica or the data. Names are stored because a node may be removed later.
    pub from: Option<String>,
    /// The name of the destination node.
    pub to: Option<String>,
    pub outcome: Outcome,
    /// When the outcome became final.
    pub ended: Option<WallTime>,
    /// The age of the copy that a promotion started from.
    pub copy_age_seconds: Option<u64>,
    /// The trace of the decision that started the new replica.
    pub trace: Option<TraceId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "TimelineKind")]
pub enum Kind {
    Failover,
    Move,
    Failback,
    Promotion,
    Restore,
    Restart,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "TimelineCause")]
pub enum Cause {
    Operator,
    Drain,
    /// The node was removed from the workload's list of nodes.
    Unlisted,
    /// The destination is a preferred node that has been healthy for the failback delay.
    PreferredNodeHealthy,
    /// The node stopped reporting. If `has_reported` is set, the entry began at its last report. Otherwise the node
    /// never reported to the leader that noticed the outage, so the outage began earlier than the entry.
    Unreachable {
        has_reported: bool,
    },
    /// The owner of the data was unreachable for longer than the workload allows.
    OwnerUnreachable,
    /// `count` replicas were seen to fail in quick succession. `reason` and `last` describe the latest failure.
    ReplicaFailed {
        reason: String,
        count: u32,
        last: WallTime,
    },
    RestorePoint {
        taken: WallTime,
        is_backup: bool,
    },
    /// Another replica appeared without a planned change or a reported failure, for example after a quick reboot.
    Unknown,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "TimelineOutcome")]
pub enum Outcome {
    Pending,
    /// The destination may run the replica, but has not reported it healthy.
    Starting,
    /// The new replicas were reported healthy.
    Healthy,
    /// The data was moved or restored, and there was no replica to wait for.
    Completed,
    Failed(String),
    /// The workload was stopped, or another change made the outcome irrelevant.
    Cancelled,
}

/// A replica that the leader has observed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownReplica {
    pub epoch: Epoch,
    pub version: Version,
    /// When it started or last recovered from a failure, by its node's clock. Earlier failures do not explain its end.
    pub since: WallTime,
    pub state: ReplicaState,
    /// Whether a change that the cluster knows about is expected to replace it.
    pub is_outgoing: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "TimelineReplicaState")]
pub enum ReplicaState {
    Starting,
    /// It has been healthy at least once.
    Healthy,
    Stopped,
    Failed,
    Unreachable,
}

/// A difference between the nodes' reports and the timeline. Applying it twice has no further effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Observation {
    /// A node runs a replica that the timeline does not list as running.
    Running {
        node: NodeId,
        epoch: Epoch,
        version: Version,
        since: WallTime,
    },
    Healthy {
        node: NodeId,
        epoch: Epoch,
        since: WallTime,
    },
    /// The replica is gone, and its node reports no failure.
    Stopped {
        node: NodeId,
        epoch: Epoch,
    },
    /// The replica is gone, and it or a successor with this version has failed.
    Failed {
        node: NodeId,
        epoch: Epoch,
        version: Version,
        at: WallTime,
        reason: String,
    },
    /// `since` is the time of the node's last report if `has_reported` is set, and otherwise the leader's election.
    Unreachable {
        node: NodeId,
        epoch: Epoch,
        since: WallTime,
        has_reported: bool,
    },
    /// The cluster no longer tries to start the replica on the destination of a move or a failback.
    MoveAbandoned {
        to: NodeId,
    },
}

/// The part of a timeline that the planner compares with the reports.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimelineSummary {
    pub replicas: BTreeMap<NodeId, KnownReplica>,
    /// The destination of a move or a failback that has not started a replica yet.
    pub pending_move: Option<NodeId>,
}

impl Timeline {
    /// Builds the summary for the planner. `find_node` resolves a node's name to its ID.
    pub(super) fn summary(&self, find_node: impl Fn(&str) -> Option<NodeId>) -> TimelineSummary {
        let pending = self.entries.iter().rfind(|entry| entry.is_pending_move());
        let pending_move = pending.and_then(|entry| find_node(entry.to.as_deref()?));
        TimelineSummary { replicas: self.replicas.clone(), pending_move }
    }

    pub(super) fn open_entries(&mut self) -> impl Iterator<Item = &mut TimelineEntry> {
        self.entries.iter_mut().filter(|entry| entry.ended.is_none())
    }
}

impl TimelineEntry {
    pub(super) const fn new(id: Version, kind: Kind, cause: Cause, began: WallTime) -> Self {
        Self {
            id,
            kind,
            cause,
            began,
            from: None,
            to: None,
            outcome: Outcome::Pending,
            ended: None,
            copy_age_seconds: None,
            trace: None,
        }
    }

    /// Ends the entry. The end time is never before the start time, even if the two come from different clocks.
    pub(super) fn end(&mut self, outcome: Outcome, at: WallTime) {
        self.outcome = outcome;
        self.ended = Some(at.max(self.began));
    }

    pub(super) fn is_pending_move(&self) -> bool {
        matches!(self.kind, Kind::Move | Kind::Failback) && self.outcome == Outcome::Pending
    }

    /// Whether a replica was lost, and no other has started in its place yet.
    pub(super) fn awaits_replacement(&self) -> bool {
        matches!(self.cause, Cause::Unreachable { .. } | Cause::ReplicaFailed { .. })
            && self.outcome == Outcome::Pending
    }

    pub(super) fn is_ordered_restart(&self) -> bool {
        self.kind == Kind::Restart && self.cause == Cause::Operator
    }
}

impl KnownReplica {
    pub(super) const fn is_running(&self) -> bool {
        matches!(self.state, ReplicaState::Starting | ReplicaState::Healthy)
    }
}
