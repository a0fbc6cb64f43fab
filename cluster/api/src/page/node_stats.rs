//! The statistics that a node reports for the overview page.

use postroad_cluster::{
    disks::{self, DiskUsage},
    id::{NodeId, Role},
    workload::view::Capacity,
};
use postroad_core::{level::Level, time::WallTime};
use serde::{Deserialize, Serialize};

use crate::status::{
    node::Renewals,
    problem::{Problem, Severity},
    relays::{Channel, Flows, RelayService},
};

/// How many per-second counts of actor turns (handled events) a node reports.
#[doc(hidden)]
pub const TURNS_MAX: usize = 20;

/// The maximum number of sessions, and of circuits, that a node reports. The rest are shown on the node's own pages.
#[doc(hidden)]
pub const SHOWN_MAX: usize = 256;

/// The maximum number of alerts that a node reports. Any more than that would have a common cause.
#[doc(hidden)]
pub const ALERTS_MAX: usize = 16;

/// The top actor in a ranking, such as the busiest actor.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TopActor {
    pub path: String,
    /// The number of events in its mailbox.
    pub depth: usize,
    /// The fraction of time that it spends handling events.
    pub busy_share: f64,
}

/// A node's session with a relay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionStats {
    pub relay: NodeId,
    /// Whether the session is established.
    pub up: bool,
    /// Whether its packets travel over TCP.
    #[serde(default)]
    pub over_tcp: bool,
    /// The latest round-trip time, in microseconds.
    pub round_trip_us: Option<u64>,
    /// Why the last attempt or session ended.
    pub last_error: Option<String>,
}

/// The statistics of a circuit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CircuitStats {
    /// The node at the other end.
    pub peer: NodeId,
    /// The circuit number. Two nodes may have several circuits between them.
    #[serde(default)]
    pub circuit: u64,
    /// The relay that carries it.
    pub relay: Option<NodeId>,
    /// Why it is on that relay.
    pub choice: String,
    /// The number of moves so far.
    pub moves: u64,
    /// The reason for the last move.
    pub move_reason: Option<String>,
    /// Whether its relay is unresponsive and no other relay is available.
    pub stranded: bool,
    /// Bytes sent and received.
    pub bytes: u64,
    /// The number of open flows.
    pub flows: u64,
    pub channels: Vec<Channel>,
}

/// The statistics of one node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NodeStats {
    /// The node ID.
    pub id: NodeId,
    pub name: String,
    pub roles: Vec<Role>,
    /// When the statistics were collected, by the node's wall clock. This is up to one second before they were sent.
    pub now: WallTime,
    /// The node's wall clock when it sent the statistics. Older releases do not report it.
    #[serde(default)]
    pub clock: Option<WallTime>,
    /// The release that it runs.
    pub version: String,
    /// The cluster's format level, as far as this node knows it.
    #[serde(default)]
    pub level: Level,
    /// The severity of the node's own problems.
    pub severity: Severity,
    /// How many problems it has.
    pub problems: usize,
    pub actors: usize,
    pub down: usize,
    /// Restarts since it started.
    pub restarts: u64,
    /// The total number of events in all mailboxes.
    pub depth: usize,
    /// The actor with the most events in its mailbox.
    pub deepest: Option<TopActor>,
    pub busiest: Option<TopActor>,
    /// The total number of actor turns per second for the last few seconds, oldest first.
    pub turns: Vec<u32>,
    pub flows: Flows,
    /// The node's relay sessions.
    pub ways: Vec<SessionStats>,
    pub circuits: Vec<CircuitStats>,
    pub relay: Option<RelayService>,
    /// The certificate and the lease, both of which expire unless they are renewed.
    pub watch: Renewals,
    /// The node's Raft status, if it is a control node.
    pub member: Option<MemberStatus>,
    /// The node's problems that other nodes cannot detect, worst first.
    #[serde(rename = "alarms", default)]
    pub alerts: Vec<Problem>,
    /// The relays that the node avoids because they have failed, each with its failure count.
    #[serde(default)]
    pub failing_relays: Vec<(NodeId, u32)>,
    /// The host's CPU and memory. Older releases do not report them.
    #[doc(hidden)]
    #[serde(default)]
    pub capacity: Option<Capacity>,
    /// The disks that the node depends on. Older releases do not report them.
    #[doc(hidden)]
    #[serde(default)]
    pub disks: Vec<DiskUsage>,
}

impl NodeStats {
    /// Overwrites the node ID with the sender's ID and truncates the lists to their limits. This is necessary because
    /// the sender may be compromised, and pages compare the reports of all nodes.
    #[must_use]
    pub fn checked(mut self, node: NodeId) -> Self {
        self.id = node;
        self.turns.truncate(TURNS_MAX);
        self.ways.truncate(SHOWN_MAX);
        self.circuits.truncate(SHOWN_MAX);
        self.alerts.truncate(ALERTS_MAX);
        self.failing_relays.truncate(SHOWN_MAX);
        self.disks = disks::bounded(&self.disks);
        self
    }
}

/// The Raft status that a control node reports with its statistics.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberStatus {
    /// `leader`, `follower`, `candidate`, `learner` or `stopped`.
    pub role: String,
    /// The latest term that the node knows.
    pub term: u64,
    /// The node that it voted for in that term.
    pub voted_for: NodeId,
    /// The index of the last entry in its log.
    pub log: u64,
    /// The index of the last entry that it knows to be committed.
    pub committed: u64,
    /// The index of the last entry that it has applied.
    pub applied: u64,
    /// The index of the last entry in its snapshot.
    pub snapshot: Option<u64>,
    /// The index of the last entry that it has purged from its log.
    pub purged: Option<u64>,
}

/// A Raft term that this node has seen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Term {
    /// The term number.
    pub term: u64,
    pub leader: Option<String>,
    /// Why the term started, if the node observed the cause.
    pub cause: Option<String>,
    /// When the node first saw the term.
    pub since: WallTime,
}
