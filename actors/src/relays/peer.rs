//! The actor for one pair of nodes. It manages the circuits to a peer, and their channels in the node's socket.

mod assignment;
mod probe;
mod selection;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use postroad_cluster::{
    id::{Challenge, CircuitId, NodeId, Role},
    limits::{CALL_TIMEOUT, CHANNEL_RETRY_MAX, DIAL_TIMEOUT},
    relays::{
        circuit::MoveReason,
        handover::retry_pause,
        peer::{ChannelTokens, Effect, Event, Peer, Timer},
        stall::StallCause,
        wire::session::{NodeRequest, NodeResponse},
    },
};
use postroad_core::{collect::Collect, context::ContextGuard, trace::TraceId};
use postroad_runtime::{actor::EffectHandler, handle::Handle};
use postroad_transport::{
    connection::{CloseCode, Connection},
    endpoint::ExpectedPeer,
    node_socket::{ChannelSpec, CircuitError, CircuitEvent, CircuitKey, CircuitSpec},
    tls::Protocol,
};
use tokio::sync::oneshot;

use crate::{
    addresses,
    context::STOPPING_REASON,
    ports::{sleep, spawn_with_grace},
    relays::{
        RelaysContext,
        context::RelaySession,
        flow::{closing, target},
        session, setbacks,
    },
};

type Me = Handle<Peer>;

/// The TLS exporter label for the key that authenticates a circuit's moves.
const PATH_LABEL: &str = "EXPORTER-postroad-path";

/// Executes a pair's effects.
pub(crate) struct PeerHandler {
    context: Arc<RelaysContext>,
    peer: NodeId,
    addresses: BTreeMap<CircuitId, SocketAddr>,
    connections: BTreeMap<CircuitId, u64>,
    /// The latest dial of each circuit, which fails when its entry is dropped.
    dials: BTreeMap<CircuitId, oneshot::Sender<()>>,
    /// The timers of each circuit, which are canceled with it. Otherwise a peer that keeps opening and closing circuits
    /// would exhaust the actor's timer limit.
    timers: BTreeMap<CircuitId, BTreeSet<Timer>>,
    ranking: selection::Ranking,
}

impl PeerHandler {
    pub(crate) fn new(context: Arc<RelaysContext>, peer: NodeId) -> Self {
        Self {
            context,
            peer,
            addresses: BTreeMap::new(),
            connections: BTreeMap::new(),
            dials: BTreeMap::new(),
            timers: BTreeMap::new(),
            ranking: selection::Ranking::default(),
        }
    }

    const fn key(&self, circuit: CircuitId) -> CircuitKey {
        CircuitKey { peer: self.peer, circuit }
    }

    fn circuit_add(&mut self, circuit: CircuitId) {
        let spec = CircuitSpec {
            key: self.key(circuit),
            me: self.context.node.me,
            packet_bytes: self.context.node.settings.packet_bytes_max,
        };
        match self.context.socket.circuit_add(spec) {
            Ok(address) => {
                self.addresses.insert(circuit, address);
            }
            Err(error) => tracing::error!(peer = %self.peer, %circuit, %error, "circuit not added"),
        }
    }

    fn circuit_remove(&mut self, circuit: CircuitId, reason: &str) {
        if let Some(connection) =
            self.connections.remove(&circuit).and_then(|number| self.context.node.connections.remove(number))
        {
            connection.close(CloseCode::Done, reason);
        }
        self.dials.remove(&circuit);
        self.addresses.remove(&circuit);
        self.context.socket.circuit_remove(self.key(circuit));
    }

