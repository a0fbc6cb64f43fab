//! The actor for the leader's duties. It runs on every control node and is idle on all but the leader.

use std::{sync::Arc, time::Duration};

use postroad_cluster::{
    command::{Action, Command},
    control::leader::{Effect, Event, Leader},
    id::{NodeId, Role},
    state::ClusterState,
};
use postroad_core::{
    collect::Collect,
    context::{ContextGuard, TraceContext},
    time::Clock as _,
};
use postroad_raft::Consensus;
use postroad_runtime::{actor::EffectHandler, handle::Handle};

use crate::control::{ControlContext, broken_pairs, expulsion, forward, level, log_trace, verdicts};

type Me = Handle<Leader>;

/// Executes the leader's effects.
pub(crate) struct LeaderHandler {
    context: Arc<ControlContext>,
    consensus: Consensus,
}

impl LeaderHandler {
    pub(crate) const fn new(context: Arc<ControlContext>, consensus: Consensus) -> Self {
        Self { context, consensus }
    }

    fn propose(&self, action: Action, relay: Option<NodeId>, me: &Me) {
        let is_renewal = matches!(action, Action::PolicyLeaseRenew);
        let command =
            Command { at: self.context.node.clock.wall(), proposer: self.context.node.me, expected: None, action };
        let consensus = self.consensus.clone();
        let back = me.clone();
        let context = Arc::clone(&self.context);
        me.spawn_in_trace(async move {
            if let Err(error) = log_trace::propose(&context, &consensus, command).await {
                tracing::debug!(%error, "proposal failed");
                if is_renewal {
                    let _ = back.send(Event::LeaseRenewalFailed);
                }
            }
            let _ = back.send(Event::ProposalDone { relay });
        });
    }

    /// Records in the log which relays are offline, at each lease renewal. Only the leader hears from all relays, and
    /// its successor must know when their policies expire (RP-48).
    fn record_offline_relays(&self, me: &Me) {
        let context = Arc::clone(&self.context);
        let consensus = self.consensus.clone();
        let back = me.clone();
        me.spawn(async move {
            let node = &context.node;
            let term = Some(consensus.leadership().get().term);
            let Some((leader, _)) = back.published().filter(|(leader, _)| leader.term == term) else { return };
            let now = node.now();
            let wall = node.wall();
            let heard = leader.heard.iter().map(|(from, at)| (*from, wall.before(now.duration_since(*at))));
            let changes = consensus.state().offline_changes(&heard.collect_map(), leader.since, wall);
            for action in changes.into_iter().filter(|action| action.needs_level() <= context.level()) {
                let command = Command { at: node.wall(), proposer: node.me, expected: None, action };
                if let Err(error) = log_trace::propose(&context, &consensus, command).await {
                    tracing::debug!(%error, "cannot record an offline relay; retrying at the next renewal");
                }
            }
        });
    }

    fn add_learner(&self, node: NodeId, address: String, me: &Me) {
        let consensus = self.consensus.clone();
        let back = me.clone();
        me.spawn(async move {
            match consensus.add_learner(node, address).await {
                Ok(()) => tracing::info!(%node, "learner added"),
                Err(error) => tracing::debug!(%node, %error, "cannot add the learner yet"),
            }
            let _ = back.send(Event::LearnerAdded { node });
        });
    }
}

fn agreed(state: &ClusterState, consensus: &Consensus) -> Event {
    let status = consensus.status();
    let member = |node: &NodeId| status.voters.contains_key(node) || status.learners.contains_key(node);
    Event::StateChanged {
        version: state.version,
        nodes: state.nodes.keys().copied().collect(),
        relays: state
            .nodes
            .iter()
            .filter(|(_, record)| record.roles.contains(&Role::Relay))
            .map(|(id, record)| (*id, record.ready))
            .collect_map(),
        strangers: state.controls().into_iter().filter(|(node, _)| !member(node)).collect_map(),
        drains: state.nodes.iter().filter_map(|(id, record)| Some((*id, record.drain?))).collect_map(),
    }
}

/// Notifies the actor of leadership and state changes for as long as the actor lives.
async fn follow(consensus: Consensus, me: Me) {
    let mut leadership = consensus.leadership();
    let mut applied = consensus.applied();
    let mut reported = 0;
    loop {
        let leading = leadership.get();
        let term = (leading.leader == Some(consensus.me())).then_some(leading.term);
        let _ = me.send(Event::LeadershipChanged { term });
        // This block drops the state before the wait. Otherwise applying the next entry would have to copy it.
        {
            let state = consensus.state();
            let trace = consensus.newest_trace(reported, state.version.0);
            let _during = ContextGuard::new(TraceContext { trace, by: Some("log".into()) });
            let _ = me.send(agreed(&state, &consensus));
            reported = state.version.0;
        }
        tokio::select! {
            biased;
            alive = leadership.changed() => if !alive { return },
            alive = applied.changed() => if !alive { return },
        }
    }
}

impl EffectHandler<Leader> for LeaderHandler {
    type Reply = ();

    fn handle_effect(&mut self, effect: Effect, me: &Me) {
        match effect {
            Effect::Propose { action, relay } => self.propose(*action, relay, me),
            Effect::AddLearner { node, address } => self.add_learner(node, address, me),
            Effect::PolicyLeaseAfter { after_ms } => {
                self.record_offline_relays(me);
                me.set_timer_after(Duration::from_millis(after_ms), 0, Event::LeaseTimer);
            }
            Effect::DrainTimerAfter { relay, after_ms } => {
                me.set_timer_after(Duration::from_millis(after_ms), relay.0, Event::DrainTimer { relay });
            }
        }
    }

    fn on_start(&mut self, me: &Me) -> Option<Event> {
        me.spawn(follow(self.consensus.clone(), me.clone()));
        me.spawn(level::raise_when_due(Arc::clone(&self.context), self.consensus.clone()));
        me.spawn(expulsion::expel_revoked(Arc::clone(&self.context), self.consensus.clone()));
        me.spawn(verdicts::record(Arc::clone(&self.context), self.consensus.clone(), me.clone()));
        me.spawn(broken_pairs::move_leadership(Arc::clone(&self.context), self.consensus.clone(), me.clone()));
        me.spawn(forward::forward_reports(Arc::clone(&self.context), self.consensus.clone()));
        let consensus = self.consensus.clone();
        let back = me.clone();
        me.spawn(async move {
            let reason = consensus.stopped().await;
            back.fail(format!("Raft has stopped on this control node: {reason}"));
        });
        None
    }
}
