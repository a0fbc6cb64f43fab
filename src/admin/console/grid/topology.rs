//! The tables for the Topology page: circuits, sessions, and the relays, which the browser shows in its diagram
//! instead.

use std::collections::BTreeMap;

use postroad_actors::relays::status::RelayState;
use postroad_cluster::id::NodeId;
use postroad_host::output::format::{self, microseconds, nonzero};

use super::{CellStyle, Form, Grid, Layout, State, Target, cell, overview::relay_state};
use crate::model::topology::{CircuitLine, SessionLine, Topology};

/// The maximum number of round-trip columns. No screen fits more, and the page may come from a compromised node.
const COLUMNS_MAX: usize = 64;

/// The text version of the page.
pub fn topology(page: &Topology) -> Vec<Grid> {
    vec![relays(page), circuits(&page.threads, &page.names()), sessions(page)]
}

fn relays(page: &Topology) -> Grid {
    Grid::new("Relays")
        .of(page.domains.iter().flat_map(|domain| domain.hubs.iter().map(|hub| (domain.name.as_str(), hub))))
        .column("relay", |(_, hub)| &hub.name)
        .column("failure domain", |(domain, _)| if domain.is_empty() { "not declared" } else { domain })
        .column("state", |(_, hub)| {
            if hub.silent && hub.state != RelayState::Unreachable {
                State::Silent.named("node unreachable")
            } else {
                relay_state(hub.state).named(hub.state.as_str())
            }
        })
        .column(">sessions", |(_, hub)| nonzero(hub.sessions as u64))
        .column(">flows", |(_, hub)| nonzero(hub.flows))
        .column(">load", |(_, hub)| hub.forwards.map(|bytes| format!("{}/s", format::bytes(bytes))))
        .rows(|(_, hub), row| row.target = Some(Target::Relay(hub.name.clone())))
        .done()
}

pub fn circuits(circuits: &[CircuitLine], name: &impl Fn(NodeId) -> String) -> Grid {
    Grid::new("Circuits")
        .about(circuits.len().to_string())
        .empty(
            cell("No circuits. Nodes open one when they share a link: ")
                .and(cell("postroad link add").form(&Form::Code)),
        )
        .of(circuits)
        .column("between", |circuit| format!("{} ⇄ {}", name(circuit.one), name(circuit.other)))
        .column("relay", |circuit| match circuit.relay {
            Some(relay) => cell(name(relay)).to(Target::Relay(name(relay))),
            None => cell("waiting for a relay").style(CellStyle::Bad),
        })
        .column(">flows", |circuit| nonzero(circuit.flows))
        .column(">traffic", |circuit| format::bytes(circuit.bytes))
        .column(">moves", |circuit| nonzero(circuit.moves))
        .column("why this relay", |circuit| cell(&circuit.choice).dim().layout(Layout::Wrap))
        .rows(|circuit, row| {
            row.key = Some(format!("circuit {} {} {}", circuit.one, circuit.other, circuit.circuit));
            row.style = if circuit.relay.is_some() { CellStyle::Plain } else { CellStyle::Bad };
        })
        .done()
}

/// Each node's round-trip times, with one column per relay in the browser and a single list in text.
pub fn sessions(page: &Topology) -> Grid {
    let name = page.names();
    let mut nodes: BTreeMap<NodeId, BTreeMap<NodeId, &SessionLine>> = BTreeMap::new();
    for session in &page.spokes {
        nodes.entry(session.node).or_default().insert(session.relay, session);
    }
    let describe = |session: &&SessionLine| match session.round_trip_us {
        _ if !session.up => format!("{} down", name(session.relay)),
        Some(us) => format!("{} {}", name(session.relay), microseconds(us)),
        None => name(session.relay),
    };
    let established = page.spokes.iter().filter(|session| session.up).count();
    let mut grid = Grid::new("Sessions")
        .about(format!("{established} of {} established", page.spokes.len()))
        .empty("No node has a session with a relay yet.")
        .of(&nodes)
        .column("from", |(node, _)| name(*node))
        .narrow("relays (round trip)", |(_, sessions)| sessions.values().map(describe).collect::<Vec<_>>().join(", "));
    let mut relays = page.domains.iter().flat_map(|domain| &domain.hubs);
    for relay in relays.by_ref().take(COLUMNS_MAX) {
        grid = grid.wide(&format!(">{}", relay.name), |(_, sessions)| match sessions.get(&relay.id) {
            Some(session) if session.up => session.round_trip_us.map(microseconds).map_or_else(|| cell("up"), cell),
            Some(_) => cell("down").style(CellStyle::Bad),
            None => cell("·").dim(),
        });
    }
    if let left_out @ 1.. = relays.count() {
        grid = grid.wide(&format!("and {left_out} more relays"), |_| "");
    }
    grid.rows(|(node, sessions), row| {
        row.target = Some(Target::Node(name(*node)));
        row.style = if sessions.values().all(|session| session.up) { CellStyle::Plain } else { CellStyle::Bad };
    })
    .done()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Live updates keep only one row per key.
    #[test]
    fn circuits_of_same_pair_have_distinct_row_keys() {
        let lines = [7, 8].map(|number| CircuitLine {
            one: NodeId(1),
            other: NodeId(2),
            circuit: number,
            relay: Some(NodeId(3)),
            flows: 4,
            bytes: 5,
            moves: 0,
            choice: String::new(),
        });
        let keys: Vec<String> =
            circuits(&lines, &|id| id.to_string()).rows.into_iter().filter_map(|row| row.key).collect();
        assert_eq!(keys, ["circuit n1 n2 7", "circuit n1 n2 8"]);
    }
}