    fn channel_open(&self, relay: NodeId, circuit: CircuitId, me: &Me) {
        let peer = self.peer;
        let refused = move |reason: String| Event::ChannelRefused { relay, circuit, reason };
        let Some(session) = self.context.session(relay) else {
            let _ = me.send(refused("there is no session with the relay".to_owned()));
            return;
        };
        let late = refused("the relay did not respond in time".to_owned());
        let context = Arc::clone(&self.context);
        let work = async move {
            let request = NodeRequest::ChannelOpen { circuit, peer };
            let began = context.node.now();
            let response = loop {
                let response = session.connection.call::<NodeRequest, NodeResponse>(&request, CALL_TIMEOUT).await;
                let now = context.node.now();
                // After a restart of the peer's worker or of the only relay, flows stall until the peer has its session
                // again. Retry quickly, because the usual backoff would prolong the stall.
                let is_relay_new = now.duration_since(session.began) < CHANNEL_RETRY_MAX;
                let is_peer_due = context.circuits.is_returning(peer, now)
                    || is_relay_new && context.has_stranded_flows(CircuitKey { peer, circuit });
                if !matches!(response, Ok(NodeResponse::Refused(_))) || !is_peer_due {
                    break response;
                }
                sleep(&*context.node.clock, retry_pause(now.duration_since(began))).await;
            };
            match response {
                Ok(NodeResponse::ChannelOpened { token_out, token_in }) => {
                    let tokens = ChannelTokens { outgoing: token_out, incoming: token_in };
                    Event::ChannelOpened { relay, circuit, tokens }
                }
                Ok(NodeResponse::Refused(refusal)) => refused(refusal.to_string()),
                Ok(_) => refused("the relay sent an unexpected response".to_owned()),
                Err(error) => refused(error.to_string()),
            }
        };
        spawn_with_grace((me, &*self.context.node.clock), CALL_TIMEOUT * 2, late, work);
    }

    fn channel_close(&self, relay: NodeId, circuit: CircuitId, me: &Me) {
        let Some(session) = self.context.session(relay) else { return };
        let request = NodeRequest::ChannelClose { circuit, peer: self.peer };
        // Best effort: the relay also drops the channel when the session ends.
        let _ = me.try_spawn_in_trace(async move {
            let _ = session.connection.call::<NodeRequest, NodeResponse>(&request, CALL_TIMEOUT).await;
        });
    }

    fn channel_add(&self, relay: NodeId, circuit: CircuitId, tokens: ChannelTokens) {
        let Some(session) = self.context.session(relay) else { return };
        let relays = self.context.node.snapshot().map_or_default(|accepted| accepted.content.relays.clone());
        let domain = relays.get(&relay).map_or_default(|view| view.domain.clone());
        let shares =
            |other: &postroad_cluster::relays::view::RelayView| !domain.independence(&other.domain).is_independent();
        let spec = ChannelSpec {
            relay,
            address: session.address,
            token_out: tokens.outgoing.0,
            token_in: tokens.incoming.0,
            shares_domain_with: relays.iter().filter(|(_, view)| shares(view)).map(|(other, _)| *other).collect_set(),
        };
        if let Err(error) = self.context.socket.channel_add(self.key(circuit), spec) {
            tracing::error!(peer = %self.peer, %relay, %error, "channel not added");
        } else if self.context.is_draining(relay) {
            // It does not matter if the circuit was removed meanwhile.
            let _ = self.context.socket.channel_set_draining(self.key(circuit), relay, true);
        }
    }

    fn dial(&mut self, circuit: CircuitId, me: &Me) {
        let failed = move |reason: String| Event::DialFailed { circuit, reason };
        let key = self.key(circuit);
        let transport = self.context.socket.transport_config(key, self.context.flow_wait());
        let (Some(address), Ok(transport)) = (self.addresses.get(&circuit).copied(), transport) else {
            let _ = me.send(failed("the circuit is gone".to_owned()));
            return;
        };
        if self.context.is_stopping() {
            let _ = me.send(failed(STOPPING_REASON.to_owned()));
            return;
        }
        let context = Arc::clone(&self.context);
        let late = failed(format!("the peer did not respond within {} s", DIAL_TIMEOUT.as_secs()));
        let (wanted, given_up) = oneshot::channel();
        self.dials.insert(circuit, wanted);
        let work = async move {
            let expect = ExpectedPeer { node: Some(key.peer), role: Role::Node };
            let outcome = tokio::select! {
                biased;
                outcome = context.node.outbound.connect(address, Protocol::Flow, expect, transport) => outcome,
                _ = given_up => return failed("the handshake was aborted because the circuit's last channel \
                    closed".to_owned()),
            };
            match outcome {
                Ok(connection) => match register_connection(&context, key, &connection) {
                    Ok(()) => Event::Connected { circuit, connection: context.node.connections.add(connection) },
                    Err(error) => failed(error.to_string()),
                },
                Err(error) => failed(error.to_string()),
            }
        };
        spawn_with_grace((me, &*self.context.node.clock), DIAL_TIMEOUT, late, work);
    }

