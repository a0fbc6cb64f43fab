//! Tracks the relays assigned to one pair of nodes over time.
//!
//! The assignment changes in two ways. A *repair* replaces lost relays and fills free slots within seconds. A
//! *rebalancing* unassigns a working relay and moves its open flows, so it waits until the new assignment has been
//! stable for 30 s.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{collect::Collect, time::MonotonicTime};
use serde::{Deserialize, Serialize};

use super::{
    PairRelay, RelayExclusion, assign_relays, is_near_enough,
    probation::{Absence, Probation, Setbacks, wait_after},
};
use crate::{
    id::{CircuitId, NodeId},
    limits::{REBALANCE_AFTER, REBALANCE_RETRY_MAX, SPREAD_CHECKS_STABLE},
    relays::circuit::MoveReason,
};

/// The state of a pair at one check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Observation {
    /// The relays through which a circuit has a channel.
    pub paths: BTreeMap<NodeId, PairRelay>,
    /// The circuits that currently have a relay.
    pub circuits: BTreeMap<CircuitId, PlacedCircuit>,
    pub spread: usize,
    /// Whether a fleet update is in progress. Its drains would undo any rebalancing.
    pub is_paused: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacedCircuit {
    pub relay: NodeId,
    /// The reason for the circuit's last move.
    pub reason: Option<MoveReason>,
}

/// The result of the probe that precedes a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProbeResult {
    Answered,
    /// The peer is busy or disconnected, or the relay is restarting.
    Transient,
    /// Both nodes have a session with the relay and the peer responds through other relays, but nothing gets through
    /// this relay.
    Failed,
}

/// A planned assignment that will replace the current one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Plan {
    pub(super) relays: Vec<NodeId>,
    pub(super) due: MonotonicTime,
    /// How many times a transient condition has deferred the plan.
    pub(super) deferrals: u32,
}

/// The relays that take a pair's new connections, and any pending changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelayAssignment {
    pub(super) chosen: Vec<NodeId>,
    pub(super) seen: Observation,
    pub(super) plan: Option<Plan>,
    pub(super) probations: BTreeMap<NodeId, Probation>,
    /// The relays to which a move has failed, with the time of the next attempt.
    pub(super) failures: BTreeMap<NodeId, MonotonicTime>,
    /// The last computed repair, and the number of consecutive checks that produced it.
    repair: (Vec<NodeId>, u32),
    /// The relays that a rebalancing has dropped and that still carry a circuit.
    leaving: BTreeSet<NodeId>,
    /// Whether the next plan retries a failed move, in which case it has already waited.
    is_retry: bool,
}

impl RelayAssignment {
    /// The relays that take new connections.
    #[must_use]
    pub fn chosen(&self) -> &[NodeId] {
        &self.chosen
    }

    /// The relays whose absence [`Self::check`] may ask about, in addition to those in the observation.
    pub(crate) fn known_relays(&self) -> Vec<NodeId> {
        self.probations.keys().copied().collect()
    }

    /// The relays to which a move has failed.
    pub fn failed(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.failures.keys().copied()
    }

    /// Assigns at most `spread` relays, once several consecutive calls produce the same result. This method has no
    /// clock, so it applies neither probation nor the rebalancing delay. [`Self::check`] applies both.
    pub fn update(&mut self, paths: &BTreeMap<NodeId, PairRelay>, spread: usize) {
        let found = assign_relays(&self.chosen, paths, spread);
        if self.is_stable(&found) {
            self.chosen = found;
        }
    }

    /// Counts the consecutive checks that produced `found`, and returns whether the result is now stable.
    fn is_stable(&mut self, found: &[NodeId]) -> bool {
        let checks = if self.repair.0 == found { self.repair.1.saturating_add(1) } else { 1 };
        self.repair = (found.to_vec(), checks);
        checks >= SPREAD_CHECKS_STABLE
    }

