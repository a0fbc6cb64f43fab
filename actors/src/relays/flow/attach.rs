//! Reattaches a detached flow. The consumer opens a new stream, and the target checks that their positions match.
//!
//! Like any flow that is already open, a reattached flow needs neither a grant nor a relay's admission. It is
//! authorized because the target holds a detached flow for that specific peer.

use std::{collections::BTreeSet, sync::Arc};

use postroad_cluster::{
    id::{LinkId, NodeId},
    limits::ATTACH_INQUIRY_INTERVAL,
    relays::{
        handover::{FlowIdentity, retry_pause},
        wire::{
            detach::{ATTACHED, AttachFrame},
            flow::ResetCode,
        },
    },
};
use postroad_core::codec;
use postroad_transport::flow::LocalEnd;
use tokio::sync::oneshot;

use super::{
    kept::{Attachment, FlowPlace, ResumableGuard},
    stream::Stream,
};
use crate::{
    ports::sleep,
    relays::{RelaysContext, circuits::StreamGuard},
};

const FLOW_LOST: &str = "the peer lost the connection during a reload";

/// A detached flow. The other end can find it as soon as this value is created.
///
/// It holds `None` if the flow has no unique tunnel, in which case the flow is reset immediately.
pub(super) struct Detached(Option<(ResumableGuard, oneshot::Receiver<Attachment>)>);

/// The other end's response about a detached flow.
enum AttachResponse {
    /// The flow resumes on this stream.
    Attached(Attachment),
    /// The other end is not ready or is unreachable, so the request should be retried.
    NotYet,
    /// The other end has no such flow, or disagrees on its position.
    Gone,
}

impl Detached {
    pub(super) fn new(context: &RelaysContext, place: &FlowPlace, end: LocalEnd) -> Self {
        Self(context.flows.kept.keep_detached(place, end))
    }

    /// Waits for a new stream, up to the flow wait timeout. The error says why the connection was reset.
    pub(super) async fn attached(
        self,
        context: &RelaysContext,
        place: &FlowPlace,
    ) -> Result<(LocalEnd, Attachment), &'static str> {
        let (keeping, claimed) = self.0.ok_or("the peer used one tunnel for two connections")?;
        let attaching = async {
            if place.identity.consumer {
                attach_as_consumer(context, place).await
            } else {
                attach_as_target(context, place, claimed).await
            }
        };
        let attachment = tokio::select! {
            biased;
            attachment = attaching => attachment?,
            () = sleep(&*context.node.clock, context.flow_wait()) => return Err("the peer did not come back after a \
                reload"),
        };
        // If this worker has deposited the connection meanwhile, it belongs to the next one.
        let end = keeping.take().ok_or("this worker has exited")?;
        Ok((end, attachment))
    }
}

/// Asks the target to attach the flow, retrying until the target is ready.
async fn attach_as_consumer(context: &RelaysContext, place: &FlowPlace) -> Result<Attachment, &'static str> {
    let began = context.node.now();
    loop {
        match request_attach(context, place).await {
            AttachResponse::Attached(attachment) => return Ok(attachment),
            AttachResponse::Gone => return Err(FLOW_LOST),
            AttachResponse::NotYet => {
                let waited = context.node.now().duration_since(began);
                sleep(&*context.node.clock, retry_pause(waited)).await;
            }
        }
    }
}

/// Waits for the consumer's new stream, which [`answer`] sends through `claimed`, and confirms the attach on it. Fails
/// if the consumer has lost the flow.
async fn attach_as_target(
    context: &RelaysContext,
    place: &FlowPlace,
    claimed: oneshot::Receiver<Attachment>,
) -> Result<Attachment, &'static str> {
    let (mut stream, guard) = tokio::select! {
        biased;
        claimed = claimed => claimed.map_err(|_| "the two ends disagree on how much data was sent before a reload")?,
        () = wait_until_consumer_is_gone(context, place) => return Err(FLOW_LOST),
    };
    let (send, _) = stream.halves().ok_or(FLOW_LOST)?;
    send.write_all(&[ATTACHED]).await.map_err(|_| FLOW_LOST)?;
    Ok((stream, guard))
}

