//! Connections to a workload: to its copy, whichever node that runs on. `any_copy` has those to one of several.
//!
//! The relays that vote on a workload know which node runs it, and a majority of them decides where connections go. That node
//! connects to the copy only while its lease lasts, and says so before it gets a byte of the application. So whatever fails
//! until then is tried again, for as long as any flow waits for its path.

use std::{collections::BTreeMap, future::poll_fn, sync::Arc, time::Duration};

use postroad_cluster::{
    id::{LinkId, Name, NodeId},
    refusal::code,
    relays::view::LinkView,
    workload::{
        lease::LeasePolicy,
        wire::{LeaseRequest, LeaseRequestKind, LeaseResponse},
    },
};
use postroad_core::codec;
use postroad_transport::{
    flow::{FlowCounters, FlowEnd, pump},
    network::TcpStream,
    splice::{SpliceEnd, SpliceTimeouts, Splicer},
};
use tokio::task::JoinSet;

use super::{
    FlowGuard, any_copy,
    copy_places::Waiting,
    lanes::FlowLanes,
    opening::{OpenRefusal, OpenRequest, OpenTunnel},
    stream::Stream,
};
use crate::{addresses, ports::sleep, relay_call::RelayCaller as _, relays::RelaysContext};

/// How long a node may take to connect. Relays notice later than this that it is lost (AV-43).
pub(super) const NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// The pause before that is tried again. A program that has failed is back about as soon.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// How often the voters are asked while connections wait.
pub(super) const ASK_INTERVAL: Duration = Duration::from_millis(250);

/// The same, as a multiple, while none does and the copy's node is not known or lost.
const IDLE_INTERVALS: u32 = 4;

/// How long the voters have to answer.
const VOTERS_TIMEOUT: Duration = Duration::from_secs(1);

/// A connection that has ended earlier, and without any answer to what was sent, was none.
const SILENT_END: Duration = Duration::from_secs(1);

/// What a node sends once the copy has accepted the connection.
const ACCEPTED: u8 = 1;

/// Whether this node runs the copy and may go on with it. A host that has slept for too long sees that here, before a program
/// of another time gets a connection (AV-52).
pub(super) fn runs_here(context: &RelaysContext, workload: &Name) -> bool {
    let registry = &context.node.registry;
    let claimant = addresses::claimant(registry, workload).and_then(|claimant| claimant.published());
    let placement = addresses::placement(registry, workload).and_then(|placement| placement.published());
    let has_check = context.node.snapshot().is_some_and(|known| known.content.workloads.checks.contains_key(workload));
    claimant.is_some_and(|(claimant, _)| claimant.may_serve(context.node.now()) && (!has_check || claimant.is_ready()))
        || placement.is_some_and(|(placement, _)| placement.serves())
}

/// Tells the consumer that the copy has accepted its connection; false if that is gone.
pub(super) async fn accept(stream: &mut Stream) -> bool {
    match stream.halves() {
        Some((send, _)) => send.write_all(&[ACCEPTED]).await.is_ok(),
        None => false,
    }
}

/// Carries an application's connection to the copy. `own` is this node's link with itself.
pub(super) async fn carry(
    context: &Arc<RelaysContext>,
    guard: &FlowGuard,
    own: LinkId,
    view: &LinkView,
    mut tcp: TcpStream,
    counters: Arc<FlowCounters>,
) -> Result<FlowEnd, OpenRefusal> {
    let reached = tokio::select! {
        biased;
        reached = reach(context, own, view) => reached,
        () = poll_fn(|waker| tcp.write.poll_closed(waker)) => return Ok(FlowEnd::Finished),
    };
    match reached {
        None => {
            tcp.write.reset();
            let reason = format!("no node runs {}; see why: postroad workload show {0}", view.name);
            Err(OpenRefusal { code: code::PATH_ABSENT, reason })
        }
        Some(Reached::Here(copy)) => {
            let _counted = context.flows.loads.count(own, context.node.me);
            let (network, clock) = (Arc::clone(&context.node.network), context.node.clock.clone());
            let carried = Splicer::new(network, clock, SpliceTimeouts::default()).splice(tcp, copy, Vec::new()).await;
            Ok(match carried.end {
                SpliceEnd::Reset(_, kind) => FlowEnd::TcpReset(kind),
                _ => FlowEnd::Finished,
            })
        }
        Some(Reached::There(opened)) => {
            let OpenTunnel { mut stream, tunnel, guard: stream_guard, why } = *opened;
            let _counted = context.flows.loads.count(own, stream_guard.circuit().key.peer);
            guard.served(tunnel, stream_guard.circuit().key, why);
            let Some((send, receive)) = stream.take() else { return Ok(FlowEnd::Finished) };
            let (node, began) = (stream_guard.circuit().key.peer, context.node.now());
            let lanes = FlowLanes::new(context, stream_guard.circuit(), &send);
            let end = pump(tcp, send, receive, Arc::clone(&counters), Some(&lanes)).await;
            let now = context.node.now();
            let has_asked = counters.sent_bytes() > 0;
            if has_asked && counters.received_bytes() == 0 && now.duration_since(began) < SILENT_END {
                context.flows.loads.refused(own, node, now);
            } else {
                context.flows.loads.served(own, node);
            }
            Ok(end)
        }
    }
}

