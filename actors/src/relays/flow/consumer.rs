//! The consumer's end of a flow, which accepts an application's connection, opens a tunnel for it, and carries its
//! bytes.
//!
//! A *tunnel* is a stream on a circuit to the target's node, which a relay has admitted for the link. A *grant* is the
//! control plane's signed permission to open a tunnel.

use std::sync::Arc;

use postroad_cluster::{
    id::LinkId,
    refusal::code,
    relays::{view::LinkView, wire::flow::ResetCode},
};
use postroad_transport::{
    flow::{EarlyData, FlowCounters, FlowEnd},
    network::TcpStream,
    proxy_header,
};

use super::{
    FlowGuard, FlowView, Flows, carrying, local,
    opening::{EarlyClient, OpenError, OpenRefusal, OpenRequest, OpenTunnel},
    refusal_log::refused,
    stream::Purpose,
    target,
};
use crate::{
    relays::{RelaysContext, flow_stats::FlowSide},
    routed_link::OwnLink,
};

/// Where a connection was accepted.
pub(crate) enum Origin {
    /// At the link's own address on this host.
    Listener,
    /// Inside a container. Its loopback address must not be mistaken for a trusted proxy.
    Container,
    /// By the node's previous worker, which already read these bytes from it.
    LastWorker(Box<EarlyData>),
}

/// Starts a flow for an application's connection to a link.
///
/// While the link's target is changing, this waits to learn the new one. Further connections wait in the listener's
/// backlog meanwhile.
pub(crate) async fn take(context: &Arc<RelaysContext>, link: LinkId, tcp: TcpStream, origin: Origin) {
    let Some(view) = context.settled_link(link).await else { return reset(tcp) };
    let counters = Arc::new(FlowCounters::new(context.node.clock.clone()));
    if !spawn(context, link, view, (tcp, origin), counters) {
        tracing::warn!(%link, "reset a connection because too many flows are open");
    }
}

/// Spawns the task of a flow. Returns false if too many flows are open.
pub(super) fn spawn(
    context: &Arc<RelaysContext>,
    link: LinkId,
    view: LinkView,
    accepted: (TcpStream, Origin),
    counters: Arc<FlowCounters>,
) -> bool {
    let listed = FlowView::for_consumer(link, &view, &counters);
    let task_context = Arc::clone(context);
    Flows::spawn(context, listed, move |guard| run(task_context, guard, link, view, accepted, counters))
}

/// Resets a connection that cannot be served, so that it does not look like a clean close.
fn reset(mut tcp: TcpStream) {
    tcp.write.reset();
}

/// Holds an application's connection while its flow opens, and resets it if the flow fails or is canceled.
struct ResetOnDrop(Option<TcpStream>);

impl Drop for ResetOnDrop {
    fn drop(&mut self) {
        if let Some(tcp) = self.0.take() {
            reset(tcp);
        }
    }
}

/// Runs a flow until it ends or is revoked, and records any rejection.
async fn run(
    context: Arc<RelaysContext>,
    guard: FlowGuard,
    link: LinkId,
    view: LinkView,
    accepted: (TcpStream, Origin),
    counters: Arc<FlowCounters>,
) {
    let outcome = tokio::select! {
        biased;
        () = guard.revoked() => Err(OpenRefusal::from_reset(ResetCode::Revoked)),
        outcome = carry(&context, &guard, link, &view, accepted, counters) => outcome,
    };
    match outcome {
        Ok(end) => tracing::debug!(%link, %end, "flow closed"),
        Err(OpenRefusal { code, reason }) => {
            if code == code::ROUTE_REVOKED {
                context.suspect_route(link, view.generation);
            }
            refused(&context, FlowSide::Consumer, code, &view.name, &reason);
        }
    }
}

/// Reads the PROXY header that a connection from a trusted source must start with (DB-30, DB-32). Nothing is read from
/// other sources, so anything from them that looks like a header is treated as application data.
async fn strip_proxy_header(
    context: &RelaysContext,
    mut tcp: TcpStream,
    origin: &Origin,
) -> Result<TcpStream, OpenRefusal> {
    if !matches!(origin, Origin::Listener) || !context.node.settings.proxy_protocol_from.contains(tcp.peer.ip()) {
        return Ok(tcp);
    }
    match proxy_header::read(&mut tcp, &*context.node.clock).await {
        Ok(header) => {
            tracing::debug!(peer = %tcp.peer, client = %header.client(tcp.peer), "client address taken from a PROXY \
                header");
            Ok(tcp)
        }
        Err(invalid) => {
            reset(tcp);
            Err(OpenRefusal { code: code::HEADER_INVALID, reason: invalid.to_string() })
        }
    }
}

