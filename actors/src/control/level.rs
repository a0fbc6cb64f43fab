//! Raises the cluster's format level, either automatically on the leader after the waiting period, or immediately at an
//! operator's request.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use postroad_cluster::{
    command::{Action, Command},
    control::releases::{self, Announcements},
    id::NodeId,
    limits::REPORT_INTERVAL,
    refusal::Refusal,
    state::ClusterState,
};
use postroad_core::level::Level;
use postroad_raft::Consensus;
use postroad_runtime::locks::lock;

use super::{ControlContext, client, service::ControlService};
use crate::ports::sleep;

/// How long to wait for every member to announce its release again. This allows for one late report.
const ANNOUNCEMENTS_TIMEOUT: Duration = REPORT_INTERVAL.saturating_mul(2);

/// How often the other control nodes are polled during that wait.
const ANNOUNCEMENTS_PAUSE: Duration = Duration::from_millis(500);

/// Raises the level whenever this node is the leader and a raise is due. Returns once the cluster is at the highest
/// level that this node supports.
pub(super) async fn raise_when_due(context: Arc<ControlContext>, consensus: Consensus) {
    let node = &context.node;
    let mut term = 0;
    while consensus.state().level < node.settings.release.level {
        sleep(&*node.clock, REPORT_INTERVAL).await;
        let state = consensus.state();
        if std::mem::replace(&mut term, consensus.leadership().get().term) != term {
            lock(&context.releases).restart_wait();
        }
        if !consensus.is_leader()
            || !lock(&context.releases).may_raise(&state, node.settings.level_raise_wait, node.now())
        {
            continue;
        }
        if releases::behind(&state, &announcements_from_now(&context, &state).await, state.level.next()).is_some() {
            continue;
        }
        // An update may have started during the wait for announcements.
        if consensus.state().updates.holds_level() {
            continue;
        }
        let action = Action::LevelRaise { level: state.level.next(), last_node: state.last_node };
        let proposed = consensus.propose(Command { at: node.wall(), proposer: node.me, expected: None, action }).await;
        let level = state.level.next();
        tracing::info!(%level, ?proposed, "proposed the next format level because every node supports it");
    }
}

/// Collects the announcements that members make after this call starts. An earlier announcement may come from a node
/// that has since stopped in order to downgrade.
async fn announcements_from_now(context: &ControlContext, state: &ClusterState) -> Announcements {
    let node = &context.node;
    let next = state.level.next();
    let began = node.now();
    loop {
        let mut announced = context.client.announcements(context).await;
        // Waiting does not help if a node runs an older release or is not reporting.
        if releases::behind(state, &announced, next).is_some() {
            return announced;
        }
        let waited = node.now().duration_since(began);
        announced.retain(|_, announced| u128::from(announced.age_ms) <= waited.as_millis());
        if releases::behind(state, &announced, next).is_none() || waited >= ANNOUNCEMENTS_TIMEOUT {
            return announced;
        }
        sleep(&*node.clock, ANNOUNCEMENTS_PAUSE).await;
    }
}

impl ControlService {
    /// Raises the level now, to the highest level that every member supports. Returns the levels before and after,
    /// which are equal if the cluster is already at this release's highest level.
    ///
    /// # Errors
    ///
    /// Returns `LEVEL_TOO_LOW` with the nodes that are behind, or an error if the leader cannot be reached.
    pub async fn raise_level(&self) -> Result<(Level, Level), Refusal> {
        let context = &self.context;
        let state = context.group().ok_or_else(client::not_control)?.state();
        let mut level = state.level;
        if level >= context.node.settings.release.level {
            return Ok((level, level));
        }
        let announced = announcements_from_now(context, &state).await;
        while level < context.node.settings.release.level {
            if releases::behind(&state, &announced, level.next()).is_none() {
                level = level.next();
                self.propose(Action::LevelRaise { level, last_node: state.last_node }, None).await?;
            } else if level == state.level {
                return Err(releases::name_behind(&state, &announced, &format!("the format level stays at {level}")));
            } else {
                break;
            }
        }
        Ok((state.level, level))
    }

    /// Raises the level to `needed` and no further, without waiting for the `lost` nodes. They may run an older
    /// release, so the caller must revoke them next.
    ///
    /// # Errors
    ///
    /// Returns `LEVEL_TOO_LOW` if another node is behind, or an error if the leader cannot be reached.
    #[doc(hidden)]
    pub async fn raise_level_without(&self, lost: &BTreeSet<NodeId>, needed: Level) -> Result<(), Refusal> {
        let state = self.context.group().ok_or_else(client::not_control)?.state();
        let mut level = state.level;
        if level >= needed {
            return Ok(());
        }
        let mut survivors = ClusterState::clone(&state);
        survivors.nodes.retain(|node, _| !lost.contains(node));
        let announced = announcements_from_now(&self.context, &survivors).await;
        while level < needed {
            if releases::behind(&survivors, &announced, level.next()).is_some() {
                survivors.level = level;
                let message = format!("this requires format level {needed}, but the cluster is at level {level}");
                return Err(releases::name_behind(&survivors, &announced, &message));
            }
            level = level.next();
            self.propose(Action::LevelRaise { level, last_node: state.last_node }, None).await?;
        }
        Ok(())
    }
}
