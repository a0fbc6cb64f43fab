//! The balancer's connection table. It counts open connections per database node, and closes write connections when
//! their node stops being the primary. It also holds the latest routing decision, so that connections never wait for an
//! actor.

mod carried;

use std::{
    collections::{BTreeMap, BTreeSet},
    future::Future,
    net::SocketAddr,
    pin::pin,
    sync::{Arc, Mutex},
};

pub use postroad_api::status::balancer::{Counts, Totals};
use postroad_cluster::balancer::database::{
    choice::Target,
    routing::{Load, Routing, RoutingError},
    settings::Port,
};
use postroad_runtime::locks::lock;
use postroad_transport::splice::Splice;
use tokio::{sync::Notify, task::AbortHandle};

pub(super) use self::carried::Carried;

const fn both_ports(counts: Counts) -> u64 {
    counts.rw + counts.ro
}

fn port_counts(counts: &mut Counts, port: Port) -> &mut u64 {
    match port {
        Port::Rw => &mut counts.rw,
        Port::Ro => &mut counts.ro,
    }
}

/// An open connection as the simulation's checks and tests see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoutedConnection {
    /// The port that accepted it.
    pub port: Port,
    /// The node that it was routed to.
    pub target: Arc<Target>,
    /// The routing generation of that choice.
    pub generation: u64,
}

/// An accepted connection.
#[derive(Default)]
struct Open {
    /// Distinguishes this connection from earlier connections in the same slot.
    serial: u64,
    /// The connection's task, once it has been registered.
    task: Option<AbortHandle>,
    bound: Option<RoutedConnection>,
    /// Whether bytes may flow to its node.
    confirmed: bool,
    /// Whether to abort the task as soon as it is registered.
    ending: bool,
    /// Whether the client is being sent a "no node available" error.
    is_refused: bool,
}

impl Open {
    /// Returns the connection's route once it has been confirmed.
    const fn flows(&self) -> Option<&RoutedConnection> {
        if self.confirmed { self.bound.as_ref() } else { None }
    }

    /// Resets the connection.
    fn end(&mut self) {
        self.ending = true;
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}

#[derive(Default)]
struct NodeConnections {
    counts: Counts,
    /// The address of the latest connection to the node.
    address: Option<SocketAddr>,
    /// The sequence number of the node's latest probe response, and the number of connections that were open when it
    /// arrived.
    answer: u64,
    counted: u64,
}

/// A slab of connections. Slots are reused, which keeps thousands of short connections cheap.
#[derive(Default)]
struct Slots {
    all: Vec<Option<Open>>,
    free: Vec<usize>,
    /// The total number of connections so far.
    last: u64,
}

impl Slots {
    const fn len(&self) -> usize {
        self.all.len() - self.free.len()
    }

    fn add(&mut self) -> (usize, u64) {
        self.last += 1;
        let open = Some(Open { serial: self.last, ..Open::default() });
        let number = self.free.pop().unwrap_or(self.all.len());
        match self.all.get_mut(number) {
            Some(entry) => *entry = open,
            None => self.all.push(open),
        }
        (number, self.last)
    }

    fn get(&mut self, number: usize) -> Option<&mut Open> {
        self.all.get_mut(number)?.as_mut()
    }

    fn remove(&mut self, number: usize) -> Option<Open> {
        let open = self.all.get_mut(number)?.take()?;
        self.free.push(number);
        if self.len() == 0 {
            // Frees the memory that a burst of connections took.
            self.all = Vec::new();
            self.free = Vec::new();
        }
        Some(open)
    }