/// Carries a flow whose target is served by this same node, without a circuit. Such flows come from local containers.
async fn carry_locally(
    context: &RelaysContext,
    guard: &FlowGuard,
    link: LinkId,
    view: &LinkView,
    tcp: TcpStream,
) -> Result<FlowEnd, OpenRefusal> {
    let mut held = ResetOnDrop(Some(tcp));
    let target = target::connect(context, link, view.generation).await;
    let target = target.map_err(|reason| OpenRefusal { code: code::TARGET_REFUSED, reason })?;
    let Some(tcp) = held.0.take() else { return Ok(FlowEnd::Finished) };
    Ok(local::join(guard, tcp, target).await)
}

/// Opens the flow and carries it to its end. A flow to a workload goes to the router, a flow to this node needs no
/// circuit, and any other flow gets a tunnel.
///
/// The steps are in one function because each nested future would keep a copy of its arguments in every flow's task.
async fn carry(
    context: &Arc<RelaysContext>,
    guard: &FlowGuard,
    link: LinkId,
    view: &LinkView,
    (tcp, origin): (TcpStream, Origin),
    counters: Arc<FlowCounters>,
) -> Result<FlowEnd, OpenRefusal> {
    if context.is_revoked(link, view.generation) {
        reset(tcp);
        let reason = "the link was deleted or changed, and this node's snapshot is not up to date yet".to_owned();
        return Err(OpenRefusal { code: code::ROUTE_REVOKED, reason });
    }
    if link.leads_to_replica() {
        let Some(router) = context.flows.router() else {
            reset(tcp);
            return Err(OpenRefusal::from_reset(ResetCode::Stopping));
        };
        let tcp = strip_proxy_header(context, tcp, &origin).await?;
        let carried = router.carry(guard, OwnLink::from_view(link, view), tcp, counters).await;
        return carried.map_err(|reason| OpenRefusal { code: code::PATH_ABSENT, reason });
    }
    if view.target == context.node.me {
        // Boxed, so that the tasks of all other flows stay small.
        return Box::pin(carry_locally(context, guard, link, view, tcp)).await;
    }

    let Some(grant) = view.grants.last().cloned() else {
        reset(tcp);
        let reason = "this node has no grant for the link yet; the grant comes with the next snapshot".to_owned();
        return Err(OpenRefusal { code: code::GRANT_ABSENT, reason });
    };
    let mut held = ResetOnDrop(Some(strip_proxy_header(context, tcp, &origin).await?));
    // The application's first bytes are read and sent while the tunnel opens.
    let mut early_data = if let Origin::LastWorker(read) = origin { *read } else { EarlyData::default() };
    let OpenTunnel { mut stream, tunnel, guard: stream_guard, why } = {
        // This block frees the copy of the grant before the flow runs.
        let opening = OpenRequest { context, link, view, grant, purpose: Purpose::Connection };
        loop {
            let client = held.0.as_mut().map(|tcp| EarlyClient { tcp, ahead: &mut early_data, counters: &counters });
            match opening.open(client).await {
                Ok(opened) => break opened,
                Err(OpenError::Ended(end)) => return Ok(end),
                Err(OpenError::Free(refusal) | OpenError::Refused(refusal)) => return Err(refusal),
                Err(OpenError::Leaving) => {}
            }
            // A handover has started, so park the connection for the next worker. If the handover is canceled, this
            // worker gets the connection back and retries.
            let Some(tcp) = held.0.take() else { return Ok(FlowEnd::Finished) };
            held.0 = Box::pin(carrying::park_unopened(context, guard.number, tcp, early_data.kept())).await;
            if held.0.is_none() {
                return Ok(FlowEnd::Finished);
            }
        }
    };

    guard.served(tunnel, stream_guard.circuit().key, why);
    let Some(tcp) = held.0.take() else { return Ok(FlowEnd::Finished) };
    // `carrying::carry` takes the guard if the flow leaves this stream. Its last argument lets the flow use a trunk.
    let mut stream_guard = Some(stream_guard);
    let end = carrying::carry(
        context,
        guard.number,
        (tcp, early_data.unsent()),
        (&mut stream, &mut stream_guard),
        &counters,
        true,
    )
    .await;
    if let Some(stream_guard) = stream_guard {
        stream_guard.circuit().note_flow_ended(context.node.now());
    }
    // A reset by the target application is a normal end. Any other code is a rejection by the target's node.
    if let FlowEnd::PeerReset(code) = end {
        let code = ResetCode::from_number(code);
        if code != ResetCode::PeerReset {
            return Err(OpenRefusal::from_reset(code));
        }
    }
    Ok(end)
}
