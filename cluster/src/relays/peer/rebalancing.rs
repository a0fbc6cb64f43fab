//! Decides when a pair checks its relays, and which circuits it moves automatically or at an operator's request.
//!
//! The dialing end runs a *round* of checks, one per second, after an input of its [`RelayAssignment`] changes or one
//! of the assignment's timers expires. Between rounds the pair handles no events. One check has these steps:
//!
//! 1. `Event::CheckTimer` triggers [`Effect::Observe`].
//! 2. `Event::Observed` updates the assignment. If a new assignment is due, [`Effect::Probe`] tests its relays first.
//! 3. [`Effect::Rebalance`] moves each circuit that is on the wrong relay.
//! 4. The pair opens, reuses or closes circuits to match the assignment.

use std::collections::{BTreeMap, VecDeque};

use postroad_core::{
    behavior::{ReplyId, Turn},
    time::{MonotonicTime, WallTime},
    trace::TraceId,
};
use serde::{Deserialize, Serialize};

use super::{CircuitSummary, Effect, Peer};
use crate::{
    id::{CircuitId, NodeId},
    limits::{LATE_ASSIGNMENT_PAUSE, REBALANCES_KEPT_MAX, SPREAD_CHECK_INTERVAL, SPREAD_CHECKS_STABLE},
    relays::{
        assignment::{Absence, Observation, ProbeResult, RelayAssignment, RelayExclusion, Setbacks},
        circuit::MoveReason,
    },
};

type CircuitSummaries = BTreeMap<CircuitId, CircuitSummary>;

/// The state of a pair's rebalancing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rebalancing {
    pub assignment: RelayAssignment,
    /// The most recent moves, oldest first.
    pub moves: VecDeque<CompletedMove>,
    /// The setbacks that are on disk.
    stored: BTreeMap<NodeId, Setbacks>,
    /// The result of the last check, if the pair's circuits have been adjusted to it.
    applied: Option<(Vec<NodeId>, CircuitSummaries)>,
    /// The number of checks left in this round, or 0 between rounds.
    checks_left: u32,
    /// The latest time to which an overload may postpone the checks of this round.
    postponable_until: MonotonicTime,
    /// Whether an [`Effect::WatchInputs`] is outstanding, which means that no input has changed since it was emitted.
    is_watching: bool,
    /// Whether a relay was rejecting tunnels during this round.
    was_refused: bool,
    is_revocation_pending: bool,
}

/// The input of one check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PairCheck {
    pub observation: Observation,
    /// Why each relay would be missing from the pair's paths.
    pub absences: BTreeMap<NodeId, Absence>,
    /// The established circuits.
    pub circuits: CircuitSummaries,
    /// Whether a relay has yet to apply a revocation, and is not stale for it yet.
    pub is_revocation_pending: bool,
}

/// A circuit that a rebalancing has moved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompletedMove {
    pub at: WallTime,
    pub from: Option<NodeId>,
    pub to: NodeId,
    /// The reason for an automatic move, or `None` if an operator requested it.
    pub reason: Option<MoveReason>,
    pub trace: Option<TraceId>,
}

impl Rebalancing {
    /// Makes the next check adjust the circuits even if its result is unchanged, because a move may have failed.
    pub(super) fn apply_again(&mut self) {
        self.applied = None;
    }

    pub(super) fn restore(
        &mut self,
        now: MonotonicTime,
        stored: BTreeMap<NodeId, Setbacks>,
        effects: &mut Vec<Effect>,
    ) {
        self.assignment.restore(now, stored.clone());
        self.stored = stored;
        self.start_round(now, effects);
    }

    fn start_round(&mut self, now: MonotonicTime, effects: &mut Vec<Effect>) {
        if !self.is_watching {
            self.is_watching = true;
            effects.push(Effect::WatchInputs);
        }
        // Run one more check than must agree, because the first may precede a probe's reply.
        self.checks_left = SPREAD_CHECKS_STABLE + 1;
        self.postponable_until = now.saturating_add(LATE_ASSIGNMENT_PAUSE);
        self.was_refused = false;
        schedule_check(now, effects);
    }

    pub(super) fn on_inputs_changed(&mut self, now: MonotonicTime, effects: &mut Vec<Effect>) {
        self.is_watching = false;
        if self.checks_left == 0 {
            self.start_round(now, effects);
        }
    }

