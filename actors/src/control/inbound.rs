//! Tracks the nodes that are connected to this control node, and limits each node's share of its resources. The limits
//! keep a compromised node from starving the others.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex},
};

use postroad_cluster::{
    control::wire::update::SnapshotPoll,
    id::{NodeId, Version},
    limits::{
        CONTROL_CONNECTIONS_PER_NODE_MAX, PAGE_REQUESTS_MAX, PAGES_PER_NODE_MAX, PROPOSALS_PER_NODE_MAX,
        PROPOSALS_WINDOW, SNAPSHOT_AGAIN_AFTER,
    },
    refusal::{Refusal, code},
};
use postroad_core::time::{Clock, MonotonicTime};
use postroad_runtime::locks::lock;
use postroad_transport::connection::{CloseCode, Connection};
use tokio::sync::{MutexGuard, Semaphore, SemaphorePermit};

/// The connections that nodes have dialed to this control node, and the permits that bound concurrent calls.
#[derive(Debug)]
pub(crate) struct InboundConnections {
    nodes: Mutex<BTreeMap<NodeId, Inbound>>,
    pub(crate) requests: Semaphore,
}

/// The connections and resource share of one node.
#[derive(Debug, Default)]
struct Inbound {
    /// The open connections, oldest first.
    open: VecDeque<Connection>,
    share: Arc<NodeShare>,
}

impl Default for InboundConnections {
    fn default() -> Self {
        Self { nodes: Mutex::default(), requests: Semaphore::new(PAGE_REQUESTS_MAX) }
    }
}

impl InboundConnections {
    /// Adds a connection and returns its node's resource share. If the node has too many connections, the oldest is
    /// closed, because the node has usually lost it already.
    pub(crate) fn add(&self, connection: &Connection, now: MonotonicTime) -> Arc<NodeShare> {
        let mut nodes = lock(&self.nodes);
        nodes.retain(|_, inbound| {
            inbound.open.retain(|open| open.close_reason().is_none());
            !inbound.open.is_empty() || inbound.share.has_proposed_recently(now)
        });
        let inbound = nodes.entry(connection.node()).or_default();
        if inbound.open.len() >= CONTROL_CONNECTIONS_PER_NODE_MAX
            && let Some(oldest) = inbound.open.pop_front()
        {
            oldest.close(CloseCode::Busy, "the node has newer connections to this control node");
        }
        inbound.open.push_back(connection.clone());
        Arc::clone(&inbound.share)
    }

    /// Removes a node's closed connections.
    pub(crate) fn remove(&self, connection: &Connection) {
        if let Some(inbound) = lock(&self.nodes).get_mut(&connection.node()) {
            inbound.open.retain(|open| open.close_reason().is_none());
        }
    }

    /// The newest connection of a node.
    pub(crate) fn get(&self, node: NodeId) -> Option<Connection> {
        let nodes = lock(&self.nodes);
        nodes.get(&node)?.open.iter().rev().find(|connection| connection.close_reason().is_none()).cloned()
    }
}

/// The time and version of the last snapshot that a node received.
#[derive(Debug, Default)]
pub(crate) struct LastSnapshot {
    pub(crate) at: MonotonicTime,
    pub(crate) version: Version,
}

/// The resources of this control node that one node may use concurrently, across all of its connections.
#[derive(Debug)]
pub(crate) struct NodeShare {
    pages: Semaphore,
    snapshot: tokio::sync::Mutex<LastSnapshot>,
    /// The node's last poll, which shows which snapshot it has.
    pub(super) poll: Mutex<Option<SnapshotPoll>>,
    /// The times of the node's recent proposals.
    proposals: tokio::sync::Mutex<VecDeque<MonotonicTime>>,
}

impl Default for NodeShare {
    fn default() -> Self {
        Self {
            pages: Semaphore::new(PAGES_PER_NODE_MAX),
            snapshot: tokio::sync::Mutex::default(),
            poll: Mutex::default(),
            proposals: tokio::sync::Mutex::default(),
        }
    }
}

impl NodeShare {
    /// Waits until the node may read one more page.
    pub(crate) async fn page(&self) -> SemaphorePermit<'_> {
        self.pages.acquire().await.expect("the semaphore is never closed")
    }

    /// Waits until a node with version `have` may get a snapshot, because each one is built and signed individually.
    /// Only a node that asks again for a snapshot that it was already sent is delayed.
    pub(crate) async fn snapshot(&self, clock: &dyn Clock, have: Version) -> MutexGuard<'_, LastSnapshot> {
        let last = self.snapshot.lock().await;
        if have < last.version {
            clock.sleep_until(last.at.saturating_add(SNAPSHOT_AGAIN_AFTER)).await;
        }
        last
    }

    /// Starts a proposal, which ends when the guard is dropped.
    ///
    /// A node proposes only changes about itself, one at a time and rarely. Each one costs every control node a write
    /// and a check of all snapshots.
    ///
    /// # Errors
    ///
    /// Returns `TOO_MANY` if another proposal is in progress or the rate limit is exceeded.
    pub(crate) fn propose(&self, now: MonotonicTime) -> Result<MutexGuard<'_, VecDeque<MonotonicTime>>, Refusal> {
        let refuse = |found: String| Err(Refusal::new(code::TOO_MANY, found, "Try again in a minute"));
        let Ok(mut recent) = self.proposals.try_lock() else {
            return refuse("another change from this node is in progress".to_owned());
        };
        recent.retain(|at| now.duration_since(*at) < PROPOSALS_WINDOW);
        if recent.len() >= PROPOSALS_PER_NODE_MAX {
            return refuse(format!("this node has reached its limit of {PROPOSALS_PER_NODE_MAX} changes per minute"));
        }
        recent.push_back(now);
        Ok(recent)
    }

    fn has_proposed_recently(&self, now: MonotonicTime) -> bool {
        let recent = self.proposals.try_lock();
        recent.map_or(true, |recent| recent.back().is_some_and(|at| now.duration_since(*at) < PROPOSALS_WINDOW))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn at(seconds: u64) -> MonotonicTime {
        MonotonicTime::ZERO.saturating_add(Duration::from_secs(seconds))
    }

    #[test]
    fn proposals_are_serialized_and_rate_limited_per_node() {
        let share = NodeShare::default();
        let first = share.propose(at(0)).unwrap();
        assert_eq!(share.propose(at(0)).unwrap_err().code, code::TOO_MANY, "a proposal is already in progress");
        drop(first);
        for _ in 1..PROPOSALS_PER_NODE_MAX {
            drop(share.propose(at(1)).unwrap());
        }
        assert_eq!(share.propose(at(59)).unwrap_err().code, code::TOO_MANY);
        assert!(share.has_proposed_recently(at(59)), "reconnecting must not reset the limit");
        drop(share.propose(at(60)).unwrap());
        assert_eq!(
            share.propose(at(60)).unwrap_err().code,
            code::TOO_MANY,
            "only the first proposal has left the window"
        );
        assert!(!share.has_proposed_recently(at(120)));
    }
}
