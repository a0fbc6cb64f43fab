//! A pool of idle connections to replicas, for reuse by the ingress.
//!
//! Each request first selects its replica by the same rule as a new connection. An idle connection to that replica only
//! saves opening a new one, and does not count as load. The pool runs a timer only while it has connections.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::DerefMut,
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use postroad_cluster::{
    id::{BackendId, LinkId, Name, NodeId},
    workload::limits::{IDLE_CONNECTION_TIMEOUT, IDLE_CONNECTIONS_MAX},
};
use postroad_core::time::{Clock, MonotonicTime};
use postroad_runtime::locks::lock;

use super::{Routing, connect, stream::ReplicaStream};
use crate::ports::sleep;

/// How often the pool looks for connections that have been idle for too long.
const SWEEP_INTERVAL: Duration = Duration::from_millis(250);

/// A connection with the state of its protocol. Dropping it closes it.
pub trait Reusable: Send + 'static {
    /// The stream that carries the connection.
    fn stream(&mut self) -> impl DerefMut<Target = ReplicaStream>;

    /// Whether the connection can take a request, as far as its protocol tells.
    fn is_ready(&mut self) -> bool;
}

impl Reusable for ReplicaStream {
    fn stream(&mut self) -> impl DerefMut<Target = Self> {
        self
    }

    fn is_ready(&mut self) -> bool {
        self.is_quiet()
    }
}

/// Idle connections of one protocol.
pub struct ReplicaPool<C> {
    routing: Arc<Routing>,
    state: Mutex<State<C>>,
}

/// Connections with the time since which each is idle, the oldest first.
type Idle<C> = VecDeque<(MonotonicTime, C)>;

struct State<C> {
    /// Keyed by this node's link to itself (which identifies the workload), the replica's node, and the backend.
    idle: BTreeMap<(LinkId, NodeId, BackendId), Idle<C>>,
    /// Whether the task that closes old connections is running.
    has_sweeper: bool,
}

impl<C: Reusable> ReplicaPool<C> {
    #[must_use]
    pub fn new(routing: Arc<Routing>) -> Arc<Self> {
        Arc::new(Self { routing, state: Mutex::new(State { idle: BTreeMap::new(), has_sweeper: false }) })
    }

    /// Takes an idle connection to the replica that should get the next request, if there is one. The replica's node
    /// may still reject the request. See [`ReplicaStream::was_refused`].
    pub fn take(&self, own: LinkId, workload: &Name) -> Option<C> {
        self.take_for_backend(own, workload, BackendId::MAIN)
    }

    pub(super) fn take_for_backend(&self, own: LinkId, workload: &Name, backend: BackendId) -> Option<C> {
        let routing = &*self.routing;
        let now = routing.node.now();
        let (node, serving) = connect::first_choice(routing, own, workload, backend, now)?;
        loop {
            // A connection that fails one of these tests is dropped, which closes it.
            let (since, mut connection) = self.pop_newest(own, node, backend)?;
            if is_recent(since, now) && connection.stream().leads_to(serving) && connection.is_ready() {
                connection.stream().resume(routing.loads.count(own, node));
                routing.places.note_connection(own);
                return Some(connection);
            }
        }
    }

    /// The newest connection is used first, so that the extra connections from a traffic peak age out.
    fn pop_newest(&self, own: LinkId, node: NodeId, backend: BackendId) -> Option<(MonotonicTime, C)> {
        let mut state = lock(&self.state);
        let idle = state.idle.get_mut(&(own, node, backend))?;
        idle.pop_back()
    }

    /// Returns a connection to the pool after its request and response are complete. Closes it if it cannot be reused.
    pub fn put(self: &Arc<Self>, mut connection: C) {
        let Some(key) = connection.stream().make_idle() else { return };
        let node = &self.routing.node;
        let mut state = lock(&self.state);
        let idle = state.idle.entry(key).or_default();
        let evicted = if idle.len() < IDLE_CONNECTIONS_MAX { None } else { idle.pop_front() };
        idle.push_back((node.now(), connection));
        let needs_sweeper = !state.has_sweeper;
        state.has_sweeper = true;
        // The evicted connection is closed only after the lock is released.
        drop(state);
        drop(evicted);
        if needs_sweeper {
            node.io_runtime.spawn(Self::sweep(Arc::downgrade(self), node.clock.clone()));
        }
    }

    /// Closes the idle connections to a replica that failed or rejected a request.
    pub fn forget(&self, own: LinkId, node: NodeId) {
        self.forget_backend(own, node, BackendId::MAIN);
    }

    pub(super) fn forget_backend(&self, own: LinkId, node: NodeId, backend: BackendId) {
        let closed = lock(&self.state).idle.remove(&(own, node, backend));
        drop(closed);
    }

    /// Closes all idle connections.
    pub fn clear(&self) {
        let closed = std::mem::take(&mut lock(&self.state).idle);
        drop(closed);
    }

    /// Periodically closes old connections, until the pool is empty or dropped.
    async fn sweep(pool: Weak<Self>, clock: Arc<dyn Clock>) {
        loop {
            sleep(&*clock, SWEEP_INTERVAL).await;
            let Some(pool) = pool.upgrade() else { return };
            let has_connections = pool.close_old(clock.now());
            if !has_connections {
                return;
            }
        }
    }

    /// Closes the connections that have been idle for too long. Returns whether any connection is left.
    fn close_old(&self, now: MonotonicTime) -> bool {
        // `closed` is declared before the guard, so its connections are dropped after the lock is released.
        let mut closed = Vec::new();
        let mut state = lock(&self.state);
        state.idle.retain(|_, idle| {
            let old_count = idle.partition_point(|(since, _)| !is_recent(*since, now));
            closed.extend(idle.drain(..old_count));
            !idle.is_empty()
        });
        state.has_sweeper = !state.idle.is_empty();
        state.has_sweeper
    }
}

fn is_recent(since: MonotonicTime, now: MonotonicTime) -> bool {
    now < since.saturating_add(IDLE_CONNECTION_TIMEOUT)
}
