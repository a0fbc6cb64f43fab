//! Decides the next phase of each node in an update run, and which nodes start their turn.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{collect::Collect, time::WallTime};

use crate::{
    id::NodeId,
    limits::{REPORT_INTERVAL, REPORT_STALE},
    update::{
        fleet::{DrainState, Fleet, Kind, Member},
        installer::restart_note,
        limits::{LOCAL_DRAIN_TIMEOUT, PREPARE_TIMEOUT, RELAY_DRAIN_TIMEOUT, REPLACE_TIMEOUT, VOTES_TIMEOUT},
        plan::{ABSENT, undrained_note},
        record::{Phase, Run, RunState, Step, Transition, has_gone_back},
        view::Progress,
    },
};

/// The note of a step that is waiting for its node to give up leadership. Up to format level 3, the log identifies this
/// hold only by the text, which a leader of another release may have written. The text is therefore part of the format.
const LEADS: &str = "it leads; waiting for another control node to take over";

pub(super) enum Decision {
    Wait,
    Advance(BTreeMap<NodeId, Transition>),
    StepDown,
}

pub(super) struct DecisionInputs<'a> {
    pub(super) run: &'a Run,
    pub(super) fleet: &'a Fleet,
    pub(super) wall: WallTime,
    pub(super) leads_for: Duration,
}

const fn minutes(duration: Duration) -> u64 {
    duration.as_secs() / 60
}

fn is_proven(proven: &BTreeSet<&str>, member: &Member) -> bool {
    member.program().is_some_and(|program| proven.contains(program.architecture.as_str()))
}