    /// Processes the result of a check. `absence` gives the reason why a relay is missing.
    pub fn check(&mut self, now: MonotonicTime, seen: Observation, absence: impl Fn(NodeId) -> Absence) {
        let before = core::mem::replace(&mut self.seen, seen);
        self.watch(now, &before, absence);
        self.repair(now);
        self.make_plan(now);
    }

    fn watch(&mut self, now: MonotonicTime, before: &Observation, absence: impl Fn(NodeId) -> Absence) {
        let Observation { paths, circuits, .. } = &self.seen;
        let is_up = |relay: &NodeId| paths.get(relay).is_some_and(PairRelay::is_up);
        // The other end moves a circuit only when it is forced to.
        let is_forced = |reason: MoveReason| reason.after_silence() || reason == MoveReason::Followed;
        let has_lost_circuit = |relay: NodeId| {
            let carried = before.circuits.iter().filter(|(_, placed)| placed.relay == relay);
            let mut after = carried.filter_map(|(circuit, _)| circuits.get(circuit));
            after.any(|placed| placed.relay != relay && placed.reason.is_some_and(is_forced))
        };
        let is_peer_unreachable = !paths.keys().any(is_up);
        for relay in paths.keys().filter(|relay| is_up(relay)) {
            self.probations.entry(*relay).or_default();
        }
        self.probations.retain(|relay, probation| {
            let has_lost_circuit = has_lost_circuit(*relay);
            if has_lost_circuit || !is_up(relay) {
                match absence(*relay) {
                    Absence::Removed => return false,
                    absence => {
                        probation
                            .missed(if is_peer_unreachable { Absence::Excused } else { absence }, has_lost_circuit);
                    }
                }
            }
            if is_up(relay) {
                probation.reached(now);
            }
            true
        });
        // A relay that has since disappeared or started draining is no longer a destination.
        let is_destination = |path: &PairRelay| matches!(path.away, None | Some(RelayExclusion::Refuses));
        self.failures.retain(|relay, _| paths.get(relay).is_some_and(is_destination));
        self.leaving.retain(|relay| circuits.values().any(|placed| placed.relay == *relay));
    }

    pub(super) fn probation_left(&self, now: MonotonicTime, relay: NodeId) -> Duration {
        self.probations.get(&relay).map_or(Duration::ZERO, |probation| probation.left(now))
    }

    /// The usable relays that are not impaired, have no failed move, and whose probation ends within `after`.
    fn trusted(&self, now: MonotonicTime, after: Duration) -> BTreeMap<NodeId, PairRelay> {
        self.usable(|relay, path| {
            !path.is_impaired && !self.failures.contains_key(&relay) && self.probation_left(now, relay) <= after
        })
    }

    fn usable(&self, holds: impl Fn(NodeId, &PairRelay) -> bool) -> BTreeMap<NodeId, PairRelay> {
        let usable = self.seen.paths.iter().filter(|(relay, path)| path.usable().is_some() && holds(**relay, path));
        usable.map(|(relay, path)| (*relay, path.clone())).collect_map()
    }

    /// Returns the relays to choose from. These are the trusted relays, falling back to the usable assigned relays, and
    /// then to all usable relays.
    fn eligible(&self, now: MonotonicTime, after: Duration) -> BTreeMap<NodeId, PairRelay> {
        let mut eligible = self.trusted(now, after);
        if eligible.is_empty() {
            eligible = self.usable(|relay, _| self.chosen.contains(&relay));
        }
        if eligible.is_empty() { self.usable(|_, _| true) } else { eligible }
    }

    fn repair(&mut self, now: MonotonicTime) {
        let paths = self.eligible(now, Duration::ZERO);
        let mut found = self.chosen.clone();
        found.retain(|relay| paths.is_empty() || paths.contains_key(relay));
        let filled = assign_relays(&found, &paths, self.seen.spread);
        if found.iter().all(|relay| filled.contains(relay)) {
            found = filled;
        }
        if self.is_stable(&found) && found != self.chosen {
            self.adopt(now, found, |path| path.away == Some(RelayExclusion::Refuses));
        }
    }