    fn iter(&self) -> impl Iterator<Item = &Open> {
        self.all.iter().flatten()
    }
}

/// Whether this is a confirmed write connection to a node other than `but`.
fn writes_elsewhere(open: &Open, but: Option<&str>) -> bool {
    open.flows().is_some_and(|bound| bound.port == Port::Rw && Some(bound.target.node.as_str()) != but)
}

#[derive(Default)]
struct Inner {
    routing: Routing,
    /// The targets of the routing, shared by their connections.
    targets: BTreeMap<String, Arc<Target>>,
    slots: Slots,
    nodes: BTreeMap<String, NodeConnections>,
    last_reader: Option<Arc<Target>>,
    rw: Totals,
    ro: Totals,
    /// Whether write connections inherited from the previous worker are paused until a routing decision.
    holds_writes: bool,
    /// Collects the connections for the next worker once a handover has started.
    leaving: Option<Vec<(RoutedConnection, Splice)>>,
}

impl Inner {
    const fn totals(&mut self, port: Port) -> &mut Totals {
        match port {
            Port::Rw => &mut self.rw,
            Port::Ro => &mut self.ro,
        }
    }

    /// Shares a target among its connections.
    fn share(&mut self, target: Target) -> Arc<Target> {
        let shared = Arc::new(target);
        self.targets.insert(shared.node.clone(), Arc::clone(&shared));
        shared
    }

    /// Counts a connection to the node.
    fn count(&mut self, port: Port, target: &Target) {
        let count = |node_connections: &mut NodeConnections| {
            *port_counts(&mut node_connections.counts, port) += 1;
            node_connections.address = Some(target.address);
        };
        match self.nodes.get_mut(&target.node) {
            Some(node_connections) => count(node_connections),
            None => count(self.nodes.entry(target.node.clone()).or_default()),
        }
    }

    /// Removes a connection from its node's count.
    fn uncount(&mut self, bound: &RoutedConnection) {
        let node = &bound.target.node;
        let unused = self.nodes.get_mut(node).is_some_and(|node_connections| {
            let count = port_counts(&mut node_connections.counts, bound.port);
            *count = count.saturating_sub(1);
            node_connections.counted = node_connections.counted.min(both_ports(node_connections.counts));
            both_ports(node_connections.counts) == 0
        });
        // Nodes that left the list are forgotten with their last connection.
        let is_node = |target: &Target| target.node == *node;
        let listed = self.routing.write.as_ref().is_ok_and(is_node)
            || self.routing.readers.iter().any(|reader| is_node(&reader.target));
        if unused && !listed {
            self.nodes.remove(node);
        }
    }
}

/// The open connections of one balancer.
#[derive(Default)]
pub struct Connections {
    inner: Mutex<Inner>,
    capacity: usize,
    freed: Notify,
    /// Notified when the routing is updated, when write connections are closed, and when the table becomes empty during
    /// a handover.
    changed: Notify,
}

impl std::fmt::Debug for Connections {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Connections({} open)", lock(&self.inner).slots.len())
    }
}

impl Connections {
    pub(super) fn new(capacity: usize) -> Self {
        Self { capacity, ..Self::default() }
    }

    /// The maximum number of open connections.
    pub const fn capacity(&self) -> usize {
        self.capacity
    }

    /// Sets the routing of new connections.
    pub(super) fn route(&self, routing: Routing) {
        let mut inner = lock(&self.inner);
        for reader in &routing.readers {
            let node_connections = inner.nodes.entry(reader.target.node.clone()).or_default();
            if node_connections.answer != reader.answer {
                node_connections.answer = reader.answer;
                node_connections.counted = both_ports(node_connections.counts);
            }
        }
        inner.targets.clear();
        inner.routing = routing;
        self.changed.notify_waiters();
    }

    /// Resets the write connections to all nodes except `but`, and returns their number.
    pub(super) fn close_writes(&self, but: Option<&str>) -> usize {
        let mut inner = lock(&self.inner);
        let old = inner.slots.all.iter_mut().flatten().filter(|open| writes_elsewhere(open, but));
        let closed = old.map(Open::end).count();
        inner.holds_writes = false;
        self.changed.notify_waiters();
        closed
    }

    /// Resets the read connections to a node, and returns their number.
    pub(super) fn close_reads(&self, node: &str) -> usize {
        let mut closed = 0;
        for open in lock(&self.inner).slots.all.iter_mut().flatten() {
            if open.flows().is_some_and(|bound| bound.port == Port::Ro && bound.target.node == node) {
                open.end();
                closed += 1;
            }
        }
        closed
    }

