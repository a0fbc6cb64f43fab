//! The actor for this node's connections to control nodes.
//!
//! On each connection, the node fetches snapshots, sends its reports, and serves the control node's requests.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use postroad_cluster::{
    control::{
        connections::{ControlConnections, Effect, Event},
        wire::{
            control::{ControlRequest, ControlResponse},
            update::{ContentDigest, SnapshotPoll, SnapshotUpdate},
        },
    },
    id::{NodeId, Role, Version},
    limits::{
        CALL_TIMEOUT, CONTROL_SEARCH_INTERVAL, DIAL_TIMEOUT, POLICY_LEASE_RENEW_INTERVAL, REASON_BYTES_MAX,
        SNAPSHOT_POLL,
    },
    node,
    printable::shortened,
    refusal::code,
    snapshot::{HeldSnapshot, SignedSnapshot, SnapshotHeader},
};
use postroad_core::{
    codec,
    context::{ContextGuard, TraceContext},
    level::Level,
    limits::MESSAGE_BYTES_MAX,
    time::{Clock as _, MonotonicTime},
    trace::TraceId,
};
use postroad_runtime::{actor::EffectHandler, handle::Handle, locks::lock};
use postroad_transport::{
    connection::{CallError, CallFailure, CloseCode, Connection},
    endpoint::{ExpectedPeer, transport},
    tls::Protocol,
};

use crate::{
    addresses,
    context::RefusedSnapshot,
    control::{
        ControlContext, client::is_removal, evidence, pinning, remote, reporting::report, search, secret_keys,
        stale_policy, tunnel,
    },
    dial,
    ports::{sleep, spawn_with_grace},
    snapshot::{self, SnapshotError},
};

type Me = Handle<ControlConnections>;

/// Executes the effects of the connections to control nodes.
pub(crate) struct ControlHandler {
    context: Arc<ControlContext>,
    /// The control node at the other end of each active connection, by connection ID.
    open: BTreeMap<u64, NodeId>,
    /// Set while no control node is reachable.
    search: Option<Search>,
}

/// The progress of asking relays for the address of another control node.
#[derive(Clone, Copy)]
struct Search {
    /// When to ask the next relay.
    due: MonotonicTime,
    /// How many relays have been asked.
    round: u64,
}

impl ControlHandler {
    pub(crate) const fn new(context: Arc<ControlContext>) -> Self {
        Self { context, open: BTreeMap::new(), search: None }
    }

    fn dial(&self, node: NodeId, address: String, me: &Me) {
        let context = Arc::clone(&self.context);
        let address = context.client.moved.resolve(node, address);
        let reason = format!("{address} did not respond within {} s", DIAL_TIMEOUT.as_secs());
        let timed_out = Event::DialFailed { node, reason, removed: false };
        let work = async move {
            let expect = ExpectedPeer { node: Some(node), role: Role::Control };
            // An overloaded node that is lagging uses longer timeouts for the connection.
            let is_late = !context.node.clock.grace().is_zero();
            let transport = if is_late { transport::patient_control() } else { transport::control() };
            match dial::dial(&context.node, &address, Protocol::Control, expect, transport).await {
                Ok(connection) => Event::Connected { node, connection: context.node.connections.add(connection) },
                Err(error) => {
                    // A different control node may be at this address now.
                    if let Some(found) = error.other_node() {
                        search::add_control(&context, found, &address);
                    }
                    let removed = error.closed().is_some_and(is_removal);
                    Event::DialFailed { node, reason: error.to_string(), removed }
                }
            }
        };
        spawn_with_grace((me, &*self.context.node.clock), DIAL_TIMEOUT, timed_out, work);
    }

