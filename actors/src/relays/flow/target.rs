//! The target's end of a flow, which checks the grant in the first frame, waits for a relay's admission, and connects
//! to the target.
//!
//! Every stream that the other node opens on a circuit arrives here. The first frame says whether the stream is a
//! flow's tunnel. Other kinds of streams are passed to their own modules.

use std::{fmt, io, net::SocketAddr, pin::pin, sync::Arc};

use bytes::Bytes;
use postroad_cluster::{
    id::{Generation, LinkId, NodeId, TunnelId},
    limits::{
        NEW_CONSUMER_TIMEOUT, SNAPSHOT_CHECK_INTERVAL, TARGET_CONNECT_TIMEOUT, TUNNEL_TIMEOUT, TUNNELS_WAITING_MAX,
    },
    relays::{
        grant::{self, Right},
        link::{RouteState, route},
        service::GrantVerification,
        wire::flow::{OpenFrame, ResetCode},
    },
};
use postroad_core::time::Clock as _;
use postroad_transport::{
    flow::{FlowCounters, Receiver, Sender},
    network::{TcpStream, race::race},
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{
    Ending, FlowGuard, FlowView, Flows, attach, carrying, closing, credit, detaching, images, lanes, link_test,
    refusal_log::refused,
    routed,
    stream::{FirstFrame, Purpose, Stream},
    trunk,
};
use crate::{
    ports::sleep,
    relays::{
        RelaysContext,
        admissions::Admission,
        circuits::{Circuit, StreamGuard},
        flow_stats::FlowSide,
        grants,
    },
};

/// Serves a circuit's streams until the circuit ends. A closing circuit rejects new streams with a code that lets the
/// consumer try another circuit.
pub(crate) async fn serve(context: Arc<RelaysContext>, circuit: Arc<Circuit>) {
    tokio::select! {
        biased;
        () = credit::send(&context, &circuit) => {}
        () = accept_streams(&context, &circuit) => {}
    }
}

async fn accept_streams(context: &Arc<RelaysContext>, circuit: &Arc<Circuit>) {
    let waiting = Arc::new(Semaphore::new(TUNNELS_WAITING_MAX));
    // The peer may reattach all of its detached flows concurrently. Only flows whose target is this node count here.
    circuit.expect_flows(context.flows.kept.awaited_with(circuit.key.peer, false));
    while let Some((permit, send, recv)) = next_stream(circuit, &waiting).await {
        let number = send.id().into();
        let mut stream = Stream::new(send, recv);
        let Some(stream_guard) = circuit.accept_stream(number) else {
            stream.end(ResetCode::Closing);
            continue;
        };
        tokio::spawn(dispatch_stream(Arc::clone(context), stream_guard, stream, permit));
    }
}

/// Accepts the next stream once fewer than [`TUNNELS_WAITING_MAX`] wait for their admission. Returns `None` when the
/// circuit has ended.
async fn next_stream(circuit: &Circuit, waiting: &Arc<Semaphore>) -> Option<(OwnedSemaphorePermit, Sender, Receiver)> {
    let connection = circuit.connection.quinn();
    let permit = tokio::select! {
        biased;
        permit = Arc::clone(waiting).acquire_owned() => permit.ok()?,
        _ = connection.closed() => return None,
    };
    let (send, recv) = connection.accept_bi().await.ok()?;
    Some((permit, send, recv))
}

/// Records a rejection, and resets the stream with its code.
fn refuse(context: &Arc<RelaysContext>, stream: &mut Stream, code: ResetCode, about: &dyn fmt::Display, reason: &str) {
    refused(context, FlowSide::Target, code.code(), about, reason);
    stream.end(code);
}

/// Reads the first frame of a stream, and starts a flow or passes the stream to the module for its kind.
async fn dispatch_stream(
    context: Arc<RelaysContext>,
    mut stream_guard: StreamGuard,
    mut stream: Stream,
    permit: OwnedSemaphorePermit,
) {
    let circuit = Arc::clone(stream_guard.circuit());
    let consumer = circuit.key.peer;
    let admitted = tokio::select! {
        biased;
        admitted = read_and_admit(&context, consumer, &mut stream) => admitted,
        () = sleep(&*context.node.clock, TUNNEL_TIMEOUT) => Err(ResetCode::NotAdmitted),
    };
    // A handover detaches only the streams that carry an application's flow. All others are untied from it.
    if !matches!(admitted, Ok(FirstFrame::Open(_, Purpose::Connection | Purpose::Requests(_)) | FirstFrame::Attach(_)))
    {
        stream_guard.untie();
    }
    // Streams of these three kinds keep their permit while they run, which bounds their number.
    let _permit = if matches!(admitted, Ok(FirstFrame::Detach | FirstFrame::Trunk | FirstFrame::Credit)) {
        Some(permit)
    } else {
        drop(permit);
        None
    };
    let (frame, purpose) = match admitted {
        Ok(FirstFrame::Open(frame, purpose)) => (frame, purpose),
        Ok(FirstFrame::Attach(frame)) => return attach::answer(&context, stream_guard, frame, stream),
        Ok(FirstFrame::Detach) => {
            Box::pin(detaching::follow(&context.circuits, &circuit, stream, &*context.node.clock)).await;
            return;
        }
        Ok(FirstFrame::Closing) => {
            drop(stream_guard);
            return closing::accept_close(&circuit, stream).await;
        }
        Ok(FirstFrame::Credit) => {
            // This stream lasts as long as the circuit. With its guard, the circuit would never count as empty.
            drop(stream_guard);
            return Box::pin(credit::accept(&circuit, stream)).await;
        }
        Ok(FirstFrame::Lane(frame)) => return lanes::accept(&context, stream_guard, frame, stream).await,
        Ok(FirstFrame::Trunk) => return Box::pin(trunk::accept(&context, stream_guard, stream)).await,
        Err(ResetCode::NotConnected) => return stream.end(ResetCode::NotConnected),
        Err(code) => {
            let about = format!("consumer {consumer}");
            return refuse(&context, &mut stream, code, &about, code.describe());
        }
    };

    stream_guard.admit();
    let counters = Arc::new(FlowCounters::new(context.node.clock.clone()));
    let view = FlowView {
        tunnel: Some(frame.tunnel),
        link: frame.link,
        generation: frame.generation,
        peer: consumer,
        consumer: false,
        circuit: Some(circuit.key),
        why: None,
        counters: Arc::clone(&counters),
    };
    let task_context = Arc::clone(&context);
    let tunnel = Tunnel { id: frame.tunnel, link: frame.link, generation: frame.generation, purpose };
    let task = move |flow_guard| run(task_context, flow_guard, tunnel, (stream, Some(stream_guard)), counters);
    if !Flows::spawn(&context, view, task) {
        tracing::warn!(%consumer, "reset a tunnel because too many flows are open");
    }
}

/// The fields of the first frame that an open flow retains.
#[derive(Clone, Copy)]
struct Tunnel {
    id: TunnelId,
    link: LinkId,
    generation: Generation,
    purpose: Purpose,
}

/// Reads the first frame. For a tunnel, it also checks the grant and waits for a relay's admission.
///
/// The target is not connected before this returns, so a consumer that withdraws its tunnel meanwhile gets
/// `NotConnected`.
async fn read_and_admit(
    context: &Arc<RelaysContext>,
    consumer: NodeId,
    stream: &mut Stream,
) -> Result<FirstFrame, ResetCode> {
    let (frame, purpose) = match stream.first().await? {
        FirstFrame::Open(frame, purpose) => (frame, purpose),
        // Only the dialing end, which is the node with the lower ID, may close a circuit.
        FirstFrame::Closing if consumer >= context.node.me => return Err(ResetCode::NotGranted),
        other => return Ok(other),
    };
    let OpenFrame { tunnel, link, generation, .. } = frame;
    let waiting = async {
        await_live_route(context, consumer, &frame).await?;
        context.admissions.wait(Admission { consumer, tunnel, link, generation }).await;
        // The route may have been revoked during the wait.
        await_live_route(context, consumer, &frame).await
    };
    tokio::select! {
        biased;
        () = stream.withdrawn() => return Err(ResetCode::NotConnected),
        checked = waiting => checked?,
    }
    Ok(FirstFrame::Open(frame, purpose))
}

/// Repeats [`check_grant`] until this node's snapshot either has the route or rules it out. The caller must apply a
/// timeout.
async fn await_live_route(context: &RelaysContext, consumer: NodeId, frame: &OpenFrame) -> Result<(), ResetCode> {
    // A consumer that the snapshot does not list may just have been added, so it gets some time.
    let listed_by = context.node.now().saturating_add(NEW_CONSUMER_TIMEOUT);
    loop {
        match check_grant(context, consumer, frame)? {
            RouteState::Live => return Ok(()),
            RouteState::Gone => return Err(ResetCode::Revoked),
            RouteState::Unlisted if context.node.now() >= listed_by => return Err(ResetCode::Revoked),
            RouteState::Ahead | RouteState::Unlisted => sleep(&*context.node.clock, SNAPSHOT_CHECK_INTERVAL).await,
        }
    }
}

/// Checks that the frame's grant lets this consumer open this tunnel now.
///
/// This node decides by its own snapshot and revocations, whatever the relay has decided (RP-35). A grant that is newer
/// than the snapshot gives [`RouteState::Ahead`], because only the next snapshot can tell whether it is valid (RP-31).
fn check_grant(context: &RelaysContext, consumer: NodeId, frame: &OpenFrame) -> Result<RouteState, ResetCode> {
    let revoked = context.is_revoked(frame.link, frame.generation);
    let route = route(context.link(frame.link).as_ref(), context.node.me, consumer, frame.generation, revoked);
    if route == RouteState::Gone {
        return Ok(route);
    }
    let not_granted = |reason: &dyn std::fmt::Display| {
        tracing::warn!(%consumer, %reason, "grant rejected");
        ResetCode::NotGranted
    };
    let granted = match grants::verify(context, &frame.grant) {
        GrantVerification::Good(granted) => granted,
        // Its signer may be in the next snapshot.
        GrantVerification::Unknown => return Ok(RouteState::Ahead),
        GrantVerification::Absent | GrantVerification::Bad => return Err(not_granted(&"its signature is invalid")),
    };
    let wanted = grant::GrantCheck {
        cluster: &context.node.cluster,
        link: frame.link,
        generation: frame.generation,
        holder: consumer,
        target: context.node.me,
        right: Right::Open,
        now: context.node.clock.wall(),
    };
    grant::check(granted.get(), &wanted).map_err(|refusal| not_granted(&refusal))?;
    Ok(route)
}

/// Runs a flow's tunnel until it ends or is revoked.
async fn run(
    context: Arc<RelaysContext>,
    flow_guard: FlowGuard,
    tunnel: Tunnel,
    (mut stream, mut stream_guard): (Stream, Option<StreamGuard>),
    counters: Arc<FlowCounters>,
) {
    let test = tunnel.purpose.test();
    // This process serves transfers and tests itself, so they end with the worker and are not handed over.
    if tunnel.link.carries_images() || test.is_some() {
        flow_guard.ends_in(Ending::Process);
    }
    if tunnel.link.carries_images()
        && test.is_none()
        && let Some(stream_guard) = stream_guard.take()
    {
        // A revocation drops the transfer with its stream, and that resets the stream.
        return tokio::select! {
            biased;
            () = flow_guard.revoked() => {}
            () = Box::pin(serve_transfer(&flow_guard, tunnel.link, stream_guard, stream, counters)) => {}
        };
    }
    let work = async {
        if let Some(kind) = test
            && let Some((send, receive)) = stream.halves()
        {
            link_test::answer(&context, kind, send, receive).await;
        } else {
            carry(&flow_guard, &tunnel, &mut stream, &mut stream_guard, &counters).await;
        }
    };
    tokio::select! {
        biased;
        () = flow_guard.revoked() => {}
        () = work => return,
    }
    stream.end(ResetCode::Revoked);
}

/// Connects to the target, and carries the flow to its end.
async fn carry(
    flow: &FlowGuard,
    tunnel: &Tunnel,
    stream: &mut Stream,
    guard: &mut Option<StreamGuard>,
    counters: &FlowCounters,
) {
    let context = &flow.context;
    let tcp = if tunnel.link.leads_to_replica() {
        // This rejection is not recorded. A replica that has just started may not be listening yet, and the consumer
        // retries.
        let Some(tcp) = connect_replica(context, tunnel).await else {
            return stream.end(ResetCode::TargetRefused);
        };
        tcp
    } else {
        match connect(context, tunnel.link, tunnel.generation).await {
            Ok(tcp) => tcp,
            Err(reason) => return refuse(context, stream, ResetCode::TargetRefused, &tunnel.link, &reason),
        }
    };
    // On these tunnels the consumer sends nothing until the connection is confirmed, so that it can safely try
    // elsewhere.
    if (tunnel.link.leads_to_replica() || matches!(tunnel.purpose, Purpose::Requests(_)))
        && !routed::confirm(stream).await
    {
        return;
    }
    // A tunnel for requests may not use the trunk. The ingress can reuse a stream only while it reads the stream
    // directly, which stops once part of a response arrives over the trunk.
    let may_use_trunk = tunnel.purpose == Purpose::Connection;
    let end =
        carrying::carry(context, flow.number, (tcp, Bytes::new()), (stream, guard), counters, may_use_trunk).await;
    tracing::debug!(link = %tunnel.link, tunnel = %tunnel.id, %end, "flow closed");
}

/// Connects to this node's replica. Returns `None` if the replica may not get connections now, or does not accept one.
async fn connect_replica(context: &RelaysContext, tunnel: &Tunnel) -> Option<TcpStream> {
    let view = context.link(tunnel.link)?;
    let name = &view.name;
    let address = view.target_address.as_ref()?;
    let connecting = if let Purpose::Requests(backend) = tunnel.purpose {
        context.flows.router()?.connect_for_requests_here(name, address, backend)?
    } else {
        context.flows.router()?.connect_here(name, address)?
    };
    tokio::select! {
        biased;
        tcp = connecting => tcp.ok(),
        () = sleep(&*context.node.clock, TARGET_CONNECT_TIMEOUT) => None,
    }
}

/// Hands a stream to the router, which either sends container images on it or receives a copy of a workload's data.
async fn serve_transfer(
    flow: &FlowGuard,
    link: LinkId,
    guard: StreamGuard,
    mut stream: Stream,
    counters: Arc<FlowCounters>,
) {
    let Some(router) = flow.context.flows.router() else { return };
    let Some(view) = flow.context.link(link) else { return };
    if routed::confirm(&mut stream).await {
        let peer = guard.circuit().key.peer;
        let stream = images::accepted(link, routed::confirmed(flow, stream, guard, Purpose::Connection), counters);
        router.serve_transfer(link, &view.name, peer, stream).await;
    }
}

/// Connects to the target of a user-defined link, and records the outcome for `status`.
pub(in crate::relays) async fn connect(
    context: &RelaysContext,
    link: LinkId,
    generation: Generation,
) -> Result<TcpStream, String> {
    let target = context.link(link).and_then(|view| view.target_address).ok_or("the link no longer exists")?;
    let connected = dial(context, &target).await.map_err(|error| error.to_string());
    let failure = connected.as_ref().err().map(String::as_str);
    context.record_target_attempt(link, generation, failure);
    connected
}

/// Why the target was not reached.
#[derive(Debug, thiserror::Error)]
enum TargetError {
    /// An error from the network port. Its message already includes the address.
    #[error("{0}")]
    Network(io::Error),
    #[error("{0} does not resolve to an address")]
    NoAddress(String),
    #[error("{0} did not respond within {seconds} s", seconds = TARGET_CONNECT_TIMEOUT.as_secs())]
    TimedOut(String),
    #[error(
        "could not resolve {0}: DNS did not respond within {seconds} s",
        seconds = TARGET_CONNECT_TIMEOUT.as_secs()
    )]
    LookupTimedOut(String),
}

