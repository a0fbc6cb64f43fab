//! Tracks where the replicas of workloads run, as far as this node knows.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use postroad_cluster::id::{LinkId, Name, NodeId};
use postroad_core::time::Clock;
use postroad_runtime::locks::lock;
use tokio::sync::Notify;

use crate::ports::sleep;

/// The node that runs each workload's replica, keyed by this node's link to itself.
#[derive(Debug, Default)]
pub(super) struct ReplicaPlaces {
    places: Mutex<BTreeMap<LinkId, Place>>,
    moved: Notify,
    /// The activated spares, according to their voters. The snapshot does not list them among the replicas.
    stand_ins: Mutex<BTreeMap<Name, BTreeSet<NodeId>>>,
    /// Notified by the next connection of each link.
    connection_waiters: Mutex<BTreeMap<LinkId, Arc<Notify>>>,
    /// Held by the connection that is next to retry, so that waiting connections retry one at a time.
    turn: tokio::sync::Mutex<()>,
}

/// The delay between the retries of two waiting connections, and the limit for the sum of these delays. Retries are
/// paced because many programs have a listen backlog of five, and a connection that overflows it stalls for half a
/// minute.
const TURN: Duration = Duration::from_millis(2);
const TURNS_MAX: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Place {
    pub(super) node: Option<NodeId>,
    /// How many connections wait for the replica.
    pub(super) waiting: usize,
}

/// A guard that counts a connection as waiting for the replica until it is dropped.
pub(super) struct Waiting<'a> {
    places: &'a ReplicaPlaces,
    own: LinkId,
}

impl ReplicaPlaces {
    pub(super) fn get(&self, own: LinkId) -> Place {
        lock(&self.places).get(&own).copied().unwrap_or_default()
    }

    pub(super) fn stand_ins(&self, workload: &Name) -> BTreeSet<NodeId> {
        lock(&self.stand_ins).get(workload).cloned().unwrap_or_default()
    }

    pub(super) fn set_active_spares(&self, workload: &Name, nodes: BTreeSet<NodeId>) {
        lock(&self.stand_ins).insert(workload.clone(), nodes);
    }

    pub(super) fn retain_active_spares(&self, is_spare: impl Fn(&Name, &NodeId) -> bool) {
        lock(&self.stand_ins).retain(|workload, nodes| {
            nodes.retain(|node| is_spare(workload, node));
            !nodes.is_empty()
        });
    }

    pub(super) fn wait(&self, own: LinkId) -> Waiting<'_> {
        lock(&self.places).entry(own).or_default().waiting += 1;
        self.note_connection(own);
        Waiting { places: self, own }
    }

    /// Records that the link has a new connection, or that an idle connection is reused.
    pub(super) fn note_connection(&self, own: LinkId) {
        if let Some(notify) = lock(&self.connection_waiters).remove(&own) {
            notify.notify_one();
        }
    }

    /// Completes at the link's first connection after this call.
    pub(super) fn next_connection(&self, own: LinkId) -> impl Future<Output = ()> + use<> {
        let notify = Arc::new(Notify::new());
        lock(&self.connection_waiters).insert(own, Arc::clone(&notify));
        notify.notified_owned()
    }

    /// Records where the replica runs, and returns whether that changed.
    pub(super) fn set(&self, own: LinkId, node: NodeId) -> bool {
        let before = lock(&self.places).entry(own).or_default().node.replace(node);
        self.moved.notify_waiters();
        before != Some(node)
    }

    pub(super) fn forget(&self, own: LinkId) {
        lock(&self.places).entry(own).and_modify(|place| place.node = None);
    }

    pub(super) fn retain(&self, exists: impl Fn(LinkId) -> bool) {
        lock(&self.places).retain(|own, _| exists(*own));
        lock(&self.connection_waiters).retain(|own, _| exists(*own));
    }
}

impl Waiting<'_> {
    /// Waits until the connections that have waited for longer have tried the replica.
    pub(super) async fn turn(&self, clock: &dyn Clock) {
        let _turn = self.places.turn.lock().await;
        let waiting = self.places.get(self.own).waiting.max(1) as u32;
        sleep(clock, TURN.min(TURNS_MAX / waiting)).await;
    }

    /// Waits until the replica's node is known and differs from `former`.
    pub(super) async fn node(&self, former: Option<NodeId>) -> NodeId {
        loop {
            let moved = self.places.moved.notified();
            tokio::pin!(moved);
            moved.as_mut().enable();
            if let Some(node) = self.places.get(self.own).node.filter(|node| Some(*node) != former) {
                return node;
            }
            moved.await;
        }
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if let Some(place) = lock(&self.places.places).get_mut(&self.own) {
            place.waiting = place.waiting.saturating_sub(1);
        }
    }
}
