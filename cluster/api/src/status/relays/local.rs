//! The sessions, circuits and links of one node, and its relay service.

use std::collections::BTreeMap;

use postroad_cluster::id::{LinkId, NodeId};
use serde::{Deserialize, Serialize};

/// This node's session with a relay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    pub relay: NodeId,
    pub name: String,
    /// The address that is dialled.
    pub address: String,
    /// Whether it is established.
    pub up: bool,
    /// `idle`, `dialling`, `greeting`, `up`, `waiting` or `left`.
    pub phase: String,
    /// The number of consecutive failed attempts.
    pub failures: u32,
    /// Why the last attempt or session ended.
    pub last_error: Option<String>,
    /// The latest round-trip time, in microseconds.
    pub round_trip_us: Option<u64>,
    /// How many seconds ago the session fell back to TCP because UDP got no response. `None` if it uses UDP.
    #[serde(default)]
    pub over_tcp_seconds: Option<u64>,
    /// The number of endpoints that the relay has confirmed.
    pub registered: usize,
    /// The number of endpoints that should be registered with the relay.
    pub endpoints: usize,
    /// Rejected registrations by link, with the reason.
    pub refused: BTreeMap<LinkId, String>,
}

/// The path of a circuit through one relay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Channel {
    pub relay: NodeId,
    pub name: String,
    /// Whether the relay can currently carry the circuit.
    pub candidate: bool,
    /// Whether the session with the relay is up.
    pub connected: bool,
    /// Whether the relay is a last resort because it is draining.
    pub avoided: bool,
    /// Whether the relay is a last resort because it cannot carry packets of the circuit's size.
    #[serde(default)]
    pub too_small: bool,
    /// The round-trip time of probes to the peer, in microseconds.
    pub round_trip_us: Option<u64>,
}

/// A circuit to another node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Circuit {
    /// The node at the other end.
    pub peer: NodeId,
    pub peer_name: String,
    /// The circuit's number.
    pub circuit: u64,
    /// Whether its connection is established.
    pub connected: bool,
    /// The relay that carries it.
    pub relay: Option<NodeId>,
    pub relay_name: Option<String>,
    /// Why that relay was chosen, including the measurements at the time.
    pub choice: String,
    /// The number of open flows on the circuit at this node.
    pub flows: u64,
    /// Whether new flows use this circuit, or why other circuits are preferred.
    pub takes_flows: String,
    /// Whether its relay is unresponsive and no other relay is available.
    pub stranded: bool,
    /// The number of moves so far.
    pub moves: u64,
    /// The reason for the last move.
    pub move_reason: Option<String>,
    /// The number of datagrams that were retransmitted after a relay went silent.
    pub replayed: u64,
    pub sent_bytes: u64,
    pub received_bytes: u64,
    pub channels: Vec<Channel>,
}

/// A link of this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    /// The link ID.
    pub id: LinkId,
    pub name: String,
    /// The generation of its route.
    pub generation: u64,
    /// The address on which this node listens for the link.
    pub listen: Option<String>,
    /// `none`, `opening`, `open` or `failed`; `None` while its actor is not up.
    pub listener: Option<String>,
    /// Why the listener could not be opened.
    pub failure: Option<String>,
    /// The node that connects to the target.
    pub target: NodeId,
    /// That node's name.
    pub target_name: String,
    /// The target address, if this is the target node.
    pub target_address: Option<String>,
    /// How many relays receive its new connections.
    pub spread: u8,
    /// The relays with which the endpoint is registered, if this is the target node.
    pub registered_at: Vec<String>,
    /// The number of the link's open flows at this node.
    pub flows: u64,
    pub sent_bytes: u64,
    pub received_bytes: u64,
    /// Open flows by the relay that carries them. Flows without a relay are listed under an empty name.
    pub flows_by_relay: BTreeMap<String, u64>,
    /// Open flows by circuit number.
    pub flows_by_circuit: BTreeMap<String, CircuitFlows>,
}

/// The flows of a link on one circuit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CircuitFlows {
    pub flows: u64,
    /// The relay that carries the circuit.
    pub relay: Option<String>,
    /// Why the newest flow was opened on this circuit. Only set at the consumer's end.
    pub why: Option<String>,
}

/// The relay service of this node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelayService {
    pub sessions: usize,
    /// Registered endpoints.
    pub registrations: usize,
    /// Open channels.
    pub channels: usize,
    /// Open lanes.
    #[serde(default)]
    pub lanes: usize,
    /// Tunnels admitted since the service started, including those admitted in advance.
    pub admitted: u64,
    /// Rejections since the service started, by error code.
    pub refused: BTreeMap<String, u64>,
    /// The number of nodes whose packets arrive over TCP.
    #[serde(default)]
    pub over_tcp: usize,
    /// Why the relay cannot accept packets over TCP, if it cannot.
    #[serde(default)]
    pub tcp_failure: Option<String>,
    /// Packets forwarded.
    pub packets: u64,
    /// Bytes forwarded.
    pub bytes: u64,
    /// The number of sessions since the service started that were opened by a node that had been connected before.
    /// Older releases do not count them.
    #[serde(default)]
    pub reconnects: Option<u64>,
    /// The resident memory of the node's worker process.
    #[serde(default)]
    pub memory_bytes: Option<u64>,
}
