//! JSON types for requests about relays.

use postroad_cluster::id::{Name, NodeId};
use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

use crate::status::relays::{CircuitLoad, Relay, Session, SharedDomain};

/// The result of draining or resuming a relay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelayDrainResult {
    /// The relay's node ID.
    pub id: NodeId,
    pub name: String,
    /// Whether this changed anything.
    pub changed: bool,
    /// Whether the relay is connected to the control nodes. `None` if the leader did not respond.
    pub connected: Option<bool>,
}

/// The request for `relay rebalance`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rebalance {
    /// Whether to only return the plan.
    pub dry_run: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RebalanceResult {
    /// Whether this was a dry run.
    pub dry_run: bool,
    /// The moves, in order.
    pub moves: Vec<CircuitMove>,
    /// The nodes that are retrying their failed automatic moves.
    #[serde(default)]
    pub retried: Vec<String>,
}

/// A circuit that was moved, or that would be moved in a dry run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CircuitMove {
    /// The node that chooses its relay.
    pub node: String,
    /// The node at the other end.
    pub peer: String,
    /// The circuit number. It is a string because it uses all 64 bits.
    pub circuit: String,
    /// The old relay.
    pub from: String,
    /// The new relay.
    pub to: String,
    /// The number of flows on the circuit.
    pub flows: u64,
    /// The reason for the move.
    pub why: String,
    pub done: bool,
}

/// The response for `relay show`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RelayDetails {
    pub relay: Relay,
    /// The failure domains that it shares with other relays.
    pub shares: Vec<SharedDomain>,
    /// The responding node's session with the relay.
    pub session: Option<Session>,
    /// The circuits that the relay carries.
    pub carries: Vec<CircuitLoad>,
}

/// The result of renewing a relay's certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelayRenewed {
    pub name: Name,
    /// When the new certificate expires.
    pub expires: WallTime,
}
