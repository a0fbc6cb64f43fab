//! Holds the relay assignments of the pairs that this node dials. The periodic checks, `status` and operator commands
//! share them.

use std::{collections::BTreeMap, sync::Mutex};

use postroad_cluster::{
    id::NodeId,
    limits::{REBALANCE_PROBES_MAX, RESTART_GRACE},
    relays::assignment::{RatedRelay, RelayAssignment},
};
use postroad_core::{collect::Collect, time::MonotonicTime};
use postroad_runtime::locks::lock;
use postroad_transport::connection::{CloseCode, ClosedBy, Connection};
use tokio::sync::Semaphore;

#[derive(Debug)]
pub struct Pairs {
    assignments: Mutex<BTreeMap<NodeId, RelayAssignment>>,
    /// When each relay last shut down gracefully.
    stops: Mutex<BTreeMap<NodeId, MonotonicTime>>,
    /// Held by a pair while it probes the relays of a move (RP-16).
    pub(super) probes: Semaphore,
}

impl Default for Pairs {
    fn default() -> Self {
        Self { assignments: Mutex::default(), stops: Mutex::default(), probes: Semaphore::new(REBALANCE_PROBES_MAX) }
    }
}

impl Pairs {
    /// Gives access to a pair's assignment, creating an empty one if needed.
    pub(super) fn with<T>(&self, peer: NodeId, act: impl FnOnce(&mut RelayAssignment) -> T) -> T {
        act(lock(&self.assignments).entry(peer).or_default())
    }

    pub(super) fn forget(&self, peer: NodeId) {
        lock(&self.assignments).remove(&peer);
    }

    /// Clears a relay's probation because an operator chose it for a circuit to the peer.
    pub(super) fn trust(&self, peer: NodeId, relay: NodeId) {
        if let Some(assignment) = lock(&self.assignments).get_mut(&peer) {
            assignment.trust(relay);
        }
    }

    pub(super) fn retry_failed(&self, now: MonotonicTime) {
        for assignment in lock(&self.assignments).values_mut() {
            assignment.retry_failed(now);
        }
    }

    /// The role of each relay for a peer; empty unless this node dials it.
    pub fn ratings(&self, now: MonotonicTime, peer: NodeId) -> Vec<RatedRelay> {
        lock(&self.assignments).get(&peer).map(|assignment| assignment.ratings(now)).unwrap_or_default()
    }

    /// Returns the relays to which a move has failed, each with one of the affected peers.
    pub fn failed_moves(&self) -> BTreeMap<NodeId, NodeId> {
        let assignments = lock(&self.assignments);
        assignments.iter().flat_map(|(peer, assignment)| assignment.failed().map(|relay| (relay, *peer))).collect_map()
    }

    /// Returns the relays that are avoided because of failures, each with the highest failure count of any pair.
    pub fn failing_relays(&self, now: MonotonicTime) -> BTreeMap<NodeId, u32> {
        let mut failing = BTreeMap::<NodeId, u32>::new();
        for (relay, setbacks) in lock(&self.assignments).values().flat_map(RelayAssignment::setbacks) {
            if setbacks.has_failed && setbacks.wait_ends > now {
                let count = failing.entry(relay).or_default();
                *count = setbacks.count.max(*count);
            }
        }
        failing
    }

    /// The number of pairs that are currently probing a relay for a move.
    pub fn probing(&self) -> usize {
        REBALANCE_PROBES_MAX - self.probes.available_permits()
    }

    /// Records whether a session ended because its relay shut down gracefully.
    pub(super) fn session_ended(&self, now: MonotonicTime, relay: NodeId, connection: &Connection) {
        let closed = connection.close_reason();
        let mut stops = lock(&self.stops);
        stops.retain(|_, at| now.duration_since(*at) < RESTART_GRACE);
        if closed.is_some_and(|closed| closed.by == ClosedBy::Peer && closed.code == CloseCode::Stopping.as_str()) {
            stops.insert(relay, now);
        }
    }

    pub(super) fn has_just_stopped(&self, now: MonotonicTime, relay: NodeId) -> bool {
        lock(&self.stops).get(&relay).is_some_and(|at| now.duration_since(*at) < RESTART_GRACE)
    }
}
