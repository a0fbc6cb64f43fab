//! The lanes of a node: how they share its memory, and which relay gets the next one.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{collect::Collect, time::MonotonicTime};

use super::LaneEnd;
use crate::{
    id::{CircuitId, NodeId},
    limits::{LANE_FARTHER_MAX, LANE_RECEIVE_BYTES, LANE_WINDOW_BYTES_MIN, LANES_BYTES_MAX, LANES_BYTES_PER_PEER_MAX},
};

/// Where a lane leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LanePath {
    /// The node at its other end.
    pub peer: NodeId,
    pub relay: NodeId,
}

/// The flow of a lane, among those with one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LaneFlow {
    pub circuit: CircuitId,
    /// The number of its stream there.
    pub stream: u64,
}

/// One lane of this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lane {
    /// Where it leads.
    pub path: LanePath,
    pub flow: LaneFlow,
    /// Whether this node is its sender.
    pub sends: bool,
    /// The memory that it may take.
    pub memory_bytes: usize,
    /// What it has carried.
    pub bytes: u64,
}

/// The lanes of a node.
#[derive(Debug, Default)]
pub struct LaneTable {
    lanes: BTreeMap<u64, Lane>,
    last: u64,
    /// Until when, and why.
    avoided: BTreeMap<LanePath, (MonotonicTime, String)>,
    /// Lanes of this sender that have ended.
    pub ended: BTreeMap<LaneEnd, u64>,
    /// What all lanes have sent.
    pub sent_bytes: u64,
    pub received_bytes: u64,
}

impl LaneTable {
    /// All lanes, also those that are being opened.
    pub fn lanes(&self) -> impl Iterator<Item = &Lane> {
        self.lanes.values()
    }

    /// The flows that lanes carry, each once for a path.
    #[must_use]
    pub fn flows(&self) -> BTreeSet<(LanePath, LaneFlow)> {
        self.lanes().filter(|lane| lane.bytes > 0).map(|lane| (lane.path, lane.flow)).collect_set()
    }

    /// Lists a lane with the least memory that it needs, and returns its number; nothing if there is no room.
    pub fn add(&mut self, path: LanePath, flow: LaneFlow, sends: bool) -> Option<u64> {
        let memory_bytes = if sends { LANE_WINDOW_BYTES_MIN } else { LANE_RECEIVE_BYTES };
        if self.free_bytes(path.peer) < memory_bytes {
            return None;
        }
        self.last += 1;
        self.lanes.insert(self.last, Lane { path, flow, sends, memory_bytes, bytes: 0 });
        Some(self.last)
    }

    /// Gives a lane as much of the memory that it wants as there is, and returns that.
    pub fn resize(&mut self, number: u64, wanted: usize) -> usize {
        let Some(mut lane) = self.lanes.remove(&number) else { return 0 };
        lane.memory_bytes = wanted.min(self.free_bytes(lane.path.peer));
        self.lanes.insert(number, lane);
        lane.memory_bytes
    }

    /// Counts what a lane has carried.
    pub fn count(&mut self, number: u64, bytes: u64) {
        if let Some(lane) = self.lanes.get_mut(&number) {
            lane.bytes += bytes;
            *(if lane.sends { &mut self.sent_bytes } else { &mut self.received_bytes }) += bytes;
        }
    }

    /// Removes a lane; with a reason if this node has ended it.
    pub fn remove(&mut self, number: u64, end: Option<LaneEnd>) {
        self.lanes.remove(&number);
        if let Some(end) = end {
            *self.ended.entry(end).or_default() += 1;
        }
    }

    fn free_bytes(&self, peer: NodeId) -> usize {
        let all: usize = self.lanes().map(|lane| lane.memory_bytes).sum();
        let of_peer: usize = self.lanes().filter(|lane| lane.path.peer == peer).map(|lane| lane.memory_bytes).sum();
        (LANES_BYTES_MAX - all).min(LANES_BYTES_PER_PEER_MAX - of_peer)
    }

    /// Opens no lane on a path for a while. False if it was avoided already.
    pub fn avoid(&mut self, now: MonotonicTime, path: LanePath, duration: Duration, reason: String) -> bool {
        self.avoided.retain(|_, (until, _)| *until > now);
        let before = self.avoided.remove(&path);
        let new = (now.saturating_add(duration), reason);
        let is_first = before.is_none();
        self.avoided.insert(path, before.filter(|before| before.0 > new.0).unwrap_or(new));
        is_first
    }

    /// The paths that get no lanes now, and why.
    pub fn avoided(&self, now: MonotonicTime) -> impl Iterator<Item = (LanePath, &str)> {
        self.avoided.iter().filter(move |(_, (until, _))| *until > now).map(|(path, (_, why))| (*path, why.as_str()))
    }

    /// The relay for a new lane from `me` to `peer`, among those about as near as the nearest: a detour is worse than the
    /// circuit. One of the two ends comes first, since it costs no third host any traffic. The circuit's own relay comes
    /// last, since what a lane loses is sent again over the circuit.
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
    fn lanes_share_one_budget_of_which_no_peer_gets_all() {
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
    fn a_lane_takes_a_near_relay_beside_its_circuit() {
        let (mut table, second) = (LaneTable::default(), Duration::from_secs(1));
        table.avoid(NOW, path(2, 9), second, String::new());
        assert!(!table.avoid(NOW, path(2, 9), Duration::ZERO, String::new()), "and it is not shortened");
        let choose = |now, relays: &[(u64, u64)]| {
            let round_trips = relays.iter().map(|(relay, ms)| (NodeId(*relay), Duration::from_millis(*ms))).collect();
            table.choose(now, [NodeId(1), NodeId(2)], Some(NodeId(7)), &round_trips).map(|relay| relay.0)
        };
        assert_eq!(choose(NOW, &[(7, 10), (8, 12)]), Some(8), "not the circuit's");
        assert_eq!(choose(NOW, &[(7, 10), (8, 30)]), Some(7), "unless others are far");
        assert_eq!(choose(NOW, &[(2, 12), (8, 10)]), Some(2), "the peer itself");
        assert_eq!(choose(NOW, &[(9, 10), (8, 30)]), None, "no detour");
        assert_eq!(choose(NOW.saturating_add(second), &[(9, 10), (8, 30)]), Some(9));
    }
}