impl DecisionInputs<'_> {
    pub(super) fn decide(&self) -> Decision {
        let steps = &self.run.steps;
        let has_fleet_reports = self.has_fleet_reports();
        let is_running = self.run.state == RunState::Running;
        let may_move = |step: &Step| match step.phase {
            Phase::Replacing => true,
            Phase::Rejoining => has_fleet_reports,
            _ => has_fleet_reports && is_running,
        };
        let next = |(node, step): (&NodeId, &Step)| {
            let next = self.next(*node, step).filter(|next| (next.phase, &next.note) != (step.phase, &step.note))?;
            Some((*node, next))
        };
        let mut transitions: BTreeMap<_, _> =
            steps.iter().filter(|(_, step)| may_move(step)).filter_map(next).collect_map();
        if transitions.is_empty() && has_fleet_reports && is_running {
            let leader = self.fleet.leader.and_then(|leader| steps.get(&leader));
            if leader.is_some_and(|step| step.phase == Phase::Held && step.note == LEADS) {
                return Decision::StepDown;
            }
            transitions = self.start_next_nodes();
        }
        // An entry without transitions finishes a run that had nothing to do.
        let is_complete = is_running && steps.values().all(|step| step.phase.is_settled());
        if transitions.is_empty() && !is_complete { Decision::Wait } else { Decision::Advance(transitions) }
    }

    /// Whether the leader has had time to hear from the fleet. A new leader starts without reports, and must not
    /// conclude that the nodes are absent.
    fn has_fleet_reports(&self) -> bool {
        let is_known = |(node, member): (&NodeId, &Member)| member.seen.is_some() || self.is_skipped(*node);
        self.leads_for >= REPORT_STALE || self.fleet.members.iter().all(is_known)
    }

    fn is_skipped(&self, node: NodeId) -> bool {
        self.run.steps.get(&node).is_none_or(|step| matches!(step.phase, Phase::Absent | Phase::Skipped))
    }

    /// Whether the step has lasted for `limit`. Time before this node became the leader does not count, because it
    /// could not receive the node's reports then.
    fn has_lasted(&self, step: &Step, limit: Duration) -> bool {
        self.wall.since(step.since).min(self.leads_for) >= limit
    }

    fn next(&self, node: NodeId, step: &Step) -> Option<Transition> {
        let Some(member) = self.fleet.members.get(&node) else {
            return (!step.phase.is_settled()).then(|| Transition::to(Phase::Skipped, "it was removed"));
        };
        match step.phase {
            Phase::Skipped | Phase::Failed | Phase::Unobserved => None,
            Phase::Done => self.done(member, step),
            Phase::Replacing => self.replacing(member, step),
            Phase::Rejoining => self.detect_regression(member, step).or_else(|| self.rejoining(node, member, step)),
            Phase::Observing => self.detect_regression(member, step).or_else(|| self.observing(member, step)),
            _ if member.seen.is_none() => Some(Transition::to(Phase::Absent, ABSENT)),
            Phase::Absent => Some(Transition::to(Phase::Waiting, "")),
            Phase::Waiting => self.waiting(member, step),
            Phase::Preparing => self.preparing(node, member, step),
            Phase::Held => self.hold_if_needed(node, step).or_else(|| self.take_out_of_service(node, member, step)),
            Phase::Draining => self.draining(node, member, step),
        }
    }

    fn waiting(&self, member: &Member, step: &Step) -> Option<Transition> {
        if member.runs(self.run.goal(step)) {
            // A node that was changed by a failed attempt gets another turn, to verify that it works.
            let needs_no_turn = !step.is_changed || self.run.is_restore;
            return needs_no_turn
                .then(|| Transition::to(Phase::Done, "it had that version already, and was not replaced"));
        }
        let obstacle =
            member.rejection_reason(&self.run.target).filter(|_| !self.run.is_restore || member.program().is_none());
        obstacle.map(|obstacle| Transition::to(Phase::Skipped, obstacle.message))
    }

    fn preparing(&self, node: NodeId, member: &Member, step: &Step) -> Option<Transition> {
        match member.progress(step.attempt) {
            Some(Progress::Failed(reason)) => Some(Transition::to(Phase::Failed, reason)),
            Some(Progress::Prepared) if member.runs(self.run.goal(step)) => Some(self.replaced(member, step)),
            Some(Progress::Prepared) => {
                self.hold_if_needed(node, step).or_else(|| self.take_out_of_service(node, member, step))
            }
            _ => self.has_lasted(step, PREPARE_TIMEOUT).then(|| {
                let note = format!("it has not prepared the release within {} min", minutes(PREPARE_TIMEOUT));
                Transition::to(Phase::Failed, note)
            }),
        }
    }

    /// Holds a node that the cluster cannot spare. If the hold lasts too long, the run fails and leaves the node
    /// unchanged.
    fn hold_if_needed(&self, node: NodeId, step: &Step) -> Option<Transition> {
        let hold = self.fleet.reason_to_hold(node, |other| self.is_skipped(other));
        let reason = hold.or_else(|| self.fleet.must_step_down(node).then(|| LEADS.to_owned()))?;
        if step.phase == Phase::Held && self.has_lasted(step, VOTES_TIMEOUT) {
            let note = format!("it was held for {} min and is unchanged: {reason}", minutes(VOTES_TIMEOUT));
            return Some(Transition::to(Phase::Failed, note));
        }
        Some(Transition::to(Phase::Held, reason))
    }

    fn take_out_of_service(&self, node: NodeId, member: &Member, step: &Step) -> Option<Transition> {
        if member.kind == Kind::Node {
            return Some(Transition::to(Phase::Replacing, ""));
        }
        match self.fleet.reason_not_to_drain(node) {
            Some(_) if self.awaits_sessions(node, step) => None,
            Some(reason) => Some(Transition::to(Phase::Replacing, undrained_note(&reason))),
            None => Some(Transition::to(Phase::Draining, "")),
        }
    }

    /// Whether to wait for sessions that are still connecting. A node that was just updated reports before all its
    /// sessions are up, so its next report decides.
    fn awaits_sessions(&self, relay: NodeId, step: &Step) -> bool {
        self.fleet.has_dialling_user(relay) && !self.has_lasted(step, REPORT_INTERVAL * 2)
    }

    fn draining(&self, node: NodeId, member: &Member, step: &Step) -> Option<Transition> {
        let note = match member.drain {
            Some(DrainState::Over) => String::new(),
            Some(DrainState::Cut) => {
                format!("the flows that had not moved after {} min were disconnected", minutes(RELAY_DRAIN_TIMEOUT))
            }
            None => undrained_note("an operator has resumed the relay"),
            Some(DrainState::Moving) if member.kind == Kind::Control && self.has_lasted(step, LOCAL_DRAIN_TIMEOUT) => {
                undrained_note(&format!("its flows have not moved within {} min", minutes(LOCAL_DRAIN_TIMEOUT)))
            }
            Some(DrainState::Moving) if self.awaits_sessions(node, step) => return None,
            // The relay that was supposed to take over the flows may have failed since.
            Some(DrainState::Moving) => undrained_note(&self.fleet.reason_not_to_drain(node)?),
        };
        Some(self.hold_if_needed(node, step).unwrap_or_else(|| Transition::to(Phase::Replacing, note)))
    }

    fn replacing(&self, member: &Member, step: &Step) -> Option<Transition> {
        match member.progress(step.attempt) {
            Some(Progress::Failed(reason)) => Some(Transition::to(Phase::Failed, reason)),
            Some(Progress::Replaced) if member.runs(self.run.goal(step)) => Some(self.replaced(member, step)),
            _ => self.has_lasted(step, REPLACE_TIMEOUT).then(|| {
                let note = format!("it has not reported the new program within {} min", minutes(REPLACE_TIMEOUT));
                Transition::to(Phase::Failed, note)
            }),
        }
    }

    fn replaced(&self, member: &Member, step: &Step) -> Transition {
        if member.kind == Kind::Node {
            self.verified(member, step)
        } else {
            Transition::to(Phase::Rejoining, &step.note)
        }
    }

    fn verified(&self, member: &Member, step: &Step) -> Transition {
        let is_observed = !self.run.is_restore
            && self.run.options.observe_seconds > 0
            && !is_proven(&self.proven(), member)
            && self.run.steps.values().any(|step| step.phase == Phase::Waiting);
        let phase = match self.run.state {
            _ if !is_observed => Phase::Done,
            RunState::Running => Phase::Observing,
            _ => Phase::Unobserved,
        };
        Transition::to(phase, &step.note)
    }

    /// Fails a node that received the release but has since rolled back or had its worker restarted.
    fn detect_regression(&self, member: &Member, step: &Step) -> Option<Transition> {
        let runs = &member.program()?.version;
        let note = match member.progress(step.attempt) {
            Some(Progress::Failed(reason)) => reason.clone(),
            // The supervisor rolls back to the previous binary if the new one keeps crashing.
            _ if runs != self.run.goal(step) => format!("it has gone back to {runs}; the node's log says why"),
            _ if self.run.is_restore => return None,
            _ => restart_note(runs, member.restart(self.wall.since(step.since))?),
        };
        Some(Transition::to(Phase::Failed, note))
    }

    /// Keeps watching a finished node. If it rolls back or crashes during the run, the run stops, because the release
    /// may be at fault. If the lost release was installed by an earlier run, the node gets another turn instead.
    fn done(&self, member: &Member, step: &Step) -> Option<Transition> {
        let runs = &member.program().filter(|_| !self.run.is_restore)?.version;
        let goal = self.run.goal(step);
        let has_gone_back = has_gone_back(runs, goal, step.previous.as_deref());
        if step.entry < self.run.id {
            return has_gone_back.then(|| Transition::to(Phase::Waiting, ""));
        }
        self.detect_regression(member, step).filter(|_| has_gone_back || step.is_changed && runs == goal)
    }

    /// Only a report from after the observation period proves that the worker survived the entire period.
    fn observing(&self, member: &Member, step: &Step) -> Option<Transition> {
        let Some(seen) = &member.seen else {
            return Some(Transition::to(Phase::Failed, "it has stopped reporting after its replacement"));
        };
        let has_lasted = self.has_lasted(step, Duration::from_secs(self.run.options.observe_seconds) + seen.age);
        has_lasted.then(|| Transition::to(Phase::Done, &step.note))
    }

    /// Returns the architectures on which the new binary is known to work.
    fn proven(&self) -> BTreeSet<&str> {
        let done = self.run.steps.iter().filter(|(_, step)| step.phase == Phase::Done && step.is_changed);
        done.filter_map(|(node, _)| Some(self.fleet.members.get(node)?.program()?.architecture.as_str())).collect_set()
    }

    fn rejoining(&self, node: NodeId, member: &Member, step: &Step) -> Option<Transition> {
        let Some(missing) = self.fleet.missing_role(node, step.entry) else {
            return Some(self.verified(member, step));
        };
        self.has_lasted(step, VOTES_TIMEOUT).then(|| {
            let note = format!("{} min after its replacement {missing}", minutes(VOTES_TIMEOUT));
            Transition::to(Phase::Failed, note)
        })
    }

    /// Returns the nodes whose turn starts now. Relays are updated one at a time, and the first node of each
    /// architecture is also updated alone.
    fn start_next_nodes(&self) -> BTreeMap<NodeId, Transition> {
        let members = self.fleet.in_update_order();
        let with_step =
            || members.iter().filter_map(|(node, member)| Some((*node, *member, self.run.steps.get(node)?)));
        let proven = self.proven();
        let must_update_alone = |member: &Member| member.kind != Kind::Node || !is_proven(&proven, member);
        let mut busy: Vec<(NodeId, &Member)> = with_step()
            .filter(|(.., step)| step.phase.is_under_way())
            .map(|(node, member, _)| (node, member))
            .collect();
        let mut turns = BTreeMap::new();
        for (node, member, _) in with_step().filter(|(.., step)| step.phase == Phase::Waiting) {
            let is_full =
                busy.len() >= self.run.options.batch as usize || busy.iter().any(|(_, other)| must_update_alone(other));
            if is_full || !busy.is_empty() && must_update_alone(member) {
                break;
            }
            if !busy.iter().any(|(other, _)| self.fleet.share_a_lease(node, *other)) {
                let runs = member.program().map(|program| program.version.clone());
                turns.insert(node, Transition { runs, ..Transition::to(Phase::Preparing, "") });
                busy.push((node, member));
            }
        }
        turns
    }
}
