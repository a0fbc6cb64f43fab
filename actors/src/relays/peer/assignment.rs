//! Executes a pair's rebalancing effects: it observes the relays and circuits, starts probes, and moves circuits.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use postroad_cluster::{
    id::{CircuitId, Generation, NodeId},
    limits::{CHANNEL_WANTED_TIMEOUT, OVERLOADED_GRACE, SPREAD_CHECK_INTERVAL},
    relays::{
        assignment::{Absence, Observation, PairRelay, PlacedCircuit, recent_round_trips},
        circuit::MoveReason,
        peer::{CircuitSummary, CompletedMove, Effect, Event, PairCheck},
    },
};
use postroad_core::{
    behavior::ReplyId,
    collect::Collect,
    context::{self, TraceContext},
    time::Clock as _,
    trace::TraceId,
};
use postroad_transport::node_socket::{CircuitKey, CircuitStatus};

use super::{Me, PeerHandler, probe};
use crate::relays::{
    RelaysContext,
    circuits::{Circuit, current_relay},
    setbacks,
};

/// The trace of the move that gives a circuit this generation. Both ends derive the same ID, so the packets that
/// announce the move do not have to carry it.
fn move_trace(circuit: CircuitId, generation: Generation) -> TraceId {
    TraceId::derived("circuit move", &[circuit.0, generation.0])
}

/// The context in which a pair learns of a move. A move that the peer made joins the peer's trace.
pub(super) fn move_context(key: CircuitKey, generation: Generation, reason: MoveReason) -> TraceContext {
    if reason != MoveReason::Followed {
        return TraceContext::default();
    }
    TraceContext { trace: Some(move_trace(key.circuit, generation)), by: Some(key.peer.to_string().into()) }
}

/// An established circuit of the pair.
struct EstablishedCircuit {
    status: CircuitStatus,
    /// Whether a stream is open on it.
    busy: bool,
}

type Established = BTreeMap<CircuitId, EstablishedCircuit>;

impl EstablishedCircuit {
    fn summary(&self) -> CircuitSummary {
        CircuitSummary { relay: current_relay(&self.status), busy: self.busy }
    }
}

fn summaries(established: &Established) -> BTreeMap<CircuitId, CircuitSummary> {
    established.iter().map(|(circuit, details)| (*circuit, details.summary())).collect_map()
}

impl PeerHandler {
    /// Starts the checks at the dialing end.
    pub(super) fn start_rebalancing(&mut self, me: &Me) {
        self.context.circuits.pairs.register(self.peer, me.clone());
        self.update_ranking(me);
        let _ = me.send(Event::SetbacksLoaded { setbacks: setbacks::load(&self.context.node, self.peer) });
    }

    fn update_ranking(&mut self, me: &Me) {
        if let Some(ranked) = self.ranking.update(&self.context, self.peer) {
            let _ = me.send(ranked);
        }
    }

    /// The trace of a turn that moves circuits automatically.
    pub(super) fn rebalancing_trace(&self, effects: &[Effect]) -> Option<TraceId> {
        effects.iter().find_map(|effect| {
            let Effect::Rebalance { circuit, .. } = effect else { return None };
            let status = self.context.socket.status(self.key(*circuit)).ok()?;
            Some(move_trace(*circuit, status.generation.next()))
        })
    }

    /// Sends one event when an input of the assignment next changes.
    pub(super) fn watch_inputs(&self, me: &Me) {
        let context = Arc::clone(&self.context);
        let back = me.clone();
        let watch = async move {
            tokio::select! {
                biased;
                () = context.socket.paths_changed() => {}
                () = context.circuits.recheck_requested() => {}
            }
            let _ = back.send(Event::InputsChanged);
        };
        // At its task limit, the pair keeps checking instead.
        if me.try_spawn_on(&tokio::runtime::Handle::current(), watch).is_err() {
            let _ = me.send(Event::InputsChanged);
        }
    }

    pub(super) fn check(&mut self, chosen: &[NodeId], known: &[NodeId], unless_overloaded: bool, me: &Me) {
        self.update_ranking(me);
        if unless_overloaded && self.context.node.clock.grace() >= OVERLOADED_GRACE {
            let _ = me.send(Event::CheckPostponed);
            return;
        }
        let established = self.established();
        let observation = self.observe(&established);
        let relays: BTreeSet<NodeId> = known.iter().chain(observation.paths.keys()).copied().collect_set();
        let absence = |relay| (relay, self.absence(relay, chosen.contains(&relay)));
        let check = PairCheck {
            absences: relays.into_iter().map(absence).collect_map(),
            observation,
            circuits: summaries(&established),
            is_revocation_pending: is_revocation_pending(&self.context),
        };
        let _ = me.send(Event::Observed { check: Box::new(check) });
    }

    pub(super) fn list_circuits(&self, me: &Me) {
        let _ = me.send(Event::CircuitsListed { circuits: summaries(&self.established()) });
    }

    pub(super) fn probe(&self, relays: Vec<NodeId>, me: &Me) {
        // Each relay takes at most two probes. The time of a third is the margin for late timers.
        let within = SPREAD_CHECK_INTERVAL + CHANNEL_WANTED_TIMEOUT * 3 * relays.len() as u32;
        let context = Arc::clone(&self.context);
        let peer = self.peer;
        me.spawn_for_event(within, Event::Probed { results: None }, async move {
            Event::Probed { results: probe::probe_all(&context, peer, relays).await }
        });
    }

    pub(super) fn await_channel(&self, reply: ReplyId, circuit: CircuitId, relay: NodeId, me: &Me) {
        let context = Arc::clone(&self.context);
        let key = self.key(circuit);
        let done = Event::ChannelAwaited { reply, circuit, relay };
        me.spawn_for_event(CHANNEL_WANTED_TIMEOUT * 2, done.clone(), async move {
            context.await_channel(key, relay).await;
            done
        });
    }

    /// Moves a circuit, and tells the pair if it has moved. `reason` is `None` for an operator's move.
    pub(super) fn rebalance(&self, circuit: CircuitId, relay: NodeId, reason: Option<MoveReason>, me: &Me) {
        let socket = &self.context.socket;
        let key = self.key(circuit);
        let carrier = || socket.status(key).ok().and_then(|status| status.relay);
        let from = carrier();
        if let Err(error) = socket.move_to(key, relay, reason.unwrap_or(MoveReason::Assigned)) {
            tracing::debug!(peer = %self.peer, %circuit, %relay, %error, "a circuit could not be moved");
        } else if from != Some(relay) && carrier() == Some(relay) {
            let at = self.context.node.wall();
            let completed = CompletedMove { at, from, to: relay, reason, trace: context::trace_id() };
            let _ = me.send(Event::Rebalanced { completed });
        }
    }

    fn established(&self) -> Established {
        let circuits = self.context.circuits.of_peer(self.peer).into_iter();
        let details = |circuit: Arc<Circuit>| {
            let status = self.context.socket.status(circuit.key).ok()?;
            Some((circuit.key.circuit, EstablishedCircuit { status, busy: circuit.is_busy() }))
        };
        circuits.filter_map(details).collect_map()
    }

    fn observe(&self, established: &Established) -> Observation {
        let Self { context, peer, ranking, .. } = self;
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
            place: if is_in_use(relay) { 0 } else { ranking.rank_of(relay) },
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
}

/// Whether a relay has yet to apply a revocation, and is not stale for it yet.
fn is_revocation_pending(context: &RelaysContext) -> bool {
    let now = context.node.clock.wall();
    context.applied().into_values().any(|applied| context.revoked.with_state(|all| all.outstanding(applied, now).0 > 0))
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
