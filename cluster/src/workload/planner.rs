//! The planner, which runs on the leader. Once a second, it decides on the next change for each workload and proposes
//! it. It does so by evaluating the *concerns* that `planner/precedence.rs` lists in order of precedence.
//!
//! | Topic | Module |
//! |---|---|
//! | The leader's state, and how it is kept up to date | `knowledge`, `observation` |
//! | The inputs of a concern | `facts`, with `images`, `replicas` and `conditions` |
//! | The result of a concern, and its human-readable form | `answer`, `reason`, `wording` |
//! | One planning round over all workloads, and its limits | `round` |
//! | Observing failovers and restarts for the workloads' timelines | `timeline` |
//! | Choosing hosts for replicas | `node_choice`, `room`, `ledger` |
//!
//! The other files contain the concerns. The leader chooses the nodes for replicas without a lease. It never decides
//! where a replica with a lease runs, because that has to work without a leader.

use postroad_core::{
    behavior::{Behavior, Turn},
    time::MonotonicTime,
};

use self::facts::Facts;
#[doc(hidden)]
pub use self::{
    answer::{Answer, Finding},
    reason::Reason,
};
pub use self::{
    event::{Effect, Event},
    knowledge::{Agreed, Heard, NodeFacts, Planner, Progress, SeenReplicas, SeenRollout},
};
use super::{
    data::DataOrder,
    limits::{PLAN_INTERVAL, REPORT_PAUSE, VOTERS_MIN},
    record::WorkloadRecord,
    view::WorkloadReport,
    voters,
};
pub use crate::deprecated::in_workload_planner::*;
use crate::{
    id::{Name, NodeId},
    refusal::Refusal,
};

mod adoption;
mod answer;
mod candidates;
mod command_steps;
mod conditions;
mod data;
mod event;
mod facts;
mod failback;
mod image_host;
mod images;
mod knowledge;
mod lease_changes;
mod ledger;
mod lost_voters;
mod node_choice;
mod observation;
mod only_node;
mod placements;
mod precedence;
mod preparation;
mod reason;
mod renewal;
mod replicas;
mod restart_steps;
mod rollout_steps;
mod room;
mod round;
mod spares;
mod stop;
mod timeline;
mod voter_changes;
mod wording;

impl Behavior for Planner {
    const NAME: &'static str = "planner";
    type Event = Event;
    type Effect = Effect;

    fn on(&mut self, turn: Turn, event: Event, effects: &mut Vec<Effect>) {
        match event {
            Event::LeadershipChanged { term } => self.change_term(turn.now, term, effects),
            Event::StateChanged { agreed } => self.replace_agreed(*agreed),
            Event::Reported { from, report } => self.store_report(turn.now, from, report),
            Event::PlanTimer => self.plan(turn, effects),
            Event::ProposalDone => self.is_proposing = false,
            Event::Recorded => self.is_recording = false,
        }
    }
}

impl Planner {
    fn plan(&mut self, turn: Turn, effects: &mut Vec<Effect>) {
        let now = turn.now;
        if self.term.is_none() {
            return;
        }
        effects.push(Effect::PlanAfter { after: PLAN_INTERVAL });
        observation::observe_all(self, now);
        self.record(turn, effects);
        if self.is_proposing {
            return;
        }
        let decisions = round::decide_all(self, now);
        let steps = round::steps_to_propose(self, &decisions);
        round::remember_steps(self, now, &steps);
        if !steps.is_empty() {
            self.is_proposing = true;
            effects.push(Effect::Propose { steps });
        }
    }

    /// Proposes what the timelines are missing. This is independent of planning, so it never delays a step.
    fn record(&mut self, turn: Turn, effects: &mut Vec<Effect>) {
        if self.is_recording {
            return;
        }
        let observations = timeline::observe_all(self, turn);
        if !observations.is_empty() {
            self.is_recording = true;
            effects.push(Effect::Record { observations });
        }
    }

    /// Discards all observations from a previous Raft term.
    fn change_term(&mut self, now: MonotonicTime, term: Option<u64>, effects: &mut Vec<Effect>) {
        if self.term == term {
            return;
        }
        let agreed = core::mem::take(&mut self.agreed);
        *self = Self { term, since: now, agreed, ..Self::default() };
        if term.is_some() {
            effects.push(Effect::PlanAfter { after: PLAN_INTERVAL });
        }
    }

