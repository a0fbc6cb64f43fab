//! The timeline of a workload: what happened to it, when, why, and with what result.

use postroad_core::{time::WallTime, trace::TraceId};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimelineEvent {
    pub kind: EventKind,
    pub state: EventState,
    pub began: WallTime,
    /// When it ended. For an event that started a replica, this is when the replica became healthy.
    pub ended: Option<WallTime>,
    /// The node that had the replica or the data before.
    pub from: Option<String>,
    /// The destination node.
    pub to: Option<String>,
    /// Why it happened, as a sentence without a full stop.
    pub cause: String,
    /// Its result or current progress, as a sentence without a full stop.
    pub outcome: String,
    /// The trace of the decision that started the new replica.
    pub trace: Option<TraceId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum EventKind {
    Deploy,
    Failover,
    Move,
    Failback,
    Promotion,
    Restore,
    Restart,
}

impl EventKind {
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Deploy => "deploy",
            Self::Failover => "failover",
            Self::Move => "move",
            Self::Failback => "failback",
            Self::Promotion => "promotion",
            Self::Restore => "restore",
            Self::Restart => "restart",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum EventState {
    InProgress,
    Succeeded,
    Failed,
    Cancelled,
}
