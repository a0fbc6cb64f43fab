//! Tests a pair's assignment over time, with one check per second as in the real actor.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::time::MonotonicTime;

use super::{Absence, Observation, PairRelay, PlacedCircuit, ProbeResult, RelayAssignment, RelayExclusion, RelayRole};
use crate::{
    id::{CircuitId, NodeId},
    relays::circuit::MoveReason,
};

/// A pair with one busy circuit, which automatically fails over to the nearest relay.
struct Pair {
    assignment: RelayAssignment,
    now: MonotonicTime,
    paths: BTreeMap<NodeId, PairRelay>,
    dead: BTreeSet<u64>,
    circuit: PlacedCircuit,
    spread: usize,
    is_paused: bool,
    absence: Absence,
    probe: ProbeResult,
    /// The times of the probe rounds and of the moves, in seconds.
    probes: Vec<u64>,
    moves: Vec<u64>,
}

impl Pair {
    /// Creates a pair whose relays are numbered from 1 and have these round-trip times, and runs the first assignment.
    fn new(round_trips_ms: &[u64], spread: usize) -> Self {
        let path = |ms: &u64| PairRelay { round_trip: Some(Duration::from_millis(*ms)), ..PairRelay::default() };
        let mut pair = Self {
            assignment: RelayAssignment::default(),
            now: MonotonicTime::ZERO,
            paths: (1..).map(NodeId).zip(round_trips_ms.iter().map(path)).collect(),
            dead: BTreeSet::new(),
            circuit: PlacedCircuit { relay: NodeId(1), reason: None },
            spread,
            is_paused: false,
            absence: Absence::Unexplained,
            probe: ProbeResult::Answered,
            probes: Vec::new(),
            moves: Vec::new(),
        };
        pair.run(3);
        pair
    }

    fn path(&mut self, relay: u64) -> &mut PairRelay {
        self.paths.get_mut(&NodeId(relay)).unwrap()
    }

    fn set(&mut self, relay: u64, round_trip_us: u64) {
        self.path(relay).round_trip = Some(Duration::from_micros(round_trip_us));
    }

    fn second(&self) -> u64 {
        self.now.0 / 1_000_000_000
    }

    fn chosen(&self) -> Vec<u64> {
        self.assignment.chosen().iter().map(|relay| relay.0).collect()
    }

    fn why(&self, relay: u64) -> (RelayRole, String) {
        let rated = self.assignment.ratings(self.now).into_iter().find(|rating| rating.relay.0 == relay).unwrap();
        (rated.role, rated.why)
    }

    fn move_to(&mut self, relay: NodeId, reason: MoveReason) {
        self.circuit = PlacedCircuit { relay, reason: Some(reason) };
        self.moves.push(self.second());
    }

    fn run(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.now = self.now.saturating_add(Duration::from_secs(1));
            let mut paths = self.paths.clone();
            paths.retain(|relay, _| !self.dead.contains(&relay.0));
            let nearest = paths.iter().min_by_key(|(_, path)| path.round_trip).map(|(relay, _)| *relay);
            if let Some(nearest) = nearest.filter(|_| !paths.contains_key(&self.circuit.relay)) {
                self.move_to(nearest, MoveReason::AckTimeout);
            }
            let circuits = nearest.map(|_| (CircuitId(1), self.circuit)).into_iter().collect();
            let seen = Observation { paths, circuits, spread: self.spread, is_paused: self.is_paused };
            let absence = self.absence;
            self.assignment.check(self.now, seen, |_| absence);
            let due = self.assignment.probes_due(self.now);
            if !due.is_empty() {
                self.probes.push(self.second());
                let result = |relay| if relay == self.circuit.relay { ProbeResult::Answered } else { self.probe };
                let results = due.into_iter().map(|relay| (relay, result(relay))).collect();
                self.assignment.probed(self.now, &results);
            }
            for (_, relay, reason) in self.assignment.moves(self.now) {
                self.move_to(relay, reason);
            }
        }
    }

    /// Runs until the relay is assigned, and returns the elapsed seconds.
    fn until_assigned(&mut self, relay: u64) -> u64 {
        let began = self.second();
        while !self.chosen().contains(&relay) {
            assert!(self.second() < began + 1_000, "{:#?}", self.assignment);
            self.run(1);
        }
        self.second() - began
    }

    fn outage(&mut self, relay: u64, seconds: u64) {
        self.dead.insert(relay);
        self.run(seconds);
        self.dead.remove(&relay);
    }
}

#[test]
fn flows_move_to_a_closer_relay_after_30_s_of_stability_and_a_probe() {
    let mut pair = Pair::new(&[20, 40], 1);
    assert_eq!(pair.assignment.next_due(pair.now), None, "an idle pair needs no timer");
    for _ in 0..5 {
        pair.set(2, 10_000);
        pair.run(29);
        pair.set(2, 40_000);
        pair.run(1);
    }
    assert!(pair.moves.is_empty() && pair.probes.is_empty());
    pair.set(2, 10_000);
    pair.run(11);
    assert_eq!(pair.why(2), (RelayRole::Spare, "rebalancing assigns it in 20 s".to_owned()));
    assert_eq!(pair.until_assigned(2), 20);
    assert_eq!(pair.circuit, PlacedCircuit { relay: NodeId(2), reason: Some(MoveReason::Nearer) });
    assert_eq!(pair.probes, pair.moves);
    pair.run(31);
    assert_eq!(pair.assignment.next_due(pair.now), None);
}

