//! The actor for the relay service. It applies the service's decisions to the session connections and the packet
//! switch.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use postroad_cluster::{
    id::{Challenge, ChannelToken},
    limits::{CALL_TIMEOUT, LEASE_BATCH_MAX, NOTICES_PER_SESSION_MAX, TUNNEL_TIMEOUT},
    refusal::{Refusal, code},
    relays::{
        service::{ChannelEnd, Effect, Event, GrantVerification, Relay, Timer},
        wire::session::{NodeRequest, NodeResponse, RelayRequest, RelayResponse},
    },
    snapshot::ActiveSnapshot,
};
use postroad_core::{behavior::ReplyId, context, time::Clock as _};
use postroad_runtime::{
    actor::EffectHandler,
    handle::{AskError, Handle, SendError},
};
use postroad_transport::{
    connection::{CloseCode, Connection},
    switch::{OpenChannel, Switch, SwitchSession},
};
use tokio::sync::mpsc::{self, error::TrySendError};

use crate::{
    addresses,
    context::NodeContext,
    ports::{sleep, spawn_with_grace},
    relay_call::ResponseFuture,
    relays::{
        RelaysContext, grants,
        lease_calls::{RESPONSE_WAIT, collect_responses},
        notices::{self, Notice},
        revoke,
    },
};

type Me = Handle<Relay, NodeResponse>;

/// How long a request may wait in the relay service. This covers a grant waiting for its policy, plus a node's
/// response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(TUNNEL_TIMEOUT.as_secs() + CALL_TIMEOUT.as_secs());

/// Executes the relay service's effects.
pub(crate) struct RelayHandler {
    context: Arc<RelaysContext>,
    switch: Arc<Switch>,
    /// The grace value that was last sent to the service.
    grace: Duration,
}

impl RelayHandler {
    pub(crate) const fn new(context: Arc<RelaysContext>, switch: Arc<Switch>) -> Self {
        Self { context, switch, grace: Duration::ZERO }
    }

    fn ask(&self, number: u64, ask: u64, request: RelayRequest, me: &Me) {
        if matches!(request, RelayRequest::ChannelOffer { .. }) {
            // An offer goes through the queue, so that it cannot overtake the notice that the same channel was closed.
            return self.notify(number, request, Some(ask), me);
        }
        let responded = move |response| Event::Answered { ask, response };
        let Some(connection) = self.context.node.connections.get(number) else {
            let _ = me.send(responded(Err("its session has ended".to_owned())));
            return;
        };
        let late = responded(Err("it did not respond in time".to_owned()));
        let work = async move {
            responded(
                connection
                    .call::<RelayRequest, RelayResponse>(&request, CALL_TIMEOUT)
                    .await
                    .map_err(|error| error.to_string()),
            )
        };
        spawn_with_grace((me, &*self.context.node.clock), CALL_TIMEOUT * 2, late, work);
    }

    /// Queues a notice for a node. If the queue is full, the node is disconnected and resynchronizes in its next
    /// session. Ending the session also ends its pending requests.
    fn notify(&self, number: u64, request: RelayRequest, ask: Option<u64>, me: &Me) {
        let notice = Notice { request, ask, context: context::context(), relay: me.clone() };
        let is_full = |notices: &mpsc::Sender<Notice>| matches!(notices.try_send(notice), Err(TrySendError::Full(_)));
        if self.context.served(|served| served.get(&number).is_some_and(is_full)) {
            self.close(number, "the node responds too slowly");
        }
    }

    fn switch_open(&self, ends: &[ChannelEnd; 2]) {
        for (end, other) in [(&ends[0], &ends[1]), (&ends[1], &ends[0])] {
            let channel = OpenChannel {
                token: end.token_out.0,
                from: SwitchSession(end.connection),
                token_out: other.token_in.0,
                to: SwitchSession(other.connection),
            };
            if let Err(error) = self.switch.open(channel) {
                tracing::warn!(node = %end.node, %error, "cannot open a channel");
            }
        }
    }

    fn close(&self, number: u64, reason: &str) {
        if let Some(connection) = self.context.node.connections.get(number) {
            connection.close(CloseCode::Done, reason);
        }
    }
}