    /// Changes the assignment and returns the relays that were dropped. A dropped relay that matches `is_setback` gets
    /// a longer probation each time, so that a flapping condition cannot move flows back and forth.
    fn adopt(
        &mut self,
        now: MonotonicTime,
        relays: Vec<NodeId>,
        is_setback: impl Fn(&PairRelay) -> bool,
    ) -> Vec<NodeId> {
        let mut dropped = core::mem::replace(&mut self.chosen, relays);
        dropped.retain(|relay| !self.chosen.contains(relay));
        for relay in dropped.iter().filter(|relay| self.seen.paths.get(relay).is_some_and(&is_setback)) {
            self.probations.entry(*relay).or_default().record_setback(now, false);
        }
        dropped
    }

    /// Plans a rebalancing. The last 30 s of a probation count toward the time for which the plan must be stable.
    fn make_plan(&mut self, now: MonotonicTime) {
        let relays = assign_relays(&self.chosen, &self.eligible(now, REBALANCE_AFTER), self.seen.spread);
        let wait = if core::mem::take(&mut self.is_retry) { Duration::ZERO } else { REBALANCE_AFTER };
        if relays == self.chosen || self.seen.is_paused {
            self.plan = None;
        } else if self.plan.as_ref().is_none_or(|plan| plan.relays != relays) {
            self.plan = Some(Plan { relays, due: now.saturating_add(wait), deferrals: 0 });
        }
    }

    /// Returns the relays to probe now, in sequence: the relays in a plan that is due, and failed relays that are due
    /// for a retry.
    #[must_use]
    pub fn probes_due(&self, now: MonotonicTime) -> Vec<NodeId> {
        let planned = self.plan.iter().filter(|plan| plan.due <= now).flat_map(|plan| &plan.relays);
        let retried = self.failures.iter().filter(|(_, due)| **due <= now && !self.seen.is_paused);
        planned.chain(retried.map(|(relay, _)| relay)).copied().collect()
    }

    /// Processes the probe results, and applies the plan if all of its relays responded.
    pub fn probed(&mut self, now: MonotonicTime, results: &BTreeMap<NodeId, ProbeResult>) {
        for (relay, result) in results {
            let was_failed = self.failures.remove(relay).is_some();
            if *result == ProbeResult::Failed {
                self.failures.insert(*relay, now.saturating_add(REBALANCE_RETRY_MAX));
            } else if was_failed && *result == ProbeResult::Answered {
                self.probations.remove(relay);
                self.is_retry = true;
            }
        }
        let is_probed =
            |plan: &mut Plan| plan.due <= now && plan.relays.iter().all(|relay| results.contains_key(relay));
        let Some(mut plan) = self.plan.take_if(is_probed) else { return };
        let any = |result| plan.relays.iter().any(|relay| results.get(relay) == Some(&result));
        if any(ProbeResult::Failed) {
            return;
        }
        if any(ProbeResult::Transient) {
            plan.deferrals = plan.deferrals.saturating_add(1);
            plan.due = now.saturating_add(wait_after(plan.deferrals));
            self.plan = Some(plan);
            return;
        }
        let closest = plan.relays.iter().filter_map(|relay| self.seen.paths.get(relay)?.round_trip).min();
        let is_far = |path: &PairRelay| {
            path.round_trip.zip(closest).is_some_and(|(round_trip, to)| !is_near_enough(round_trip, to))
        };
        let dropped = self.adopt(now, plan.relays, is_far);
        self.leaving.extend(dropped);
    }