#[test]
fn update_pauses_rebalancing_after_a_spread_change_but_not_repair() {
    let mut pair = Pair::new(&[10, 10, 10], 2);
    pair.move_to(NodeId(2), MoveReason::Assigned);
    pair.spread = 1;
    pair.is_paused = true;
    pair.run(600);
    assert_eq!((pair.chosen(), pair.circuit.relay), (vec![1, 2], NodeId(2)));
    pair.is_paused = false;
    pair.run(31);
    assert_eq!((pair.chosen(), pair.circuit.relay), (vec![1], NodeId(1)));
    pair.is_paused = true;
    pair.path(1).away = Some(RelayExclusion::Drains);
    assert_eq!(pair.until_assigned(2), 3);
}

#[test]
fn failed_relay_backs_off_for_30_s_doubling_after_each_failure() {
    // Covers both the nearest relay and a relay that would only fill a free slot.
    for (round_trips_ms, spread) in [([10, 40], 1), ([10, 10], 2)] {
        let mut pair = Pair::new(&round_trips_ms, spread);
        let mut waits = Vec::new();
        for _ in 0..6 {
            pair.outage(1, 5);
            pair.run(1);
            assert!(pair.why(1).1.starts_with("deferred by a transient condition, retried by itself in "));
            waits.push(pair.until_assigned(1));
        }
        assert_eq!(waits, [30, 60, 120, 240, 300, 300]);
        pair.run(3_700);
        pair.outage(1, 5);
        assert_eq!(pair.until_assigned(1), 31, "an hour without failures should reset the backoff");
    }
}

#[test]
fn clean_restart_drain_and_absent_peer_do_not_count_as_relay_failures() {
    for absence in [Absence::Stopped, Absence::Excused] {
        let mut pair = Pair::new(&[10, 10], 2);
        pair.absence = absence;
        pair.outage(1, 5);
        assert_eq!(pair.until_assigned(1), 3, "{absence:?}");
        pair.outage(1, 5);
        assert_eq!(pair.until_assigned(1), if absence == Absence::Stopped { 31 } else { 3 }, "{absence:?} again");
    }
    let mut pair = Pair::new(&[10, 10], 2);
    pair.dead.insert(1);
    pair.run(5);
    pair.outage(2, 5);
    pair.dead.clear();
    assert_eq!(pair.until_assigned(1), 3);
}

#[test]
fn backoff_survives_a_restart_and_is_not_extended_by_a_wrong_clock() {
    for (clock_error, wait) in [(Duration::ZERO, 50), (Duration::from_hours(24), 60)] {
        let mut pair = Pair::new(&[10, 40], 1);
        for _ in 0..2 {
            pair.outage(1, 5);
            pair.run(11);
        }
        let mut kept = pair.assignment.setbacks();
        let setbacks = kept.get_mut(&NodeId(1)).unwrap();
        setbacks.wait_ends = setbacks.wait_ends.saturating_add(clock_error);
        pair.assignment = RelayAssignment::default();
        pair.assignment.restore(pair.now, kept);
        assert_eq!(pair.until_assigned(1), wait);
        pair.outage(1, 5);
        assert_eq!(pair.until_assigned(1), 121);
    }
}

#[test]
fn a_relay_on_probation_is_assigned_when_no_other_is_left() {
    let mut pair = Pair::new(&[10, 40], 1);
    pair.outage(1, 5);
    pair.run(5);
    pair.dead.insert(2);
    assert_eq!(pair.until_assigned(1), 3);
}

#[test]
fn transient_error_defers_a_move_with_backoff_and_is_not_a_failure() {
    let mut pair = Pair::new(&[20, 40], 1);
    pair.probe = ProbeResult::Transient;
    pair.set(2, 10_000);
    pair.run(1_100);
    let waits: Vec<u64> = pair.probes.windows(2).map(|two| two[1] - two[0]).collect();
    assert_eq!(waits, [30, 60, 120, 240, 300, 300]);
    assert!(pair.why(2).1.starts_with("deferred by a transient condition, retried by itself"));
    assert_eq!((pair.assignment.failed().count(), pair.moves.len()), (0, 0));
    pair.probe = ProbeResult::Answered;
    pair.until_assigned(2);
}

#[test]
fn failed_move_is_retried_after_5_min_or_immediately_on_request() {
    let mut pair = Pair::new(&[20, 40], 1);
    pair.probe = ProbeResult::Failed;
    pair.set(2, 10_000);
    pair.run(400);
    assert_eq!(pair.probes, [34, 334]);
    assert_eq!((pair.assignment.failed().collect::<Vec<_>>(), pair.chosen()), (vec![NodeId(2)], vec![1]));
    pair.probe = ProbeResult::Answered;
    pair.assignment.retry_failed(pair.now);
    assert_eq!((pair.until_assigned(2), pair.assignment.failed().count()), (2, 0));
}

