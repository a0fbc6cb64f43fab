//! The actor for a session with one relay. It dials, sends the hello, registers endpoints, pings, and handles the
//! relay's requests.

mod ping_timeout;
mod registrations;

use std::{sync::Arc, time::Duration};

use postroad_cluster::{
    id::{NodeId, Role},
    limits::{ADMISSION_BATCH_MAX, CALL_TIMEOUT, DIAL_TIMEOUT, GRACE_MAX, PEER_BUSY_PAUSE, SESSION_PING_INTERVAL},
    refusal::{Refusal, code},
    relays::{
        drain::DrainNotice,
        peer,
        session::{Effect, Event, Session, Timer, pace, pings::Pings},
        wire::session::{NodeRequest, NodeResponse, RelayRequest, RelayResponse},
    },
};
use postroad_core::{level::Level, time::Clock as _};
use postroad_runtime::{
    actor::EffectHandler,
    handle::{Handle, SendError},
};
use postroad_transport::{
    connection::{CloseCode, Connection},
    endpoint::{ExpectedPeer, transport},
    tls::Protocol,
};

use self::{
    ping_timeout::{LastReply, PingTimeout},
    registrations::Registrations,
};
use crate::{
    addresses,
    context::NodeContext,
    dial,
    ports::{sleep, spawn_with_grace},
    relays::{RelaysContext, admissions::Admission, context::RelaySession, revoke},
};

type Me = Handle<Session>;

/// Whether the peer's certified key differs from the key that it joined with, which would indicate a compromised
/// control node.
///
/// The snapshot has the keys of link peers and, on a relay, of all nodes. It does not have the keys of other relays.
fn has_other_key(node: &NodeContext, connection: &Connection) -> bool {
    let peer = connection.peer();
    let snapshot = node.snapshot();
    let peer = peer.get();
    let content = snapshot.as_ref().map(|accepted| &accepted.content);
    let known = content.and_then(|content| {
        let policy = || content.policy.as_ref()?.nodes.get(&peer.node);
        content.peers.get(&peer.node).map(|view| &view.public).or_else(policy)
    });
    known.is_some_and(|known| *known != peer.public.0)
}

/// Executes a session's effects.
pub(crate) struct SessionHandler {
    context: Arc<RelaysContext>,
    relay: NodeId,
    open: Vec<u64>,
    registrations: Registrations,
    pings: Pings,
    ping_timeout: PingTimeout,
}

impl SessionHandler {
    pub(crate) fn new(context: Arc<RelaysContext>, relay: NodeId) -> Self {
        let now = context.node.now();
        let pings = Pings::new(now, Duration::ZERO);
        let ping_timeout =
            PingTimeout::new(LastReply { at: now, round_trip: Duration::ZERO, timeout: pings.timeout() });
        Self { context, relay, open: Vec::new(), registrations: Registrations::default(), pings, ping_timeout }
    }

    fn dial(&self, address: String, me: &Me) {
        let context = Arc::clone(&self.context);
        let relay = self.relay;
        let late =
            Event::DialFailed { reason: format!("{address} did not respond within {} s", DIAL_TIMEOUT.as_secs()) };
        let work = async move {
            let expect = ExpectedPeer { node: Some(relay), role: Role::Relay };
            match dial::dial(&context.node, &address, Protocol::Relay, expect, transport::session()).await {
                Ok(connection) if has_other_key(&context.node, &connection) => {
                    let reason = format!("{relay} shows another key than the one that it joined with");
                    connection.close(CloseCode::Refused, &reason);
                    Event::DialFailed { reason }
                }
                Ok(connection) => Event::Connected { connection: context.node.connections.add(connection) },
                Err(error) => Event::DialFailed { reason: error.to_string() },
            }
        };
        spawn_with_grace((me, &*self.context.node.clock), DIAL_TIMEOUT, late, work);
    }