    fn up(&mut self, circuit: CircuitId, number: u64, me: &Me) {
        let Some(connection) = self.context.node.connections.get(number) else { return };
        let before = self.connections.insert(circuit, number).filter(|before| *before != number);
        if let Some(before) = before.and_then(|before| self.context.node.connections.remove(before)) {
            // The peer abandoned an earlier dial that had succeeded at this end. Close that connection, because flows
            // on it would wait forever.
            before.close(CloseCode::Done, "the peer reconnected the circuit");
        }
        tracing::info!(peer = %self.peer, %circuit, "circuit established");
        let established =
            self.context.circuits.up(self.key(circuit), connection.clone(), self.context.node.clock.clone());
        let context = Arc::clone(&self.context);
        let back = me.clone();
        let served = connection.clone();
        let serving = me.try_spawn_on(&self.context.node.io_runtime, async move {
            target::serve(context, established).await;
            let closed = served.closed().await;
            let _ = back.send(Event::Closed { circuit, connection: number, reason: closed.to_string() });
        });
        if let Err(error) = serving {
            // The connection is closed instead of failing the actor, because the peer decides how often it connects.
            let reason = error.to_string();
            connection.close(CloseCode::Busy, &reason);
            let _ = me.send(Event::Closed { circuit, connection: number, reason });
        }
    }

    fn move_to(&self, circuit: CircuitId, relay: NodeId) {
        let moved = self.context.socket.move_to(self.key(circuit), relay, MoveReason::Assigned);
        if let Err(error) = moved {
            tracing::debug!(peer = %self.peer, %circuit, %relay, %error, "an idle circuit could not be moved");
        }
        // The pair assumes that the circuit moved, but the move may have failed. The next check reports its actual
        // relay.
        self.context.circuits.recheck();
    }

    /// Closes a surplus circuit, unless a stream was opened on it meanwhile.
    fn retire(&self, circuit: CircuitId, me: &Me) {
        // A flow with a prefetched admission may be in flight.
        let awaits = self.context.admissions.expects_stream(self.context.node.now(), self.peer);
        let established = self.context.circuits.get(self.key(circuit)).filter(|_| !awaits);
        let Some(established) = established.filter(|established| established.close_if_empty()) else {
            let _ = me.send(Event::CloseRejected { circuit });
            return;
        };
        let context = Arc::clone(&self.context);
        let back = me.clone();
        me.spawn(async move {
            closing::request_close(&context, &established).await;
            let _ = back.send(Event::CloseAgreed { circuit });
        });
    }
}

/// Forwards the socket's events about circuits to the pairs' actors.
pub(crate) async fn dispatch_events(
    context: Arc<RelaysContext>,
    mut events: tokio::sync::mpsc::Receiver<CircuitEvent>,
) {
    while let Some(event) = events.recv().await {
        let (key, event) = match event {
            CircuitEvent::Moved { circuit: key, from, to, generation, reason, replayed } => {
                let named = |relay: NodeId| {
                    context.relay(relay).map_or_else(|| relay.to_string(), |view| format!("{} ({relay})", view.name))
                };
                let from = from.map_or_else(|| "none".to_owned(), named);
                let to = named(to);
                let peer = key.peer;
                tracing::info!(%peer, %from, %to, %generation, ?reason, replayed, "circuit moved to another relay");
                if let Some(actor) = addresses::peer(&context.node.registry, peer) {
                    let _in_trace = ContextGuard::new(assignment::move_context(key, generation, reason));
                    let _ = actor.send(Event::Rerouted { circuit: key.circuit });
                }
                continue;
            }
            CircuitEvent::Resumed { circuit: key, relay, replayed } => {
                tracing::info!(peer = %key.peer, %relay, replayed, "circuit recovered on its relay");
                (key, Event::Rerouted { circuit: key.circuit })
            }
            CircuitEvent::NoRelay { circuit: key } => {
                tracing::warn!(peer = %key.peer, "no relay can reach the peer; flows are paused");
                let wait_ms = context.flow_wait().as_millis() as u64;
                (key, Event::NoRelay { circuit: key.circuit, wait_ms })
            }
            CircuitEvent::Stalled { circuit: key, reason, duration } => {
                tracing::info!(peer = %key.peer, ?reason, ms = duration.as_millis() as u64, "flows resumed after a stall");
                context.flows.stalls.note(StallCause::Circuit(reason), duration);
                continue;
            }
            CircuitEvent::Challenged { from, challenge } => {
                prove_address(&context, from, challenge);
                // The other relays do not know the new address either.
                for relay in context.sessions().into_keys() {
                    session::doubt(&context, relay);
                }
                continue;
            }
            CircuitEvent::ReturnedToUdp { address } => {
                if let Some((relay, _)) = session_at(&context, address) {
                    session::doubt(&context, relay);
                }
                continue;
            }
            CircuitEvent::ChannelSilent { relay, .. } => {
                session::doubt(&context, relay);
                continue;
            }
            CircuitEvent::ChannelProven { .. } => continue,
        };
        if let Some(peer) = addresses::peer(&context.node.registry, key.peer) {
            let _ = peer.send(event);
        }
    }
}

