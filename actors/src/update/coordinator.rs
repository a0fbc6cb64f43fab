//! The actor that coordinates an update run. It exists on every control node, but is active only on the leader during a
//! run.

use std::{collections::BTreeMap, sync::Arc};

use postroad_cluster::{
    control::update,
    id::NodeId,
    limits::REPORT_STALE,
    update::coordinator::{Coordinator, Effect, Event},
};
use postroad_core::collect::Collect;
use postroad_raft::Consensus;
use postroad_runtime::{actor::EffectHandler, handle::Handle};

use crate::{addresses, agreement, context::NodeContext};

type Me = Handle<Coordinator>;

pub(super) struct CoordinatorHandler {
    node: Arc<NodeContext>,
    consensus: Consensus,
}

impl CoordinatorHandler {
    pub(super) const fn new(node: Arc<NodeContext>, consensus: Consensus) -> Self {
        Self { node, consensus }
    }

    fn survey(&self) -> Event {
        let state = self.consensus.state();
        let raft = self.consensus.status();
        let now = self.node.now();
        let mut reports = BTreeMap::new();
        let mut heard = BTreeMap::new();
        if let Some((leader, _)) = addresses::leader(&self.node.registry).and_then(|leader| leader.published()) {
            let is_fresh =
                |node: &NodeId| leader.heard.get(node).is_some_and(|at| now.duration_since(*at) <= REPORT_STALE);
            reports.extend(
                leader.reports.iter().filter(|(node, _)| is_fresh(node)).map(|(node, report)| (*node, report.clone())),
            );
            heard.clone_from(&leader.heard);
        }
        let follows = |voter: NodeId| {
            let follower = raft.followers.get(&voter);
            voter == raft.me
                || follower.is_some_and(|follower| update::follows(follower.silent_ms, follower.lag_entries))
        };
        let mut fleet = update::fleet(&state, &reports, self.node.wall());
        for (node, member) in &mut fleet.members {
            if let Some((seen, at)) = member.seen.as_mut().zip(heard.get(node)) {
                seen.age = now.duration_since(*at);
            }
        }
        fleet.leader = raft.leader;
        fleet.control_voters = raft.voters.keys().map(|voter| (*voter, follows(*voter))).collect_map();
        Event::Surveyed { run: state.updates.run.clone(), fleet: Box::new(fleet) }
    }
}

impl EffectHandler<Coordinator> for CoordinatorHandler {
    type Reply = ();

    fn handle_effect(&mut self, effect: Effect, me: &Me) {
        match effect {
            Effect::Survey => {
                let _ = me.send(self.survey());
            }
            Effect::SurveyAfter { after } => me.set_timer_after(after, 0, Event::SurveyTimer),
            Effect::Propose { action } => agreement::propose(&self.node, &self.consensus, me, action, Event::Done),
            Effect::StepDown => {
                let consensus = self.consensus.clone();
                let back = me.clone();
                me.spawn(async move {
                    match consensus.step_down().await {
                        Ok(leader) => {
                            tracing::info!(%leader, "stepped down as leader because this node is updated next");
                        }
                        Err(error) => tracing::debug!(%error, "cannot step down for the update yet"),
                    }
                    let _ = back.send(Event::Done);
                });
            }
        }
    }

    fn on_start(&mut self, me: &Me) -> Option<Event> {
        me.spawn(agreement::follow(
            self.consensus.clone(),
            me.clone(),
            |term| Event::LeadershipChanged { term },
            |state| Event::StateChanged { is_active: state.updates.run.as_ref().is_some_and(|run| run.is_active()) },
        ));
        None
    }
}