/// Where the copy was reached.
pub(super) enum Reached {
    Here(TcpStream),
    There(Box<OpenTunnel>),
}

/// Connects to a copy, wherever one runs by then. Meanwhile a workload with one copy may get several, and the other way round.
pub(super) async fn reach(context: &Arc<RelaysContext>, own: LinkId, view: &LinkView) -> Option<Reached> {
    let waiting = context.flows.copies.wait(own);
    let tries = async {
        loop {
            let reached = match any_copy::targets(context, view) {
                Some(_) => any_copy::reach(context, own, view).await,
                None => reach_holder(context, view, &waiting).await,
            };
            if reached.is_some() {
                return reached;
            }
            sleep(&*context.node.clock, RETRY_PAUSE).await;
            waiting.turn(&*context.node.clock).await;
        }
    };
    tokio::select! {
        biased;
        reached = tries => reached,
        () = sleep(&*context.node.clock, context.flow_wait()) => None,
    }
}

/// Connects to the only copy, if it is known soon where that runs, and it accepts.
async fn reach_holder(context: &Arc<RelaysContext>, view: &LinkView, waiting: &Waiting<'_>) -> Option<Reached> {
    let node = tokio::select! {
        biased;
        node = waiting.node(None) => node,
        () = sleep(&*context.node.clock, NODE_TIMEOUT) => return None,
    };
    tokio::select! {
        biased;
        reached = Box::pin(connect(context, view, node)) => reached,
        _ = waiting.node(Some(node)) => None,
        () = sleep(&*context.node.clock, NODE_TIMEOUT) => None,
    }
}

/// The lease of the workload's only copy; nothing where there are several.
fn lease(context: &RelaysContext, workload: &Name) -> Option<LeasePolicy> {
    Some(context.node.snapshot()?.content.workloads.workloads.get(workload)?.lease.clone())
}

/// Connects to the copy on a node. Nothing if none runs there, or it does not accept the connection.
pub(super) async fn connect(context: &Arc<RelaysContext>, view: &LinkView, node: NodeId) -> Option<Reached> {
    if node == context.node.me {
        let address = view.target_address.as_ref().filter(|_| runs_here(context, &view.name))?;
        return context.node.network.tcp_connect(address.parse().ok()?).await.ok().map(Reached::Here);
    }
    let accepted = context.node.snapshot()?;
    let leads = |link: LinkId, to: &LinkView| link.leads_to_copy() && to.name == view.name && to.target == node;
    let (link, view) = accepted.content.links.iter().find(|(link, to)| leads(**link, to))?;
    let grant = view.grants.last().cloned()?;
    let mut opened = OpenRequest { context, link: *link, view, grant, kind: None }.open(None).await.ok()?;
    let mut answer = [0];
    opened.stream.halves()?.1.read_exact(&mut answer).await.ok()?;
    (answer == [ACCEPTED]).then(|| Reached::There(Box::new(opened)))
}

/// Follows the copy to the node that runs it. Connections to another one end: there is no second copy, and a node that is
/// lost cannot say so.
pub(crate) async fn follow(context: Arc<RelaysContext>, own: LinkId) {
    let (mut rounds, mut lost) = (0_u32, BTreeMap::new());
    loop {
        if let Some(view) = context.link(own).filter(|view| view.listen.is_some()) {
            if let Some(targets) = any_copy::targets(&context, &view) {
                context.flows.copies.forget(own);
                any_copy::end_lost(&context, own, &view, &targets, &mut lost);
            } else if let Some(lease) = lease(&context, &view.name) {
                let place = context.flows.copies.get(own);
                let is_lost = place.node.is_none_or(|node| node != context.node.me && !context.is_carried(node));
                if (place.waiting > 0 || is_lost && rounds.is_multiple_of(IDLE_INTERVALS))
                    && let Some(node) = holder(&context, &view.name, &lease).await
                    && context.flows.copies.set(own, node)
                {
                    context.flows.end_copies(own, |peer| peer != node);
                }
            }
        }
        rounds = rounds.wrapping_add(1);
        sleep(&*context.node.clock, ASK_INTERVAL).await;
    }
}

/// The node that a majority of the voters supports now. No single relay could lead connections astray.
async fn holder(context: &Arc<RelaysContext>, workload: &Name, lease: &LeasePolicy) -> Option<NodeId> {
    let request = LeaseRequest { workload: workload.clone(), kind: LeaseRequestKind::Look { revision: u64::MAX } };
    let mut asked = JoinSet::new();
    for voter in &lease.voters {
        asked.spawn(context.call(voter.relay(), codec::encode(&request)));
    }
    let counting = async {
        let mut shown = Vec::new();
        while let Some(answered) = asked.join_next().await {
            let Ok(Ok(bytes)) = answered else { continue };
            let Ok(LeaseResponse::View(view)) = codec::decode(&bytes) else { continue };
            shown.push(view);
            let holder = lease.holder(&shown);
            if holder.is_some() {
                return holder;
            }
        }
        None
    };
    tokio::select! {
        biased;
        holder = counting => holder,
        () = sleep(&*context.node.clock, VOTERS_TIMEOUT) => None,
    }
}
