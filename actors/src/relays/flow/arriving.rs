//! Takes over the previous worker's flows in a new worker.
//!
//! Each parcel holds an application's connection, the flow's record, and the bytes that were in transit. The record's
//! [`Stage`] says what is left to do: open the flow, attach it to a new stream, or deliver its last bytes.

use std::{sync::Arc, time::Duration};

use postroad_cluster::{
    id::Name,
    relays::{
        handover::{FlowIdentity, FlowRecord, Position, Stage},
        link::{RouteState, route},
        view::LinkView,
        wire::flow::ResetCode,
    },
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

/// How to resume a flow that was already open in the previous worker.
enum NextStep {
    /// The flow needs a new stream.
    Attach(Detached),
    /// The other end has finished, and the application has yet to get the last bytes.
    Deliver(Box<LocalEnd>),
}

/// Lists and runs the flows that the previous worker left. Call this before the actors start, so that these flows see
/// every change to their links after the stored snapshot.
pub(crate) fn take_over(context: &Arc<RelaysContext>) {
    local::take_over(context);
    let parcels = context.node.handover.port.take(KIND);
    let left = parcels.len();
    let mut taken = 0;
    for parcel in parcels {
        if take_over_flow(context, parcel) {
            taken += 1;
        }
    }
    if taken < left {
        tracing::warn!(
            reset = left - taken,
            "reset connections from the previous worker because their links changed or their records are unreadable"
        );
    }
    if taken > 0 {
        tracing::info!(flows = taken, "took over connections from the previous worker");
    }
}

/// The link of a flow, if its route is still live.
fn live_link(context: &RelaysContext, flow: FlowIdentity) -> Option<LinkView> {
    let view = context.link(flow.link)?;
    if context.is_revoked(flow.link, flow.generation) {
        return None;
    }
    let is_live = if flow.consumer {
        view.generation == flow.generation
    } else {
        route(Some(&view), context.node.me, flow.peer, flow.generation, false) == RouteState::Live
    };
    is_live.then_some(view)
}

/// Lists and runs the flow of one parcel. Returns false if its connection was reset instead.
fn take_over_flow(context: &Arc<RelaysContext>, mut parcel: Parcel) -> bool {
    let Some(tcp) = parcel.connections.pop() else { return false };
    // A `LocalEnd` resets its connection when it is dropped, so each early return below does that.
    let connection = LocalEnd::new(tcp);
    let Ok((record, bytes)) = FlowRecord::unpack(&parcel.bytes) else { return false };
    let flow = record.flow;
    let Some(link) = live_link(context, flow) else { return false };
    let Some(position) = checked_position(&record, bytes.len() as u64) else { return false };
    let age = Duration::from_millis(record.age_ms);
    let counters = Arc::new(FlowCounters::resumed(context.node.clock.clone(), age, position));
    let is_listed = if record.stage == Stage::Unopened {
        let origin = Origin::LastWorker(Box::new(EarlyData::resumed(bytes.to_vec())));
        consumer::spawn(context, flow.link, link, (connection.into_tcp(), origin), counters)
    } else {
        let end = LocalEnd::resumed(connection.into_tcp(), bytes, record.is_shut);
        spawn_opened(context, &record, link.name, end, counters)
    };
    // The peer may be in a handover too.
    context.circuits.expect_return(flow.peer, context.node.now());
    if is_listed {
        // Exclude the bytes carried in earlier workers from the link's traffic in this worker.
        lock(&context.flows.inherited).entry(flow.link).or_default().add(position);
    }
    is_listed
}

/// The position of a flow whose parcel holds `length` of its bytes. Returns `None` if that contradicts the record.
fn checked_position(record: &FlowRecord, length: u64) -> Option<Position> {
    let sent = record.sent;
    if record.stage == Stage::Unopened {
        // The parcel must hold all that was read from the application.
        if sent != length {
            return None;
        }
        return Some(Position { sent, received: 0 });
    }
    let received = record.delivered.checked_add(length)?;
    // A detached flow is checked when it attaches. A delivering flow is checked here, because its other end is gone.
    if record.stage == Stage::Delivering && received != record.received {
        return None;
    }
    Some(Position { sent, received })
}

/// Lists and runs a flow that was already open in the previous worker. Returns `false` if too many flows are open.
fn spawn_opened(
    context: &Arc<RelaysContext>,
    record: &FlowRecord,
    link_name: Name,
    end: LocalEnd,
    counters: Arc<FlowCounters>,
) -> bool {
    let FlowIdentity { link, generation, peer, consumer, tunnel } = record.flow;
    let view = FlowView {
        tunnel,
        link,
        generation,
        peer,
        consumer,
        circuit: None,
        why: None,
        counters: Arc::clone(&counters),
    };
    Flows::spawn(context, view, |guard| {
        let place = FlowPlace { number: guard.number, identity: record.flow, counters, has_socket: true };
        make_task(place, guard, link_name, record.stage, end)
    })
}

/// Creates the task that carries a resumed flow until it ends or its route is revoked.
///
/// This is not an `async fn`, because the other end must be able to find a detached flow before the task first runs.
fn make_task(
    place: FlowPlace,
    guard: FlowGuard,
    link_name: Name,
    stage: Stage,
    end: LocalEnd,
) -> impl Future<Output = ()> + Send + 'static {
    let flow = place.identity;
    let context = Arc::clone(&guard.context);
    let counted = count_at_consumer(&context, flow);
    let next_step = if stage == Stage::Detached {
        NextStep::Attach(Detached::new(&context, &place, end))
    } else {
        NextStep::Deliver(Box::new(end))
    };
    async move {
        let _counted = counted;
        let carried = carry_to_end(&context, &link_name, next_step, place);
        tokio::select! {
            biased;
            () = guard.revoked() => {}
            end = carried => {
                if flow.consumer && end == FlowEnd::PeerReset(ResetCode::Revoked as u64) {
                    context.suspect_route(flow.link, flow.generation);
                }
                tracing::debug!(link = %flow.link, %end, "flow closed");
            }
        }
    }
}

/// Performs the flow's next step, and then carries it like any other flow that has been through a handover.
async fn carry_to_end(
    context: &Arc<RelaysContext>,
    link_name: &Name,
    next_step: NextStep,
    place: FlowPlace,
) -> FlowEnd {
    let (pumped, stream_guard) = match next_step {
        NextStep::Attach(detached) => {
            // The connection is counted only once it is attached. By then the node's actors have found its replicas.
            let flow = place.identity;
            let count = move |tcp: TcpStream| count_at_target(context, flow, link_name, tcp);
            carrying::attach(context, &place, detached, count).await
        }
        NextStep::Deliver(end) => (Pumped::Delivering(end), None),
    };
    carrying::resume(context, place, pumped, stream_guard).await
}

/// Counts a flow from this node to a replica in the router, until the result is dropped. Other flows are not counted.
fn count_at_consumer(context: &RelaysContext, flow: FlowIdentity) -> Option<Box<dyn Send>> {
    if flow.consumer
        && flow.link.leads_to_replica()
        && let Some(router) = context.flows.router()
    {
        return Some(router.count_flow(flow.link, flow.peer));
    }
    None
}

/// Counts a connection to a local replica in the router. Any other connection is returned unchanged.
fn count_at_target(context: &RelaysContext, flow: FlowIdentity, link_name: &Name, tcp: TcpStream) -> TcpStream {
    if !flow.consumer
        && flow.link.leads_to_replica()
        && let Some(router) = context.flows.router()
    {
        return router.adopt_here(link_name, tcp);
    }
    tcp
}
