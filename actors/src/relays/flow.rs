//! Open flows: each a task with counters, listed here so that people see them and revocations end them.
//!
//! - [`consumer`]: from an application's connection into a circuit
//! - [`target`]: from a circuit to the target
//! - `routed`: streams for another capability, which chooses the target of each connection
//! - `images`: streams on which two nodes themselves exchange images and copies of data
//! - `admission`: tunnels that relays admit ahead of need
//! - `opening`: which circuit takes a flow, and how it is connected at most once
//! - `closing`: how both ends of a circuit agree that it is empty
//! - `credit`: the streams on which both ends say how far their readers are
//! - `lanes`: how large flows find a cheaper path; `lane_table`: what is known of them
//! - `carrying`: a flow from its first stream to its end; `bridge`: the same where this process is its application
//! - `leaving`, `arriving`: how a worker passes its flows on, and how the next one takes them over
//! - `detaching`: how flows leave the streams of a circuit; `departure`: how far that has come
//! - `kept`: flows without a stream; `attach`: how they get a new one
//! - `local`: flows whose target is on this host; `local_table`: what they share
//! - `refusal_log`: what the log says of refused connections
//! - `stream`: both halves of a stream, and its first frame
//! - [`link_test`]: measures the path between both nodes, without the target
//! - [`load_test`]: measures how much a relay forwards

mod admission;
pub(crate) mod arriving;
mod attach;
mod bridge;
mod carrying;
pub(crate) mod closing;
pub mod consumer;
mod credit;
mod departure;
mod detaching;
pub(super) mod images;
mod kept;
mod lane_table;
mod lanes;
mod leaving;
pub mod link_test;
pub mod load_test;
pub(super) mod local;
mod local_table;
mod opening;
mod refusal_log;
mod routed;
mod stream;
pub mod target;
mod trunk;

use std::{
    collections::{BTreeMap, BTreeSet},
    future::Future,
    sync::{
        Arc, Mutex, OnceLock, Weak,
        atomic::{AtomicU64, Ordering},
    },
};

use postroad_cluster::{
    id::{Generation, LinkId, NodeId, TunnelId},
    limits::FLOWS_MAX,
    refusal::code,
    relays::{
        assignment::CircuitChoiceReason,
        handover::{FlowIdentity, Position},
        target_health::TargetHealth,
        view::LinkView,
    },
};
use postroad_runtime::locks::lock;
use postroad_transport::{flow::FlowCounters, node_socket::CircuitKey};
use tokio::sync::Notify;

use self::{
    departure::Departure,
    kept::{FlowPlace, KeptFlows},
    lane_table::NodeLanes,
};
pub use crate::deprecated::in_relays_flow::*;
use crate::{
    relays::{
        RelaysContext,
        flow_stats::{FlowSide, RefusalCounts, StallCounts},
    },
    routed_link::LinkRouter,
};

/// An open flow.
#[derive(Clone, Debug)]
pub struct FlowView {
    /// Its tunnel; none at the consumer's end until a circuit serves it.
    pub tunnel: Option<TunnelId>,
    pub link: LinkId,
    /// The generation of the route that it was admitted for.
    pub generation: Generation,
    /// The node at the other end.
    pub peer: NodeId,
    /// Whether this node is the consumer's end.
    pub consumer: bool,
    /// The circuit that carries it; none until one serves it.
    pub circuit: Option<CircuitKey>,
    /// Why that one, at the consumer's end.
    pub why: Option<CircuitChoiceReason>,
    /// What it has carried.
    pub counters: Arc<FlowCounters>,
}

impl FlowView {
    /// A flow at the consumer's end, before a circuit serves it.
    fn of_consumer(link: LinkId, view: &LinkView, counters: &Arc<FlowCounters>) -> Self {
        Self {
            tunnel: None,
            link,
            generation: view.generation,
            peer: view.target,
            consumer: true,
            circuit: None,
            why: None,
            counters: Arc::clone(counters),
        }
    }
}

/// The bytes that the flows of a link have carried at this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkTraffic {
    /// From local connections to the other end.
    pub sent_bytes: u64,
    pub received_bytes: u64,
}

impl LinkTraffic {
    const fn add(&mut self, position: Position) {
        self.sent_bytes = self.sent_bytes.saturating_add(position.sent);
        self.received_bytes = self.received_bytes.saturating_add(position.received);
    }
}

/// What a flow has on this host, which decides what a handover does with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ending {
    /// An application's socket, which the next worker gets.
    Socket,
    /// This process itself, so the flow ends with the worker.
    Process,
    /// Both sockets, which [`local`] passes on.
    Local,
}

