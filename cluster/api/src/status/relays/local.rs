//! The sessions, circuits and links of one node, and its service as a relay.

use std::collections::BTreeMap;

use postroad_cluster::id::{LinkId, NodeId};
use serde::{Deserialize, Serialize};

/// The session of this node with a relay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    pub relay: NodeId,
    pub name: String,
    /// Where it is dialled.
    pub address: String,
    /// Whether it is established.
    pub up: bool,
    /// `idle`, `dialling`, `greeting`, `up`, `waiting` or `left`.
    pub phase: String,
    /// Failed attempts in a row.
    pub failures: u32,
    /// Why the last attempt or session ended.
    pub last_error: Option<String>,
    /// The last round trip, in microseconds.
    pub round_trip_us: Option<u64>,
    /// For how many seconds its packets have travelled over TCP, if they do since UDP gets no answer.
    #[serde(default)]
    pub over_tcp_seconds: Option<u64>,
    /// Endpoints that the relay has confirmed.
    pub registered: usize,
    /// Endpoints that should be registered there.
    pub endpoints: usize,
    /// Refused registrations by link, with the reason.
    pub refused: BTreeMap<LinkId, String>,
}

/// The path over one relay, as a circuit knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Channel {
    pub relay: NodeId,
    pub name: String,
    /// Whether it may carry the circuit now.
    pub candidate: bool,
    /// Whether the session to it is up.
    pub connected: bool,
    /// Whether it is a last resort, since it drains.
    pub avoided: bool,
    /// Whether it is a last resort, since it does not carry packets of the circuit's size.
    #[serde(default)]
    pub too_small: bool,
    /// The round trip of probes to the peer and back, in microseconds.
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
    /// Why that one, with the measurements of that moment.
    pub choice: String,
    /// Open flows on it at this node.
    pub flows: u64,
    /// Whether new flows open on it, or why they do so on others first.
    pub takes_flows: String,
    /// Whether its relay is silent and there is no other.
    pub stranded: bool,
    /// Moves so far.
    pub moves: u64,
    /// Why it moved last.
    pub move_reason: Option<String>,
    /// Datagrams sent again after silences.
    pub replayed: u64,
    pub sent_bytes: u64,
    pub received_bytes: u64,
    pub channels: Vec<Channel>,
}

/// A link of this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    /// Its number.
    pub id: LinkId,
    pub name: String,
    /// The generation of its route.
    pub generation: u64,
    /// Where this node listens for it.
    pub listen: Option<String>,
    /// `none`, `opening`, `open` or `failed`; `None` while its actor is not up.
    pub listener: Option<String>,
    /// Why the listener could not be opened.
    pub failure: Option<String>,
    /// The node that connects to the target.
    pub target: NodeId,
    /// That node's name.
    pub target_name: String,
    /// The target, if this is its node.
    pub target_address: Option<String>,
    /// How many relays receive its new connections.
    pub spread: u8,
    /// Relays that hold the endpoint, if this is the target node.
    pub registered_at: Vec<String>,
    /// Open flows of it at this node.
    pub flows: u64,
    pub sent_bytes: u64,
    pub received_bytes: u64,
    /// Open flows by the relay that carries them; those without a relay are under an empty name.
    pub flows_by_relay: BTreeMap<String, u64>,
    /// Open flows by the number of the circuit that they are on.
    pub flows_by_circuit: BTreeMap<String, CircuitFlows>,
}

/// Flows of a link on one circuit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CircuitFlows {
    pub flows: u64,
    /// The relay that carries the circuit.
    pub relay: Option<String>,
    /// Why the newest of them opened there, at the consumer's end.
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
    /// Tunnels admitted since the start, those ahead of need too.
    pub admitted: u64,
    /// Refusals since the start, by code.
    pub refused: BTreeMap<String, u64>,
    /// Nodes whose packets come over TCP.
    #[serde(default)]
    pub over_tcp: usize,
    /// Why none can come that way, if so.
    #[serde(default)]
    pub tcp_failure: Option<String>,
    /// Packets forwarded.
    pub packets: u64,
    /// Bytes forwarded.
    pub bytes: u64,
    /// Sessions since the start of nodes that had had one before; older releases do not count them.
    #[serde(default)]
    pub reconnects: Option<u64>,
    /// The resident memory of the node's worker.
    #[serde(default)]
    pub memory_bytes: Option<u64>,
}