/// Periodically asks the consumer whether it still has the flow, and returns once it does not.
async fn wait_until_consumer_is_gone(context: &RelaysContext, place: &FlowPlace) {
    loop {
        sleep(&*context.node.clock, ATTACH_INQUIRY_INTERVAL).await;
        if !matches!(Box::pin(request_attach(context, place)).await, AttachResponse::NotYet) {
            return;
        }
    }
}

/// Waits until a circuit to `peer` can take a flow of `link`, and returns the guard for a stream on it.
async fn wait_for_circuit(context: &RelaysContext, peer: NodeId, link: LinkId) -> StreamGuard {
    loop {
        let changed = context.circuits.changed();
        if let Some((_, guard)) = context.choose_for_flow(peer, link, &BTreeSet::new()) {
            return guard;
        }
        changed.await;
    }
}

/// Sends one request on a new stream. A consumer includes its position, which requests an attach. A target omits it,
/// which only asks whether the consumer still has the flow.
async fn request_attach(context: &RelaysContext, place: &FlowPlace) -> AttachResponse {
    let FlowIdentity { link, peer, consumer, tunnel: Some(tunnel), .. } = place.identity else {
        return AttachResponse::Gone;
    };
    let mut guard = wait_for_circuit(context, peer, link).await;
    let position = if consumer { Some(place.counters.position()) } else { None };
    let frame = codec::encode(&AttachFrame { tunnel, position });
    let circuit = Arc::clone(guard.circuit());
    let tie = |stream| context.circuits.tie(&mut guard, stream);
    let opened = Stream::open_if(&circuit.connection, &frame, std::future::pending(), tie).await;
    let Ok(mut stream) = opened else { return AttachResponse::NotYet };
    let Some((_, receive)) = stream.halves() else { return AttachResponse::NotYet };
    let mut response = [0];
    if receive.read_exact(&mut response).await.is_ok() {
        return if response == [ATTACHED] { AttachResponse::Attached((stream, guard)) } else { AttachResponse::Gone };
    }
    match receive.received_reset().await {
        Ok(Some(code)) if ResetCode::from_number(code.into_inner()).allows_retry() => AttachResponse::NotYet,
        // The circuit has ended. If the target had already attached the flow, it has reset the flow by this time, and
        // the next attempt finds that out.
        Err(_) => AttachResponse::NotYet,
        Ok(_) => AttachResponse::Gone,
    }
}

/// Responds on the stream that the other end of a detached flow opened in [`request_attach`].
///
/// Any response other than an attach is a reset: `NotConnected` means "not yet", and `PeerReset` means that the flow is
/// gone.
pub(super) fn answer(context: &RelaysContext, mut guard: StreamGuard, frame: AttachFrame, mut stream: Stream) {
    let peer = guard.circuit().key.peer;
    let kept = &context.flows.kept;
    if context.circuits.is_leaving() {
        return stream.end(ResetCode::NotConnected);
    }
    // This check must come before the lookup in `kept`. A flow is added there before its circuit stops counting it as
    // detaching, so in this order at least one of the two finds it.
    let is_detaching = context.circuits.of_peer(peer).iter().any(|circuit| circuit.is_detaching());
    let code_if_missing = if is_detaching { ResetCode::NotConnected } else { ResetCode::PeerReset };
    let Some(peer_position) = frame.position else {
        // The peer is the target, and only asks whether this node still has the consumer's end.
        let consumer_key = (peer, true, frame.tunnel);
        let code = if kept.awaits(consumer_key) { ResetCode::NotConnected } else { code_if_missing };
        return stream.end(code);
    };
    let target_key = (peer, false, frame.tunnel);
    match kept.claim(target_key) {
        Some((own_position, waiting_flow)) if own_position.meets(peer_position) => {
            guard.admit();
            // If the flow has just ended, the stream is dropped, which resets it.
            let _ = waiting_flow.send((stream, guard));
        }
        // The two ends disagree on how much was sent. Dropping the claim ends the flow at this end too.
        Some(_) => stream.end(ResetCode::PeerReset),
        None => stream.end(code_if_missing),
    }
}
