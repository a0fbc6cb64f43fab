//! Writes the results of the vote on relay reachability to the Raft log. Snapshots then carry them to the nodes that
//! assign relays (RP-18).

use std::sync::Arc;

use postroad_cluster::{
    command::{Action, Command},
    control::leader::Leader,
    limits::{REPORT_INTERVAL, REPORT_STALE},
    relays::reach::Verdicts,
};
use postroad_core::collect::Collect;
use postroad_raft::Consensus;
use postroad_runtime::handle::Handle;

use super::{ControlContext, log_trace};
use crate::ports::sleep;

/// Tallies the vote once per report interval while this node is the leader, and sleeps otherwise.
pub(super) async fn record(context: Arc<ControlContext>, consensus: Consensus, me: Handle<Leader>) {
    let node = &context.node;
    let mut leadership = consensus.leadership();
    loop {
        let term = leadership.get().term;
        let mut verdicts = Verdicts::new(node.now());
        while consensus.is_leader() && leadership.get().term == term {
            for action in changes(&context, &consensus, &me, &mut verdicts) {
                let command = Command { at: node.wall(), proposer: node.me, expected: None, action };
                if let Err(error) = log_trace::propose(&context, &consensus, command).await {
                    tracing::debug!(%error, "cannot record a relay's reachability; retrying at the next evaluation");
                }
            }
            sleep(&*node.clock, REPORT_INTERVAL).await;
        }
        if !consensus.is_leader() && !leadership.changed().await {
            return;
        }
    }
}

fn changes(
    context: &ControlContext,
    consensus: &Consensus,
    me: &Handle<Leader>,
    verdicts: &mut Verdicts,
) -> Vec<Action> {
    let Some((leader, _)) = me.published() else { return Vec::new() };
    let now = context.node.now();
    let present = leader.heard.iter().filter(|(_, heard)| now.duration_since(**heard) <= REPORT_STALE);
    let reports = present.filter_map(|(from, _)| Some((*from, &leader.reports.get(from)?.relays))).collect_map();
    let changes = verdicts.changes(now, &consensus.state().relays(), &reports).into_iter();
    let actions = changes.map(|(relay, is_unreachable)| Action::RelayVerdict { relay, is_unreachable });
    actions.filter(|action| action.needs_level() <= context.level()).collect()
}
