//! Periodically checks a pair's relays and circuits at the dialing end, and applies the decisions of its assignment.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use postroad_cluster::{
    id::{CircuitId, NodeId},
    limits::{LATE_ASSIGNMENT_PAUSE, OVERLOADED_GRACE, SPREAD_CHECK_INTERVAL, SPREAD_CHECKS_STABLE},
    relays::{
        assignment::{Absence, Observation, PairRelay, PlacedCircuit, RelayExclusion, recent_round_trips},
        peer::{CircuitSummary, Event},
    },
};
use postroad_core::{
    collect::Collect,
    time::{Clock as _, MonotonicTime},
};
use postroad_transport::node_socket::{CircuitKey, CircuitStatus};

use super::{Me, probe, selection::Ranking};
use crate::relays::{
    RelaysContext,
    circuits::{Circuit, current_relay},
    setbacks,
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

/// The state of a pair's check loop. Dropping it discards the assignment.
struct Pair {
    context: Arc<RelaysContext>,
    peer: NodeId,
    ranking: Ranking,
}

impl Drop for Pair {
    fn drop(&mut self) {
        self.context.circuits.pairs.forget(self.peer);
    }
}

/// Notifies the pair's actor when its relays or circuits change. Checks run once per second for a while after an input
/// of the assignment changes or one of its timers expires. Otherwise the task sleeps.
pub(super) async fn run_checks(
    context: Arc<RelaysContext>,
    peer: NodeId,
    state: Arc<CheckState>,
    ranking: Ranking,
    me: Me,
) {
    let mut pair = Pair { context: Arc::clone(&context), peer, ranking };
    let pairs = &context.circuits.pairs;
    let clock = &*context.node.clock;
    let mut stored = setbacks::load(&context.node, peer);
    pairs.with(peer, |assignment| assignment.restore(context.node.now(), stored.clone()));
    let mut reported: Option<(Vec<NodeId>, CircuitSummaries)> = None;
    loop {
        let paths_changed = context.socket.paths_changed();
        let recheck_requested = context.circuits.recheck_requested();
        let mut is_refused = false;
        let latest = context.node.now().saturating_add(LATE_ASSIGNMENT_PAUSE);
        // Run one more check than must agree, because the first may precede a probe's reply.
        for _ in 0..=SPREAD_CHECKS_STABLE {
            loop {
                clock.sleep_until(next_check(context.node.now())).await;
                if let Some(ranked) = pair.ranking.update(&context, peer) {
                    let _ = me.send(ranked);
                }
                // Postpone checks during an overload. Failovers need no assignment, and new circuits would add load.
                if clock.grace() < OVERLOADED_GRACE || context.node.now() >= latest {
                    break;
                }
            }
            let mut established = pair.established();
            let seen = pair.observe(&established);
            is_refused |= seen.paths.values().any(|relay| relay.away == Some(RelayExclusion::Refuses));
            if pair.rebalance(seen).await {
                established = pair.established();
            }
            let present = pairs.with(peer, |assignment| assignment.setbacks());
            if present != stored {
                setbacks::store(&context.node, peer, &present);
                stored = present;
            }
            let circuits = established.iter().map(|(circuit, details)| (*circuit, details.summary()));
            let now = (pairs.with(peer, |assignment| assignment.chosen().to_vec()), circuits.collect_map());
            if state.0.swap(false, Ordering::Relaxed) || reported.as_ref() != Some(&now) {
                let _ = me.send(Event::Assigned { relays: now.0.clone(), circuits: now.1.clone() });
                reported = Some(now);
            }
        }
        // Keep polling in these cases, because nothing signals the end of a backoff or that a relay has become stale.
        if !is_refused && !is_revocation_pending(&context) {
            let due = pairs.with(peer, |assignment| assignment.next_due(context.node.now()));
            let wait_ended = async {
                match due {
                    Some(due) => clock.sleep_until(due).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                () = paths_changed => {}
                () = recheck_requested => {}
                () = wait_ended => {}
            }
        }
    }
}

/// Whether a relay has yet to apply a revocation, and is not stale for it yet.
fn is_revocation_pending(context: &RelaysContext) -> bool {
    let now = context.node.clock.wall();
    context.applied().into_values().any(|applied| context.revoked.with_state(|all| all.outstanding(applied, now).0 > 0))
}

/// Aligns the checks of all pairs, so that the node wakes up once for them regardless of the number of peers.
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
        CircuitSummary { relay: current_relay(&self.status), busy: self.busy }
    }
}