#[test]
fn non_control_relay_is_assigned_once_reachable_regardless_of_latency() {
    let mut pair = Pair::new(&[10, 10], 2);
    pair.path(1).is_local = true;
    pair.path(2).is_local = true;
    pair.run(60);
    assert_eq!(pair.chosen(), [1, 2], "the link should stay on its working relays");
    pair.paths.insert(NodeId(3), PairRelay { round_trip: Some(Duration::from_millis(80)), ..PairRelay::default() });
    assert_eq!(pair.until_assigned(3), 31);
    pair.run(600);
    assert_eq!((pair.chosen(), pair.moves.len()), (vec![1, 3], 0));
    assert_eq!(pair.why(3), (RelayRole::Backup, "one relay must be outside the control nodes".to_owned()));
}

// After a node starts, its first flows open before any relay is assigned.
#[test]
fn flows_started_on_a_control_node_move_to_the_first_assigned_relay() {
    for (spread, reason, ends_on) in
        [(1, MoveReason::First, 2), (2, MoveReason::First, 1), (1, MoveReason::Assigned, 1)]
    {
        let mut pair = Pair::new(&[1, 100], spread);
        pair.assignment = RelayAssignment::default();
        pair.path(1).is_local = true;
        pair.circuit.reason = Some(reason);
        pair.run(600);
        assert!(pair.chosen().contains(&2));
        assert_eq!(pair.circuit.relay.0, ends_on, "a spread of {spread}, placed as {reason:?}");
        assert!(pair.moves.len() <= 1, "{:?}", pair.moves);
    }
}

#[test]
fn failover_between_control_nodes_does_not_move_flows_on_to_a_distant_backup() {
    let mut pair = Pair::new(&[10, 11, 80], 2);
    pair.path(1).is_local = true;
    pair.path(2).is_local = true;
    pair.run(60);
    assert_eq!(pair.chosen(), [1, 3]);
    pair.outage(1, 600);
    assert_eq!((pair.chosen(), pair.circuit.relay.0, pair.moves.len()), (vec![2, 3], 2, 1));
}

#[test]
fn open_flows_stay_on_a_relay_that_rejects_new_ones() {
    let mut pair = Pair::new(&[10, 11], 1);
    pair.path(1).away = Some(RelayExclusion::Refuses);
    assert_eq!(pair.until_assigned(2), 3);
    pair.run(10);
    pair.path(1).away = None;
    pair.run(600);
    assert!(pair.moves.is_empty(), "{:?}", pair.moves);
}

// Another relay's latency drops step by step, while some probes through the current relay are lost.
#[test]
fn move_needs_a_30_percent_and_5_ms_gain_and_ignores_missing_samples() {
    let mut pair = Pair::new(&[20, 40], 1);
    pair.set(2, 18_000);
    for _ in 0..360 {
        pair.path(1).round_trip = None;
        pair.run(1);
        pair.set(1, 20_000);
        pair.run(9);
    }
    for (round_trip_us, moves) in [(15_100, 0), (14_100, 0), (13_900, 1)] {
        pair.set(2, round_trip_us);
        pair.run(120);
        assert_eq!(pair.moves.len(), moves, "{round_trip_us} us vs 20 ms");
    }
    pair.set(2, 6_000);
    pair.set(1, 3_000);
    pair.run(600);
    assert_eq!(pair.moves.len(), 1, "a gain of 50% but only 3 ms is not enough");
}

// Two nearby relays crash, reject tunnels or slow down, each with its own period, while a distant relay always works.
// After four shorter waits, the pair returns to each nearby relay at most once every 5 min. Each return costs two
// moves.
#[test]
fn no_periodic_fault_causes_more_than_64_moves_an_hour() {
    let duty_cycles = [(3, 2), (13, 5), (35, 35), (100, 10), (305, 5), (200, 200)];
    for kinds in [["dies", "dies"], ["dies", "far"], ["far", "far"], ["refuses", "dies"]] {
        for (up_seconds, down_seconds) in duty_cycles {
            let mut pair = Pair::new(&[10, 11, 40], 2);
            for second in 0..3_600 {
                for (relay, kind) in (1..).zip(kinds) {
                    let is_failing =
                        (second + (relay - 1) * up_seconds) % (up_seconds + down_seconds + relay - 1) >= up_seconds;
                    match kind {
                        "dies" if is_failing => _ = pair.dead.insert(relay),
                        "dies" => _ = pair.dead.remove(&relay),
                        "refuses" => pair.path(relay).away = is_failing.then_some(RelayExclusion::Refuses),
                        _ => pair.set(relay, if is_failing { 90_000 } else { 10_000 }),
                    }
                }
                pair.run(1);
            }
            assert!(
                pair.moves.len() <= 64,
                "{kinds:?}, up for {up_seconds} s and down for {down_seconds} s: {:?}",
                pair.moves
            );
        }
    }
}