    fn hello(&mut self, number: u64, session: postroad_cluster::id::Generation, me: &Me) {
        let Some(connection) = self.context.node.connections.get(number) else { return };
        self.open.push(number);
        self.watch(number, connection.clone(), me);
        let closed = move |reason: String| Event::Closed { connection: number, reason };
        let late = closed("the relay did not accept the session in time".to_owned());
        let work = async move {
            match connection.call::<NodeRequest, NodeResponse>(&NodeRequest::Hello { session }, CALL_TIMEOUT).await {
                Ok(NodeResponse::Welcome { policy }) => Event::Welcomed { connection: number, policy },
                Ok(NodeResponse::Refused(refusal)) => closed(refusal.to_string()),
                Ok(_) => closed("the relay sent an unexpected response to the session request".to_owned()),
                Err(error) => {
                    // If this hello arrived after the next one, the relay could mistake it for a second machine's.
                    connection.close(CloseCode::Done, "the hello failed");
                    closed(error.to_string())
                }
            }
        };
        spawn_with_grace((me, &*self.context.node.clock), CALL_TIMEOUT * 2, late, work);
    }

    /// Serves the relay's requests until the connection ends, and then notifies the session.
    fn watch(&self, number: u64, connection: Connection, me: &Me) {
        let context = Arc::clone(&self.context);
        let relay = self.relay;
        let back = me.clone();
        let work = async move {
            let child_context = Arc::clone(&context);
            let handler = move |request: RelayRequest| {
                let context = Arc::clone(&child_context);
                async move { answer(&context, relay, request).await }
            };
            let closed = connection.serve::<RelayRequest, RelayResponse, _, _>(handler).await;
            context.node.connections.remove(number);
            let _ = back.send(Event::Closed { connection: number, reason: closed.to_string() });
        };
        me.spawn(work);
    }

    /// Forwards this node's revocations to the relay (RP-35).
    fn forward(&self, number: u64, me: &Me) {
        let Some(connection) = self.context.node.connections.get(number) else { return };
        let Some(signed) = self.context.revoked.signed() else { return };
        let version = self.context.revoked.with_state(|revocations| revocations.version);
        let relay = self.relay;
        let back = me.clone();
        me.spawn_in_trace(async move {
            let request = NodeRequest::Revocations { signed: Box::new(signed) };
            match connection.call::<NodeRequest, NodeResponse>(&request, CALL_TIMEOUT).await {
                Ok(NodeResponse::Done) => {
                    tracing::info!(%relay, %version, "revocations forwarded to a relay");
                    let _ = back.send(Event::Applied { version, revocations: version });
                }
                Ok(NodeResponse::Refused(refusal)) => {
                    tracing::warn!(%relay, %refusal, "relay rejected the revocations");
                }
                // The session's own timers detect an unresponsive relay.
                Ok(_) | Err(_) => {}
            }
        });
    }

    /// Fetches revocations from a relay that has newer ones, as happens when this node is cut off from the control
    /// nodes.
    fn fetch(&self, number: u64, me: &Me) {
        let Some(connection) = self.context.node.connections.get(number) else { return };
        let context = Arc::clone(&self.context);
        let relay = self.relay;
        me.spawn_in_trace(async move {
            let asked = connection.call::<NodeRequest, NodeResponse>(&NodeRequest::RevocationsGet, CALL_TIMEOUT).await;
            if let Ok(NodeResponse::Revocations { signed: Some(signed) }) = asked
                && let Err(error) = revoke::apply(&context, &signed)
            {
                tracing::warn!(%relay, %error, "rejected the relay's revocations");
            }
        });
    }