/// Finds the session with the relay at `at`, which must be in canonical form (not IPv4-mapped).
fn session_at(context: &RelaysContext, at: SocketAddr) -> Option<(NodeId, RelaySession)> {
    let is_at = |address: SocketAddr| (address.ip().to_canonical(), address.port()) == (at.ip(), at.port());
    context.sessions().into_iter().find(|(_, session)| is_at(session.address))
}

/// Responds to a relay's address challenge over its session. The socket limits the number of challenges.
fn prove_address(context: &RelaysContext, from: SocketAddr, challenge: Challenge) {
    let Some((_, session)) = session_at(context, from) else { return };
    tokio::spawn(async move {
        // If the response is lost, the relay sends another challenge.
        let request = NodeRequest::AddressProof { challenge };
        let _ = session.connection.call::<NodeRequest, NodeResponse>(&request, CALL_TIMEOUT).await;
    });
}

/// Why a connection cannot belong to a circuit.
#[derive(Debug, thiserror::Error)]
enum RegisterError {
    #[error("{0} shows another key than the one that it joined with")]
    WrongKey(NodeId),
    #[error(transparent)]
    Socket(#[from] CircuitError),
}

/// Registers a circuit's connection with the socket, so that the socket can authenticate moves and see what is in
/// flight. Fails if the connection cannot belong to this circuit.
fn register_connection(context: &RelaysContext, key: CircuitKey, connection: &Connection) -> Result<(), RegisterError> {
    // A control node could certify its own key for the peer's ID, and then read the traffic through its relay.
    let snapshot = context.node.snapshot();
    let known = snapshot.as_ref().and_then(|accepted| accepted.content.peers.get(&key.peer));
    if known.is_none_or(|peer| peer.public != connection.peer().get().public.0) {
        return Err(RegisterError::WrongKey(key.peer));
    }
    let secret = connection.exporter(PATH_LABEL);
    let stats = Arc::new(connection.quinn().clone());
    Ok(context.socket.circuit_connected(key, stats, &secret)?)
}

/// Accepts a circuit that a peer has dialed, if it comes from the peer to whom the circuit's address belongs.
pub(crate) fn accept_circuit(context: &Arc<RelaysContext>, connection: Connection) {
    let refuse = |reason: &str| {
        tracing::warn!(peer = %connection.node(), reason, "rejected a circuit");
        connection.close(CloseCode::Refused, reason);
    };
    if context.is_stopping() {
        return connection.close(CloseCode::Stopping, STOPPING_REASON);
    }
    let Some(key) = context.socket.circuit_of(connection.remote_address()) else {
        return refuse("flows must use a circuit, not a direct connection");
    };
    if key.peer != connection.node() {
        return refuse("this circuit belongs to another node");
    }
    let Some(peer) = addresses::peer(&context.node.registry, key.peer) else {
        return refuse("there is no link between the two nodes");
    };
    if let Err(error) = register_connection(context, key, &connection) {
        return refuse(&error.to_string());
    }
    let number = context.node.connections.add(connection);
    if peer.send(Event::Connected { circuit: key.circuit, connection: number }).is_err() {
        context.node.connections.remove(number);
    }
}

/// The key of the timer for the next check. [`timer_key`] practically never returns it.
const CHECK_TIMER_KEY: u64 = 4;

/// A key for each timer of a pair. Circuit ids are random, so collisions are practically impossible.
const fn timer_key(timer: Timer) -> u64 {
    match timer {
        Timer::Spread => 0,
        Timer::Dial(circuit) => circuit.0 << 2 | 1,
        Timer::Stranded(circuit) => circuit.0 << 2 | 2,
        Timer::Surplus(circuit) => circuit.0 << 2 | 3,
        Timer::Channel(relay, circuit) => (circuit.0 ^ relay.0.wrapping_mul(0x9E37_79B9_7F4A_7C15)) << 2,
    }
}

impl EffectHandler<Peer> for PeerHandler {
    type Reply = ();

