//! How a new worker takes over the flows of the last one.

use std::{sync::Arc, time::Duration};

use postroad_cluster::relays::{
    handover::{FlowIdentity, FlowRecord, Position, Stage},
    link::{RouteState, route},
    view::LinkView,
    wire::flow::ResetCode,
};
use postroad_runtime::locks::lock;
use postroad_transport::{
    flow::{EarlyData, FlowCounters, FlowEnd, LocalEnd, Pumped},
    network::TcpStream,
};

use super::{
    FlowGuard, FlowView, Flows,
    attach::Detached,
    carrying,
    consumer::{self, Origin},
    kept::FlowPlace,
    leaving::KIND,
    local,
};
use crate::{ports::handover::Parcel, relays::RelaysContext};

/// Lists and runs the flows that the last worker has left. It must be called before the actors start, so that every
/// change of a link from the stored snapshot on reaches them.
pub(crate) fn take_over(context: &Arc<RelaysContext>) {
    local::take_over(context);
    let parcels = context.node.handover.port.take(KIND);
    let left = parcels.len();
    let taken = parcels.into_iter().filter_map(|parcel| inherit(context, parcel)).count();
    if taken < left {
        tracing::warn!(
            reset = left - taken,
            "connections of the last worker were reset: their links have changed, or their records are unreadable"
        );
    }
    if taken > 0 {
        tracing::info!(flows = taken, "connections taken over from the last worker");
    }
}

/// The link of a flow, if its route is still live.
fn live_link(context: &RelaysContext, flow: FlowIdentity) -> Option<LinkView> {
    let view = context.link(flow.link).filter(|_| !context.is_revoked(flow.link, flow.generation))?;
    let is_live = if flow.consumer {
        view.generation == flow.generation
    } else {
        route(Some(&view), context.node.me, flow.peer, flow.generation, false) == RouteState::Live
    };
    is_live.then_some(view)
}

/// Nothing if the connection was reset.
fn inherit(context: &Arc<RelaysContext>, mut parcel: Parcel) -> Option<()> {
    let unread = LocalEnd::new(parcel.connections.pop()?);
    let (record, bytes) = FlowRecord::unpack(&parcel.bytes).ok()?;
    let FlowRecord { flow, stage, sent, delivered, .. } = record;
    let link = live_link(context, flow)?;
    let length = bytes.len() as u64;
    let received = match stage {
        Stage::Unopened if sent == length => 0,
        Stage::Unopened => return None,
        Stage::Detached | Stage::Delivering => delivered.checked_add(length)?,
    };
    // No other end is left that could find bytes missing.
    if stage == Stage::Delivering && received != record.received {
        return None;
    }
    let (age, position) = (Duration::from_millis(record.age_ms), Position { sent, received });
    let counters = Arc::new(FlowCounters::resumed(context.node.clock.clone(), age, position));
    let is_listed = if stage == Stage::Unopened {
        let origin = Origin::LastWorker(Box::new(EarlyData::resumed(bytes.to_vec())));
        consumer::spawn(context, flow.link, link, (unread.into_tcp(), origin), Arc::clone(&counters))
    } else {
        let end = LocalEnd::resumed(unread.into_tcp(), bytes, record.is_shut);
        let FlowIdentity { link: id, generation, peer, consumer, tunnel } = flow;
        let counters = Arc::clone(&counters);
        let view = FlowView { tunnel, link: id, generation, peer, consumer, circuit: None, why: None, counters };
        let place = FlowPlace { number: 0, identity: flow, counters: Arc::clone(&view.counters), has_socket: true };
        Flows::spawn(context, view, |guard| {
            carry_on(FlowPlace { number: guard.number, ..place }, guard, link, stage, end)
        })
    };
    // The peer may be changing its worker too.
    context.circuits.expect_return(flow.peer, context.node.now());
    is_listed.then(|| lock(&context.flows.inherited).entry(flow.link).or_default().add(position))
}

/// A flow that the other end can find from this call on, before its task runs.
fn carry_on(
    place: FlowPlace,
    guard: FlowGuard,
    link: LinkView,
    stage: Stage,
    end: LocalEnd,
) -> impl Future<Output = ()> + Send + 'static {
    let FlowIdentity { link: id, generation, peer, consumer, .. } = place.identity;
    let context = Arc::clone(&guard.context);
    let router = context.flows.router().filter(|_| id.leads_to_replica());
    let counted = router.filter(|_| consumer).map(|router| router.count_flow(id, peer));
    let begun = if stage == Stage::Detached { Ok(Detached::new(&context, &place, end)) } else { Err(Box::new(end)) };
    let name = link.name;
    async move {
        let _counted = counted;
        // By then the node's actors have found its replicas.
        let adopt = |tcp: TcpStream| match context.flows.router().filter(|_| id.leads_to_replica() && !consumer) {
            Some(router) => router.adopt_here(&name, tcp),
            None => tcp,
        };
        let carried = async {
            let (pumped, stream_guard) = match begun {
                Ok(detached) => carrying::attach(&context, &place, detached, adopt).await,
                Err(end) => (Pumped::Delivering(end), None),
            };
            carrying::go_on(&context, place, pumped, stream_guard).await
        };
        tokio::select! {
            biased;
            () = guard.revoked() => {}
            end = carried => {
                if consumer && end == FlowEnd::PeerReset(ResetCode::Revoked as u64) {
                    context.doubt_route(id, generation);
                }
                tracing::debug!(link = %id, %end, "flow closed");
            }
        }
    }
}
