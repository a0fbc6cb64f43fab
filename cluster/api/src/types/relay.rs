//! The JSON of requests about relays.

use postroad_cluster::id::{Name, NodeId};
use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

use crate::status::relays::{CircuitLoad, Relay, Session, SharedDomain};

/// The result of draining or resuming a relay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelayDrainResult {
    /// The relay.
    pub id: NodeId,
    pub name: String,
    /// Whether this changed anything.
    pub changed: bool,
    /// Whether it is connected to the control nodes; nothing if the leader did not answer.
    pub connected: Option<bool>,
}

/// What `relay rebalance` asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rebalance {
    /// Whether only the plan is wanted.
    pub dry_run: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RebalanceResult {
    /// Whether only the plan was wanted.
    pub dry_run: bool,
    /// The moves, in order.
    pub moves: Vec<CircuitMove>,
    /// The nodes that try their failed automatic moves again.
    #[serde(default)]
    pub retried: Vec<String>,
}

/// A circuit that was moved, or would be.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CircuitMove {
    /// The node that chooses its relay.
    pub node: String,
    /// The node at the other end.
    pub peer: String,
    /// Its number, as text since it takes all 64 bits.
    pub circuit: String,
    /// The relay that it leaves.
    pub from: String,
    /// The relay that it goes to.
    pub to: String,
    /// Flows on it.
    pub flows: u64,
    /// The reason for the move.
    pub why: String,
    pub done: bool,
}

/// What `relay show` shows.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RelayDetails {
    pub relay: Relay,
    /// The failure domains that it shares with other relays.
    pub shares: Vec<SharedDomain>,
    /// The session to it of the node that was asked.
    pub session: Option<Session>,
    /// The circuits on it.
    pub carries: Vec<CircuitLoad>,
}

/// The result of renewing a relay's certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelayRenewed {
    pub name: Name,
    /// When the new certificate expires.
    pub expires: WallTime,
}
