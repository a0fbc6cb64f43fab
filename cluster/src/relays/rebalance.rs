//! Plans circuit moves that spread flows evenly across the relays, at an operator's request.
//!
//! Automatic rebalancing considers latency, spread and failures but not load, so load can pile up on one relay.

use core::time::Duration;
use std::collections::BTreeMap;

use postroad_core::collect::{Collect, StableSort};
use serde::{Deserialize, Serialize};

use crate::{
    id::{CircuitId, NodeId},
    limits::{NEARER_DURATION, NEARER_PERCENT, REBALANCE_MOVES_MAX},
};

#[doc(hidden)]
pub mod rebalancer;

/// A circuit, its relay and its load.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CircuitLoad {
    /// The end that chooses its relay.
    pub node: NodeId,
    /// The other end.
    pub peer: NodeId,
    pub circuit: CircuitId,
    pub relay: NodeId,
    /// The number of flows on the circuit.
    pub flows: u64,
}

impl CircuitLoad {
    /// An idle circuit has no weight. Its pair keeps it on a relay that takes new flows, and would reopen it there.
    const fn weight(&self) -> u64 {
        self.flows
    }
}

/// One move, with the numbers that justify it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CircuitMove {
    /// The circuit before the move.
    pub circuit: CircuitLoad,
    /// The new relay.
    pub to: NodeId,
    /// The flows on the source relay before the move.
    pub from_flows: u64,
    /// The flows on the destination relay before the move.
    pub to_flows: u64,
    /// The round-trip time through the source relay in microseconds, if known.
    pub from_round_trip_us: Option<u64>,
    /// The round-trip time through the destination relay, in microseconds.
    pub to_round_trip_us: u64,
}

/// The usable relays and their distances from the nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RelayTopology {
    /// The relays that accept circuits: ready and not draining.
    pub usable: Vec<NodeId>,
    /// The round trip from each node to each relay that it reaches, in microseconds.
    pub round_trips_us: BTreeMap<(NodeId, NodeId), u64>,
}

impl RelayTopology {
    /// The round trip of a circuit over a relay, if both ends reach it.
    fn round_trip_us(&self, circuit: &CircuitLoad, relay: NodeId) -> Option<u64> {
        let round_trip_from = |node| self.round_trips_us.get(&(node, relay));
        Some(round_trip_from(circuit.node)? + round_trip_from(circuit.peer)?)
    }

    /// Returns the round-trip time through `relay`, or `None` if the circuit would automatically leave that relay for a
    /// much closer one.
    fn stable_round_trip_us(&self, circuit: &CircuitLoad, relay: NodeId) -> Option<u64> {
        let to = self.round_trip_us(circuit, relay)?;
        let nearest = self.usable.iter().filter_map(|other| self.round_trip_us(circuit, *other)).min()?;
        let tolerated = (to * u64::from(NEARER_PERCENT) / 100).max(Duration::as_micros(&NEARER_DURATION) as u64);
        (to < nearest + tolerated).then_some(to)
    }
}

/// Plans the moves greedily. Each move takes a circuit from the busiest relay to a less loaded relay that both ends can
/// reach, and must lower the larger of the two loads. The plan is deterministic.
#[must_use]
pub fn plan(circuits: &[CircuitLoad], relays: &RelayTopology) -> Vec<CircuitMove> {
    let mut circuits = circuits.to_vec();
    circuits.stable_sort_by_key(|circuit| (circuit.node, circuit.peer, circuit.circuit));
    let mut moves: Vec<CircuitMove> = Vec::new();
    while moves.len() < REBALANCE_MOVES_MAX {
        let mut loads: BTreeMap<NodeId, (u64, u64)> = relays.usable.iter().map(|relay| (*relay, (0, 0))).collect_map();
        for circuit in &circuits {
            let (weight, flows) = loads.entry(circuit.relay).or_default();
            *weight += circuit.weight();
            *flows += circuit.flows;
        }
        let Some((at, next)) = best(&circuits, relays, &loads) else { break };
        // Each circuit moves at most once, because a second move would only correct the plan itself.
        let name = |load: &CircuitLoad| (load.node, load.peer, load.circuit);
        if moves.iter().any(|known| name(&known.circuit) == name(&next.circuit)) {
            break;
        }
        circuits[at].relay = next.to;
        moves.push(next);
    }
    moves
}