    fn ping(&mut self, number: u64, ping: NodeRequest, me: &Me) {
        let Some(connection) = self.context.node.connections.get(number) else { return };
        let ping = match ping {
            // A relay of an earlier release keeps the session alive by its own pings.
            NodeRequest::RarePing { .. } if connection.level() == Level::FIRST => NodeRequest::Ping { sequence: 0 },
            ping => ping,
        };
        let clock = Arc::clone(&self.context.node.clock);
        let begin = clock.now();
        clock.note_wakeup(self.pings.send(clock.now()));
        let timeout = self.ping_timeout.clone();
        let work = async move {
            let has_response = tokio::select! {
                biased;
                answer = connection.call::<NodeRequest, NodeResponse>(&ping, GRACE_MAX) => answer.is_ok(),
                () = timeout.passed(&*clock, || clock.patience.timeout_grace()) => false,
            };
            if has_response {
                let round_trip_us = clock.now().duration_since(begin).as_micros() as u64;
                return Event::Pong { connection: number, round_trip_us };
            }
            // A restarted relay resets the connection. Report that reason rather than a timeout.
            match connection.close_reason() {
                Some(closed) => Event::Closed { connection: number, reason: closed.to_string() },
                None => Event::Silent { connection: number },
            }
        };
        spawn_with_grace((me, &*self.context.node.clock), GRACE_MAX, Event::Silent { connection: number }, work);
    }

    fn ping_after(&mut self, wait: Duration, me: &Me) {
        let node = &self.context.node;
        let at = self.pings.plan(node.now(), node.clock.grace(), [node.me, self.relay], wait);
        me.set_timer(at, timer_key(Timer::Ping), Event::Timer(Timer::Ping));
    }

    /// Records a ping reply, and returns whether the latency to the relay changed significantly.
    fn record_pong(&mut self, round_trip: Duration) -> bool {
        let node = &self.context.node;
        match self.pings.answered(node.now(), round_trip) {
            Some(late) if self.relay == node.me => node.clock.patience.note_own(late),
            Some(late) => node.clock.patience.note(late),
            None => {}
        }
        if self.relay == node.me {
            node.clock.patience.note_own_round_trip(round_trip);
        }
        self.ping_timeout.set(LastReply { at: node.now(), round_trip, timeout: self.pings.timeout() });
        self.pings.take_change(node.clock.grace())
    }

    fn up(&mut self, number: u64) {
        let Some(connection) = self.context.node.connections.get(number) else { return };
        let address = connection.remote_address();
        if let Some(view) = self.context.relay(self.relay) {
            connection.set_peer_name(view.name);
        }
        tracing::info!(relay = %self.relay, %address, "session established");
        let distance = connection.quinn().rtt();
        let began = self.context.node.now();
        self.pings.begin(began, distance);
        self.ping_timeout.set(LastReply { at: began, round_trip: distance, timeout: self.pings.timeout() });
        let session =
            RelaySession { connection, address, round_trip_us: None, distance, leases: Arc::default(), began };
        self.context.session_up(self.relay, session);
        for peer in addresses::peers(&self.context.node.registry) {
            let _ = peer.send(peer::Event::RelayUp { relay: self.relay });
        }
    }

    fn down(&self, reason: &str) {
        tracing::warn!(relay = %self.relay, reason, "session closed");
        self.context.session_down(self.relay);
        self.context.socket.session_lost(self.relay);
        for peer in addresses::peers(&self.context.node.registry) {
            let _ = peer.send(peer::Event::RelayDown { relay: self.relay });
        }
    }

    fn close(&mut self, number: u64, reason: &str) {
        self.open.retain(|open| *open != number);
        if let Some(connection) = self.context.node.connections.remove(number) {
            connection.close(CloseCode::Done, reason);
        }
    }

    fn notify(&self, number: u64, request: NodeRequest, me: &Me) {
        let Some(connection) = self.context.node.connections.get(number) else { return };
        me.spawn_in_trace(async move {
            // Losing this request is harmless, because the relay also drops the state when the session ends.
            let _ = connection.call::<NodeRequest, NodeResponse>(&request, CALL_TIMEOUT).await;
        });
    }
}

/// Makes the session check its relay within a second, even if it otherwise pings rarely.
pub(super) fn doubt(context: &RelaysContext, relay: NodeId) {
    if let Some(session) = addresses::session(&context.node.registry, relay) {
        let _ = session.send(Event::Doubt);
    }
}

