//! The established circuits of a node, by peer and number: the streams of each, and which of a peer's serves a new
//! flow.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use postroad_cluster::{
    id::{CircuitId, LinkId, NodeId},
    limits::{FLOWS_PER_CIRCUIT, TUNNELS_WAITING_MAX, TURNS_WITHIN},
    refusal::{Code, Refusal},
    relays::{
        admission_cache::AdmissionCache,
        assignment::{self, CircuitCandidate, CircuitChoice, RelayExclusion},
        backoff::{RefusalLog, RelayBackoff},
        peer_links::PeerLinks,
    },
    snapshot::ActiveSnapshot,
};
use postroad_core::time::MonotonicTime;
use postroad_runtime::locks::lock;
use postroad_transport::{
    connection::Connection,
    node_socket::{CircuitKey, CircuitStatus},
};
use tokio::sync::Notify;

use super::RelaysContext;

/// The relay that carries a circuit now.
pub(crate) fn current_relay(status: &CircuitStatus) -> Option<NodeId> {
    status.relay.filter(|_| !status.stranded)
}

/// The round trips over relays that could carry these circuits of a pair.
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
    changed: Notify,
    recheck: Arc<Notify>,
    refusals: Mutex<RelayBackoff>,
    /// The links that they serve, and the snapshot that those are of.
    links: Mutex<(Weak<ActiveSnapshot>, Arc<PeerLinks>)>,
}

/// An established circuit.
#[derive(Debug)]
pub struct Circuit {
    pub key: CircuitKey,
    pub connection: Connection,
    used: Mutex<Used>,
    emptied: Notify,
    /// See [`Circuits::recheck`].
    recheck: Arc<Notify>,
    admission_cache: Mutex<AdmissionCache>,
}

#[derive(Debug, Default)]
struct Used {
    streams: u64,
    /// Those of the other end that were admitted.
    admitted: u64,
    /// How many the other end may have open, if that was raised.
    allowed: u64,
    closing: bool,
    /// When a flow that this end had opened last ended.
    flow_ended: Option<MonotonicTime>,
}

/// Counts a stream of a circuit until dropped: the circuit is not closed as surplus meanwhile.
#[derive(Debug)]
pub struct StreamGuard {
    circuit: Arc<Circuit>,
    admitted: bool,
}

impl StreamGuard {
    pub fn circuit(&self) -> &Arc<Circuit> {
        &self.circuit
    }

    /// The other end's tunnel was admitted, so that it may open more: as many again as it has, and
    /// [`TUNNELS_WAITING_MAX`]. Others wait at the other end, as in a listener's backlog, and cost nothing here.
    pub(crate) fn admit(&mut self) {
        self.admitted = true;
        let mut used = lock(&self.circuit.used);
        used.admitted += 1;
        let waiting = TUNNELS_WAITING_MAX as u64;
        let wanted = (2 * used.admitted + waiting).min(FLOWS_PER_CIRCUIT.into());
        // In steps, since each is announced to the other end.
        if wanted < used.allowed + waiting / 2 {
            return;
        }
        used.allowed = wanted;
        drop(used);
        self.circuit.connection.quinn().set_max_concurrent_bi_streams((wanted as u32).into());
    }
}

impl Drop for StreamGuard {
    fn drop(&mut self) {
        let mut used = lock(&self.circuit.used);
        used.streams -= 1;
        used.admitted -= u64::from(self.admitted);
        if used.streams == 0 {
            self.circuit.emptied.notify_waiters();
            self.circuit.recheck.notify_waiters();
        }
    }
}

impl Circuit {
    /// Counts one more stream; `None` on a closing circuit. One lock guards both, so that no stream opens between the
    /// check that a circuit is empty and its close.
    pub(crate) fn reserve_stream(self: &Arc<Self>) -> Option<StreamGuard> {
        let mut used = lock(&self.used);
        if used.closing {
            return None;
        }
        used.streams += 1;
        Some(StreamGuard { circuit: Arc::clone(self), admitted: false })
    }

    /// Refuses new streams from now on if none is open. False if one is.
    pub(crate) fn close_if_empty(&self) -> bool {
        let mut used = lock(&self.used);
        used.closing |= used.streams == 0;
        used.closing
    }

    /// Refuses new streams from now on: the other end closes the circuit.
    pub(crate) fn close(&self) {
        lock(&self.used).closing = true;
    }

    /// Completes when no stream is open on it.
    pub(crate) async fn emptied(&self) {
        loop {
            let emptied = self.emptied.notified();
            tokio::pin!(emptied);
            emptied.as_mut().enable();
            if lock(&self.used).streams == 0 {
                return;
            }
            emptied.await;
        }
    }

    /// Whether a stream is open on it.
    pub fn is_busy(&self) -> bool {
        lock(&self.used).streams > 0
    }

    pub fn is_closing(&self) -> bool {
        lock(&self.used).closing
    }

    /// Accesses the tunnels that were admitted ahead of need for its flows.
    pub(crate) fn admission_cache<T>(&self, act: impl FnOnce(&mut AdmissionCache) -> T) -> T {
        act(&mut lock(&self.admission_cache))
    }

    /// A flow that this end opened has ended.
    pub(crate) fn note_flow_ended(&self, now: MonotonicTime) {
        lock(&self.used).flow_ended = Some(now);
    }

    fn serves(&self) -> bool {
        !self.is_closing() && self.connection.close_reason().is_none()
    }
}

