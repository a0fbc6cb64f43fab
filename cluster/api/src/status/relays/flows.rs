//! The flows of a node, and the lanes that carry their bulk data.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Statistics on how long flows stalled because their circuit left an unresponsive relay or had no relay, or because
/// their lane was lost. A stall lasts from the last acknowledgement before the event to the first response after it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stall {
    /// Why the circuit or the lane left its relay.
    pub cause: String,
    pub count: u64,
    /// The total duration of the stalls, in microseconds.
    pub sum_us: u64,
    /// A cumulative histogram: the number of stalls that lasted at most the given number of milliseconds.
    pub within_ms: BTreeMap<u64, u64>,
}

impl Stall {
    /// Returns the smallest bucket bound, in milliseconds, that covers `percent` of the stalls. Returns `None` if no
    /// bucket does.
    pub fn share_ms(&self, percent: u64) -> Option<u64> {
        let rank = (self.count * percent).div_ceil(100);
        self.within_ms.iter().find(|(_, count)| **count >= rank).map(|(ms, _)| *ms)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Flows {
    /// The number of open flows at this node.
    pub open: u64,
    /// The number of flows that have ended at this node since it started.
    pub ended: u64,
    /// The number of tunnels rejected at this node since it started.
    pub refused: u64,
    /// The rejected tunnels by this node's end of the tunnel (`consumer` or `target`), and then by error code.
    #[serde(default)]
    pub refused_by_reason: BTreeMap<String, BTreeMap<String, u64>>,
    /// The stalls of this node's flows since it started, by cause.
    #[serde(default)]
    pub stalls: Vec<Stall>,
    /// The unread data that this node buffers for its flows and in its HTTP ingress.
    #[serde(default)]
    pub buffered_bytes: u64,
    /// The lanes of large flows.
    #[serde(default)]
    pub lanes: Lanes,
    /// The number of open flows in the cluster. It is half the sum of the nodes' last reports, because both ends count
    /// each flow.
    pub fleet: Option<u64>,
}

/// The lanes of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lanes {
    /// The number of lanes that carry a flow.
    pub open: usize,
    /// The open lanes by peer, relay and direction.
    pub paths: Vec<UsedPath>,
    /// Relays that are currently not used for lanes to a peer.
    pub avoided: Vec<AvoidedPath>,
    /// The memory that the lanes may currently use.
    pub memory_bytes: usize,
    /// The node's memory budget for lanes.
    pub memory_bytes_max: usize,
    /// The bytes that lanes have sent since the node started.
    pub sent_bytes: u64,
    pub received_bytes: u64,
    /// The number of lanes that this node has closed as the sender, by reason.
    pub ended: BTreeMap<String, u64>,
}

impl Lanes {
    /// Returns whether the node has had a large flow.
    pub const fn are_used(&self) -> bool {
        self.sent_bytes > 0 || self.received_bytes > 0 || !self.avoided.is_empty()
    }
}

/// The lanes to or from a peer through one relay.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsedPath {
    /// The name of the other node.
    pub peer: String,
    /// The name of the relay.
    pub relay: String,
    /// Whether this node is the sender.
    pub sends: bool,
    pub lanes: u64,
    /// The bytes that the lanes have carried.
    pub bytes: u64,
}

/// A relay that is not used for lanes to a peer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AvoidedPath {
    /// The name of the other node.
    pub peer: String,
    /// The name of the relay.
    pub relay: String,
    pub reason: String,
}
