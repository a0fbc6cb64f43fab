//! The actor that runs the reachability vote. It exists on every control node, but is active only on the leader.

use std::{sync::Arc, time::Duration};

use postroad_cluster::health::{
    HealthAction,
    judge::{Agreed, Effect, Event, Judge},
};
use postroad_core::trace::TraceId;
use postroad_raft::Consensus;
use postroad_runtime::{actor::EffectHandler, handle::Handle};

use super::Health;
use crate::agreement;

type Me = Handle<Judge>;

/// Performs the judge's effects.
pub(crate) struct JudgeHandler {
    health: Arc<Health>,
    consensus: Consensus,
}

impl JudgeHandler {
    pub(crate) const fn new(health: Arc<Health>, consensus: Consensus) -> Self {
        Self { health, consensus }
    }
}

impl EffectHandler<Judge> for JudgeHandler {
    type Reply = ();

    fn handle_effect(&mut self, effect: Effect, me: &Me) {
        match effect {
            Effect::Propose { action } => {
                agreement::propose(&self.health.node, &self.consensus, me, action, Event::ProposalDone);
            }
            Effect::Remember { frame } => self.health.remember(frame),
            Effect::VoteAfter { after_ms } => {
                me.set_timer_after(Duration::from_millis(after_ms), 0, Event::VoteTimer);
            }
        }
    }

    /// Only a changed verdict is traced. Marks change too often on a lossy network.
    fn decision_trace(&self, effects: &[Effect]) -> Option<TraceId> {
        let Some(Effect::Propose { action: HealthAction::Judge { results } }) = effects.last() else { return None };
        let state = self.consensus.state();
        let changes_verdict = results.iter().any(|(server, judged)| {
            let before = state.health.servers.get(server).and_then(|record| record.verdict.as_ref());
            before.map(|record| record.verdict) != judged.verdict.as_ref().map(|(verdict, _)| *verdict)
        });
        changes_verdict.then(|| state.health.next_vote_trace())
    }

    fn on_start(&mut self, me: &Me) -> Option<Event> {
        me.spawn(agreement::follow(
            self.consensus.clone(),
            me.clone(),
            |term| Event::LeadershipChanged { term },
            |state| Event::StateChanged { agreed: Box::new(Agreed::of(&state.health, state)) },
        ));
        None
    }
}
