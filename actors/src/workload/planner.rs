//! The actor that schedules workloads. It runs on every control node, and is idle except on the leader.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use postroad_cluster::{
    id::{Name, NodeId},
    workload::{
        WorkloadAction,
        change::{Change, RolloutStep, Step},
        limits::FAILURES_PROPOSED_MAX,
        planner::{Agreed, Effect, Event, Planner},
        report::ReplicaFailure,
        timeline::placement_trace,
    },
};
use postroad_core::{level::Level, trace::TraceId};
use postroad_raft::Consensus;
use postroad_runtime::{actor::EffectHandler, handle::Handle};

use crate::{
    agreement::{self, ControlPlane},
    context::NodeContext,
    ports::sleep,
};

/// How long a proposal waits for the output of failed replicas. Clients wait this much longer for the rollback.
const OUTPUT_WAIT: Duration = Duration::from_secs(1);

/// The format level from which the log can store a replica's output for a stalled rollout.
const STALLS_HAVE_OUTPUT: Level = Level(4);

/// Executes the planner's effects.
#[derive(Clone)]
pub(super) struct PlannerHandler {
    node: Arc<NodeContext>,
    consensus: Consensus,
    control: Arc<dyn ControlPlane>,
}

impl PlannerHandler {
    pub(super) const fn new(node: Arc<NodeContext>, consensus: Consensus, control: Arc<dyn ControlPlane>) -> Self {
        Self { node, consensus, control }
    }

    fn propose(&self, steps: BTreeMap<Name, Step>, me: &Handle<Planner>) {
        agreement::propose(&self.node, &self.consensus, me, WorkloadAction::Plan { steps }, Event::ProposalDone);
    }

    /// The node to ask for output, if the step marks a replica as failed but has no output for it. A node reports
    /// output only with failures that it detects itself, whereas the leader detects bad responses and stalls.
    fn node_to_ask(&self, workload: &Name, step: &Step) -> Option<NodeId> {
        match &step.change {
            Change::Rollout(RolloutStep::ReplicaFailed { node, failure }) if failure.output.is_empty() => Some(*node),
            Change::Rollout(RolloutStep::Stalled { node: Some(node), .. }) => {
                let state = self.consensus.state();
                let record = state.workloads.workloads.get(workload)?;
                let has_started =
                    record.history().held.is_none() && !record.is_command_due() && record.has_current(*node);
                (has_started && state.level >= STALLS_HAVE_OUTPUT).then_some(*node)
            }
            _ => None,
        }
    }

    /// Fetches the missing output for the steps, before the rollback replaces the replicas.
    async fn add_output(&self, steps: &mut BTreeMap<Name, Step>) {
        let asked = steps.iter().filter_map(|(name, step)| Some((name.clone(), self.node_to_ask(name, step)?)));
        let asked: Vec<(Name, NodeId)> = asked.take(FAILURES_PROPOSED_MAX).collect();
        for (workload, node) in asked {
            let output = self.control.last_output(node, workload.clone()).await;
            let Some(Step { change: Change::Rollout(step), .. }) = steps.get_mut(&workload) else { continue };
            match step {
                RolloutStep::ReplicaFailed { failure, .. } => {
                    **failure = ReplicaFailure { output, ..(**failure).clone() }.bounded();
                }
                RolloutStep::Stalled { reason, .. } => {
                    let failure = ReplicaFailure { reason: reason.clone(), output, ..ReplicaFailure::default() };
                    *step = RolloutStep::ReplicaStalled { node, failure: Box::new(failure.bounded()) };
                }
                _ => {}
            }
        }
    }
}

impl EffectHandler<Planner> for PlannerHandler {
    type Reply = ();

    fn handle_effect(&mut self, effect: Effect, me: &Handle<Planner>) {
        match effect {
            Effect::Propose { mut steps } => {
                if steps.iter().all(|(workload, step)| self.node_to_ask(workload, step).is_none()) {
                    return self.propose(steps, me);
                }
                let handler = self.clone();
                let planner = me.clone();
                me.spawn_in_trace(async move {
                    tokio::select! {
                        biased;
                        () = handler.add_output(&mut steps) => {}
                        () = sleep(&*handler.node.clock, OUTPUT_WAIT) => {}
                    }
                    handler.propose(steps, &planner);
                });
            }
            Effect::Record { observations } => {
                let action = WorkloadAction::Observe { observations };
                agreement::propose(&self.node, &self.consensus, me, action, Event::Recorded);
            }
            Effect::PlanAfter { after } => me.set_timer_after(after, 0, Event::PlanTimer),
        }
    }

    fn decision_trace(&self, effects: &[Effect]) -> Option<TraceId> {
        effects.iter().find_map(|effect| {
            let Effect::Propose { steps } = effect else { return None };
            placement_trace(steps)
        })
    }

    fn on_start(&mut self, me: &Handle<Planner>) -> Option<Event> {
        me.spawn(agreement::follow(
            self.consensus.clone(),
            me.clone(),
            |term| Event::LeadershipChanged { term },
            |state| Event::StateChanged { agreed: Box::new(Agreed::of(&state.workloads, state)) },
        ));
        None
    }
}
