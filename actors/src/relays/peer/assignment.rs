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
    limits::{SPREAD_CHECK_INTERVAL, SPREAD_CHECKS_STABLE},
    relays::{
        assignment::{PairRelay, RelayAssignment, RelayExclusion},
        peer::{CircuitSummary, Event},
    },
};
use postroad_core::time::{Clock as _, MonotonicTime};
use postroad_transport::node_socket::CircuitStatus;

use super::{Me, selection::Ranking};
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

/// Notifies the pair when its relays or circuits have changed. It checks once a second for a while after each change of
/// what decides that, and sleeps otherwise.
pub(super) async fn run_checks(
    context: Arc<RelaysContext>,
    peer: NodeId,
    state: Arc<CheckState>,
    mut ranking: Ranking,
    me: Me,
) {
    let mut assignment = RelayAssignment::default();
    let mut reported: Option<(Vec<NodeId>, CircuitSummaries)> = None;
    loop {
        let (paths_changed, recheck_wanted) = (context.socket.paths_changed(), context.circuits.recheck_wanted());
        let mut is_refused = false;
        // One more than must agree, because the first may come before the answer to a probe.
        for _ in 0..=SPREAD_CHECKS_STABLE {
            context.node.clock.sleep_until(next_check(context.node.now())).await;
            if let Some(ranked) = ranking.update(&context, peer) {
                let _ = me.send(ranked);
            }
            let established = established(&context, peer);
            let relays = pair_relays(&context, peer, &established, &ranking);
            is_refused |= relays.values().any(|relay| relay.away == Some(RelayExclusion::Refuses));
            assignment.update(&relays, context.spread(peer));
            let circuits = established.iter().map(|(circuit, details)| (*circuit, details.summary()));
            let now = (assignment.chosen().to_vec(), circuits.collect());
            if state.0.swap(false, Ordering::Relaxed) || reported.as_ref() != Some(&now) {
                let _ = me.send(Event::Assigned { relays: now.0.clone(), circuits: now.1.clone() });
                reported = Some(now);
            }
        }
        // Nothing announces the end of a refusal's backoff, or that a relay has become stale.
        if !is_refused && !is_revocation_pending(&context) {
            tokio::select! {
                biased;
                () = paths_changed => {}
                () = recheck_wanted => {}
            }
        }
    }
}

/// Whether a relay has yet to apply a revocation, and is not stale for it yet.
fn is_revocation_pending(context: &RelaysContext) -> bool {
    let now = context.node.clock.wall();
    context.applied().into_values().any(|applied| context.revoked.look(|all| all.outstanding(applied, now).0 > 0))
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
    ranking: &Ranking,
) -> BTreeMap<NodeId, PairRelay> {
    let round_trips = round_trips(established.values().map(|it| &it.status));
    let links = context.peer_links();
    // A circuit with flows stays where it is, so assigning other relays would cost the pair a further circuit.
    let is_in_use = |relay| established.values().any(|circuit| circuit.busy && circuit.status.relay == Some(relay));
    let pair_relay = |relay, round_trip| PairRelay {
        round_trip,
        away: context.exclusion_for_links(relay, links.with(peer)),
        shares: shares(context, relay),
        carries: established.values().any(|circuit| circuit.summary().relay == Some(relay)),
        place: if is_in_use(relay) { 0 } else { ranking.place(relay) },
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
