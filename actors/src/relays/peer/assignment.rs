//! Checks a pair's relays and circuits at its dialling end, for the decision which relays its circuits should use.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use postroad_cluster::{
    id::{CircuitId, NodeId},
    limits::SPREAD_CHECK_INTERVAL,
    relays::{
        assignment::{PairRelay, RelayAssignment},
        peer::{CircuitSummary, Event},
    },
};
use postroad_core::time::{Clock as _, MonotonicTime};
use postroad_transport::node_socket::CircuitStatus;

use super::Me;
use crate::relays::{
    RelaysContext,
    circuits::{Circuit, round_trips},
};

/// Whether to report an unchanged state again, since the last report may have had no effect.
#[derive(Debug, Default)]
pub(super) struct CheckState(AtomicBool);

impl CheckState {
    pub(super) fn again(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

type CircuitSummaries = BTreeMap<CircuitId, CircuitSummary>;

/// Checks once a second, and notifies the pair when its relays or circuits have changed.
pub(super) async fn run_checks(context: Arc<RelaysContext>, peer: NodeId, state: Arc<CheckState>, me: Me) {
    let mut assignment = RelayAssignment::default();
    let mut reported: Option<(Vec<NodeId>, CircuitSummaries)> = None;
    loop {
        context.node.clock.sleep_until(next_check(context.node.now())).await;
        let established = established(&context, peer);
        assignment.update(&pair_relays(&context, peer, &established), context.spread(peer));
        let circuits = established.iter().map(|(circuit, details)| (*circuit, details.summary()));
        let now = (assignment.chosen().to_vec(), circuits.collect());
        if state.0.swap(false, Ordering::Relaxed) || reported.as_ref() != Some(&now) {
            let _ = me.send(Event::Assigned { relays: now.0.clone(), circuits: now.1.clone() });
            reported = Some(now);
        }
    }
}

/// All pairs are checked at the same moments, so that a node wakes up once for them, however many peers it has.
const fn next_check(now: MonotonicTime) -> MonotonicTime {
    let interval = SPREAD_CHECK_INTERVAL.as_nanos() as u64;
    MonotonicTime((now.0 / interval + 1) * interval)
}

/// An established circuit of the pair.
struct EstablishedCircuit {
    status: CircuitStatus,
    /// Whether a stream is open on it.
    busy: bool,
}

impl EstablishedCircuit {
    fn summary(&self) -> CircuitSummary {
        CircuitSummary { relay: self.status.relay.filter(|_| !self.status.stranded), busy: self.busy }
    }
}

/// The established circuits of the pair.
fn established(context: &RelaysContext, peer: NodeId) -> BTreeMap<CircuitId, EstablishedCircuit> {
    let circuits = context.circuits.of_peer(peer).into_iter();
    let details = |circuit: Arc<Circuit>| {
        let status = context.socket.status(circuit.key).ok()?;
        Some((circuit.key.circuit, EstablishedCircuit { status, busy: circuit.is_busy() }))
    };
    circuits.filter_map(details).collect()
}

/// The relays over which a circuit of the pair has a channel.
fn pair_relays(
    context: &RelaysContext,
    peer: NodeId,
    established: &BTreeMap<CircuitId, EstablishedCircuit>,
) -> BTreeMap<NodeId, PairRelay> {
    let round_trips = round_trips(established.values().map(|it| &it.status));
    let links = context.peer_links();
    let pair_relay = |relay, round_trip| PairRelay {
        round_trip,
        away: context.exclusion_for_links(relay, links.with(peer)),
        shares: shares(context, relay),
    };
    round_trips.into_iter().map(|(relay, round_trip)| (relay, pair_relay(relay, round_trip))).collect()
}

fn shares(context: &RelaysContext, relay: NodeId) -> BTreeSet<NodeId> {
    let Some(accepted) = context.node.snapshot() else { return BTreeSet::new() };
    let relays = &accepted.content.relays;
    let Some(domain) = relays.get(&relay).map(|view| &view.domain) else { return BTreeSet::new() };
    let others = relays.iter().filter(|(other, _)| **other != relay);
    others.filter(|(_, view)| !domain.independence(&view.domain).is_independent()).map(|(other, _)| *other).collect()
}