fn no_link_with(peer: NodeId) -> RelayResponse {
    let message = format!("this node has no link with {peer} yet");
    RelayResponse::Refused(Refusal::new(code::PEER_UNKNOWN, message, "It is retried automatically"))
}

/// Passes a relay's event to a pair's actor, waiting while its mailbox is full. The relay waits for the response in the
/// meantime and has a limited number of open requests, so the actor cannot be flooded and no event is lost.
async fn to_peer(context: &RelaysContext, peer: NodeId, event: peer::Event) -> RelayResponse {
    loop {
        match addresses::peer(&context.node.registry, peer).map(|to| to.send(event.clone())) {
            Some(Ok(())) => return RelayResponse::Done,
            Some(Err(SendError::Busy { .. })) => sleep(&*context.node.clock, PEER_BUSY_PAUSE).await,
            _ => return no_link_with(peer),
        }
    }
}

/// Handles a relay's request.
async fn answer(context: &RelaysContext, relay: NodeId, request: RelayRequest) -> RelayResponse {
    match request {
        // The transport has already unwrapped the trace.
        RelayRequest::Ping { .. } | RelayRequest::Traced { .. } => RelayResponse::Done,
        RelayRequest::Applied { version, revocations } => {
            if let Some(session) = addresses::session(&context.node.registry, relay) {
                let _ = session.send(Event::Applied { version, revocations });
            }
            RelayResponse::Done
        }
        RelayRequest::Admission { link, .. } | RelayRequest::AdmissionBatch { link, .. }
            if context.is_stale(relay, link) =>
        {
            RelayResponse::Refused(Refusal::new(
                code::RELAY_STALE,
                format!("the relay is stale for {link}: it did not apply a revocation within 90 s"),
                "Another relay is tried automatically. Check this relay: postroad relay show NAME",
            ))
        }
        RelayRequest::Drain { version, draining } => {
            context.drain_reported(relay, DrainNotice { version, draining });
            context.apply_drain(relay);
            RelayResponse::Done
        }
        // The peer would dial a worker that is about to exit, and that dial would have to time out.
        RelayRequest::ChannelOffer { .. } if context.circuits.is_leaving() => {
            let message = "this node is reloading";
            let hint = "It is retried automatically";
            RelayResponse::Refused(Refusal::new(code::SESSION_NOT_READY, message, hint))
        }
        // The socket needs the session's address; the relay offers again when the peer asks again.
        RelayRequest::ChannelOffer { .. } if context.session(relay).is_none() => {
            let message = "this node's session is not established yet";
            let hint = "It is retried automatically";
            RelayResponse::Refused(Refusal::new(code::SESSION_NOT_READY, message, hint))
        }
        RelayRequest::ChannelOffer { circuit, peer, token_out, token_in } => {
            let tokens = peer::ChannelTokens { outgoing: token_out, incoming: token_in };
            to_peer(context, peer, peer::Event::ChannelOffered { relay, circuit, tokens }).await
        }
        RelayRequest::ChannelClosed { circuit, peer, reason } => {
            to_peer(context, peer, peer::Event::ChannelClosed { relay, circuit, reason }).await
        }
        // A flow comes through a circuit, so its consumer is known here.
        RelayRequest::Admission { consumer, .. } | RelayRequest::AdmissionBatch { consumer, .. }
            if addresses::peer(&context.node.registry, consumer).is_none() =>
        {
            no_link_with(consumer)
        }
        RelayRequest::Admission { tunnel, link, generation, consumer } => {
            let admitted = [Admission { consumer, tunnel, link, generation }];
            context.admissions.put(context.node.now(), relay, admitted);
            RelayResponse::Done
        }
        RelayRequest::AdmissionBatch { tunnels, link, generation, consumer } => {
            let batch = tunnels.into_iter().take(ADMISSION_BATCH_MAX);
            let admitted = batch.map(|tunnel| Admission { consumer, tunnel, link, generation });
            context.admissions.put(context.node.now(), relay, admitted);
            RelayResponse::Done
        }
    }
}

