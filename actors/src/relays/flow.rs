//! The table of a node's open flows. Each flow is a task with counters, listed here so that operators can inspect it
//! and revocations can close it.
//!
//! - [`consumer`]: carries an application's connection into a circuit
//! - [`target`]: carries a flow from a circuit to the target
//! - `routed`: streams for another capability that chooses the target of each connection
//! - `images`: streams on which two nodes exchange images and copies of data
//! - `admission`: prefetches tunnel admissions from relays
//! - `opening`: chooses a circuit, and ensures that a flow connects at most once
//! - `closing`: the handshake that closes an idle circuit
//! - `credit`: the streams for flow control notices
//! - `lanes`: moves large flows to a cheaper path, with shared state in `lane_table`
//! - `carrying`: runs a flow from its first stream to its end
//! - `bridge`: does the same when this process is the flow's application
//! - `leaving`, `arriving`: hand flows over from one worker to the next
//! - `detaching`: detaches flows from a circuit's streams, with its progress in `departure`
//! - `kept`: holds flows that have no stream
//! - `attach`: gives those flows a new stream
//! - `local`: flows whose target is on this host, with shared state in `local_table`
//! - `refusal_log`: logs rejected connections
//! - `stream`: wraps both halves of a stream and its first frame
//! - `revocable_waker`: keeps a canceled wait on a stream from leaking its task
//! - [`link_test`]: measures the path between two nodes, without the target
//! - [`load_test`]: measures a relay's throughput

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
mod revocable_waker;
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
    kept::{FlowPlace, ResumableFlows},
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
    /// The flow's tunnel. At the consumer's end, it is `None` until the flow has a circuit.
    pub tunnel: Option<TunnelId>,
    pub link: LinkId,
    /// The generation of the route that it was admitted for.
    pub generation: Generation,
    /// The node at the other end.
    pub peer: NodeId,
    /// Whether this node is the consumer's end.
    pub consumer: bool,
    /// The circuit that carries the flow, once it has one.
    pub circuit: Option<CircuitKey>,
    /// Why that circuit was chosen. Set only at the consumer's end.
    pub why: Option<CircuitChoiceReason>,
    /// The flow's traffic counters.
    pub counters: Arc<FlowCounters>,
}

impl FlowView {
    /// A flow at the consumer's end, before a circuit serves it.
    fn for_consumer(link: LinkId, view: &LinkView, counters: &Arc<FlowCounters>) -> Self {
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

/// The kind of a flow's local endpoint, which determines how a handover treats it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ending {
    /// An application's socket, which the next worker gets.
    Socket,
    /// This process itself, so the flow ends with the worker.
    Process,
    /// Two local sockets, which [`local`] hands over.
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
    /// The traffic of ended flows, by link. Lock it after `open`.
    pub(super) carried: Mutex<BTreeMap<LinkId, LinkTraffic>>,
    /// The bytes that flows had already carried when this worker took them over. They are excluded from this worker's
    /// traffic.
    inherited: Mutex<BTreeMap<LinkId, LinkTraffic>>,
    /// The flows that have no stream. Lock it after `open`.
    kept: ResumableFlows,
    pub(super) local: local_table::LocalFlows,
    /// The detach state of each circuit during a handover. Lock it before `open`.
    departures: Mutex<BTreeMap<CircuitKey, Departure>>,
    pub(super) router: OnceLock<Weak<dyn LinkRouter>>,
    /// The lanes of large flows.
    pub(crate) lanes: NodeLanes,
    /// The results of recent connections to targets.
    pub(super) targets: Mutex<TargetHealth>,
    /// Tunnels that were rejected, here or by the other end.
    pub refusals: RefusalCounts,
    /// How long flows stalled when their circuits moved or their lanes were lost.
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
    /// Records the tunnel and circuit that serve the flow.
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
    /// The number of open flows.
    pub fn len(&self) -> usize {
        lock(&self.open).len()
    }

    /// Returns `true` if there are no open flows.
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

    /// Returns each link's total traffic so far, including both open and ended flows.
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

    /// Whether any flow has a lane.
    pub fn has_lanes(&self) -> bool {
        lock(&self.lanes.table).lanes().any(|lane| lane.bytes > 0)
    }

    /// Returns the number of open flows on each circuit.
    pub fn by_circuit(&self) -> BTreeMap<CircuitKey, u64> {
        let mut count = BTreeMap::new();
        for circuit in lock(&self.open).values().filter_map(|flow| flow.view.circuit) {
            *count.entry(circuit).or_default() += 1;
        }
        count
    }

    /// Spawns a flow's task, and lists the flow for as long as the task holds its guard. If [`FLOWS_MAX`] flows are
    /// already open, the task is dropped instead, which resets the flow.
    pub(crate) fn spawn<F, T>(context: &Arc<RelaysContext>, view: FlowView, task: F) -> bool
    where
        F: FnOnce(FlowGuard) -> T,
        T: Future<Output = ()> + Send + 'static,
    {
        let Some(guard) = Self::list(context, view, Ending::Socket) else { return false };
        let number = guard.number;
        let handle = context.node.io_runtime.spawn(task(guard)).abort_handle();
        // If the task has already finished, it is no longer in the list.
        if let Some(listed) = lock(&context.flows.open).get_mut(&number) {
            listed.task = Some(handle);
        }
        true
    }

    /// Lists a flow until the guard is dropped. Returns `None` if [`FLOWS_MAX`] flows are already open.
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

    /// Like `list`, for a flow that this process opens itself. Also returns `None` if the link no longer exists.
    pub(super) fn list_own(
        context: &Arc<RelaysContext>,
        link: LinkId,
        counters: &Arc<FlowCounters>,
    ) -> Option<FlowGuard> {
        let view = FlowView::for_consumer(link, context.node.snapshot()?.content.links.get(&link)?, counters);
        Self::list(context, view, Ending::Process)
    }

    /// Returns the details that a handover needs about a listed flow.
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

    /// Records that a detached flow now has a stream on this circuit.
    fn moved(&self, number: u64, circuit: CircuitKey) {
        if let Some(open) = lock(&self.open).get_mut(&number) {
            open.view.circuit = Some(circuit);
            open.view.why = None;
        }
    }

    /// Whether any flow that this node opened to the peer is detached and waiting for it.
    pub(super) fn awaits(&self, peer: NodeId) -> bool {
        self.kept.awaited_with(peer, true) > 0
    }

    /// The capability that chooses the targets of routed links, or `None` while the node is shutting down.
    pub(crate) fn router(&self) -> Option<Arc<dyn LinkRouter>> {
        self.router.get()?.upgrade()
    }

    /// Closes a link's flows with a generation below `live`, or all of its flows if `live` is `None`.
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

    /// Resets every flow immediately because the node is shutting down.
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