    /// Starts the task that uses a new connection until it ends.
    fn start_using(&mut self, node: NodeId, number: u64, me: &Me) {
        let Some(connection) = self.context.node.connections.get(number) else { return };
        tracing::info!(control = %node, "connected to a control node");
        self.open.insert(number, node);
        self.search = None;
        self.context.connection_up(node, connection.clone());
        let context = Arc::clone(&self.context);
        let actor = me.clone();
        me.spawn(async move {
            let reason = tokio::select! {
                biased;
                closed = connection.closed() => closed.to_string(),
                reason = fetch_snapshots(&context, &connection) => reason,
                reason = report(&context, &connection) => reason,
                reason = serve_requests(&context, &connection) => reason,
            };
            tracing::info!(control = %node, reason, "connection to a control node closed");
            context.connection_down(node);
            context.node.connections.remove(number);
            // Ask the connection, not `reason`: a request may fail a moment before the reason for the close is known.
            let removed = connection.close_reason().is_some_and(|closed| is_removal(&closed));
            connection.close(CloseCode::Done, &reason);
            let _ = actor.send(Event::Closed { node, connection: number, reason, removed });
        });
    }

    /// Periodically asks a relay for a control node's address while dials keep failing.
    fn search_if_due(&mut self, me: &Me) {
        if self.context.consensus.is_some() || !self.context.connections().is_empty() {
            return;
        }
        let now = self.context.node.now();
        let next = now.saturating_add(CONTROL_SEARCH_INTERVAL);
        let Search { due, round } = *self.search.get_or_insert(Search { due: next, round: 0 });
        if now >= due {
            self.search = Some(Search { due: next, round: round + 1 });
            me.spawn(search::query_relay(Arc::clone(&self.context), round));
        }
    }

    fn close(&mut self, number: u64, reason: &str) {
        if let Some(node) = self.open.remove(&number) {
            self.context.connection_down(node);
        }
        if let Some(connection) = self.context.node.connections.remove(number) {
            connection.close(CloseCode::Done, reason);
        }
    }
}

/// If a poll takes at least this long, the control node was waiting for the next snapshot, so that snapshot is fresh.
const SNAPSHOT_WAIT: Duration = Duration::from_secs(1);

/// Long-polls for snapshots in a loop. Returns the reason once the connection is no longer usable.
async fn fetch_snapshots(context: &Arc<ControlContext>, connection: &Connection) -> String {
    // The version of this control node's last snapshot if it was permanently rejected, so that it is not requested
    // again (CA-7).
    let mut refused = Version(0);
    // Set when a delta could not be applied.
    let mut wants_whole = false;
    loop {
        let other_snapshot_accepted = context.node.next_snapshot();
        let present = context.node.current_signed_snapshot();
        let held = present.as_ref().map_or(Version(0), |held| held.active.header.version);
        // A delta can only refer to a snapshot whose signed bytes this node has.
        let base = present.filter(|held| held.signed.is_some() && !wants_whole);
        let request = poll_request(context, connection, held.max(refused), base.as_ref());
        let asked = context.node.now();
        let response = tokio::select! {
            biased;
            // Another control node delivered the snapshot, so cancel this poll and start the next.
            () = other_snapshot_accepted, if matches!(request, ControlRequest::SnapshotPoll(_)) => continue,
            response = connection.call::<ControlRequest, ControlResponse>(&request, SNAPSHOT_POLL) => response,
        };
        // A snapshot that arrived immediately may be older, but every lease renewal produces a new one.
        let was_awaited = context.node.now().duration_since(asked) >= SNAPSHOT_WAIT;
        let age_max = if was_awaited { Duration::ZERO } else { POLICY_LEASE_RENEW_INTERVAL * 2 };
        match response {
            Ok(ControlResponse::Snapshot(signed)) => {
                let origin = Origin::default();
                refused = receive(context, connection, &signed, held, age_max, origin).await.unwrap_or_default();
            }
            Ok(ControlResponse::SnapshotTraced { trace, signed }) => {
                let origin = Origin { trace: Some(trace), digest: None };
                refused = receive(context, connection, &signed, held, age_max, origin).await.unwrap_or_default();
            }
            Ok(ControlResponse::SnapshotUpdate(update)) => {
                let SnapshotUpdate { mut signed, delta, digest, trace } = *update;
                if let Some(delta) = &delta {
                    let base_content = base.and_then(|base| base.signed);
                    signed.content = base_content.and_then(|content| delta.apply(&content, MESSAGE_BYTES_MAX));
                }
                wants_whole = delta.is_some() && signed.content.is_none();
                if wants_whole {
                    sleep(&*context.node.clock, CALL_TIMEOUT / 10).await;
                    continue;
                }
                let origin = Origin { trace, digest: Some(digest) };
                refused = receive(context, connection, &signed, held, age_max, origin).await.unwrap_or_default();
            }
            // A timeout may only mean that the control node is busy. Sending reports detects whether it is working at
            // all.
            Ok(ControlResponse::Unchanged) | Err(CallError { failure: CallFailure::TimedOut(_), .. }) => {}
            Ok(ControlResponse::Refused(refusal)) => {
                tracing::debug!(%refusal, "cannot fetch a snapshot");
                if refusal.code == code::LEVEL_UNSUPPORTED {
                    note_refused(context, &shortened(&refusal.message, REASON_BYTES_MAX), true);
                }
                sleep(&*context.node.clock, CALL_TIMEOUT).await;
            }
            Ok(_) => return "the control node sent an unexpected response".to_owned(),
            Err(error) => return error.to_string(),
        }
    }
}

