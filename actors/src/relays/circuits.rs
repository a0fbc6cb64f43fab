//! Tracks a node's established circuits and their streams, and chooses the circuit for each new flow.

mod circuit;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use postroad_cluster::{
    id::{CircuitId, LinkId, NodeId},
    limits::{RETURN_EXPECTED, TURNS_WITHIN},
    refusal::{Code, Refusal},
    relays::{
        assignment::{self, CircuitCandidate, CircuitChoice, RelayExclusion},
        backoff::{RefusalLog, RelayBackoff},
        peer_links::PeerLinks,
    },
    snapshot::ActiveSnapshot,
};
use postroad_core::{
    level::Level,
    time::{Clock, MonotonicTime},
};
use postroad_runtime::locks::lock;
use postroad_transport::{
    connection::Connection,
    credit::{Budget, CircuitCredit},
    node_socket::{CircuitKey, CircuitStatus},
};
use tokio::sync::Notify;

pub(crate) use self::circuit::Trunk;
pub use self::circuit::{Circuit, StreamGuard};
use super::{RelaysContext, pairs::Pairs};

/// The first format level that supports credit-based flow control.
const CREDIT_SINCE: Level = Level(4);

/// The relay that currently carries a circuit.
pub(crate) fn current_relay(status: &CircuitStatus) -> Option<NodeId> {
    if status.stranded { None } else { status.relay }
}

/// Returns the round-trip time through each relay that could carry these circuits of a pair.
pub(crate) fn round_trips<'a>(
    circuits: impl IntoIterator<Item = &'a CircuitStatus>,
) -> BTreeMap<NodeId, Option<Duration>> {
    let channels = circuits.into_iter().flat_map(|status| &status.channels);
    assignment::round_trips(channels.map(|channel| (channel.relay, channel.round_trip.filter(|_| channel.candidate))))
}

/// The circuits of a node.
#[derive(Debug, Default)]
pub struct Circuits {
    established: Mutex<BTreeMap<CircuitKey, Arc<Circuit>>>,
    /// The memory budget shared by all flows.
    #[doc(hidden)]
    pub budget: Budget,
    changed: Notify,
    recheck: Arc<Notify>,
    refusals: Mutex<RelayBackoff>,
    /// The relays that are assigned to each peer.
    pub pairs: Pairs,
    /// Whether this worker is detaching its flows, in which case it opens no new ones.
    is_leaving: AtomicBool,
    /// The peers that are in a handover, each with the deadline for its return.
    returning: Mutex<BTreeMap<NodeId, MonotonicTime>>,
    /// The cached index of links by peer, and the snapshot that it was built from.
    links: Mutex<(Weak<ActiveSnapshot>, Arc<PeerLinks>)>,
}

/// See [`Circuits::hold`].
pub(crate) struct Hold<'a> {
    circuits: &'a Circuits,
    circuit: &'a Circuit,
    /// Every flow that this end has opened has a stream number below this value.
    pub(crate) opened_below: u64,
}

impl Drop for Hold<'_> {
    fn drop(&mut self) {
        self.circuit.release();
        self.circuits.changed.notify_waiters();
    }
}

impl Circuits {
    pub(crate) fn up(&self, key: CircuitKey, connection: Connection, clock: Arc<dyn Clock>) -> Arc<Circuit> {
        let knows_credit = connection.level() >= CREDIT_SINCE;
        let credit = knows_credit.then(|| CircuitCredit::new(&self.budget, key.peer, clock));
        let circuit = Arc::new(Circuit::new(key, connection, credit, Arc::clone(&self.recheck)));
        let replaced = lock(&self.established).insert(key, Arc::clone(&circuit));
        if let Some(replaced) = replaced {
            replaced.drain_flows();
        }
        lock(&self.returning).remove(&key.peer);
        self.changed.notify_waiters();
        self.recheck();
        circuit
    }

    pub(crate) fn down(&self, key: CircuitKey) {
        let removed = lock(&self.established).remove(&key);
        if let Some(removed) = removed {
            removed.drain_flows();
        }
        self.recheck();
    }

    /// Whether this worker is detaching its flows.
    pub(crate) fn is_leaving(&self) -> bool {
        self.is_leaving.load(Ordering::SeqCst)
    }

    pub(crate) fn set_leaving(&self, is_leaving: bool) {
        self.is_leaving.store(is_leaving, Ordering::SeqCst);
        self.changed.notify_waiters();
    }

    /// Completes once [`Circuits::is_leaving`] equals `wanted`.
    pub(crate) async fn until_leaving(&self, wanted: bool) {
        loop {
            let changed = self.changed.notified();
            if self.is_leaving() == wanted {
                return;
            }
            changed.await;
        }
    }