    pub(super) fn on_timer(&mut self, now: MonotonicTime, effects: &mut Vec<Effect>) {
        if self.checks_left == 0 {
            self.start_round(now, effects);
            return;
        }
        effects.push(Effect::Observe {
            chosen: self.assignment.chosen().to_vec(),
            known: self.assignment.known_relays(),
            // Failovers need no assignment, and new circuits would add load.
            unless_overloaded: now < self.postponable_until,
        });
    }

    pub(super) fn on_probed(
        &mut self,
        now: MonotonicTime,
        results: Option<&BTreeMap<NodeId, ProbeResult>>,
        effects: &mut Vec<Effect>,
    ) {
        if let Some(results) = results {
            self.assignment.probed(now, results);
        }
        self.move_circuits(now, effects);
        effects.push(Effect::ListCircuits);
    }

    /// Returns whether any circuit has to move. If a move fails, the next check sees where the circuit is and retries.
    fn move_circuits(&self, now: MonotonicTime, effects: &mut Vec<Effect>) -> bool {
        let moves = self.assignment.moves(now);
        effects.extend(moves.iter().map(|&(circuit, relay, reason)| Effect::Rebalance { circuit, relay, reason }));
        !moves.is_empty()
    }

    pub(super) fn on_moved(&mut self, completed: CompletedMove) {
        if self.moves.len() >= REBALANCES_KEPT_MAX {
            self.moves.pop_front();
        }
        self.moves.push_back(completed);
    }

    fn plan_next_check(&mut self, now: MonotonicTime, effects: &mut Vec<Effect>) {
        self.checks_left = self.checks_left.saturating_sub(1);
        // Nothing signals the end of a backoff or that a relay has become stale, so these conditions are polled.
        let must_poll = self.was_refused || self.is_revocation_pending;
        if self.checks_left > 0 {
            schedule_check(now, effects);
        } else if must_poll || !self.is_watching {
            self.start_round(now, effects);
        } else if let Some(at) = self.assignment.next_due(now) {
            effects.push(Effect::CheckAt { at });
        }
    }
}

/// Aligns the checks of all pairs, so that the node wakes up once for them regardless of the number of peers.
pub(super) fn schedule_check(now: MonotonicTime, effects: &mut Vec<Effect>) {
    let interval = SPREAD_CHECK_INTERVAL.as_nanos() as u64;
    effects.push(Effect::CheckAt { at: MonotonicTime((now.0 / interval + 1) * interval) });
}

impl Peer {
    pub(super) fn on_observed(&mut self, turn: Turn, check: PairCheck, effects: &mut Vec<Effect>) {
        let PairCheck { observation, absences, circuits, is_revocation_pending } = check;
        let state = &mut self.rebalancing;
        state.was_refused |= observation.paths.values().any(|relay| relay.away == Some(RelayExclusion::Refuses));
        state.is_revocation_pending = is_revocation_pending;
        let absence = |relay| absences.get(&relay).copied().unwrap_or(Absence::Unexplained);
        state.assignment.check(turn.now, observation, absence);
        let relays = state.assignment.probes_due(turn.now);
        if !relays.is_empty() {
            effects.push(Effect::Probe { relays });
        } else if state.move_circuits(turn.now, effects) {
            effects.push(Effect::ListCircuits);
        } else {
            self.finish_check(turn, circuits, effects);
        }
    }

    pub(super) fn finish_check(&mut self, turn: Turn, circuits: CircuitSummaries, effects: &mut Vec<Effect>) {
        let state = &mut self.rebalancing;
        let setbacks = state.assignment.setbacks();
        if setbacks != state.stored {
            state.stored.clone_from(&setbacks);
            effects.push(Effect::StoreSetbacks { setbacks });
        }
        state.plan_next_check(turn.now, effects);
        let result = (state.assignment.chosen().to_vec(), circuits);
        if state.applied.as_ref() != Some(&result) {
            state.applied = Some(result.clone());
            self.assign(turn, result.0, result.1, effects);
        }
    }

    /// Starts an operator's move. The relay's probation ends, so that the circuit stays there.
    pub(super) fn on_move_requested(
        &mut self,
        reply: ReplyId,
        circuit: CircuitId,
        relay: NodeId,
        effects: &mut Vec<Effect>,
    ) {
        self.rebalancing.assignment.trust(relay);
        self.selection.requested.insert(circuit, relay);
        effects.push(Effect::AwaitChannel { reply, circuit, relay });
    }
}