impl Circuits {
    pub(crate) fn up(&self, key: CircuitKey, connection: Connection) -> Arc<Circuit> {
        let (used, admission_cache, recheck) = (Mutex::default(), Mutex::default(), Arc::clone(&self.recheck));
        let circuit = Arc::new(Circuit { key, connection, used, emptied: Notify::new(), recheck, admission_cache });
        lock(&self.established).insert(key, Arc::clone(&circuit));
        self.changed.notify_waiters();
        self.recheck();
        circuit
    }

    pub(crate) fn down(&self, key: CircuitKey) {
        lock(&self.established).remove(&key);
        self.recheck();
    }

    /// Has the pairs check which relays take their new connections, because something that decides this has changed.
    pub(crate) fn recheck(&self) {
        self.recheck.notify_waiters();
    }

    /// Completes at the first [`Circuits::recheck`] after this call.
    pub(crate) fn recheck_wanted(&self) -> tokio::sync::futures::Notified<'_> {
        self.recheck.notified()
    }

    /// A circuit by its key.
    pub fn get(&self, key: CircuitKey) -> Option<Arc<Circuit>> {
        lock(&self.established).get(&key).cloned()
    }

    /// All of them, in order.
    pub fn all(&self) -> Vec<Arc<Circuit>> {
        lock(&self.established).values().cloned().collect()
    }

    /// Those to a peer, in order.
    pub fn of_peer(&self, peer: NodeId) -> Vec<Arc<Circuit>> {
        let key = |circuit| CircuitKey { peer, circuit: CircuitId(circuit) };
        lock(&self.established).range(key(0)..=key(u64::MAX)).map(|(_, circuit)| Arc::clone(circuit)).collect()
    }

    /// Completes when the next circuit is established, once it is armed by `enable`.
    pub(crate) fn changed(&self) -> tokio::sync::futures::Notified<'_> {
        self.changed.notified()
    }
}

impl RelaysContext {
    /// Why new flows of a link avoid a relay, if they do.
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
        if self.relay(relay).is_some_and(|view| !view.ready) {
            return Some(RelayExclusion::Pending);
        }
        self.refuses(relay, link).map(|_| RelayExclusion::Refuses)
    }

    /// The code by which a relay has refused a link's tunnels lately, if it has.
    pub(crate) fn refuses(&self, relay: NodeId, link: LinkId) -> Option<Code> {
        lock(&self.circuits.refusals).reason(self.node.now(), relay, link)
    }

    /// Whether a tunnel of a link may ask a relay now; while the relay refuses, only one from time to time may (RP-21).
    pub(crate) fn allow_attempt(&self, relay: NodeId, link: LinkId) -> bool {
        lock(&self.circuits.refusals).allow_attempt(self.node.now(), relay, link)
    }

    /// This node's links by peer, worked out once for each snapshot.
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

    /// Why new flows of all these links avoid a relay, if they do; `None` if it takes those of at least one link.
    pub(crate) fn exclusion_for_links(&self, relay: NodeId, links: &[LinkId]) -> Option<RelayExclusion> {
        links.iter().map(|link| self.exclusion(relay, *link)).collect::<Option<Vec<_>>>()?.into_iter().min()
    }

    /// A relay has refused a link's tunnel (RP-21). The texts are stable (RP-22, RP-62).
    pub(crate) fn relay_refused(&self, relay: NodeId, link: LinkId, refusal: &Refusal) {
        self.circuits.recheck();
        match lock(&self.circuits.refusals).refused(self.node.now(), relay, link, refusal.code) {
            Some(RefusalLog::First) => {
                tracing::warn!(%relay, %link, %refusal, "relay refuses new tunnels: trying others first");
            }
            Some(RefusalLog::Reminder) => tracing::warn!(%relay, %link, %refusal, "a relay still refuses new tunnels"),
            None => {}
        }
    }

    /// A relay has admitted one.
    pub(crate) fn relay_admitted(&self, relay: NodeId, link: LinkId) {
        if lock(&self.circuits.refusals).admitted(relay, link) {
            tracing::info!(%relay, %link, "a relay admits new tunnels again");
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
        let Used { streams, flow_ended, .. } = *lock(&circuit.used);
        CircuitCandidate {
            circuit: circuit.key.circuit,
            relay,
            round_trip: relay.and_then(|relay| round_trips.get(&relay).copied().flatten()),
            away: relay.map_or(Some(RelayExclusion::NoRelay), |relay| self.exclusion(relay, link)),
            flows: streams,
            has_just_ended_flow: flow_ended.is_some_and(|ended| now.duration_since(ended) < TURNS_WITHIN),
        }
    }

    /// Chooses the circuit to a peer that serves a new flow of a link, avoiding `tried` while there is another.
    pub(crate) fn choose_for_flow(
        &self,
        peer: NodeId,
        link: LinkId,
        tried: &BTreeSet<CircuitId>,
    ) -> Option<(CircuitChoice, StreamGuard)> {
        let mut circuits = self.circuits.of_peer(peer);
        circuits.retain(|circuit| circuit.serves());
        if circuits.iter().any(|circuit| !tried.contains(&circuit.key.circuit)) {
            circuits.retain(|circuit| !tried.contains(&circuit.key.circuit));
        }
        let known: Vec<Option<CircuitStatus>> =
            circuits.iter().map(|circuit| self.socket.status(circuit.key).ok()).collect();
        let round_trips = round_trips(known.iter().flatten());
        let (both, now) = (circuits.iter().zip(&known), self.node.now());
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

    /// Whether a relay carries a circuit to a peer now.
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