impl EffectHandler<Session> for SessionHandler {
    type Reply = ();

    fn handle_effect(&mut self, effect: Effect, me: &Me) {
        match effect {
            Effect::Dial { address } => self.dial(address, me),
            Effect::Hello { connection, session } => self.hello(connection, session, me),
            Effect::Register { connection, link, generation, grant } => {
                let request = NodeRequest::Register { link, generation, grant };
                self.registrations.send(&self.context, connection, link, request, me);
            }
            Effect::Unregister { connection, link, generation } => {
                let request = NodeRequest::Unregister { link, generation };
                self.registrations.send(&self.context, connection, link, request, me);
            }
            Effect::Ping { connection, sequence } => self.ping(connection, NodeRequest::Ping { sequence }, me),
            Effect::RarePing { connection, seconds } => self.ping(connection, NodeRequest::RarePing { seconds }, me),
            Effect::PingOverdue { connection } => {
                if let Some(connection) = self.context.node.connections.get(connection) {
                    self.context.socket.ping_overdue(self.relay, connection.remote_address());
                }
            }
            Effect::ForwardRevocations { connection } => self.forward(connection, me),
            Effect::FetchRevocations { connection } => self.fetch(connection, me),
            Effect::Applied { version } => self.context.relay_applied(self.relay, version),
            Effect::Goodbye { connection, session } => {
                self.notify(connection, NodeRequest::Goodbye { session }, me);
            }
            Effect::Close { connection, reason } => self.close(connection, &reason),
            Effect::StartTimer { timer: Timer::Ping, after_ms } => self.ping_after(Duration::from_millis(after_ms), me),
            Effect::StartTimer { timer: timer @ Timer::Register, after_ms } => {
                let wait = self.context.node.clock.patience.retry_after(Duration::from_millis(after_ms));
                me.set_timer_after(wait, timer_key(timer), Event::Timer(timer));
            }
            // A redial bypasses the node-wide retry limit, because leases are renewed over sessions.
            Effect::StartTimer { timer, after_ms } => {
                me.set_timer_after(Duration::from_millis(after_ms), timer_key(timer), Event::Timer(timer));
            }
            Effect::Up { connection } => self.up(connection),
            Effect::Down { reason } => self.down(&reason),
            Effect::Measured { round_trip_us } => {
                let has_changed = self.record_pong(Duration::from_micros(round_trip_us));
                if self.pings.is_put_off() {
                    self.ping_after(SESSION_PING_INTERVAL, me);
                }
                if self.context.session_round_trip(self.relay, round_trip_us, has_changed) {
                    self.context.circuits.recheck();
                }
                if has_changed {
                    self.context.socket.round_trip_changed();
                }
            }
        }
    }

    fn on_start(&mut self, me: &Me) -> Option<Event> {
        let wanted = self.context.endpoints();
        let _ = me.send(Event::Endpoints { wanted });
        let version = self.context.revoked.with_state(|revocations| revocations.version);
        let _ = me.send(Event::Revocations { version });
        let seconds = pace::ping_seconds(self.context.node.snapshot()?.content.relays.len());
        let _ = me.send(Event::Pace { seconds });
        let address = self.context.relay(self.relay)?.address;
        Some(Event::Target { address })
    }
}

const fn timer_key(timer: Timer) -> u64 {
    match timer {
        Timer::Retry => 0,
        Timer::Ping => 1,
        Timer::Register => 2,
        Timer::ForwardRevocations => 3,
    }
}

impl Drop for SessionHandler {
    fn drop(&mut self) {
        // The session ends with the actor, regardless of the cause. The next incarnation dials again.
        for number in std::mem::take(&mut self.open) {
            self.close(number, "the session is closing");
        }
        if self.context.session(self.relay).is_some() {
            self.down("the session is closing");
        }
    }
}
