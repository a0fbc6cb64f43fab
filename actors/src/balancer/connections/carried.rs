//! Established connections during a handover: removes them from the old worker's table and adopts them into the new
//! worker's table.

use std::{mem, sync::Arc};

use postroad_cluster::balancer::database::{
    choice::{NoPrimary, Target},
    routing::Routing,
    settings::Port,
};
use postroad_runtime::locks::lock;
use postroad_transport::splice::Splice;

use super::{ConnectionGuard, Connections, Inner, Open, RoutedConnection};

/// An established connection and its slot in the table. During a handover, dropping this value saves the connection for
/// the next worker instead of resetting it. A handover can therefore abort the tasks just as a failover does, and adds
/// no cost to a connection before it starts.
pub(crate) struct Carried {
    guard: ConnectionGuard,
    /// `None` once the connection has ended.
    splice: Option<Splice>,
}

impl Carried {
    pub(crate) const fn new(guard: ConnectionGuard, splice: Splice) -> Self {
        Self { guard, splice: Some(splice) }
    }

    /// Forwards bytes until the connection ends.
    pub(crate) async fn run(&mut self, port: Port) {
        if let Some(splice) = &mut self.splice {
            let end = splice.await.end;
            tracing::debug!(port = port.as_str(), %end, "connection closed");
        }
        self.splice = None;
    }
}

impl Drop for Carried {
    fn drop(&mut self) {
        let Some(splice) = self.splice.take() else { return };
        let mut inner = lock(&self.guard.table.inner);
        let open = inner.slots.get(self.guard.number).filter(|open| !open.ending);
        if let (Some(route), Some(leaving)) = (open.and_then(|open| open.bound.clone()), &mut inner.leaving) {
            leaving.push((route, splice));
        }
    }
}

impl Connections {
    /// Waits until `holds` is true. It is checked again at each notification of [`Connections::changed`].
    async fn until(&self, holds: impl Fn(&Inner) -> bool) {
        loop {
            let changed = self.changed.notified();
            if holds(&lock(&self.inner)) {
                return;
            }
            changed.await;
        }
    }

    /// Waits until every database node has been probed once.
    pub(crate) async fn first_decision(&self) {
        let is_decided = |routing: &Routing| {
            *routing != Routing::default() && !matches!(routing.write, Err(NoPrimary::Starting { .. }))
        };
        self.until(|inner| is_decided(&inner.routing)).await;
    }

    /// Pauses the write connections that are adopted from now on, until the next call to `close_writes`.
    pub(crate) fn hold_writes(&self) {
        lock(&self.inner).holds_writes = true;
    }

    /// Registers and runs a connection from the previous worker. From now on, it is closed under the same rules as any
    /// other connection (DB-22).
    pub(crate) fn adopt(self: &Arc<Self>, port: Port, target: Target, splice: Splice) {
        self.spawn(|guard| {
            let mut inner = lock(&self.inner);
            let known = inner.targets.get(&target.node).filter(|known| ***known == target).cloned();
            let target = known.unwrap_or_else(|| inner.share(target));
            inner.count(port, &target);
            let generation = inner.routing.generation;
            if let Some(open) = inner.slots.get(guard.number) {
                open.bound = Some(RoutedConnection { port, target, generation });
                open.confirmed = true;
            }
            drop(inner);
            let mut carried = Carried::new(guard, splice);
            async move {
                if port == Port::Rw {
                    let table = Arc::clone(&carried.guard.table);
                    table.until(|inner| !inner.holds_writes).await;
                }
                carried.run(port).await;
            }
        });
    }

    /// Returns the number of established connections and the number that are still connecting to a node.
    pub(crate) fn carried_and_opening(&self) -> (usize, usize) {
        let inner = lock(&self.inner);
        let count = |is_of: fn(&Open) -> bool| inner.slots.iter().filter(|open| !open.ending && is_of(open)).count();
        (count(|open| open.confirmed), count(|open| !open.confirmed && !open.is_refused))
    }

    /// Aborts every task and returns the established connections. The other connections are reset.
    pub(crate) async fn leave(&self) -> Vec<(RoutedConnection, Splice)> {
        let tasks: Vec<_> = {
            let mut inner = lock(&self.inner);
            inner.leaving = Some(Vec::new());
            inner.slots.iter().filter_map(|open| open.task.clone()).collect()
        };
        for task in &tasks {
            task.abort();
        }
        // An aborted task ends the next time it is scheduled, regardless of what it is waiting for.
        self.until(|inner| inner.slots.len() == 0).await;
        lock(&self.inner).leaving.as_mut().map_or_default(mem::take)
    }
}
