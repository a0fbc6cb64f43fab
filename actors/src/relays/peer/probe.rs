//! Probes a relay end to end before a pair's flows move to it, and distinguishes a transient condition from a failure.

use std::collections::BTreeMap;

use postroad_cluster::{
    id::NodeId,
    limits::{CHANNEL_WANTED_CHECK_INTERVAL, CHANNEL_WANTED_TIMEOUT, SPREAD_CHECK_INTERVAL},
    relays::assignment::ProbeResult,
};
use postroad_transport::node_socket::{CircuitKey, CircuitStatus};

use crate::{
    ports::sleep,
    relays::{RelaysContext, circuits::current_relay},
};

/// Probes the relays in sequence. Returns `None` if other pairs hold all of the node's probe permits for too long. The
/// next check must not be delayed, because it may need to make a repair.
pub(super) async fn probe_all(
    context: &RelaysContext,
    peer: NodeId,
    relays: Vec<NodeId>,
) -> Option<BTreeMap<NodeId, ProbeResult>> {
    let _permit = tokio::select! {
        biased;
        permit = context.circuits.pairs.probes.acquire() => permit.ok()?,
        () = sleep(&*context.node.clock, SPREAD_CHECK_INTERVAL / 2) => return None,
    };
    let mut results = BTreeMap::new();
    for relay in relays {
        let result = probe(context, peer, relay).await;
        match result {
            ProbeResult::Answered => {}
            // RP-62: the text is kept stable.
            ProbeResult::Transient => {
                tracing::info!(%peer, %relay, "a move was deferred by a transient condition, retried by itself");
            }
            ProbeResult::Failed => tracing::warn!(%peer, %relay, "a move failed because the relay forwards no traffic"),
        }
        results.insert(relay, result);
    }
    Some(results)
}

async fn probe(context: &RelaysContext, peer: NodeId, relay: NodeId) -> ProbeResult {
    let has_channel =
        |status: &CircuitStatus| status.channels.iter().any(|channel| channel.relay == relay && channel.connected);
    let with_channel = |key: CircuitKey| context.socket.status(key).ok().filter(has_channel);
    let Some(key) =
        context.circuits.of_peer(peer).iter().map(|circuit| circuit.key).find(|key| with_channel(*key).is_some())
    else {
        return ProbeResult::Transient;
    };
    if gets_response(context, key, relay).await {
        return ProbeResult::Answered;
    }
    // The relay is at fault only if the peer responds through another relay, and the channel stayed up during both
    // probes.
    let other = with_channel(key).as_ref().and_then(current_relay).filter(|other| *other != relay);
    match other {
        Some(other) if gets_response(context, key, other).await && with_channel(key).is_some() => ProbeResult::Failed,
        _ => ProbeResult::Transient,
    }
}

/// Whether a new probe gets a reply in time.
async fn gets_response(context: &RelaysContext, key: CircuitKey, relay: NodeId) -> bool {
    let began = context.node.now();
    if context.socket.probe(key, relay).is_err() {
        return false;
    }
    loop {
        sleep(&*context.node.clock, CHANNEL_WANTED_CHECK_INTERVAL).await;
        let channels = context.socket.status(key).map_or_default(|status| status.channels);
        let waited = context.node.now().duration_since(began);
        let Some(channel) = channels.iter().find(|channel| channel.relay == relay) else { return false };
        if channel.candidate && channel.proven_age.is_some_and(|age| age <= waited) {
            return true;
        }
        if waited >= CHANNEL_WANTED_TIMEOUT {
            return false;
        }
    }
}
