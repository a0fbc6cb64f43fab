//! The actor of this node's connections to control nodes: fetches snapshots over them.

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
    ports::{sleep, spawn_patiently},
    snapshot,
};

type Me = Handle<ControlConnections>;

/// Carries out the effects of the connections to control nodes.
pub(crate) struct ControlHandler {
    context: Arc<ControlContext>,
    open: BTreeMap<u64, NodeId>,
    /// While no control node answers: when a relay is asked for another one next, and how many were asked.
    search: Option<(MonotonicTime, u64)>,
}

impl ControlHandler {
    pub(crate) const fn new(context: Arc<ControlContext>) -> Self {
        Self { context, open: BTreeMap::new(), search: None }
    }

    fn dial(&self, node: NodeId, address: String, me: &Me) {
        let context = Arc::clone(&self.context);
        let reason = format!("{address} did not answer within {} s", DIAL_TIMEOUT.as_secs());
        let late = Event::DialFailed { node, reason, removed: false };
        let work = async move {
            let expect = ExpectedPeer { node: Some(node), role: Role::Control };
            let is_late = !context.node.clock.grace().is_zero();
            let transport = if is_late { transport::patient_control() } else { transport::control() };
            match dial::dial(&context.node, &address, Protocol::Control, expect, transport).await {
                Ok(connection) => Event::Connected { node, connection: context.node.connections.add(connection) },
                Err(error) => {
                    if let Some(found) = error.other_node() {
                        search::add_control(&context, found, &address);
                    }
                    let removed = error.closed().is_some_and(is_removal);
                    Event::DialFailed { node, reason: error.to_string(), removed }
                }
            }
        };
        spawn_patiently((me, &*self.context.node.clock), DIAL_TIMEOUT, late, work);
    }

    fn begin(&mut self, node: NodeId, number: u64, me: &Me) {
        let Some(connection) = self.context.node.connections.get(number) else { return };
        tracing::info!(control = %node, "connected to a control node");
        self.open.insert(number, node);
        self.search = None;
        self.context.connection_up(node, connection.clone());
        let (context, back) = (Arc::clone(&self.context), me.clone());
        me.spawn(async move {
            let reason = tokio::select! {
                biased;
                closed = connection.closed() => closed.to_string(),
                reason = fetch(&context, &connection) => reason,
                reason = report(&context, &connection) => reason,
                reason = show(&context, &connection) => reason,
            };
            tracing::info!(control = %node, reason, "connection to a control node closed");
            context.connection_down(node);
            context.node.connections.remove(number);
            // A request may fail a moment before the reason for it is known.
            let removed = connection.close_reason().is_some_and(|closed| is_removal(&closed));
            connection.close(CloseCode::Done, &reason);
            let _ = back.send(Event::Closed { node, connection: number, reason, removed });
        });
    }

