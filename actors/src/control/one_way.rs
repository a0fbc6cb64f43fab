//! Handles a control node that can connect to the others but accepts no connections, because its port is blocked or
//! its address has changed.

use std::{collections::BTreeMap, time::Duration};

use postroad_cluster::{
    control::{leader::Leader, pairs::MissingReports},
    limits::REPORT_INTERVAL,
};
use postroad_core::time::Clock as _;
use postroad_raft::Consensus;
use postroad_runtime::{handle::Handle, locks::lock};

use super::{ControlContext, broken_pairs};
use crate::{
    component::StatusInput,
    context::NodeContext,
    problem::{ProblemCollector, Severity, immediate},
};

/// Whether this leader should step down because its followers cannot connect to it.
pub(super) fn should_step_down(
    node: &NodeContext,
    consensus: &Consensus,
    actor: &Handle<Leader>,
    missing: &mut MissingReports,
) -> bool {
    let Some((leader, _)) = actor.published() else { return false };
    let raft = consensus.status();
    let mut responding = BTreeMap::new();
    // Overload also delays reports, and during a membership change a simple majority is not a quorum.
    if node.clock.grace().is_zero() && !raft.changing {
        for (id, follower) in &raft.followers {
            let silence = follower.silent_ms.map_or(Duration::MAX, Duration::from_millis);
            if raft.voters.contains_key(id) && silence <= node.settings.timeouts.election_max {
                responding.insert(*id, leader.heard.get(id).copied());
            }
        }
    }
    missing.should_step_down(node.now(), raft.voters.len(), &responding)
}

/// Reports that the leader cannot connect to this control node. The node hears from no leader, but it knows that there
/// is one because the delivery of its reports is still confirmed.
pub(crate) fn report(context: &ControlContext, input: &StatusInput<'_>, collector: &mut ProblemCollector<'_>) {
    let Some(group) = context.group().filter(|group| group.leader().is_none() && !group.is_leader()) else { return };
    let Some((_, delivered_at)) = *lock(&context.last_delivery) else { return };
    let node = &context.node;
    let age = node.now().duration_since(delivered_at);
    // A report from before the leader's last message proves nothing, because the leader may have died since.
    let is_current = age <= REPORT_INTERVAL * 2 && age + node.settings.timeouts.election_max < group.leaderless_for();
    let controls = group.state().controls();
    let reaches_all = controls.keys().all(|other| *other == node.me || broken_pairs::is_reachable(node, *other));
    if !is_current || !reaches_all || group.status().stopped.is_some() {
        return;
    }
    // This node no longer receives the log, so only its snapshot has the address that the leader dials.
    let Some(address) = node.stored_identity().controls.remove(&node.me) else { return };
    let me = input.name(node.me);
    let message =
        format!("changes are blocked on {me}: the cluster has a leader, but it cannot connect to {me} at {address}");
    let hint = format!(
        "Make changes on another control node for now. Check that the firewall of {me} allows inbound UDP and TCP at \
         {address}. If its address has changed, set relay.advertised in its configuration, then reload it: postroad \
         node reload"
    );
    collector.add(immediate(Severity::Failing, "CONTROL_NO_LEADER"), "control", message, hint);
}