fn best(
    circuits: &[CircuitLoad],
    relays: &RelayTopology,
    loads: &BTreeMap<NodeId, (u64, u64)>,
) -> Option<(usize, CircuitMove)> {
    let candidate = |(index, circuit): (usize, &CircuitLoad), to: NodeId| {
        let (from_weight, from_flows) = *loads.get(&circuit.relay)?;
        let (to_weight, to_flows) = *loads.get(&to)?;
        let larger = (from_weight - circuit.weight()).max(to_weight + circuit.weight());
        // A difference of one flow is not worth a move.
        if to == circuit.relay || larger + 1 > from_weight {
            return None;
        }
        let to_round_trip_us = relays.stable_round_trip_us(circuit, to)?;
        let next = CircuitMove {
            circuit: circuit.clone(),
            to,
            from_flows,
            to_flows,
            from_round_trip_us: relays.round_trip_us(circuit, circuit.relay),
            to_round_trip_us,
        };
        Some(((from_weight, std::cmp::Reverse((larger, to_round_trip_us, index, to))), (index, next)))
    };
    let all = circuits.iter().enumerate();
    let candidates = all.flat_map(|circuit| relays.usable.iter().filter_map(move |to| candidate(circuit, *to)));
    candidates.max_by_key(|(rank, _)| *rank).map(|(_, found)| found)
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, proptest};

    use super::*;

    fn carried(circuit: u64, relay: u64, flows: u64) -> CircuitLoad {
        CircuitLoad { node: NodeId(10), peer: NodeId(11), circuit: CircuitId(circuit), relay: NodeId(relay), flows }
    }

    fn relays(round_trips_ms: &[(u64, u64)]) -> RelayTopology {
        let usable = round_trips_ms.iter().map(|(relay, _)| NodeId(*relay)).collect();
        let round_trips_us = round_trips_ms
            .iter()
            .flat_map(|(relay, ms)| [10, 11].map(|node| ((NodeId(node), NodeId(*relay)), ms * 1_000)))
            .collect();
        RelayTopology { usable, round_trips_us }
    }

    fn moved(circuits: &[CircuitLoad], relays: &RelayTopology) -> Vec<(u64, u64)> {
        plan(circuits, relays).iter().map(|step| (step.circuit.circuit.0, step.to.0)).collect()
    }

    #[test]
    fn spreads_flows_and_leaves_balanced_circuits_in_place() {
        let near = relays(&[(1, 2), (2, 3), (3, 2)]);
        let all_on_one = [carried(1, 1, 10), carried(2, 1, 10), carried(3, 1, 10)];
        assert_eq!(moved(&all_on_one, &near), [(1, 3), (2, 2)], "the nearer relay should be used first");
        assert_eq!(moved(&[carried(1, 1, 10), carried(2, 2, 10), carried(3, 3, 11)], &near), []);
        // Moving the only circuit would just shift its load elsewhere.
        assert_eq!(moved(&[carried(1, 1, 50)], &near), []);
        assert_eq!(moved(&[carried(1, 1, 0), carried(2, 1, 0)], &near), [], "idle circuits do not count as load");
        let page = plan(&all_on_one, &near);
        assert_eq!((page[0].from_flows, page[0].to_flows, page[1].from_flows), (30, 0, 20));
    }

    #[test]
    fn does_not_move_circuits_to_distant_unreachable_or_draining_relays() {
        let circuits = [carried(1, 1, 10), carried(2, 1, 10)];
        assert_eq!(moved(&circuits, &relays(&[(1, 2), (2, 40)])), [], "a relay 76 ms farther away must not be used");
        assert_eq!(moved(&circuits, &relays(&[(1, 20), (2, 25)])), [(1, 2)], "a relay 10 ms farther away may be used");
        let mut unreached = relays(&[(1, 2), (2, 2)]);
        unreached.round_trips_us.remove(&(NodeId(11), NodeId(2)));
        assert_eq!(moved(&circuits, &unreached), [], "both ends must reach the relay");
        // A draining relay is not a destination, and its remaining load does not count.
        let mut draining = relays(&[(1, 2), (2, 2)]);
        draining.usable.retain(|relay| *relay != NodeId(2));
        assert_eq!(moved(&circuits, &draining), []);
    }

    proptest! {
        /// For any input, planning terminates, moves no circuit twice, and never adds load to the busiest relay.
        #[test]
        fn plans_help(flows in vec((1_u64..5, 0_u64..200), 0..60)) {
            let circuits: Vec<CircuitLoad> =
                flows.iter().enumerate().map(|(index, (relay, flows))| carried(index as u64, *relay, *flows)).collect();
            let near = relays(&[(1, 2), (2, 3), (3, 2), (4, 4)]);
            let moves = plan(&circuits, &near);
            assert!(moves.len() <= REBALANCE_MOVES_MAX);
            let fullest = |circuits: &[CircuitLoad]| {
                let on = |relay| {
                    circuits.iter().filter(|load| load.relay.0 == relay).map(CircuitLoad::weight).sum::<u64>()
                };
                (1..5).map(on).max().unwrap_or(0)
            };
            let mut after = circuits.clone();
            for next in &moves {
                let found = after.iter_mut().find(|load| load.circuit == next.circuit.circuit).unwrap();
                assert_eq!(found.relay, next.circuit.relay);
                found.relay = next.to;
            }
            let ids: std::collections::BTreeSet<_> = moves.iter().map(|step| step.circuit.circuit).collect();
            assert_eq!(ids.len(), moves.len());
            assert!(fullest(&after) <= fullest(&circuits));
        }
    }
}
