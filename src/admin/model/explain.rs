//! Explains why a circuit uses its relay, and predicts what would happen if a relay failed. Predictions run the real
//! decision code on a copy of the circuit.

use std::collections::BTreeMap;

use postroad_actors::relays::status::{Relay, RelayState, Relays};
pub use postroad_api::page::explain::{
    AssignedRelay, CircuitExplanation, Explanation, Outcome, RankedRelay, RelayLossImpact,
};
use postroad_cluster::{
    failure_domain,
    id::NodeId,
    relays::circuit::{Circuit, Effect, Event, RelayRank},
};
use postroad_core::{collect::StableSort, time::MonotonicTime};
use postroad_host::output::format::plural;

use super::causes::by_cause;

fn outcome(circuit: &Circuit, now: MonotonicTime, relay: NodeId, name: &impl Fn(NodeId) -> String) -> Outcome {
    let mut copy = circuit.clone();
    let mut effects = Vec::new();
    copy.on(now, Event::SessionLost { relay }, &mut effects);
    let taken = effects.iter().find_map(|effect| match effect {
        Effect::ChangePath(take) => take.path.relay,
        _ => None,
    });
    match taken {
        Some(to) => Outcome::Moves { to: name(to) },
        None if circuit.path().relay == Some(relay) => Outcome::Waits,
        None => Outcome::Stays,
    }
}

/// Each of a circuit's relays, with its ranking and what would happen if it failed.
pub fn choices(circuit: &Circuit, now: MonotonicTime, name: impl Fn(NodeId) -> String) -> Vec<RankedRelay> {
    let current = circuit.path().relay;
    let mut ranks: Vec<RelayRank> = circuit.ranks(now);
    // List the active relay first, then the candidates by rank, then the rest.
    ranks.stable_sort_by_key(|rank| (Some(rank.relay) != current, !rank.candidate, *rank));
    let mut place = 0;
    let choice = |rank: RelayRank| {
        let carries = Some(rank.relay) == current;
        let place = (rank.candidate && !carries).then(|| {
            place += 1;
            place
        });
        RankedRelay {
            relay: name(rank.relay),
            carries,
            candidate: rank.candidate,
            last_resort: rank.last_resort,
            shares_domain: rank.shares_domain,
            unheard: rank.silent,
            round_trip_us: rank.round_trip.map(|duration| duration.as_micros() as u64),
            place,
            on_loss: outcome(circuit, now, rank.relay, &name),
        }
    };
    ranks.into_iter().map(choice).collect()
}

/// The recorded reason for a relay's state. It is omitted for an unreachable relay, where it still says who first
/// reached it.
pub fn current_reason(relay: &Relay) -> Option<&str> {
    (relay.state != RelayState::Unreachable && !relay.reason.is_empty()).then_some(&relay.reason)
}

/// Describes a relay's state in one sentence.
pub fn describe_relay(relay: &Relay) -> String {
    let reason = current_reason(relay).map_or_default(|reason| format!(" ({reason})"));
    let missed: Vec<String> =
        by_cause(&relay.unreachable_from).iter().map(|cause| format!("; unreachable from {cause}")).collect();
    let name = &relay.name;
    let address = &relay.address;
    let state = relay.state.as_str();
    let count = relay.reachable_from.len();
    format!(
        "{name} at {address} is {state}{reason}; reachable from {}{}",
        plural(count as u64, "node"),
        missed.concat()
    )
}

/// For each relay, the redundancy that would remain without it, and what its circuits would do.
pub fn relay_loss_impacts(relays: &Relays, circuits: &[CircuitExplanation]) -> Vec<RelayLossImpact> {
    let ready = relays.list.iter().filter(|relay| relay.state == RelayState::Ready);
    let ready: Vec<_> = ready.collect();
    let mut by_relay: BTreeMap<&str, RelayLossImpact> = BTreeMap::new();
    for relay in &relays.list {
        let left = ready.iter().filter(|other| other.id != relay.id).map(|other| &other.domain);
        let can_lose = failure_domain::independent_count(left).saturating_sub(1) as u64;
        let without = RelayLossImpact { relay: relay.name.clone(), can_lose, moving: 0, flows: 0, waiting: 0 };
        by_relay.insert(&relay.name, without);
    }
    // Both ends report a circuit, so only count the end that chooses the relay.
    for circuit in circuits.iter().filter(|circuit| circuit.chooses) {
        for choice in &circuit.choices {
            let Some(without) = by_relay.get_mut(choice.relay.as_str()) else { continue };
            match choice.on_loss {
                Outcome::Stays => {}
                Outcome::Moves { .. } => {
                    without.moving += 1;
                    without.flows = without.flows.saturating_add(circuit.flows);
                }
                Outcome::Waits => without.waiting += 1,
            }
        }
    }
    by_relay.into_values().collect()
}