    /// Returns the counters of the write port and the read port, in that order.
    pub fn totals(&self) -> (Totals, Totals) {
        let inner = lock(&self.inner);
        (inner.rw, inner.ro)
    }

    /// Open connections to each node.
    pub fn counts(&self) -> BTreeMap<String, Counts> {
        let inner = lock(&self.inner);
        inner
            .nodes
            .iter()
            .map(|(node, node_connections)| (node.clone(), node_connections.counts))
            .filter(|(_, counts)| both_ports(*counts) > 0)
            .collect()
    }

    /// Write connections that are still open to a former primary (DB-22).
    pub fn stale_writes(&self) -> usize {
        let inner = lock(&self.inner);
        let primary = inner.routing.write.as_ref().ok().map(|target| target.node.as_str());
        inner.slots.iter().filter(|open| writes_elsewhere(open, primary)).count()
    }

    /// Returns the connections whose route has been confirmed.
    pub fn bound(&self) -> Vec<RoutedConnection> {
        lock(&self.inner).slots.iter().filter_map(Open::flows).cloned().collect()
    }

    /// Returns every address that may have a read connection: the nodes that receive new reads, and the nodes that
    /// still have open ones.
    pub(super) fn read_addresses(&self) -> BTreeSet<SocketAddr> {
        let inner = lock(&self.inner);
        let routed = inner.routing.readers.iter().map(|reader| reader.target.address);
        let open = inner
            .nodes
            .values()
            .filter(|node_connections| node_connections.counts.ro > 0)
            .filter_map(|node_connections| node_connections.address);
        routed.chain(open).collect()
    }

    /// The last routing decision.
    pub fn routing(&self) -> Routing {
        lock(&self.inner).routing.clone()
    }

    /// Returns a future that waits for a free slot, or `None` if a slot is already free.
    pub(super) fn wait_for_capacity(&self) -> Option<impl Future<Output = ()> + '_> {
        if self.has_capacity() {
            return None;
        }
        Some(async {
            loop {
                let mut freed = pin!(self.freed.notified());
                // Register before the check, so that a slot freed right after the check is not missed.
                freed.as_mut().enable();
                if self.has_capacity() {
                    return;
                }
                freed.await;
            }
        })
    }

    fn has_capacity(&self) -> bool {
        lock(&self.inner).slots.len() < self.capacity
    }

    /// Runs the task of a connection, which occupies a slot until it drops its guard.
    pub(super) fn spawn<T>(self: &Arc<Self>, task: impl FnOnce(ConnectionGuard) -> T)
    where
        T: Future<Output = ()> + Send + 'static,
    {
        let (number, serial) = lock(&self.inner).slots.add();
        let running = tokio::spawn(task(ConnectionGuard { table: Arc::clone(self), number }));
        // The task may already have finished, and another connection may have taken its slot.
        let mut inner = lock(&self.inner);
        let is_leaving = inner.leaving.is_some();
        if let Some(open) = inner.slots.get(number).filter(|open| open.serial == serial) {
            open.task = Some(running.abort_handle());
            if open.ending || is_leaving {
                running.abort();
            }
        }
    }

    /// Resets every connection immediately. Called when the balancer stops.
    pub(super) fn abort(&self) {
        for open in lock(&self.inner).slots.all.iter_mut().flatten() {
            open.end();
        }
    }
}

/// The slot of a connection, freed when this is dropped.
pub(crate) struct ConnectionGuard {
    table: Arc<Connections>,
    number: usize,
}

