//! Tracks the load of each replica across all connections of this node.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
};

use postroad_cluster::{
    id::{LinkId, NodeId},
    workload::choice::ReplicaLoad,
};
use postroad_core::time::{Clock, MonotonicTime};
use postroad_runtime::locks::lock;

use super::answers::ResponseCounts;

/// The loads, keyed by this node's link to itself and then by the replica's node.
#[derive(Debug, Default)]
pub(super) struct ReplicaLoads(Mutex<BTreeMap<LinkId, BTreeMap<NodeId, ReplicaLoad>>>);

/// A guard that counts a connection until it is dropped.
pub(super) struct Counted {
    loads: Arc<ReplicaLoads>,
    own: LinkId,
    node: NodeId,
}

/// A guard that counts an HTTP request as waiting for a replica's response until it is dropped.
pub struct PendingRequest {
    loads: Arc<ReplicaLoads>,
    answers: Arc<ResponseCounts>,
    clock: Arc<dyn Clock>,
    own: LinkId,
    node: NodeId,
    has_response: bool,
}

impl ReplicaLoads {
    pub(super) fn get(&self, own: LinkId) -> BTreeMap<NodeId, ReplicaLoad> {
        lock(&self.0).get(&own).cloned().unwrap_or_default()
    }

    /// Reads the loads of a workload's replicas without copying them.
    pub(super) fn with<T>(&self, own: LinkId, read: impl FnOnce(&BTreeMap<NodeId, ReplicaLoad>) -> T) -> T {
        read(lock(&self.0).get(&own).unwrap_or(&BTreeMap::new()))
    }

    pub(super) fn count(self: &Arc<Self>, own: LinkId, node: NodeId) -> Counted {
        lock(&self.0).entry(own).or_default().entry(node).or_default().open += 1;
        Counted { loads: Arc::clone(self), own, node }
    }

    pub(super) fn record_request(
        self: &Arc<Self>,
        own: LinkId,
        node: NodeId,
        clock: Arc<dyn Clock>,
        response_counts: Arc<ResponseCounts>,
    ) -> PendingRequest {
        lock(&self.0).entry(own).or_default().entry(node).or_default().asked(clock.now());
        PendingRequest { loads: Arc::clone(self), answers: response_counts, clock, own, node, has_response: false }
    }

    pub(super) fn refused(&self, own: LinkId, node: NodeId, now: MonotonicTime) {
        lock(&self.0).entry(own).or_default().entry(node).or_default().refused(now);
    }

    pub(super) fn failed(&self, own: LinkId, node: NodeId, now: MonotonicTime) {
        lock(&self.0).entry(own).or_default().entry(node).or_default().failed(now);
    }

    pub(super) fn served(&self, own: LinkId, node: NodeId) {
        if let Some(load) = lock(&self.0).get_mut(&own).and_then(|loads| loads.get_mut(&node)) {
            load.served();
        }
    }

    pub(super) fn retain(&self, exists: impl Fn(LinkId) -> bool) {
        lock(&self.0).retain(|own, _| exists(*own));
    }

    /// Forgets the nodes that are not in `nodes`, unless they still have connections.
    pub(super) fn keep(&self, own: LinkId, nodes: &BTreeSet<NodeId>) {
        if let Some(loads) = lock(&self.0).get_mut(&own) {
            loads.retain(|node, load| load.open > 0 || nodes.contains(node));
        }
    }
}

impl PendingRequest {
    /// Records that the replica has started its response.
    pub fn answered(mut self) {
        self.has_response = true;
    }

    /// Like `answered`, with the response status, which is used to judge a replica on trial.
    #[doc(hidden)]
    pub fn answered_with(self, status: u16) {
        self.answers.count(self.own, self.node, self.clock.now(), status >= 500);
        self.answered();
    }
}

impl Drop for PendingRequest {
    fn drop(&mut self) {
        if let Some(load) = lock(&self.loads.0).get_mut(&self.own).and_then(|loads| loads.get_mut(&self.node)) {
            load.request_ended(self.clock.now(), self.has_response);
        }
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        if let Some(load) = lock(&self.loads.0).get_mut(&self.own).and_then(|loads| loads.get_mut(&self.node)) {
            load.open = load.open.saturating_sub(1);
        }
    }
}
