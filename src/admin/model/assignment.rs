//! Explains a link's relay assignment: each relay's round-trip times, its role and the reason for it, and the cost of
//! the link's spread.

use std::collections::BTreeMap;

use postroad_actors::relays::status::{Relay, RelayState};
use postroad_cluster::{
    limits::{CIRCUIT_SEND_WINDOW_BYTES, REASON_BYTES_MAX, RESEND_BUFFER_BYTES_MAX},
    printable::cleaned,
    relays::assignment::{RatedRelay, RelayRole},
};
use postroad_core::collect::StableSort;
use postroad_host::output::format::{bytes, plural};

use super::{
    explain::{AssignedRelay, CircuitExplanation},
    overview::{NodeCard, Overview},
};

/// One row for each relay and each pair of nodes that has a circuit. Moves the ratings out of `circuits`.
pub fn assignment(overview: &Overview, circuits: &mut [CircuitExplanation]) -> Vec<AssignedRelay> {
    let cards: BTreeMap<&str, &NodeCard> = overview.cards.iter().map(|card| (card.name.as_str(), card)).collect();
    let mut rows = Vec::new();
    for circuit in circuits.iter_mut().filter(|circuit| !circuit.ratings.is_empty()) {
        let ratings = std::mem::take(&mut circuit.ratings);
        let ends = [&circuit.node, &circuit.peer].map(|name| (name.as_str(), cards.get(name.as_str()).copied()));
        let rated = |relay: &Relay| ratings.iter().find(|rated| rated.relay == relay.id);
        rows.extend(overview.relays.list.iter().map(|relay| row(ends, relay, rated(relay))));
    }
    rows.stable_sort_by_key(|row| (row.node.clone(), row.peer.clone(), row.role, row.path_us));
    rows
}

fn row(ends: [(&str, Option<&NodeCard>); 2], relay: &Relay, rated: Option<&RatedRelay>) -> AssignedRelay {
    let sessions = ends.map(|(_, card)| card?.current()?.ways.iter().find(|session| session.relay == relay.id));
    let [node_us, peer_us] = sessions.map(|session| session.filter(|session| session.up)?.round_trip_us);
    let missing = ends.iter().zip(sessions).filter(|(_, session)| session.is_some_and(|session| !session.up));
    let missing: Vec<&str> = missing.map(|((name, _), _)| *name).collect();
    let (role, why) = match rated {
        // RP-66: every node must reach each relay that it may be assigned.
        _ if !missing.is_empty() => (RelayRole::Unused, format!("it is unreachable from {}", missing.join(" and "))),
        Some(rated) => (rated.role, cleaned(&rated.why, REASON_BYTES_MAX)),
        None if relay.state == RelayState::Ready => (RelayRole::Unused, "the pair has no channel there".to_owned()),
        None => (RelayRole::Unused, format!("it is {}", relay.state.as_str())),
    };
    let [node, peer] = ends.map(|(name, _)| name.to_owned());
    let path_us = rated.and_then(|rated| rated.round_trip_us);
    AssignedRelay { node, peer, relay: relay.name.clone(), node_us, peer_us, path_us, role, why }
}

/// Describes the cost of the spread (RP-66), or returns `None` if there is no circuit.
pub fn price(circuits: &[CircuitExplanation]) -> Option<String> {
    let dialled = || circuits.iter().filter(|circuit| circuit.chooses);
    let spread = dialled().filter_map(|circuit| circuit.spread).max()?;
    let channels: usize = dialled().map(|circuit| circuit.choices.len()).sum();
    Some(format!(
        "A spread of {spread} costs {} with {} now. Each additional relay adds one circuit per pair of nodes, which \
         may buffer {} at each end under load.",
        plural(dialled().count() as u64, "circuit"),
        plural(channels as u64, "channel"),
        bytes(CIRCUIT_SEND_WINDOW_BYTES + RESEND_BUFFER_BYTES_MAX as u64),
    ))
}
