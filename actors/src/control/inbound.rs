//! The nodes that are connected to this control node, and each one's share of its resources. The shares keep a
//! compromised node from starving the others.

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

/// The connections that nodes have dialled to this control node, and the permits that bound concurrent calls.
#[derive(Debug)]
pub(crate) struct InboundConnections {
    nodes: Mutex<BTreeMap<NodeId, Inbound>>,
    pub(crate) requests: Semaphore,
}

/// One node.
#[derive(Debug, Default)]
struct Inbound {
    /// The newest last.
    open: VecDeque<Connection>,
    share: Arc<NodeShare>,
}

impl Default for InboundConnections {
    fn default() -> Self {
        Self { nodes: Mutex::default(), requests: Semaphore::new(PAGE_REQUESTS_MAX) }
    }
}

impl InboundConnections {
    /// Adds a connection and returns what its node may use. Of too many connections of a node the oldest is closed: it
    /// is usually one that the node has lost.
    pub(crate) fn add(&self, connection: &Connection, now: MonotonicTime) -> Arc<NodeShare> {
        let mut nodes = lock(&self.nodes);
        nodes.retain(|_, inbound| {
            inbound.open.retain(|open| open.close_reason().is_none());
            !inbound.open.is_empty() || inbound.share.has_proposed_lately(now)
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

    /// Removes the connections of a node that have ended.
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

/// When a node got its last snapshot, and of which version.
#[derive(Debug, Default)]
pub(crate) struct LastSnapshot {
    pub(crate) at: MonotonicTime,
    pub(crate) version: Version,
}

/// What one node may use of this control node at a time, over all of its connections.
#[derive(Debug)]
pub(crate) struct NodeShare {
    pages: Semaphore,
    snapshot: tokio::sync::Mutex<LastSnapshot>,
    /// Its last poll, which says what it has.
    pub(super) poll: Mutex<Option<SnapshotPoll>>,
    /// When it has proposed something lately.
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
        self.pages.acquire().await.expect("nobody closes this semaphore")
    }

    /// Waits until a node that has the version `have` may get a snapshot: each is made and signed for it alone. Only
    /// one that asks again for what it got has to wait.
    pub(crate) async fn snapshot(&self, clock: &dyn Clock, have: Version) -> MutexGuard<'_, LastSnapshot> {
        let last = self.snapshot.lock().await;
        if have < last.version {
            clock.sleep_until(last.at.saturating_add(SNAPSHOT_AGAIN_AFTER)).await;
        }
        last
    }

    /// Begins a proposal, which ends when the guard is dropped. A node proposes what concerns itself, one thing at a
    /// time and seldom; each costs all control nodes a write and a check of all snapshots.
    ///
    /// # Errors
    /// `TOO_MANY`, if another one is under way or there were too many lately.
    pub(crate) fn propose(&self, now: MonotonicTime) -> Result<MutexGuard<'_, VecDeque<MonotonicTime>>, Refusal> {
        let refuse = |found: String| Err(Refusal::new(code::TOO_MANY, found, "Try again in a minute"));
        let Ok(mut recent) = self.proposals.try_lock() else {
            return refuse("another change by this node is under way".to_owned());
        };
        recent.retain(|at| now.duration_since(*at) < PROPOSALS_WINDOW);
        if recent.len() >= PROPOSALS_PER_NODE_MAX {
            return refuse(format!("this node has proposed {PROPOSALS_PER_NODE_MAX} changes within a minute"));
        }
        recent.push_back(now);
        Ok(recent)
    }

    fn has_proposed_lately(&self, now: MonotonicTime) -> bool {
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
    fn a_node_proposes_one_change_at_a_time_and_few_a_minute() {
        let share = NodeShare::default();
        let first = share.propose(at(0)).unwrap();
        assert_eq!(share.propose(at(0)).unwrap_err().code, code::TOO_MANY, "one is under way");
        drop(first);
        for _ in 1..PROPOSALS_PER_NODE_MAX {
            drop(share.propose(at(1)).unwrap());
        }
        assert_eq!(share.propose(at(59)).unwrap_err().code, code::TOO_MANY);
        assert!(share.has_proposed_lately(at(59)), "a new connection does not start over");
        drop(share.propose(at(60)).unwrap());
        assert_eq!(share.propose(at(60)).unwrap_err().code, code::TOO_MANY, "only the first is a minute ago");
        assert!(!share.has_proposed_lately(at(120)));
    }
}