    /// Returns the circuits that should leave an unassigned relay, with their destinations. Load alone never moves a
    /// circuit.
    #[must_use]
    pub fn moves(&self, now: MonotonicTime) -> Vec<(CircuitId, NodeId, MoveReason)> {
        let Observation { paths, circuits, is_paused, .. } = &self.seen;
        let is_misplaced = |placed: &PlacedCircuit| !self.chosen.contains(&placed.relay);
        if *is_paused || !circuits.values().any(is_misplaced) {
            return Vec::new();
        }
        let trusted = self.trusted(now, Duration::ZERO);
        let assigned = || self.chosen.iter().filter_map(|relay| Some((*relay, trusted.get(relay)?.round_trip?)));
        let Some(closest) = assigned().map(|(_, round_trip)| round_trip).min() else { return Vec::new() };
        let load = |relay| circuits.values().filter(|placed| placed.relay == relay).count();
        let near = assigned().filter(|(_, round_trip)| is_near_enough(*round_trip, closest));
        let mut destinations: Vec<_> = near.map(|(relay, round_trip)| (load(relay), round_trip, relay)).collect();
        let is_off_control_nodes = self.chosen.iter().all(|relay| paths.get(relay).is_some_and(|path| !path.is_local));
        let reason = |&PlacedCircuit { relay, reason }: &PlacedCircuit| {
            let path = paths.get(&relay)?;
            // A circuit on a control node either started there before the first assignment or failed over to it. Move
            // it away, unless it was placed there deliberately, for example by an operator.
            let is_left_on_control_node = is_off_control_nodes && path.is_local && reason != Some(MoveReason::Assigned);
            let has_failed = self.probations.get(&relay).is_some_and(|probation| probation.has_failed_recently(now));
            match path.away {
                None if !is_near_enough(path.round_trip?, closest) => Some(MoveReason::Nearer),
                None if has_failed || is_left_on_control_node || self.leaving.contains(&relay) => {
                    Some(MoveReason::Assigned)
                }
                Some(RelayExclusion::Pending) => Some(MoveReason::Assigned),
                // A circuit leaves a draining relay automatically, and open flows stay on a relay that rejects new ones
                // (RP-21).
                _ => None,
            }
        };
        let misplaced = circuits.iter().filter(|(_, placed)| is_misplaced(placed));
        let moves = misplaced.filter_map(|(circuit, placed)| {
            let reason = reason(placed)?;
            let (load, _, to) = destinations.iter_mut().min()?;
            *load += 1;
            Some((*circuit, *to, reason))
        });
        moves.collect()
    }

    /// Returns when the next check is needed even if nothing changes, or `None` if the pair is in a steady state.
    #[must_use]
    pub fn next_due(&self, now: MonotonicTime) -> Option<MonotonicTime> {
        let waits = self.seen.paths.keys().map(|relay| self.probation_left(now, *relay)).filter(|wait| !wait.is_zero());
        let probations =
            waits.map(|left| if left > REBALANCE_AFTER { left.saturating_sub(REBALANCE_AFTER) } else { left });
        let retries = self.failures.values().copied().filter(|_| !self.seen.is_paused);
        let planned = self.plan.iter().map(|plan| plan.due).chain(self.is_retry.then_some(now));
        probations.map(|left| now.saturating_add(left)).chain(retries).chain(planned).min()
    }

    /// Returns the relays that have had setbacks. A node persists these across restarts.
    #[must_use]
    pub fn setbacks(&self) -> BTreeMap<NodeId, Setbacks> {
        let all = self.probations.iter().map(|(relay, probation)| (*relay, probation.setbacks));
        all.filter(|(_, setbacks)| setbacks.count > 0).collect_map()
    }

    /// Restores the setbacks that were saved before a restart.
    pub fn restore(&mut self, now: MonotonicTime, kept: BTreeMap<NodeId, Setbacks>) {
        self.probations.extend(kept.into_iter().map(|(relay, setbacks)| (relay, Probation::restored(now, setbacks))));
    }

    /// Makes all failed moves due for a retry immediately, at an operator's request.
    pub fn retry_failed(&mut self, now: MonotonicTime) {
        for due in self.failures.values_mut() {
            *due = now;
        }
    }

    /// Clears the relay's probation after an operator moved a circuit to it, so that the circuit stays there.
    pub fn trust(&mut self, relay: NodeId) {
        self.probations.remove(&relay);
        self.leaving.remove(&relay);
    }
}