    /// Attaches a tether to a stream that this end opened for a flow, so that a handover can find the stream. Returns
    /// `false` if a handover has started since the circuit was chosen, in which case nothing may be written to the
    /// stream.
    pub(crate) fn tie(&self, guard: &mut StreamGuard, stream: u64) -> bool {
        guard.tie_opened(stream, &self.is_leaving)
    }

    /// Blocks new flows on a circuit until the result is dropped. Used while the other end is detaching its flows.
    pub(crate) fn hold<'a>(&'a self, circuit: &'a Circuit) -> Hold<'a> {
        Hold { circuits: self, circuit, opened_below: circuit.hold() }
    }

    /// Records that a peer is in a handover and will be back shortly.
    pub(crate) fn expect_return(&self, peer: NodeId, now: MonotonicTime) {
        let mut returning = lock(&self.returning);
        returning.retain(|_, until| *until > now);
        returning.insert(peer, now.saturating_add(RETURN_EXPECTED));
    }

    pub(crate) fn is_returning(&self, peer: NodeId, now: MonotonicTime) -> bool {
        lock(&self.returning).get(&peer).is_some_and(|until| *until > now)
    }

    /// Asks all pairs to reevaluate their relay assignments because an input has changed.
    pub(crate) fn recheck(&self) {
        self.recheck.notify_waiters();
    }

    /// Completes at the first [`Circuits::recheck`] after this call.
    pub(crate) fn recheck_requested(&self) -> tokio::sync::futures::Notified<'_> {
        self.recheck.notified()
    }

    /// Looks up a circuit by its key.
    pub fn get(&self, key: CircuitKey) -> Option<Arc<Circuit>> {
        lock(&self.established).get(&key).cloned()
    }

    /// Returns all circuits, ordered by key.
    pub fn all(&self) -> Vec<Arc<Circuit>> {
        lock(&self.established).values().cloned().collect()
    }

    /// Returns the circuits to a peer, ordered by key.
    pub fn of_peer(&self, peer: NodeId) -> Vec<Arc<Circuit>> {
        let key = |circuit| CircuitKey { peer, circuit: CircuitId(circuit) };
        lock(&self.established).range(key(0)..=key(u64::MAX)).map(|(_, circuit)| Arc::clone(circuit)).collect()
    }

    /// Completes when another circuit may have become usable, or when the worker starts or cancels a handover. The
    /// caller arms the future with `enable`.
    pub(crate) fn changed(&self) -> tokio::sync::futures::Notified<'_> {
        self.changed.notified()
    }
}

impl RelaysContext {
    /// Whether a circuit has flows but no relay to carry them.
    pub(crate) fn has_stranded_flows(&self, key: CircuitKey) -> bool {
        self.circuits.get(key).is_some_and(|circuit| circuit.has_flows())
            && self.socket.status(key).is_ok_and(|status| status.stranded)
    }

    /// Returns why a link's new flows avoid a relay, if they do.
    pub(crate) fn exclusion(&self, relay: NodeId, link: LinkId) -> Option<RelayExclusion> {
        if self.session(relay).is_none() {
            return Some(RelayExclusion::NoSession);
        }
        if self.is_stale(relay, link) {
            return Some(RelayExclusion::Stale);
        }
        if self.is_draining(relay) {
            return Some(RelayExclusion::Drains);
        }
        match self.relay(relay) {
            Some(view) if !view.ready => Some(RelayExclusion::Pending),
            Some(view) if view.is_unreachable => Some(RelayExclusion::Unreachable),
            _ => self.refuses(relay, link).map(|_| RelayExclusion::Refuses),
        }
    }

    /// Returns the error code if the relay recently rejected the link's tunnels.
    pub(crate) fn refuses(&self, relay: NodeId, link: LinkId) -> Option<Code> {
        lock(&self.circuits.refusals).reason(self.node.now(), relay, link)
    }

    /// Whether a link's tunnel may try a relay now. A relay in backoff gets only occasional attempts (RP-21).
    pub(crate) fn allow_attempt(&self, relay: NodeId, link: LinkId) -> bool {
        lock(&self.circuits.refusals).allow_attempt(self.node.now(), relay, link)
    }

    /// Returns this node's links by peer. The index is computed once per snapshot.
    pub fn peer_links(&self) -> Arc<PeerLinks> {
        let Some(accepted) = self.node.snapshot() else { return Arc::default() };
        let mut known = lock(&self.circuits.links);
        if known.0.as_ptr() != Arc::as_ptr(&accepted) {
            *known = (Arc::downgrade(&accepted), Arc::new(PeerLinks::new(self.node.me, &accepted.content.links)));
        }
        Arc::clone(&known.1)
    }

    /// How many relays take new connections to a peer.
    pub fn spread(&self, peer: NodeId) -> usize {
        self.peer_links().spread(peer)
    }

