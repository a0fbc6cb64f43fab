//! Carries a flow from its first stream to its end, across the handovers of both nodes.

use std::sync::Arc;

use bytes::Bytes;
use postroad_cluster::{refusal::code, relays::handover::Stage};
use postroad_transport::{
    flow::{FlowCounters, FlowEnd, LocalEnd, Pumped, pump_tethered},
    network::TcpStream,
};

use super::{attach::Detached, kept::FlowPlace, lanes::FlowLanes, refusal_log::refused, stream::Stream};
use crate::relays::{RelaysContext, circuits::StreamGuard, flow_stats::FlowSide};

/// Carries a listed flow. `first` holds bytes already read from the application, and `guard` is taken if the flow
/// leaves the stream. If `shares` is set, the flow may send on its circuit's trunk.
pub(super) async fn carry(
    context: &Arc<RelaysContext>,
    number: u64,
    (tcp, first): (TcpStream, Bytes),
    (stream, guard): (&mut Stream, &mut Option<StreamGuard>),
    counters: &FlowCounters,
    shares: bool,
) -> FlowEnd {
    let Some(held) = guard.as_ref() else { return FlowEnd::Finished };
    let Some((send, receive)) = stream.take() else { return FlowEnd::Finished };
    let Some(tether) = held.tether() else { return FlowEnd::Finished };
    // This duplicates `pump`, because calling it would add its arguments to the size of every flow's task.
    let lanes = FlowLanes::new(context, held.circuit(), &send, shares);
    let pumped = pump_tethered(LocalEnd::new(tcp), (send, receive), first, counters, Some(&lanes), tether).await;
    drop(lanes);
    if let Pumped::Ended(end) = pumped {
        return end;
    }
    let Some(place) = context.flows.place(number) else { return FlowEnd::Finished };
    // Boxed, so that flows that never see a handover do not reserve memory for this future.
    Box::pin(resume(context, place, pumped, guard.take())).await
}

/// Carries a flow on one stream.
pub(super) async fn pump(
    context: &Arc<RelaysContext>,
    end: LocalEnd,
    (stream, guard): (&mut Stream, &StreamGuard),
    counters: &FlowCounters,
    shares: bool,
) -> Pumped {
    let Some(((send, receive), tether)) = stream.take().zip(guard.tether()) else {
        return Pumped::Ended(FlowEnd::Finished);
    };
    let lanes = FlowLanes::new(context, guard.circuit(), &send, shares);
    pump_tethered(end, (send, receive), Bytes::new(), counters, Some(&lanes), tether).await
}

/// Carries a flow that has left the stream of `guard`.
pub(super) async fn resume(
    context: &Arc<RelaysContext>,
    place: FlowPlace,
    mut pumped: Pumped,
    mut guard: Option<StreamGuard>,
) -> FlowEnd {
    loop {
        let detached = match pumped {
            Pumped::Ended(end) => return end,
            Pumped::Delivering(end) => {
                drop(guard);
                return deliver(context, &place, *end).await;
            }
            Pumped::Detached(end) => Detached::new(context, &place, *end),
        };
        // The guard is dropped only after the flow is kept, because the end of the last marked stream signals that
        // every detached flow can be found.
        drop(guard);
        (pumped, guard) = attach(context, &place, detached, |tcp| tcp).await;
    }
}

/// Carries a detached flow on its next stream, after applying `wrap` to the application's connection.
pub(super) async fn attach(
    context: &Arc<RelaysContext>,
    place: &FlowPlace,
    detached: Detached,
    wrap: impl FnOnce(TcpStream) -> TcpStream,
) -> (Pumped, Option<StreamGuard>) {
    match Box::pin(detached.attached(context, place)).await {
        Ok((mut end, (mut stream, guard))) => {
            end.wrap(wrap);
            context.flows.moved(place.number, guard.circuit().key);
            let pumped = pump(context, end, (&mut stream, &guard), &place.counters, true).await;
            (pumped, Some(guard))
        }
        Err(reason) => {
            let side = if place.identity.consumer { FlowSide::Consumer } else { FlowSide::Target };
            refused(context, side, code::CIRCUIT_LOST, &place.identity.link, reason);
            (Pumped::Ended(FlowEnd::CircuitLost(reason.to_owned())), None)
        }
    }
}

/// Delivers the remaining bytes of a flow whose other end has finished.
async fn deliver(context: &RelaysContext, place: &FlowPlace, mut end: LocalEnd) -> FlowEnd {
    loop {
        tokio::select! {
            biased;
            ended = end.finish(context.node.clock.clone()) => return ended,
            () = context.circuits.until_leaving(true) => {}
        }
        let Some(kept) = set_aside(context, place, Stage::Delivering, end).await else { break };
        end = kept;
    }
    FlowEnd::Finished
}

/// Parks a connection whose flow has not opened yet, along with the bytes read from it. Returns the connection if the
/// handover is canceled.
pub(super) async fn park_unopened(
    context: &RelaysContext,
    number: u64,
    tcp: TcpStream,
    read: &[u8],
) -> Option<TcpStream> {
    let end = LocalEnd::resumed(tcp, read, false);
    Some(set_aside(context, &context.flows.place(number)?, Stage::Unopened, end).await?.into_tcp())
}

async fn set_aside(context: &RelaysContext, place: &FlowPlace, stage: Stage, end: LocalEnd) -> Option<LocalEnd> {
    let keeping = context.flows.kept.keep(place, stage, end);
    context.circuits.until_leaving(false).await;
    keeping.take()
}