/// Waits for the lookup of `target`. A timeout is blamed on DNS, because the target has not been contacted yet.
async fn resolve_before(
    target: &str,
    lookup: impl Future<Output = io::Result<Vec<SocketAddr>>>,
    deadline: impl Future<Output = ()>,
) -> Result<Vec<SocketAddr>, TargetError> {
    tokio::select! {
        biased;
        addresses = lookup => addresses.map_err(TargetError::Network),
        () = deadline => Err(TargetError::LookupTimedOut(target.to_owned())),
    }
}

/// Resolves the target, and races connections to those of its addresses that this node's settings allow.
async fn dial(context: &RelaysContext, target: &str) -> Result<TcpStream, TargetError> {
    let network = &context.node.network;
    let clock = &*context.node.clock;
    let mut deadline = pin!(sleep(clock, TARGET_CONNECT_TIMEOUT));
    let addresses = resolve_before(target, network.resolve(target), deadline.as_mut()).await?;
    let dialling = async {
        let allowed = context.node.settings.allowed_targets.select(addresses);
        let addresses = allowed.map_err(|why| TargetError::Network(io::Error::other(why)))?;
        // Attempts that lose are dropped before any byte is written, so the flow's bytes reach one connection.
        let raced = race(&addresses, |pause| sleep(clock, pause), |address| network.tcp_connect(address)).await;
        match raced {
            Ok(tcp) => Ok(tcp),
            Err(Some(first_error)) => Err(TargetError::Network(first_error)),
            Err(None) => Err(TargetError::NoAddress(target.to_owned())),
        }
    };
    tokio::select! {
        biased;
        tcp = dialling => tcp,
        () = deadline => Err(TargetError::TimedOut(target.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[tokio::test]
    async fn hung_lookup_is_blamed_on_dns_and_not_on_the_target() {
        let error = resolve_before("db.test:5432", pending(), ready(())).await.unwrap_err();
        assert_eq!(error.to_string(), "could not resolve db.test:5432: DNS did not respond within 10 s");
    }
}
