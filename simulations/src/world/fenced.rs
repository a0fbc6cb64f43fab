//! Filters out the Raft events of crashed hosts before they reach the run's observer.

use std::sync::Arc;

use postroad_cluster::id::NodeId;
use postroad_raft::{AppliedEntry, Observer};

use crate::network::SimNetwork;

/// Forwards events only while its incarnation of the host is still running.
pub(super) struct Fenced {
    pub(super) inner: Arc<dyn Observer>,
    pub(super) network: SimNetwork,
}

impl Observer for Fenced {
    fn on_apply(&self, node: NodeId, entry: &AppliedEntry) {
        if self.network.is_current() {
            self.inner.on_apply(node, entry);
        }
    }

    fn on_install(&self, node: NodeId, entry: &AppliedEntry) {
        if self.network.is_current() {
            self.inner.on_install(node, entry);
        }
    }

    fn on_leader(&self, node: NodeId, term: u64, leader: NodeId) {
        if self.network.is_current() {
            self.inner.on_leader(node, term, leader);
        }
    }

    fn on_vote(&self, node: NodeId, term: u64, candidate: NodeId) {
        if self.network.is_current() {
            self.inner.on_vote(node, term, candidate);
        }
    }

    fn on_start(&self, node: NodeId, vote: Option<(u64, NodeId)>) {
        if self.network.is_current() {
            self.inner.on_start(node, vote);
        }
    }
}