    /// Clears the backoff of changed workloads, so that earlier failures or moves do not delay an operator's change
    /// (AV-23, AV-27).
    fn replace_agreed(&mut self, agreed: Agreed) {
        let before = core::mem::replace(&mut self.agreed, agreed);
        let last_change = |agreed: &Agreed, name: &Name| agreed.workloads.get(name).map(|record| record.changed);
        let was_changed = |name: &Name| last_change(&before, name) != last_change(&self.agreed, name);
        self.returned.retain(|name, _| !was_changed(name));
        for (name, seen) in &mut self.replicas {
            if was_changed(name) {
                seen.failed.clear();
            }
        }
        self.reports.retain(|node, _| self.agreed.nodes.contains_key(node));
    }

    fn store_report(&mut self, now: MonotonicTime, from: NodeId, report: WorkloadReport) {
        if self.term.is_none() {
            return;
        }
        let since = match self.reports.get(&from) {
            Some(before) if now.duration_since(before.last) < REPORT_PAUSE => before.since,
            _ => now,
        };
        self.reports.insert(from, Heard { since, last: now, report });
        observation::observe_reported_trials(self, now, from);
    }

    /// Returns the findings that a planning round would produce for a workload now, with the deciding finding first.
    /// The list is empty if there is nothing to do. The round runs on a copy of the planner, so the reasons always
    /// match the real planner's reasons.
    ///
    /// Returns `None` if this planner is not the leader, or does not know the workload.
    #[doc(hidden)]
    #[must_use]
    pub fn explain(&self, now: MonotonicTime, name: &Name) -> Option<Vec<Finding>> {
        if self.term.is_none() || !self.agreed.workloads.contains_key(name) {
            return None;
        }
        let mut copy = self.clone();
        observation::observe_all(&mut copy, now);
        let mut decision = round::decide_all(&mut copy, now).remove(name).unwrap_or_default();
        if self.is_proposing {
            decision.postpone(Reason::ProposalUnanswered);
        }
        Some(decision.into_ranked_findings())
    }

    /// Creates a planner that has just received these nodes' reports. It only supports queries, and does not plan.
    #[must_use]
    pub fn of_reports(agreed: Agreed, reports: impl IntoIterator<Item = (NodeId, WorkloadReport)>) -> Self {
        let now = MonotonicTime::ZERO;
        let mut planner = Self { agreed, ..Self::default() };
        for (node, report) in reports {
            planner.reports.insert(node, Heard { since: now, last: now, report });
        }
        planner.ledger = room::new_ledger(&planner, now);
        planner
    }

    /// The node that would get a replica if another node were lost, according to the current reports. If no other node
    /// is available, this may be a node that is still stopping a replica.
    #[must_use]
    pub fn next_node(&self, name: &Name) -> Option<NodeId> {
        node_choice::next_node(Facts::find(self, MonotonicTime::ZERO, name)?)
    }

    /// The node on which a strict workload runs without a lease, or will run once it has given up its lease.
    #[doc(hidden)]
    #[must_use]
    pub fn only_node(&self, record: &WorkloadRecord) -> Option<NodeId> {
        only_node::settled_node(self, record)
    }

    /// Whether a new lease could get a majority of its voters from relays that are currently reporting and do not share
    /// a host with a control node.
    #[doc(hidden)]
    #[must_use]
    pub fn could_vote_without_control(&self) -> bool {
        let relays = self.relays_in_service(|relay| self.may_become_voter(MonotonicTime::ZERO, relay));
        let best = voters::choose(&relays);
        let off_control = best.iter().filter(|relay| !relay.is_on_control).count();
        off_control >= voters::majority(best.len().max(VOTERS_MIN))
    }

    /// Why the data of a drained owner cannot move now, according to the reports passed to [`Planner::of_reports`].
    #[doc(hidden)]
    #[must_use]
    pub fn drain_obstacle(&self, name: &Name, name_of: &dyn Fn(NodeId) -> String) -> Option<String> {
        data::moves::drain_obstacle(Facts::find(self, MonotonicTime::ZERO, name)?, name_of)
    }

    /// Checks an order against the reports passed to [`Planner::of_reports`]. The remaining checks run when the log
    /// entry is applied.
    ///
    /// # Errors
    /// Returns `DATA_OWNER_ANSWERS`, `DATA_NO_COPY` or `DATA_OWNER_UNCERTAIN` if a promotion or a discard is
    /// unnecessary, impossible or unsafe.
    #[doc(hidden)]
    pub fn check_data_order(
        &self,
        name: &Name,
        order: DataOrder,
        name_of: &dyn Fn(NodeId) -> String,
    ) -> Result<(), Refusal> {
        match Facts::find(self, MonotonicTime::ZERO, name) {
            Some(facts) => data::orders::check(facts, order, name_of),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests;