/// Serves a session: registers it with the relay service, and forwards the node's requests until the connection ends.
pub(crate) async fn serve(context: Arc<RelaysContext>, connection: Connection) {
    let relay = addresses::relay_service(&context.node.registry);
    let (Some(relay), Some(switch)) = (relay, context.switch.clone()) else {
        return connection.close(CloseCode::Refused, "this node is not a relay");
    };
    let peer = connection.peer();
    let node = peer.get().node;
    let public = peer.get().public.0;
    let number = context.node.connections.add(connection.clone());
    // Do this before telling the service, so that any new channel finds the session's address.
    switch.session_address(SwitchSession(number), connection.remote_address());
    switch.session_dialled(SwitchSession(number), connection.quinn().local_ip());
    if relay.send(Event::Connected { connection: number, node, public }).is_ok() {
        let address = switch.real_address(connection.remote_address());
        let _ = relay.send(Event::Address { connection: number, address });
        let (notices, notice_receiver) = mpsc::channel(NOTICES_PER_SESSION_MAX);
        context.served(|served| served.insert(number, notices));
        let child_context = Arc::clone(&context);
        let to = relay.clone();
        let asked = connection.clone();
        let switch_of = Arc::clone(&switch);
        let handler = move |request: NodeRequest| {
            let session = SwitchSession(number);
            let challenge = Challenge(child_context.node.entropy.next_u64());
            switch_of.member_at(node, asked.remote_address());
            match &request {
                NodeRequest::AddressProof { challenge } => _ = switch_of.confirm_session_address(session, *challenge),
                // Every request reveals the node's current address.
                _ => switch_of.check_session_address(session, asked.remote_address(), challenge),
            }
            let context = Arc::clone(&child_context);
            let relay = to.clone();
            async move { answer(&context, &relay, number, request).await }
        };
        let closed = tokio::select! {
            biased;
            closed = connection.serve::<NodeRequest, NodeResponse, _, _>(handler) => closed,
            () = notices::send_all(&connection, number, notice_receiver) => connection.closed().await,
        };
        let _ = relay.send(Event::Disconnected { connection: number, reason: closed.to_string() });
        context.served(|served| served.remove(&number));
    } else {
        connection.close(CloseCode::Busy, "the relay service is not running");
    }
    switch.session_closed(SwitchSession(number));
    context.node.connections.remove(number);
}

async fn answer(context: &RelaysContext, relay: &Me, connection: u64, request: NodeRequest) -> NodeResponse {
    match &request {
        NodeRequest::RevocationsGet => {
            return NodeResponse::Revocations { signed: context.revoked.signed().map(Box::new) };
        }
        // Signed by a control node, so it does not matter who forwards them.
        NodeRequest::Revocations { signed } => {
            if let Err(error) = revoke::apply(context, signed) {
                let hint = "Check whether the node and the relay belong to the same cluster: postroad status";
                return NodeResponse::Refused(Refusal::new(code::GRANT_UNTRUSTED, error.to_string(), hint));
            }
        }
        NodeRequest::Lease { request } => {
            let result = handle_lease_request(context, connection, request).await;
            return result.map_or_else(lease_request_failed, |response| NodeResponse::Lease { response });
        }
        NodeRequest::Leases { requests } => return handle_lease_requests(context, connection, requests).await,
        NodeRequest::Admit { .. } | NodeRequest::AdmitBatch { .. } | NodeRequest::LaneOpen { .. } => {
            measure_resources(context, relay);
        }
        _ => {}
    }
    let grant = match &request {
        NodeRequest::Register { grant, .. }
        | NodeRequest::Admit { grant, .. }
        | NodeRequest::AdmitBatch { grant, .. } => grants::verify(context, grant),
        _ => GrantVerification::Absent,
    };
    let draws = std::array::from_fn(|_| ChannelToken(context.node.entropy.next_u64()));
    let event = |reply: ReplyId| Event::Request { connection, reply, request, grant, draws };
    relay.ask(REQUEST_TIMEOUT, event).await.unwrap_or_else(|error| NodeResponse::Refused(busy(&error)))
}

fn measure_resources(context: &RelaysContext, relay: &Me) {
    let node = &context.node;
    let Some(resources) = node.settings.resources.as_ref().and_then(|meter| meter.measure(node.now())) else { return };
    let has_other_relay = node.snapshot().is_some_and(|accepted| {
        accepted.content.relays.iter().any(|(other, view)| *other != node.me && view.ready && !view.draining)
    });
    // If the service is down, the request itself is rejected too.
    let _ = relay.send(Event::Resources { resources, is_alone: !has_other_relay });
}

/// Passes a lease request to the workloads capability, which authorizes it. This function only checks that the node's
/// key matches the policy.
fn handle_lease_request(context: &RelaysContext, connection: u64, request: &[u8]) -> ResponseFuture {
    let node = &context.node;
    let snapshot = context.node.snapshot();
    let peer = node.connections.get(connection).map(|connection| connection.peer());
    let member = peer.as_ref().map(|peer| peer.get()).filter(|peer| {
        let policy = snapshot.as_ref().and_then(|accepted| accepted.content.policy.as_ref());
        policy.is_some_and(|policy| policy.nodes.get(&peer.node) == Some(&peer.public.0))
    });
    let answerer = node.connections.relay_responder.get().and_then(Weak::upgrade);
    match (member, answerer) {
        (Some(member), Some(answerer)) => answerer.answer(member.node, request),
        _ => Box::pin(async { Err("this relay does not know the node or has just started".to_owned()) }),
    }
}

