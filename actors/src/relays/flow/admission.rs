//! Uses prefetched tunnel admissions. A new flow takes one from the cache, and a batch for later flows is requested in
//! the background.

use std::sync::Arc;

use postroad_cluster::{
    id::TunnelId,
    limits::ADMIT_REQUEST_TIMEOUT,
    relays::{
        admission_cache::{AdmissionKey, AdmissionRequest},
        grant::SignedGrant,
        wire::session::{NodeRequest, NodeResponse},
    },
};

use crate::relays::{RelaysContext, circuits::Circuit, grants};

/// Takes a tunnel that the circuit's relay has already admitted, if there is one.
pub(super) fn take_cached(
    context: &Arc<RelaysContext>,
    circuit: &Arc<Circuit>,
    via: AdmissionKey,
    grant: &SignedGrant,
) -> Option<TunnelId> {
    // A stale relay's admission would be rejected (RP-35), and a relay in backoff must not get extra requests (RP-21).
    if context.is_stale(via.relay, via.link) || context.refuses(via.relay, via.link).is_some() {
        return None;
    }
    let taken = circuit.admission_cache(|cache| cache.take(context.node.now(), via));
    if let Some(batch) = taken.request {
        tokio::spawn(request_admission(Arc::clone(context), Arc::clone(circuit), via, grant.clone(), batch));
    }
    taken.tunnel
}

/// Requests a batch. If that fails, each flow requests its own tunnel and gets the error directly.
async fn request_admission(
    context: Arc<RelaysContext>,
    circuit: Arc<Circuit>,
    via: AdmissionKey,
    grant: SignedGrant,
    batch: AdmissionRequest,
) {
    let AdmissionKey { relay, link, generation } = via;
    let Some(session) = context.session(relay) else { return };
    let tunnels: Vec<TunnelId> = (0..batch.tunnels).map(|_| TunnelId(context.node.entropy.next_u64())).collect();
    let mut request = NodeRequest::AdmitBatch { tunnels: tunnels.clone(), link, generation, grant };
    match grants::present(&context, &session.connection, &mut request, ADMIT_REQUEST_TIMEOUT).await {
        Ok(NodeResponse::Admitted { .. }) => {
            context.relay_admitted(relay, link);
            circuit.admission_cache(|cache| cache.insert(via, tunnels, batch.until));
        }
        Ok(NodeResponse::Refused(refusal)) => context.relay_refused(relay, link, &refusal),
        Ok(_) => {}
        Err(error) => tracing::debug!(%relay, %link, %error, "cannot fill the admission cache"),
    }
}
