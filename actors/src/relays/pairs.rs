//! Lists the pairs that this node dials, and reads their relay assignments from the states that their actors publish.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use postroad_cluster::{
    id::NodeId,
    limits::{REBALANCE_PROBES_MAX, RESTART_GRACE},
    relays::{
        assignment::RatedRelay,
        peer::{CompletedMove, Event, Peer},
    },
};
use postroad_core::time::MonotonicTime;
use postroad_runtime::{handle::Handle, locks::lock};
use postroad_transport::connection::{CloseCode, ClosedBy, Connection};
use tokio::sync::Semaphore;

#[derive(Debug)]
pub struct Pairs {
    actors: Mutex<BTreeMap<NodeId, Handle<Peer>>>,
    /// When each relay last shut down gracefully.
    stops: Mutex<BTreeMap<NodeId, MonotonicTime>>,
    /// Held by a pair while it probes the relays of a move (RP-16).
    pub(super) probes: Semaphore,
}

impl Default for Pairs {
    fn default() -> Self {
        Self { actors: Mutex::default(), stops: Mutex::default(), probes: Semaphore::new(REBALANCE_PROBES_MAX) }
    }
}

impl Pairs {
    pub(super) fn register(&self, peer: NodeId, actor: Handle<Peer>) {
        lock(&self.actors).insert(peer, actor);
    }

    /// Removes a pair, unless its actor has already restarted.
    pub(super) fn forget_if_stopped(&self, peer: NodeId) {
        let mut actors = lock(&self.actors);
        if actors.get(&peer).is_some_and(|actor| !actor.is_up()) {
            actors.remove(&peer);
        }
    }

    pub(super) fn retry_failed(&self) {
        for actor in lock(&self.actors).values() {
            let _ = actor.send(Event::RetryRequested);
        }
    }

    fn state(&self, peer: NodeId) -> Option<Arc<Peer>> {
        Some(lock(&self.actors).get(&peer)?.published()?.0)
    }

    fn states(&self) -> Vec<Arc<Peer>> {
        lock(&self.actors).values().filter_map(|actor| Some(actor.published()?.0)).collect()
    }

    /// The role of each relay for a peer; empty unless this node dials it.
    pub fn ratings(&self, now: MonotonicTime, peer: NodeId) -> Vec<RatedRelay> {
        self.state(peer).map_or_default(|pair| pair.rebalancing.assignment.ratings(now))
    }

    /// The most recent rebalancing moves of the circuits to a peer, oldest first; empty unless this node dials it.
    #[doc(hidden)]
    pub fn moves(&self, peer: NodeId) -> Vec<CompletedMove> {
        self.state(peer).map_or_default(|pair| pair.rebalancing.moves.iter().copied().collect())
    }

    /// Returns the relays to which a move has failed, each with one of the affected peers.
    pub fn failed_moves(&self) -> BTreeMap<NodeId, NodeId> {
        let mut failed = BTreeMap::new();
        for pair in self.states() {
            failed.extend(pair.rebalancing.assignment.failed().map(|relay| (relay, pair.peer)));
        }
        failed
    }

    /// Returns the relays that are avoided because of failures, each with the highest failure count of any pair.
    pub fn failing_relays(&self, now: MonotonicTime) -> BTreeMap<NodeId, u32> {
        let mut failing = BTreeMap::<NodeId, u32>::new();
        for (relay, setbacks) in self.states().iter().flat_map(|pair| pair.rebalancing.assignment.setbacks()) {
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