impl ConnectionGuard {
    /// Chooses a node that is not in `tried`, replacing any earlier choice. The connection counts toward that node's
    /// load immediately, so that a burst is spread across nodes (DB-4).
    pub(super) fn choose(&self, port: Port, tried: &BTreeSet<String>) -> Result<Arc<Target>, RoutingError> {
        let mut guard = lock(&self.table.inner);
        let inner = &mut *guard;
        if let Some(before) = inner.slots.get(self.number).and_then(|open| open.bound.take()) {
            inner.uncount(&before);
        }
        let nodes = &inner.nodes;
        let load = |node: &str| {
            let node_connections = nodes.get(node);
            let open = node_connections.map_or(0, |node_connections| both_ports(node_connections.counts));
            Load {
                open,
                since: open.saturating_sub(node_connections.map_or(0, |node_connections| node_connections.counted)),
            }
        };
        let last = inner.last_reader.as_ref().map(|target| target.node.as_str());
        let target = match port {
            Port::Rw => inner.routing.choose_write(tried)?,
            Port::Ro => inner.routing.choose_read(load, last, tried)?,
        };
        let target = match inner.targets.get(&target.node) {
            Some(known) if **known == *target => Arc::clone(known),
            _ => {
                let target = target.clone();
                inner.share(target)
            }
        };
        if port == Port::Ro {
            inner.last_reader = Some(Arc::clone(&target));
        }
        inner.count(port, &target);
        let generation = inner.routing.generation;
        if let Some(open) = inner.slots.get(self.number) {
            open.bound = Some(RoutedConnection { port, target: Arc::clone(&target), generation });
        }
        Ok(target)
    }

    /// Returns whether the chosen node is still a valid target. If so, the connection is registered to be closed as
    /// soon as that changes (DB-22).
    pub(super) fn confirm(&self) -> bool {
        let mut guard = lock(&self.table.inner);
        let inner = &mut *guard;
        let generation = inner.routing.generation;
        let Some(open) = inner.slots.get(self.number) else { return false };
        let Some(bound) = open.bound.as_mut() else { return false };
        if !inner.routing.is_current(bound.port, &bound.target) {
            return false;
        }
        bound.generation = generation;
        open.confirmed = true;
        let port = bound.port;
        inner.totals(port).passed += 1;
        true
    }

    /// Counts a rejected connection.
    pub(super) fn refuse(&self, port: Port) {
        let mut inner = lock(&self.table.inner);
        inner.totals(port).refused += 1;
        let Some(open) = inner.slots.get(self.number) else { return };
        open.is_refused = true;
        if let Some(bound) = open.bound.take() {
            inner.uncount(&bound);
        }
    }
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        let full = {
            let mut inner = lock(&self.table.inner);
            let full = inner.slots.len() >= self.table.capacity;
            if let Some(bound) = inner.slots.remove(self.number).and_then(|open| open.bound) {
                inner.uncount(&bound);
            }
            if inner.leaving.is_some() && inner.slots.len() == 0 {
                self.table.changed.notify_waiters();
            }
            full
        };
        if full {
            // Both ports may be waiting.
            self.table.freed.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use postroad_cluster::balancer::database::routing::ReadTarget;

    use super::*;

    // No connection opens here, and no probe answers.
    // DB-4, DB-7
    #[test]
    fn chosen_connection_counts_as_load_immediately_on_both_ports() {
        let target = |node: &str| Target { node: node.into(), address: "10.0.0.1:5432".parse().unwrap(), epoch: 1 };
        let reader =
            |node| ReadTarget { target: target(node), active: 0, connections: 0, connections_max: 100, answer: 1 };
        let table = Arc::new(Connections::new(9));
        table.route(Routing { write: Ok(target("a")), readers: vec![reader("a"), reader("b")], ..Routing::default() });
        let mut open = Vec::new();
        let chosen = [Port::Rw, Port::Rw, Port::Ro, Port::Ro, Port::Ro, Port::Ro].map(|port| {
            let (number, _) = lock(&table.inner).slots.add();
            let guard = ConnectionGuard { table: Arc::clone(&table), number };
            let node = guard.choose(port, &BTreeSet::new()).unwrap().node.clone();
            open.push(guard);
            node
        });
        assert_eq!(chosen, ["a", "a", "b", "b", "a", "b"]);
    }
}