    /// Returns why new flows of all these links avoid a relay, or `None` if at least one link can use it.
    pub(crate) fn exclusion_for_links(&self, relay: NodeId, links: &[LinkId]) -> Option<RelayExclusion> {
        links.iter().map(|link| self.exclusion(relay, *link)).collect::<Option<Vec<_>>>()?.into_iter().min()
    }

    /// Records that a relay rejected a link's tunnel (RP-21). The log messages are stable (RP-22, RP-62).
    pub(crate) fn relay_refused(&self, relay: NodeId, link: LinkId, refusal: &Refusal) {
        self.circuits.recheck();
        match lock(&self.circuits.refusals).refused(self.node.now(), relay, link, refusal.code) {
            Some(RefusalLog::First) => {
                tracing::warn!(%relay, %link, %refusal, "relay refuses new tunnels; trying other relays first");
            }
            Some(RefusalLog::Reminder) => tracing::warn!(%relay, %link, %refusal, "a relay still refuses new tunnels"),
            None => {}
        }
    }

    /// Records that a relay admitted a link's tunnel.
    pub(crate) fn relay_admitted(&self, relay: NodeId, link: LinkId) {
        if lock(&self.circuits.refusals).admitted(relay, link) {
            tracing::info!(%relay, %link, "a relay admits again; using it for new tunnels");
        }
    }

    fn candidate(
        &self,
        now: MonotonicTime,
        circuit: &Circuit,
        status: Option<&CircuitStatus>,
        round_trips: &BTreeMap<NodeId, Option<Duration>>,
        link: LinkId,
    ) -> CircuitCandidate {
        let relay = status.and_then(current_relay);
        let (streams, flow_ended) = circuit.usage();
        CircuitCandidate {
            circuit: circuit.key.circuit,
            relay,
            round_trip: relay.and_then(|relay| round_trips.get(&relay).copied().flatten()),
            away: relay.map_or(Some(RelayExclusion::NoRelay), |relay| self.exclusion(relay, link)),
            flows: streams,
            has_just_ended_flow: flow_ended.is_some_and(|ended| now.duration_since(ended) < TURNS_WITHIN),
        }
    }

    /// Chooses the circuit to a peer for a new flow. Circuits in `tried` are used only if there is no other.
    pub(crate) fn choose_for_flow(
        &self,
        peer: NodeId,
        link: LinkId,
        tried: &BTreeSet<CircuitId>,
    ) -> Option<(CircuitChoice, StreamGuard)> {
        let mut circuits = self.circuits.of_peer(peer);
        circuits.retain(|circuit| circuit.serves() && !self.circuits.is_leaving());
        if circuits.iter().any(|circuit| !tried.contains(&circuit.key.circuit)) {
            circuits.retain(|circuit| !tried.contains(&circuit.key.circuit));
        }
        let known: Vec<Option<CircuitStatus>> =
            circuits.iter().map(|circuit| self.socket.status(circuit.key).ok()).collect();
        let round_trips = round_trips(known.iter().flatten());
        let both = circuits.iter().zip(&known);
        let now = self.node.now();
        let candidate = |(circuit, status): (&Arc<Circuit>, &Option<CircuitStatus>)| {
            self.candidate(now, circuit, status.as_ref(), &round_trips, link)
        };
        let candidates: Vec<CircuitCandidate> = both.map(candidate).collect();
        let choice = assignment::choose_circuit(now, &candidates)?;
        let chosen = circuits.into_iter().find(|circuit| circuit.key.circuit == choice.circuit)?;
        Some((choice, chosen.reserve_stream()?))
    }

    /// Whether a circuit that is not in `tried` uses a relay that takes new connections of the link.
    pub(crate) fn has_alternative(&self, peer: NodeId, link: LinkId, tried: &BTreeSet<CircuitId>) -> bool {
        let others = self.circuits.of_peer(peer).into_iter().filter(|circuit| !tried.contains(&circuit.key.circuit));
        let takes = |circuit: &Circuit| {
            let relay = self.socket.status(circuit.key).ok().as_ref().and_then(current_relay);
            relay.is_some_and(|relay| self.exclusion(relay, link).is_none())
        };
        others.filter(|circuit| circuit.serves()).any(|circuit| takes(&circuit))
    }

    /// Whether any circuit to the peer currently has a relay.
    pub(crate) fn is_carried(&self, peer: NodeId) -> bool {
        let relay = |circuit: Arc<Circuit>| self.socket.status(circuit.key).ok().as_ref().and_then(current_relay);
        self.circuits.of_peer(peer).into_iter().any(|circuit| relay(circuit).is_some())
    }

    /// Any established circuit to a peer, preferably one that takes new streams.
    pub fn circuit(&self, peer: NodeId) -> Option<(CircuitKey, Connection)> {
        let circuits = self.circuits.of_peer(peer);
        let any = circuits.iter().find(|circuit| circuit.serves()).or_else(|| circuits.first())?;
        Some((any.key, any.connection.clone()))
    }
}