/// Builds the request for a snapshot after version `have`, from a node that has the content of `base`.
fn poll_request(
    context: &ControlContext,
    connection: &Connection,
    have: Version,
    base: Option<&HeldSnapshot>,
) -> ControlRequest {
    let content_hash = base.map(|held| held.active.header.content_hash);
    if context.level().min(connection.level()) == Level::FIRST {
        return ControlRequest::SnapshotAfter { have, content_hash };
    }
    let last_digest = *lock(&context.digest);
    let digest = match last_digest {
        Some((hash, digest)) if Some(hash) == content_hash => Some(digest),
        _ => None,
    };
    // Prefer the control node that signed `base` while it is connected. Any other control node has different bytes for
    // the same content, and would have to send all of it.
    let is_spare = match base.and_then(|held| held.active.signer) {
        Some(signer) => signer != connection.node() && context.connections().contains_key(&signer),
        None => false,
    };
    ControlRequest::SnapshotPoll(SnapshotPoll { have, content_hash, digest, is_spare })
}

/// Unsigned metadata that accompanies a snapshot.
#[derive(Clone, Copy, Default)]
struct Origin {
    trace: Option<TraceId>,
    digest: Option<ContentDigest>,
}

/// Accepts a snapshot, or records its rejection and pauses. `held` is the version that the node had when it polled.
/// Returns the snapshot's version if the rejection is permanent.
async fn receive(
    context: &Arc<ControlContext>,
    connection: &Connection,
    signed: &SignedSnapshot,
    held: Version,
    age_max: Duration,
    origin: Origin,
) -> Option<Version> {
    let Err(error) = verify_and_accept(context, connection, signed, age_max, origin).await else { return None };
    // It is not an error if another control node was faster, which is possible only if the node's version has changed
    // since the poll.
    let is_superseded =
        error.is_superseded() && context.node.snapshot().is_some_and(|active| active.header.version != held);
    let version = codec::decode::<SnapshotHeader>(&signed.header).ok().map(|header| header.version);
    if !is_superseded {
        let is_newer = version.is_none_or(|version| version > held);
        note_refused(context, &error.to_string(), is_newer);
    }
    sleep(&*context.node.clock, CALL_TIMEOUT / 10).await;
    if error.is_final() { version } else { None }
}

