//! The actor of the media configuration agent. It exists on every control node, but is active only on the leader.

use std::sync::Arc;

use postroad_cluster::media::{
    agent::{Agent, Agreed, Effect, Event},
    limits::AGENT_TICK,
    record::MediaAction,
};
use postroad_raft::Consensus;
use postroad_runtime::{actor::EffectHandler, handle::Handle};

use crate::{agreement, context::NodeContext};

/// Carries out the agent's effects.
pub(super) struct AgentHandler {
    pub(super) node: Arc<NodeContext>,
    pub(super) consensus: Consensus,
}

impl EffectHandler<Agent> for AgentHandler {
    type Reply = ();

    fn handle_effect(&mut self, effect: Effect, me: &Handle<Agent>) {
        match effect {
            Effect::Propose(confirmation) => {
                let action = MediaAction::Confirm(confirmation);
                agreement::propose(&self.node, &self.consensus, me, action, Event::ProposalDone);
            }
            Effect::TickLater => me.set_timer_after(AGENT_TICK, 0, Event::Tick),
        }
    }

    fn on_start(&mut self, me: &Handle<Agent>) -> Option<Event> {
        me.spawn(agreement::follow(self.consensus.clone(), me.clone(), Event::LeadershipChanged, |state| {
            Event::StateChanged(Agreed::of(&state.media, state))
        }));
        None
    }
}