struct Open {
    view: FlowView,
    ending: Ending,
    revoked: Arc<Notify>,
    task: Option<tokio::task::AbortHandle>,
}

/// The open flows of a node.
#[derive(Default)]
pub struct Flows {
    open: Mutex<BTreeMap<u64, Open>>,
    last: AtomicU64,
    ended: AtomicU64,
    /// What ended flows have carried, for each link of this node. It is locked after `open`.
    pub(super) carried: Mutex<BTreeMap<LinkId, LinkTraffic>>,
    /// The bytes that flows had already carried when this worker took them over. This worker's traffic leaves them out.
    inherited: Mutex<BTreeMap<LinkId, LinkTraffic>>,
    /// Those that no stream carries. It is locked after `open`.
    kept: KeptFlows,
    pub(super) local: local_table::LocalFlows,
    /// The circuits, while this worker leaves. It is locked before `open`.
    departures: Mutex<BTreeMap<CircuitKey, Departure>>,
    pub(super) router: OnceLock<Weak<dyn LinkRouter>>,
    /// The lanes of large flows.
    pub(crate) lanes: NodeLanes,
    /// How their connections to targets went.
    pub(super) targets: Mutex<TargetHealth>,
    /// Tunnels that were refused, here or by the other end.
    pub refusals: RefusalCounts,
    /// How long flows stood still when their circuits moved or their lanes were lost.
    pub stalls: StallCounts,
}

impl std::fmt::Debug for Flows {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Flows({} open)", self.len())
    }
}

/// Keeps a flow in the list until dropped.
pub struct FlowGuard {
    context: Arc<RelaysContext>,
    number: u64,
    revoked: Arc<Notify>,
}

impl FlowGuard {
    /// A circuit serves the flow.
    pub(crate) fn served(&self, tunnel: TunnelId, circuit: CircuitKey, why: CircuitChoiceReason) {
        if let Some(open) = lock(&self.context.flows.open).get_mut(&self.number) {
            let tunnel = Some(tunnel);
            let peer = circuit.peer;
            let circuit = Some(circuit);
            let why = Some(why);
            open.view = FlowView { tunnel, peer, circuit, why, ..open.view.clone() };
        }
    }

    fn ends_in(&self, ending: Ending) {
        if let Some(open) = lock(&self.context.flows.open).get_mut(&self.number) {
            open.ending = ending;
        }
    }

    /// Completes when the flow's route was revoked.
    pub async fn revoked(&self) {
        self.revoked.notified().await;
    }
}

impl Drop for FlowGuard {
    fn drop(&mut self) {
        self.context.flows.leave(self.number);
    }
}

impl Flows {
    /// How many are open.
    pub fn len(&self) -> usize {
        lock(&self.open).len()
    }

