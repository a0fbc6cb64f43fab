//! Tracks a node's lanes, divides the lane memory budget among them, and chooses the relay for each new lane.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{collect::Collect, time::MonotonicTime};

use super::LaneEnd;
use crate::{
    id::{CircuitId, NodeId},
    limits::{LANE_FARTHER_MAX, LANE_RECEIVE_BYTES, LANE_WINDOW_BYTES_MIN, LANES_BYTES_MAX, LANES_BYTES_PER_PEER_MAX},
};

/// The peer and relay of a lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LanePath {
    /// The node at its other end.
    pub peer: NodeId,
    pub relay: NodeId,
}

/// Identifies a lane's flow among the flows to one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LaneFlow {
    pub circuit: CircuitId,
    /// The flow's stream number on that circuit.
    pub stream: u64,
}

/// One lane of this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lane {
    /// The lane's peer and relay.
    pub path: LanePath,
    pub flow: LaneFlow,
    /// Whether this node is its sender.
    pub sends: bool,
    /// The memory that the lane may use.
    pub memory_bytes: usize,
    /// The bytes that the lane has carried.
    pub bytes: u64,
}

/// The lanes of a node.
#[derive(Debug, Default)]
pub struct LaneTable {
    lanes: BTreeMap<u64, Lane>,
    last: u64,
    /// The paths to avoid, each with an expiry time and a reason.
    avoided: BTreeMap<LanePath, (MonotonicTime, String)>,
    /// The number of lanes that this node has ended as the sender, by reason.
    pub ended: BTreeMap<LaneEnd, u64>,
    /// The total bytes sent on all lanes.
    pub sent_bytes: u64,
    pub received_bytes: u64,
}

impl LaneTable {
    /// All lanes, including those that are being opened.
    pub fn lanes(&self) -> impl Iterator<Item = &Lane> {
        self.lanes.values()
    }

    /// The flows that have data on a lane, listed once per path.
    #[must_use]
    pub fn flows(&self) -> BTreeSet<(LanePath, LaneFlow)> {
        self.lanes().filter(|lane| lane.bytes > 0).map(|lane| (lane.path, lane.flow)).collect_set()
    }

    /// Adds a lane with its minimum memory and returns its ID, or `None` if the memory budget is exhausted.
    pub fn add(&mut self, path: LanePath, flow: LaneFlow, sends: bool) -> Option<u64> {
        let memory_bytes = if sends { LANE_WINDOW_BYTES_MIN } else { LANE_RECEIVE_BYTES };
        if self.free_bytes(path.peer) < memory_bytes {
            return None;
        }
        self.last += 1;
        self.lanes.insert(self.last, Lane { path, flow, sends, memory_bytes, bytes: 0 });
        Some(self.last)
    }

    /// Gives a lane up to `wanted` bytes of memory, and returns the amount granted.
    pub fn resize(&mut self, number: u64, wanted: usize) -> usize {
        let Some(mut lane) = self.lanes.remove(&number) else { return 0 };
        lane.memory_bytes = wanted.min(self.free_bytes(lane.path.peer));
        self.lanes.insert(number, lane);
        lane.memory_bytes
    }

    /// Adds to the bytes that a lane has carried.
    pub fn count(&mut self, number: u64, bytes: u64) {
        if let Some(lane) = self.lanes.get_mut(&number) {
            lane.bytes += bytes;
            *(if lane.sends { &mut self.sent_bytes } else { &mut self.received_bytes }) += bytes;
        }
    }

    /// Removes a lane. `end` is the reason if this node ended it.
    pub fn remove(&mut self, number: u64, end: Option<LaneEnd>) {
        self.lanes.remove(&number);
        if let Some(end) = end {
            *self.ended.entry(end).or_default() += 1;
        }
    }

    fn free_bytes(&self, peer: NodeId) -> usize {
        let all: usize = self.lanes().map(|lane| lane.memory_bytes).sum();
        let peer_bytes: usize = self.lanes().filter(|lane| lane.path.peer == peer).map(|lane| lane.memory_bytes).sum();
        (LANES_BYTES_MAX - all).min(LANES_BYTES_PER_PEER_MAX - peer_bytes)
    }

