//! The flows of a node, and the lanes that carry their bulk data.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// How long flows stalled when their circuit left a silent relay or had none, or their lane was lost: from the last
/// acknowledgement before that to the first answer after it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stall {
    /// Why the circuit or the lane left its relay.
    pub cause: String,
    pub count: u64,
    /// Their sum, in microseconds.
    pub sum_us: u64,
    /// How many were no longer than so many milliseconds.
    pub within_ms: BTreeMap<u64, u64>,
}

impl Stall {
    /// The smallest bound that covers this share of them, in milliseconds; `None` if none does.
    pub fn share_ms(&self, percent: u64) -> Option<u64> {
        let wanted = (self.count * percent).div_ceil(100);
        self.within_ms.iter().find(|(_, count)| **count >= wanted).map(|(ms, _)| *ms)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Flows {
    /// Open at this node.
    pub open: u64,
    /// Ended at this node since it started.
    pub ended: u64,
    /// Tunnels refused at this node since it started.
    pub refused: u64,
    /// The same by the stable code of the reason, by `consumer` or `target`: this node's end of the tunnel.
    #[serde(default)]
    pub refused_by_reason: BTreeMap<String, BTreeMap<String, u64>>,
    /// How long flows of this node have stalled since it started, by cause.
    #[serde(default)]
    pub stalls: Vec<Stall>,
    /// What they use of this node's budget for bytes that their readers have not taken.
    #[serde(default)]
    pub buffered_bytes: u64,
    /// The lanes of large flows.
    #[serde(default)]
    pub lanes: Lanes,
    /// Open in the fleet, by the nodes' last reports: both ends of a flow count it, so it is half their sum.
    pub fleet: Option<u64>,
}

/// The lanes of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lanes {
    /// How many carry a flow.
    pub open: usize,
    /// The same by peer, relay and direction.
    pub paths: Vec<UsedPath>,
    /// Relays that get no lanes to a peer at the moment.
    pub avoided: Vec<AvoidedPath>,
    /// The memory that they may take now.
    pub memory_bytes: usize,
    /// The node's budget for that.
    pub memory_bytes_max: usize,
    /// What lanes have sent since the node started.
    pub sent_bytes: u64,
    pub received_bytes: u64,
    /// How many this node has ended as their sender, by reason.
    pub ended: BTreeMap<String, u64>,
}

impl Lanes {
    /// Whether the node has had a large flow.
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
    /// Whether this node sends.
    pub sends: bool,
    pub lanes: u64,
    /// What they have carried.
    pub bytes: u64,
}

/// A relay that gets no lanes to a peer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AvoidedPath {
    /// The name of the other node.
    pub peer: String,
    /// The name of the relay.
    pub relay: String,
    pub reason: String,
}