impl Pair {
    fn established(&self) -> BTreeMap<CircuitId, EstablishedCircuit> {
        let circuits = self.context.circuits.of_peer(self.peer).into_iter();
        let details = |circuit: Arc<Circuit>| {
            let status = self.context.socket.status(circuit.key).ok()?;
            Some((circuit.key.circuit, EstablishedCircuit { status, busy: circuit.is_busy() }))
        };
        circuits.filter_map(details).collect_map()
    }

    fn observe(&self, established: &BTreeMap<CircuitId, EstablishedCircuit>) -> Observation {
        let Self { context, peer, ranking } = self;
        let links = context.peer_links();
        let snapshot = context.node.snapshot();
        let channels = || established.values().flat_map(|circuit| &circuit.status.channels);
        // A circuit with flows stays where it is, so assigning other relays would cost the pair a further circuit.
        let is_in_use = |relay| established.values().any(|circuit| circuit.busy && circuit.status.relay == Some(relay));
        let pair_relay = |relay, round_trip| PairRelay {
            round_trip,
            away: context.exclusion_for_links(relay, links.with(*peer)),
            shares: shares(context, relay),
            carries: established.values().any(|circuit| circuit.summary().relay == Some(relay)),
            place: if is_in_use(relay) { 0 } else { ranking.place(relay) },
            is_local: snapshot
                .as_ref()
                .and_then(|snapshot| snapshot.content.relays.get(&relay))
                .is_some_and(|view| view.local),
            is_impaired: channels()
                .any(|channel| channel.relay == relay && (channel.too_small || channel.is_penalized)),
        };
        let placed = |(circuit, EstablishedCircuit { status, .. }): (&CircuitId, &EstablishedCircuit)| {
            Some((*circuit, PlacedCircuit { relay: current_relay(status)?, reason: status.reason }))
        };
        let paths = recent_round_trips(channels()).into_iter();
        Observation {
            paths: paths.map(|(relay, round_trip)| (relay, pair_relay(relay, round_trip))).collect_map(),
            circuits: established.iter().filter_map(placed).collect_map(),
            spread: links.spread(*peer),
            is_paused: snapshot.as_ref().is_some_and(|accepted| accepted.content.is_updating()),
        }
    }

    fn absence(&self, relay: NodeId, is_chosen: bool) -> Absence {
        let context = &self.context;
        // In a large pool the pair itself closes the channels that it does not need.
        let is_unselected = || !is_chosen && self.ranking.excludes(relay) && context.session(relay).is_some();
        if context.relay(relay).is_none() {
            Absence::Removed
        } else if context.is_draining(relay) {
            Absence::Excused
        } else if is_unselected() {
            Absence::Unselected
        } else if context.circuits.pairs.has_just_stopped(context.node.now(), relay) {
            Absence::Stopped
        } else {
            Absence::Unexplained
        }
    }

    /// Passes a check's result to the assignment, and runs the probes and moves that it requests. Returns whether there
    /// were any.
    async fn rebalance(&self, seen: Observation) -> bool {
        let context = &*self.context;
        let peer = self.peer;
        let pairs = &context.circuits.pairs;
        let now = context.node.now();
        let due = pairs.with(peer, |assignment| {
            let chosen = assignment.chosen().to_vec();
            assignment.check(now, seen, |relay| self.absence(relay, chosen.contains(&relay)));
            assignment.probes_due(now)
        });
        let has_probes = !due.is_empty();
        if has_probes && let Some(results) = probe::probe_all(context, peer, due).await {
            pairs.with(peer, |assignment| assignment.probed(context.node.now(), &results));
        }
        let moves = pairs.with(peer, |assignment| assignment.moves(context.node.now()));
        for (circuit, relay, reason) in moves.iter().copied() {
            // If the move fails, the next check sees where the circuit is and retries.
            if let Err(error) = context.socket.move_to(CircuitKey { peer, circuit }, relay, reason) {
                tracing::debug!(%peer, %circuit, %relay, %error, "a circuit could not be moved");
            }
        }
        has_probes || !moves.is_empty()
    }
}

fn shares(context: &RelaysContext, relay: NodeId) -> BTreeSet<NodeId> {
    let Some(accepted) = context.node.snapshot() else { return BTreeSet::new() };
    let relays = &accepted.content.relays;
    let Some(domain) = relays.get(&relay).map(|view| &view.domain) else { return BTreeSet::new() };
    let others = relays.iter().filter(|(other, _)| **other != relay);
    others
        .filter(|(_, view)| !domain.independence(&view.domain).is_independent())
        .map(|(other, _)| *other)
        .collect_set()
}
