//! The model for the Topology page: nodes, relays grouped by failure domain, sessions and circuits.
//! [`chart`](crate::console::chart) draws it.

use std::collections::{BTreeMap, btree_map::Entry};

use postroad_actors::relays::status::RelayState;
use postroad_cluster::id::{NodeId, Role};
use postroad_core::{collect::StableSort, time::WallTime};
use serde::{Deserialize, Serialize};

use super::overview::{NodeCard, Overview};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelayBox {
    pub id: NodeId,
    pub name: String,
    pub state: RelayState,
    /// Whether it is on a control node.
    pub local: bool,
    /// Whether it is the control plane's leader.
    pub leads: bool,
    /// Whether it is unreachable.
    pub silent: bool,
    /// The number of its sessions.
    pub sessions: usize,
    /// The total bytes that it has forwarded.
    pub bytes: u64,
    /// The number of flows that it carries, as reported by the nodes.
    pub flows: u64,
    /// The bytes that it forwards per second.
    #[serde(default)]
    pub forwards: Option<u64>,
}

/// Relays that fail together, according to their declared failure domain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Domain {
    /// The name of the shared failure domain, or an empty string if none was declared.
    pub name: String,
    /// The relays in this failure domain.
    pub hubs: Vec<RelayBox>,
}

/// A node that is not a relay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeBox {
    pub id: NodeId,
    pub name: String,
    /// Whether it is unreachable.
    pub silent: bool,
    /// Its open flows.
    pub flows: u64,
}

/// A node's session with a relay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionLine {
    pub node: NodeId,
    pub relay: NodeId,
    /// Whether it is established.
    pub up: bool,
    /// Its last round-trip time, in microseconds.
    pub round_trip_us: Option<u64>,
}

/// A circuit and the relay that carries it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CircuitLine {
    /// The end with the lower node ID.
    pub one: NodeId,
    /// The other end.
    pub other: NodeId,
    /// The circuit's ID.
    #[serde(default)]
    pub circuit: u64,
    /// The relay that carries it, or `None` if it is waiting for one.
    pub relay: Option<NodeId>,
    /// The number of flows on it.
    pub flows: u64,
    /// The total bytes transferred in both directions.
    pub bytes: u64,
    /// How often it has changed relays.
    pub moves: u64,
    /// Why it is on that relay.
    pub choice: String,
}

/// The model for the Topology page.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topology {
    pub cluster: String,
    /// When the page was built.
    pub now: WallTime,
    /// The relays by failure domain, with those on control nodes first.
    pub domains: Vec<Domain>,
    /// The other nodes.
    pub leaves: Vec<NodeBox>,
    /// Sessions.
    pub spokes: Vec<SessionLine>,
    /// Circuits.
    pub threads: Vec<CircuitLine>,
}

impl Topology {
    /// Returns a function that maps a node ID to its name, or to the ID itself if the node is unknown.
    pub fn names(&self) -> impl Fn(NodeId) -> String {
        let hubs = self.domains.iter().flat_map(|domain| &domain.hubs).map(|hub| (hub.id, &hub.name));
        let leaves = self.leaves.iter().map(|leaf| (leaf.id, &leaf.name));
        let names: BTreeMap<NodeId, &String> = hubs.chain(leaves).collect();
        move |id| names.get(&id).map_or_else(|| id.to_string(), |name| (*name).clone())
    }
}

/// Builds the topology from the overview.
pub fn topology(overview: &Overview) -> Topology {
    // Omit the circuits, sessions and flows of unreachable nodes, because their last reports are stale.
    let stats = || overview.cards.iter().filter_map(NodeCard::current);
    let mut threads: Vec<CircuitLine> = Vec::new();
    let mut known: BTreeMap<(NodeId, NodeId, u64), usize> = BTreeMap::new();
    for from in stats() {
        for circuit in &from.circuits {
            let one = from.id.min(circuit.peer);
            let other = from.id.max(circuit.peer);
            let flows = circuit.flows;
            match known.entry((one, other, circuit.circuit)) {
                // Both ends report the circuit, but only the end that opens flows knows how many there are.
                Entry::Occupied(at) => {
                    let thread = &mut threads[*at.get()];
                    thread.flows = thread.flows.max(flows);
                    thread.bytes = thread.bytes.max(circuit.bytes);
                }
                Entry::Vacant(free) => {
                    free.insert(threads.len());
                    threads.push(CircuitLine {
                        one,
                        other,
                        circuit: circuit.circuit,
                        relay: if circuit.stranded { None } else { circuit.relay },
                        flows,
                        bytes: circuit.bytes,
                        moves: circuit.moves,
                        choice: circuit.choice.clone(),
                    });
                }
            }
        }
    }
    let mut flows: BTreeMap<NodeId, u64> = BTreeMap::new();
    for thread in &threads {
        if let Some(relay) = thread.relay {
            let sum = flows.entry(relay).or_default();
            *sum = sum.saturating_add(thread.flows);
        }
    }
    let mut domains: Vec<Domain> = Vec::new();
    let mut relays: Vec<_> = overview.relays.list.iter().collect();
    relays.stable_sort_by_key(|relay| (!relay.local, relay.domain.host.clone(), relay.name.clone()));
    for relay in relays {
        let card = overview.cards.iter().find(|card| card.id == relay.id);
        let service = card.and_then(|card| card.current()?.relay.as_ref());
        let hub = RelayBox {
            id: relay.id,
            name: relay.name.clone(),
            state: relay.state,
            local: relay.local,
            leads: card.is_some_and(|card| card.leads),
            silent: card.is_some_and(NodeCard::silent),
            sessions: service.map_or(0, |service| service.sessions),
            bytes: service.map_or(0, |service| service.bytes),
            flows: flows.get(&relay.id).copied().unwrap_or_default(),
            forwards: card.and_then(|card| card.heard.forwards),
        };
        let domain = &relay.domain;
        let parts = [&domain.host, &domain.power, &domain.network];
        let name = parts.into_iter().flatten().map(ToString::to_string).collect::<Vec<_>>().join(" · ");
        match domains.iter_mut().find(|known| known.name == name && !name.is_empty()) {
            Some(known) => known.hubs.push(hub),
            None => domains.push(Domain { name, hubs: vec![hub] }),
        }
    }
    let is_hub = |id: NodeId| overview.relays.list.iter().any(|relay| relay.id == id);
    let leaves = overview.cards.iter().filter(|card| !is_hub(card.id) && !card.roles.contains(&Role::Relay));
    let leaves = leaves.map(|card| NodeBox {
        id: card.id,
        name: card.name.clone(),
        silent: card.silent(),
        flows: card.current().map_or(0, |stats| stats.flows.open),
    });
    let leaves = leaves.collect();
    let spokes = stats().flat_map(|from| {
        from.ways.iter().map(|session| SessionLine {
            node: from.id,
            relay: session.relay,
            up: session.up,
            round_trip_us: session.round_trip_us,
        })
    });
    let spokes = spokes.filter(|spoke| spoke.node != spoke.relay).collect();
    Topology { cluster: overview.cluster.clone(), now: overview.now, domains, leaves, spokes, threads }
}