async fn handle_lease_requests(context: &RelaysContext, connection: u64, requests: &[Vec<u8>]) -> NodeResponse {
    if requests.len() > LEASE_BATCH_MAX {
        return lease_request_failed(format!("a call can contain at most {LEASE_BATCH_MAX} lease requests"));
    }
    let pending = requests.iter().map(|request| handle_lease_request(context, connection, request)).collect();
    let responses = collect_responses(pending, sleep(&*context.node.clock, RESPONSE_WAIT)).await;
    NodeResponse::Leases { responses }
}

fn lease_request_failed(error: String) -> NodeResponse {
    NodeResponse::Refused(Refusal::new(code::LEASE_NOT_ANSWERED, error, "It is retried automatically"))
}

fn busy(error: &AskError) -> Refusal {
    let code = match error {
        AskError::Refused(SendError::Busy { .. }) => code::ACTOR_BUSY,
        AskError::Refused(SendError::Down { .. }) => code::ACTOR_DOWN,
        AskError::Refused(SendError::Stale { .. }) => code::ACTOR_STALE,
        AskError::Refused(SendError::Overflow { .. }) => code::ACTOR_OVERFLOW,
        AskError::Refused(SendError::TooMany { .. }) => code::ACTOR_TOO_MANY,
        AskError::Ended { .. } => code::ACTOR_ENDED,
        AskError::Timeout { .. } => code::ACTOR_TIMEOUT,
    };
    Refusal::new(code, error.to_string(), "It is retried automatically")
}

impl EffectHandler<Relay> for RelayHandler {
    type Reply = NodeResponse;

    fn handle_effect(&mut self, effect: Effect, me: &Me) {
        match effect {
            Effect::Reply { reply, response } => {
                me.reply(reply, response);
            }
            Effect::Ask { connection, ask, request } => self.ask(connection, ask, request, me),
            Effect::Notify { connection, request } => self.notify(connection, request, None, me),
            Effect::Ping { connection, sequence } => {
                self.notify(connection, RelayRequest::Ping { sequence }, None, me);
            }
            Effect::SwitchOpen { ends } => self.switch_open(&ends),
            Effect::SwitchClose { tokens } => {
                for token in tokens {
                    self.switch.close(token.0);
                }
            }
            Effect::SwitchLane { reply, admission, tokens } => {
                let admitted = self.switch.admit_lane(admission, tokens);
                me.reply(
                    reply,
                    admitted.map_or_else(NodeResponse::Refused, |()| NodeResponse::LaneAdmitted { tokens }),
                );
            }
            Effect::CloseSession { connection, reason } => self.close(connection, &reason),
            Effect::VerifyGrant { waiting, grant } => {
                let _ = me.send(Event::GrantVerified { waiting, grant: grants::verify(&self.context, &grant) });
            }
            Effect::StartTimer { timer: timer @ Timer::Sweep, after_ms } => {
                let grace = self.context.node.clock.grace();
                if grace != self.grace && me.send(Event::Grace { ms: grace.as_millis() as u64 }).is_ok() {
                    self.grace = grace;
                }
                me.set_timer_after(Duration::from_millis(after_ms), 0, Event::Timer(timer));
            }
        }
    }

    fn on_start(&mut self, me: &Me) -> Option<Event> {
        self.context.revoked.notify_relay(me);
        policy_event(&self.context.node, &*self.context.node.snapshot()?)
    }
}

/// Builds the policy event for a snapshot.
///
/// If this node's clock is ahead of the leader's, a drain's deadline is postponed by the difference, so that flows are
/// not cut early. The lease's expiry is not postponed, because an old snapshot is indistinguishable from a fast clock
/// and must not get a longer lease.
pub(super) fn policy_event(node: &NodeContext, snapshot: &ActiveSnapshot) -> Option<Event> {
    let mut event = Event::policy(snapshot)?;
    if let Event::Policy { policy, .. } = &mut event
        && let Some(drain) = &mut policy.drain
    {
        drain.ends = drain.ends.after(node.clock.ahead_of_leader());
    }
    Some(event)
}

impl Drop for RelayHandler {
    fn drop(&mut self) {
        // A restarted relay service has no sessions, so nodes must reconnect.
        for number in self.context.served(std::mem::take).into_keys() {
            // This code tells the nodes that the relay stopped gracefully.
            match self.context.node.connections.get(number) {
                Some(connection) if self.context.is_stopping() => {
                    connection.close(CloseCode::Stopping, crate::context::STOPPING_REASON);
                }
                _ => self.close(number, "the relay service is restarting"),
            }
        }
    }
}