    /// Avoids a path for new lanes for `duration`. Returns `false` if the path was already being avoided.
    pub fn avoid(&mut self, now: MonotonicTime, path: LanePath, duration: Duration, reason: String) -> bool {
        self.avoided.retain(|_, (until, _)| *until > now);
        let before = self.avoided.remove(&path);
        let new = (now.saturating_add(duration), reason);
        let is_first = before.is_none();
        self.avoided.insert(path, before.filter(|before| before.0 > new.0).unwrap_or(new));
        is_first
    }

    /// The paths that are currently avoided, with the reasons.
    pub fn avoided(&self, now: MonotonicTime) -> impl Iterator<Item = (LanePath, &str)> {
        self.avoided.iter().filter(move |(_, (until, _))| *until > now).map(|(path, (_, why))| (*path, why.as_str()))
    }

    /// Chooses the relay for a new lane from `me` to `peer`.
    ///
    /// Only relays that are about as close as the closest one qualify, because a detour is worse than staying on the
    /// circuit. A relay on either end node is preferred, because it adds no traffic to a third host. The circuit's own
    /// relay comes last, because data lost on a lane is resent over the circuit.
    #[must_use]
    pub fn choose(
        &self,
        now: MonotonicTime,
        [me, peer]: [NodeId; 2],
        circuit_relay: Option<NodeId>,
        round_trips: &BTreeMap<NodeId, Duration>,
    ) -> Option<NodeId> {
        let nearest = *round_trips.values().min()?;
        let is_avoided = |relay| self.avoided.get(&LanePath { peer, relay }).is_some_and(|(until, _)| *until > now);
        let relays = round_trips.iter().map(|(relay, round_trip)| (*relay, *round_trip));
        relays
            .filter(|&(relay, round_trip)| round_trip <= nearest + nearest / 2 + LANE_FARTHER_MAX && !is_avoided(relay))
            .min_by_key(|&(relay, round_trip)| (relay != me && relay != peer, Some(relay) == circuit_relay, round_trip))
            .map(|(relay, _)| relay)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: MonotonicTime = MonotonicTime::ZERO;
    const FLOW: LaneFlow = LaneFlow { circuit: CircuitId(1), stream: 0 };

    const fn path(peer: u64, relay: u64) -> LanePath {
        LanePath { peer: NodeId(peer), relay: NodeId(relay) }
    }

    #[test]
    fn lanes_share_a_budget_with_a_per_peer_limit() {
        let mut table = LaneTable::default();
        let [one, other] = [2, 3].map(|peer| table.add(path(peer, 7), FLOW, true).unwrap());
        assert_eq!(table.resize(one, usize::MAX), LANES_BYTES_PER_PEER_MAX);
        assert_eq!(table.add(path(2, 7), FLOW, false), None);
        table.resize(other, usize::MAX);
        assert_eq!(table.add(path(4, 7), FLOW, false), None);
        assert_eq!(table.resize(one, LANE_WINDOW_BYTES_MIN), LANE_WINDOW_BYTES_MIN);
        assert!(table.add(path(4, 7), FLOW, true).is_some());
    }

    #[test]
    fn lane_prefers_a_nearby_relay_that_its_circuit_does_not_use() {
        let mut table = LaneTable::default();
        let second = Duration::from_secs(1);
        table.avoid(NOW, path(2, 9), second, String::new());
        assert!(!table.avoid(NOW, path(2, 9), Duration::ZERO, String::new()), "the penalty must not be shortened");
        let choose = |now, relays: &[(u64, u64)]| {
            let round_trips = relays.iter().map(|(relay, ms)| (NodeId(*relay), Duration::from_millis(*ms))).collect();
            table.choose(now, [NodeId(1), NodeId(2)], Some(NodeId(7)), &round_trips).map(|relay| relay.0)
        };
        assert_eq!(choose(NOW, &[(7, 10), (8, 12)]), Some(8), "should avoid the circuit's relay");
        assert_eq!(choose(NOW, &[(7, 10), (8, 30)]), Some(7), "should share the relay if the others are far");
        assert_eq!(choose(NOW, &[(2, 12), (8, 10)]), Some(2), "should prefer the peer's own relay");
        assert_eq!(choose(NOW, &[(9, 10), (8, 30)]), None, "should not use a distant relay");
        assert_eq!(choose(NOW.saturating_add(second), &[(9, 10), (8, 30)]), Some(9));
    }
}