    fn handle_effect(&mut self, effect: Effect, me: &Me) {
        match effect {
            Effect::CircuitAdd { circuit } => self.circuit_add(circuit),
            Effect::CircuitRemove { circuit, reason } => {
                for timer in self.timers.remove(&circuit).unwrap_or_default() {
                    me.cancel_timer(timer_key(timer));
                }
                self.circuit_remove(circuit, &reason);
            }
            Effect::ChannelOpen { relay, circuit } => self.channel_open(relay, circuit, me),
            Effect::ChannelClose { relay, circuit } => self.channel_close(relay, circuit, me),
            Effect::ChannelAdd { relay, circuit, tokens } => self.channel_add(relay, circuit, tokens),
            Effect::ChannelRemove { relay, circuit } => {
                self.context.socket.channel_remove(self.key(circuit), relay);
            }
            Effect::Dial { circuit } => self.dial(circuit, me),
            Effect::DialCancel { circuit } => {
                self.dials.remove(&circuit);
            }
            Effect::Up { circuit, connection } => self.up(circuit, connection, me),
            Effect::Down { circuit, reason } => {
                tracing::warn!(peer = %self.peer, %circuit, reason, "circuit closed");
                self.context.circuits.down(self.key(circuit));
            }
            Effect::Move { circuit, relay } => self.move_to(circuit, relay),
            Effect::ProposeClose { circuit } => self.retire(circuit, me),
            Effect::StartTimer { timer, after_ms } => {
                if let Some(circuit) = timer.circuit() {
                    self.timers.entry(circuit).or_default().insert(timer);
                }
                let wait = Duration::from_millis(after_ms);
                let wait = match timer {
                    Timer::Spread | Timer::Dial(_) | Timer::Channel(..) => {
                        self.context.node.clock.patience.retry_after(wait)
                    }
                    Timer::Stranded(_) | Timer::Surplus(_) => wait,
                };
                me.set_timer_after(wait, timer_key(timer), Event::Timer(timer));
            }
            Effect::WatchInputs => self.watch_inputs(me),
            Effect::CheckAt { at } => me.set_timer(at, CHECK_TIMER_KEY, Event::CheckTimer),
            Effect::Observe { chosen, known, unless_overloaded } => self.check(&chosen, &known, unless_overloaded, me),
            Effect::Probe { relays } => self.probe(relays, me),
            Effect::Rebalance { circuit, relay, reason } => self.rebalance(circuit, relay, Some(reason), me),
            Effect::ListCircuits => self.list_circuits(me),
            Effect::StoreSetbacks { setbacks } => setbacks::store(&self.context.node, self.peer, &setbacks),
            Effect::AwaitChannel { reply, circuit, relay } => self.await_channel(reply, circuit, relay, me),
            Effect::MoveOnRequest { reply, circuit, relay } => {
                self.rebalance(circuit, relay, None, me);
                me.reply(reply, ());
            }
        }
    }

    fn decision_trace(&self, effects: &[Effect]) -> Option<TraceId> {
        self.rebalancing_trace(effects)
    }

    fn on_start(&mut self, me: &Me) -> Option<Event> {
        if self.context.node.me < self.peer {
            self.start_rebalancing(me);
        }
        for relay in self.context.sessions().into_keys() {
            let _ = me.send(Event::RelayUp { relay });
        }
        None
    }
}

impl Drop for PeerHandler {
    fn drop(&mut self) {
        self.context.circuits.pairs.forget_if_stopped(self.peer);
        let circuits: Vec<CircuitId> = self.addresses.keys().copied().collect();
        for circuit in circuits {
            self.circuit_remove(circuit, "the circuits to this peer are closing");
            self.context.circuits.down(self.key(circuit));
        }
    }
}
