//! The figures that a node reports for the overview.

use postroad_cluster::id::{NodeId, Role};
use postroad_core::{level::Level, time::WallTime};
use serde::{Deserialize, Serialize};

use crate::status::{
    node::Renewals,
    problem::{Problem, Severity},
    relays::{Channel, Flows, RelayService},
};

/// The seconds for which a node reports the turns of its actors.
#[doc(hidden)]
pub const TURNS_MAX: usize = 20;

/// Sessions and circuits that a node reports; the rest is on its own pages.
#[doc(hidden)]
pub const SHOWN_MAX: usize = 256;

/// Alerts that a node reports; if there are more, they have a common cause.
#[doc(hidden)]
pub const ALERTS_MAX: usize = 16;

/// The actor that leads a ranking, such as the busiest one.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TopActor {
    pub path: String,
    /// Events that wait for it.
    pub depth: usize,
    /// The share of time that its turns take.
    pub busy_share: f64,
}

/// The session of a node with a relay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionStats {
    pub relay: NodeId,
    /// Whether the session is established.
    pub up: bool,
    /// Whether its packets travel over TCP.
    #[serde(default)]
    pub over_tcp: bool,
    /// Its last round trip, in microseconds.
    pub round_trip_us: Option<u64>,
    /// Why the last attempt or session ended.
    pub last_error: Option<String>,
}

/// The numbers of a circuit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CircuitStats {
    /// The node at the other end.
    pub peer: NodeId,
    /// The circuit's number: two nodes may have several.
    #[serde(default)]
    pub circuit: u64,
    /// The relay that carries it.
    pub relay: Option<NodeId>,
    /// Why it is on that relay.
    pub choice: String,
    /// Moves so far.
    pub moves: u64,
    /// The reason of its last move.
    pub move_reason: Option<String>,
    /// Whether its relay is silent and there is no other.
    pub stranded: bool,
    /// Bytes sent and received.
    pub bytes: u64,
    /// Open flows on it.
    pub flows: u64,
    pub channels: Vec<Channel>,
}

/// One node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NodeStats {
    /// Its number.
    pub id: NodeId,
    pub name: String,
    pub roles: Vec<Role>,
    /// When these were true, by its wall clock: up to a second before it sent them.
    pub now: WallTime,
    /// Its wall clock when it sent them; older releases do not report it.
    #[serde(default)]
    pub clock: Option<WallTime>,
    /// The release that it runs.
    pub version: String,
    /// The cluster's format level, as far as this node knows it.
    #[serde(default)]
    pub level: Level,
    /// Its own severity.
    pub severity: Severity,
    /// How many problems it has.
    pub problems: usize,
    pub actors: usize,
    pub down: usize,
    /// Restarts since it started.
    pub restarts: u64,
    /// Events that wait in all mailboxes.
    pub depth: usize,
    /// The actor for which most events wait.
    pub deepest: Option<TopActor>,
    pub busiest: Option<TopActor>,
    /// Turns of all actors in each of the last seconds, oldest first.
    pub turns: Vec<u32>,
    pub flows: Flows,
    /// Its sessions.
    pub ways: Vec<SessionStats>,
    pub circuits: Vec<CircuitStats>,
    pub relay: Option<RelayService>,
    /// Certificate and lease, which end unless they are renewed.
    pub watch: Renewals,
    /// Its part in the control plane, on control nodes.
    pub member: Option<MemberStatus>,
    /// Its problems that other nodes cannot see, worst first.
    #[serde(rename = "alarms", default)]
    pub alerts: Vec<Problem>,
    /// The relays that it avoids since they have failed, and how often each has.
    #[serde(default)]
    pub failing_relays: Vec<(NodeId, u32)>,
}

impl NodeStats {
    /// The report with the number of the node that sent it, and with its lists cut to their limits. The node may be
    /// compromised, and pages compare the reports of all nodes.
    #[must_use]
    pub fn checked(mut self, node: NodeId) -> Self {
        self.id = node;
        self.turns.truncate(TURNS_MAX);
        self.ways.truncate(SHOWN_MAX);
        self.circuits.truncate(SHOWN_MAX);
        self.alerts.truncate(ALERTS_MAX);
        self.failing_relays.truncate(SHOWN_MAX);
        self
    }
}

/// A member of the group, as it reports itself with its stats.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberStatus {
    /// `leader`, `follower`, `candidate`, `learner` or `stopped`.
    pub role: String,
    /// The term that it knows.
    pub term: u64,
    /// The node that it gave its vote to in that term.
    pub voted_for: NodeId,
    /// The last entry of its log.
    pub log: u64,
    /// How far it knows the log to be committed.
    pub committed: u64,
    /// How far it has applied it.
    pub applied: u64,
    /// The last entry in its snapshot.
    pub snapshot: Option<u64>,
    /// The last entry that it has removed from its log.
    pub purged: Option<u64>,
}

/// A term that this node has seen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Term {
    /// Its number.
    pub term: u64,
    pub leader: Option<String>,
    /// Why it began, if the node saw that.
    pub cause: Option<String>,
    /// When the node saw it first.
    pub since: WallTime,
}