    /// Asks a relay for a control node now and then, for as long as dials fail.
    fn search(&mut self, me: &Me) {
        if self.context.consensus.is_some() || !self.context.connections().is_empty() {
            return;
        }
        let now = self.context.node.now();
        let next = now.saturating_add(CONTROL_SEARCH_INTERVAL);
        let (due, round) = *self.search.get_or_insert((next, 0));
        if now >= due {
            self.search = Some((next, round + 1));
            me.spawn(search::ask_relay(Arc::clone(&self.context), round));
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

/// A control node that takes longer to answer has waited for the next snapshot, which is as new as can be.
const SNAPSHOT_AWAITED: Duration = Duration::from_secs(1);

/// Fetches one snapshot after the other. Returns why that ended.
async fn fetch(context: &Arc<ControlContext>, connection: &Connection) -> String {
    // This control node is not asked for that one again (CA-7).
    let mut refused = Version(0);
    let mut wants_whole = false;
    loop {
        let overtaken = context.node.next_snapshot();
        let present = context.node.held_snapshot();
        let held = present.as_ref().map_or(Version(0), |held| held.active.header.version);
        let base = present.filter(|held| held.signed.is_some() && !wants_whole);
        let request = poll(context, connection, held.max(refused), base.as_ref());
        let asked = context.node.now();
        let answer = tokio::select! {
            biased;
            // The other control node has sent it, so this one need not.
            () = overtaken, if matches!(request, ControlRequest::SnapshotPoll(_)) => continue,
            answer = connection.call::<ControlRequest, ControlResponse>(&request, SNAPSHOT_POLL) => answer,
        };
        // There is a new one at least that often.
        let awaited = context.node.now().duration_since(asked) >= SNAPSHOT_AWAITED;
        let age_max = if awaited { Duration::ZERO } else { POLICY_LEASE_RENEW_INTERVAL * 2 };
        match answer {
            Ok(ControlResponse::Snapshot(signed)) => {
                refused =
                    take(context, connection, &signed, held, age_max, Origin::default()).await.unwrap_or_default();
            }
            Ok(ControlResponse::SnapshotTraced { trace, signed }) => {
                let origin = Origin { trace: Some(trace), digest: None };
                refused = take(context, connection, &signed, held, age_max, origin).await.unwrap_or_default();
            }
            Ok(ControlResponse::SnapshotUpdate(update)) => {
                let SnapshotUpdate { mut signed, delta, digest, trace } = *update;
                if let Some(delta) = &delta {
                    signed.content = base.and_then(|base| delta.apply(&base.signed?, MESSAGE_BYTES_MAX));
                }
                wants_whole = delta.is_some() && signed.content.is_none();
                if wants_whole {
                    sleep(&*context.node.clock, CALL_TIMEOUT / 10).await;
                    continue;
                }
                let origin = Origin { trace, digest: Some(digest) };
                refused = take(context, connection, &signed, held, age_max, origin).await.unwrap_or_default();
            }
            // A busy control node answers too late. Whether it works at all shows in the reports.
            Ok(ControlResponse::Unchanged) | Err(CallError { failure: CallFailure::TimedOut(_), .. }) => {}
            Ok(ControlResponse::Refused(refusal)) => {
                tracing::debug!(%refusal, "cannot fetch a snapshot");
                if refusal.code == code::LEVEL_UNSUPPORTED {
                    note_refused(context, &shortened(&refusal.message, REASON_BYTES_MAX), true);
                }
                sleep(&*context.node.clock, CALL_TIMEOUT).await;
            }
            Ok(_) => return "the control node gave an unexpected answer".to_owned(),
            Err(error) => return error.to_string(),
        }
    }
}

/// The request for the next snapshot, of a node that has the content of `base`. While the control node that signed it is
/// connected, the other one is a spare: the same content has other bytes there, and would have to be sent whole.
fn poll(
    context: &ControlContext,
    connection: &Connection,
    have: Version,
    base: Option<&HeldSnapshot>,
) -> ControlRequest {
    let content_hash = base.map(|held| held.active.header.content_hash);
    if context.level().min(connection.level()) == Level::FIRST {
        return ControlRequest::SnapshotAfter { have, content_hash };
    }
    let digest = lock(&context.digest).filter(|(hash, _)| Some(*hash) == content_hash).map(|(_, digest)| digest);
    let signer = base.and_then(|held| held.active.signer);
    let is_spare =
        signer.is_some_and(|signer| signer != connection.node() && context.connections().contains_key(&signer));
    ControlRequest::SnapshotPoll(SnapshotPoll { have, content_hash, digest, is_spare })
}

/// What comes with a snapshot, outside of its signature.
#[derive(Clone, Copy, Default)]
struct Origin {
    trace: Option<TraceId>,
    digest: Option<ContentDigest>,
}

/// Verifies a snapshot and passes it to the node's actor, as part of the trace of its changes. Returns its version if it
/// is refused for good.
async fn take(
    context: &Arc<ControlContext>,
    connection: &Connection,
    signed: &SignedSnapshot,
    held: Version,
    age_max: Duration,
    Origin { trace, digest }: Origin,
) -> Option<Version> {
    let refused = {
        let traced = || ContextGuard::new(TraceContext { trace, by: Some(connection.node().to_string().into()) });
        let verified = {
            let _during = traced();
            snapshot::verify(&context.node, signed, age_max)
        };
        match verified {
            Ok(accepted) if pinning::refuses(context, &accepted.active).await => {
                snapshot::SnapshotError::RevokesControls { signer: signed.signer }
            }
            Ok(accepted) => {
                let accepted = accepted.protected_if(context.node.settings.is_protected);
                secret_keys::fetch_before(context, connection, &accepted.active).await;
                let _during = traced();
                let node = addresses::node(&context.node.registry);
                // The node's actor sets it too; setting it here makes the next request ask for a newer one.
                let event = node::Event::Snapshot { accepted: Box::new((*accepted.active).clone()) };
                *lock(&context.digest) = digest.map(|digest| (accepted.active.header.content_hash, digest));
                context.node.set_snapshot_if_newer(accepted);
                if let Some(node) = node {
                    let _ = node.send(event);
                }
                return None;
            }
            Err(error) => error,
        }
    };
    // Another control node can only have been quicker if the node holds another version than when it asked.
    let is_overtaken = refused.is_overtaken() && context.node.snapshot().is_some_and(|it| it.header.version != held);
    let version = codec::decode::<SnapshotHeader>(&signed.header).ok().map(|header| header.version);
    if !is_overtaken {
        note_refused(context, &refused.to_string(), version.is_none_or(|version| version > held));
    }
    sleep(&*context.node.clock, CALL_TIMEOUT / 10).await;
    version.filter(|_| refused.is_final())
}

fn note_refused(context: &ControlContext, reason: &str, is_newer: bool) {
    if context.node.set_refused_snapshot(RefusedSnapshot { reason: reason.to_owned(), is_newer }) {
        tracing::warn!(reason, "snapshot refused, the last good one stays in use");
    }
}

/// Serves this node's pages and tunnels to the control node. Returns why that ended.
async fn show(context: &Arc<ControlContext>, connection: &Connection) -> String {
    let (of, peer) = (Arc::clone(context), connection.peer());
    let tunnels = move |opened| {
        let (context, peer) = (Arc::clone(&of), Arc::clone(&peer));
        tokio::spawn(async move { tunnel::accept(&context, None, peer.get(), opened).await });
    };
    let (of, peer) = (Arc::clone(context), connection.peer());
    let handler = move |request: ControlRequest, _: MonotonicTime| {
        let (context, peer) = (Arc::clone(&of), Arc::clone(&peer));
        async move {
            match request {
                ControlRequest::LastSnapshot => evidence::show(&context.node),
                request => remote::answer(&context, peer.get(), request).await,
            }
        }
    };
    connection.serve_with_tunnels(handler, Some(Box::new(tunnels))).await.to_string()
}

impl EffectHandler<ControlConnections> for ControlHandler {
    type Reply = ();

    fn handle_effect(&mut self, effect: Effect, me: &Me) {
        match effect {
            Effect::Dial { node, address } => self.dial(node, address, me),
            Effect::Use { node, connection } => self.begin(node, connection, me),
            Effect::Close { connection, .. } => self.close(connection, "not needed any more"),
            Effect::RetryAfter { node, after_ms } => {
                let wait = self.context.node.clock.patience.retry_after(Duration::from_millis(after_ms));
                me.set_timer_after(wait, node.0, Event::Retry { node });
                self.search(me);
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