    /// Whether none is open.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn ended(&self) -> u64 {
        self.ended.load(Ordering::Relaxed)
    }

    /// The open flows.
    pub fn views(&self) -> Vec<FlowView> {
        lock(&self.open).values().map(|open| open.view.clone()).collect()
    }

    /// What each link of this node has carried so far, in open and in ended flows.
    pub fn traffic(&self) -> BTreeMap<LinkId, LinkTraffic> {
        let open = lock(&self.open);
        let mut traffic = lock(&self.carried).clone();
        for flow in open.values() {
            traffic.entry(flow.view.link).or_default().add(flow.view.counters.position());
        }
        for (link, inherited) in lock(&self.inherited).iter() {
            if let Some(LinkTraffic { sent_bytes, received_bytes }) = traffic.get_mut(link) {
                *sent_bytes = sent_bytes.saturating_sub(inherited.sent_bytes);
                *received_bytes = received_bytes.saturating_sub(inherited.received_bytes);
            }
        }
        traffic
    }

    /// Whether any has a lane.
    pub fn has_lanes(&self) -> bool {
        lock(&self.lanes.table).lanes().any(|lane| lane.bytes > 0)
    }

    /// How many are open on each circuit.
    pub fn by_circuit(&self) -> BTreeMap<CircuitKey, u64> {
        let mut count = BTreeMap::new();
        for circuit in lock(&self.open).values().filter_map(|flow| flow.view.circuit) {
            *count.entry(circuit).or_default() += 1;
        }
        count
    }

    /// Runs a flow's task and lists it for as long as the task holds its guard. With [`FLOWS_MAX`] open the task is
    /// dropped instead, which resets the flow.
    pub(crate) fn spawn<F, T>(context: &Arc<RelaysContext>, view: FlowView, task: F) -> bool
    where
        F: FnOnce(FlowGuard) -> T,
        T: Future<Output = ()> + Send + 'static,
    {
        let Some(guard) = Self::list(context, view, Ending::Socket) else { return false };
        let number = guard.number;
        let handle = context.node.io_runtime.spawn(task(guard)).abort_handle();
        // A task that has already ended left the list.
        if let Some(listed) = lock(&context.flows.open).get_mut(&number) {
            listed.task = Some(handle);
        }
        true
    }

    /// Lists a flow until the guard is dropped; nothing with [`FLOWS_MAX`] open.
    fn list(context: &Arc<RelaysContext>, view: FlowView, ending: Ending) -> Option<FlowGuard> {
        let flows = &context.flows;
        let revoked = Arc::new(Notify::new());
        let number = flows.last.fetch_add(1, Ordering::Relaxed);
        let mut open = lock(&flows.open);
        if open.len() >= FLOWS_MAX {
            flows.refusals.count(if view.consumer { FlowSide::Consumer } else { FlowSide::Target }, code::TOO_MANY);
            return None;
        }
        open.insert(number, Open { view, ending, revoked: Arc::clone(&revoked), task: None });
        Some(FlowGuard { context: Arc::clone(context), number, revoked })
    }

    /// The same for a flow that this process opens itself; nothing if the link is gone.
    pub(super) fn list_own(
        context: &Arc<RelaysContext>,
        link: LinkId,
        counters: &Arc<FlowCounters>,
    ) -> Option<FlowGuard> {
        let view = FlowView::of_consumer(link, context.node.snapshot()?.content.links.get(&link)?, counters);
        Self::list(context, view, Ending::Process)
    }

    /// A listed flow, as a handover knows it.
    fn place(&self, number: u64) -> Option<FlowPlace> {
        let open = lock(&self.open);
        let Open { view, ending, .. } = open.get(&number)?;
        let FlowView { link, generation, peer, consumer, tunnel, .. } = *view;
        let identity = FlowIdentity { link, generation, peer, consumer, tunnel };
        Some(FlowPlace {
            number,
            identity,
            counters: Arc::clone(&view.counters),
            has_socket: *ending == Ending::Socket,
        })
    }

    /// A detached flow has a stream of this circuit now.
    fn moved(&self, number: u64, circuit: CircuitKey) {
        if let Some(open) = lock(&self.open).get_mut(&number) {
            open.view.circuit = Some(circuit);
            open.view.why = None;
        }
    }

    /// Whether flows that this node has opened to a peer are detached, and wait for it.
    pub(super) fn awaits(&self, peer: NodeId) -> bool {
        self.kept.awaited_with(peer, true) > 0
    }

    /// The capability that chooses the targets of routed links; nothing while the node stops.
    pub(crate) fn router(&self) -> Option<Arc<dyn LinkRouter>> {
        self.router.get()?.upgrade()
    }

    /// Ends the flows of a link whose generation is below `live`; all of them without one.
    pub(crate) fn revoke(&self, link: LinkId, live: Option<Generation>) -> usize {
        self.revoke_where(|flow| flow.link == link && live.is_none_or(|live| flow.generation < live))
    }

    /// Ends the flows of a link that these consumers have opened to this node.
    pub(crate) fn revoke_from(&self, link: LinkId, consumers: &BTreeSet<NodeId>) -> usize {
        self.revoke_where(|flow| flow.link == link && !flow.consumer && consumers.contains(&flow.peer))
    }

    pub(super) fn revoke_where(&self, is_revoked: impl Fn(&FlowView) -> bool) -> usize {
        let open = lock(&self.open);
        let end = |flow: &&Open| {
            flow.view.counters.note_revoked();
            flow.revoked.notify_one();
        };
        open.values().filter(|flow| is_revoked(&flow.view)).inspect(end).count()
    }

    /// Ends every flow at once, with a reset: the node stops.
    pub(crate) fn abort(&self) {
        let open = std::mem::take(&mut *lock(&self.open));
        for task in open.into_values().filter_map(|open| open.task) {
            task.abort();
        }
    }

    fn leave(&self, number: u64) {
        // The lock is held to the end, so that `traffic` counts the flow exactly once.
        let mut open = lock(&self.open);
        let Some(flow) = open.remove(&number) else { return };
        self.ended.fetch_add(1, Ordering::Relaxed);
        if let Some(traffic) = lock(&self.carried).get_mut(&flow.view.link) {
            traffic.add(flow.view.counters.position());
        }
    }
}