/// Verifies a snapshot, makes it the node's current one, and passes it to the node's actor.
async fn verify_and_accept(
    context: &Arc<ControlContext>,
    connection: &Connection,
    signed: &SignedSnapshot,
    age_max: Duration,
    origin: Origin,
) -> Result<(), SnapshotError> {
    let accepted = {
        let _in_trace = enter_trace(connection, origin.trace);
        snapshot::verify(&context.node, signed, age_max)?
    };
    if pinning::refuses(context, &accepted.active).await {
        return Err(SnapshotError::RevokesControls { signer: signed.signer });
    }
    let accepted = accepted.protected_if(context.node.settings.is_protected);
    secret_keys::fetch_before(context, connection, &accepted.active).await;

    let _in_trace = enter_trace(connection, origin.trace);
    let node_actor = addresses::node(&context.node.registry);
    let event = node::Event::Snapshot { accepted: Box::new((*accepted.active).clone()) };
    *lock(&context.digest) = origin.digest.map(|digest| (accepted.active.header.content_hash, digest));
    // The node's actor sets the snapshot too, but only later. The next poll must already ask for a newer one.
    context.node.set_snapshot_if_newer(accepted);
    if let Some(node_actor) = node_actor {
        let _ = node_actor.send(event);
    }
    Ok(())
}

/// Adds this thread's work to the trace of a snapshot's changes. The guard must not be held across an `await`.
fn enter_trace(connection: &Connection, trace: Option<TraceId>) -> ContextGuard {
    let by = Some(connection.node().to_string().into());
    ContextGuard::new(TraceContext { trace, by })
}

/// Records the reason for `status`. Only the first rejection since the last accepted snapshot is logged.
fn note_refused(context: &ControlContext, reason: &str, is_newer: bool) {
    if context.node.set_refused_snapshot(RefusedSnapshot { reason: reason.to_owned(), is_newer }) {
        tracing::warn!(reason, "snapshot rejected; keeping the last valid snapshot");
    }
}

/// Serves this node's pages and tunnels to the control node. Returns the reason when the connection has closed.
async fn serve_requests(context: &Arc<ControlContext>, connection: &Connection) -> String {
    let accept_tunnel = {
        let context = Arc::clone(context);
        let peer = connection.peer();
        move |opened| {
            let context = Arc::clone(&context);
            let peer = Arc::clone(&peer);
            tokio::spawn(async move { tunnel::accept(&context, None, peer.get(), opened).await });
        }
    };
    let handle_request = {
        let context = Arc::clone(context);
        let peer = connection.peer();
        move |request: ControlRequest, _: MonotonicTime| {
            let context = Arc::clone(&context);
            let peer = Arc::clone(&peer);
            async move {
                match request {
                    ControlRequest::LastSnapshot => evidence::show(&context.node),
                    request => remote::answer(&context, peer.get(), request).await,
                }
            }
        }
    };
    let closed = connection.serve_with_tunnels(handle_request, Some(Box::new(accept_tunnel))).await;
    closed.to_string()
}

impl EffectHandler<ControlConnections> for ControlHandler {
    type Reply = ();

    fn handle_effect(&mut self, effect: Effect, me: &Me) {
        match effect {
            Effect::Dial { node, address } => self.dial(node, address, me),
            Effect::Use { node, connection } => self.start_using(node, connection, me),
            Effect::Close { connection, .. } => self.close(connection, "no longer needed"),
            Effect::RetryAfter { node, after_ms } => {
                let wait = self.context.node.clock.patience.retry_after(Duration::from_millis(after_ms));
                me.set_timer_after(wait, node.0, Event::Retry { node });
                self.search_if_due(me);
            }
            Effect::Removed => self.context.note_removal(),
        }
    }

    fn on_start(&mut self, me: &Me) -> Option<Event> {
        me.spawn(stale_policy::audit(Arc::clone(&self.context)));
        me.spawn(pinning::audit(Arc::clone(&self.context)));
        pinning::check_stored(&self.context);
        Some(Event::ControlNodes { addresses: self.context.node.stored_identity().controls })
    }
}

impl Drop for ControlHandler {
    fn drop(&mut self) {
        let open: Vec<u64> = self.open.keys().copied().collect();
        for number in open {
            self.close(number, "the connections to the control nodes are closing");
        }
    }
}
