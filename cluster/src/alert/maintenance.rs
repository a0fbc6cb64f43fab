//! Withholds the alerts for a drained node that is offline, because the operator has announced that.

use core::time::Duration;
use std::collections::BTreeMap;

use postroad_core::time::WallTime;

use super::{
    limits::CAUSE_LAG_MAX,
    message::{Problem, Severity},
    notifier::Causes,
};
use crate::{id::NodeId, state::ClusterState};

/// How long a drained node may be offline before it counts as lost. This allows for a distribution upgrade or a
/// provider's maintenance, but a host that does not boot is still reported.
pub const MAINTENANCE_MAX: Duration = Duration::from_mins(30);

/// Whether the operator has taken the node's workloads or its relay out of service.
#[must_use]
pub fn is_drained(state: &ClusterState, node: NodeId) -> bool {
    let has_drained_relay = state.nodes.get(&node).is_some_and(|record| record.drain.is_some());
    (state.workloads.drained.contains(&node) || has_drained_relay) && !state.awaits_host(node)
}

/// Removes the problems that report a node in maintenance, and the loss of redundancy that began with them. Anything
/// that affects clients is kept.
pub fn withhold(problems: &mut Vec<Problem>, causes: &Causes, state: &ClusterState, now: WallTime) {
    let mut planned = BTreeMap::new();
    for (_, record) in state.nodes.iter().filter(|(node, _)| is_drained(state, **node)) {
        let keys = [format!("CONTROL_SILENT control {}", record.name), format!("NODE_SILENT node {}", record.name)];
        for problem in problems.iter().filter(|problem| keys.contains(&problem.key())) {
            if now.since(problem.since) < MAINTENANCE_MAX {
                planned.insert(problem.key(), problem.since);
            }
        }
    }
    problems.retain(|problem| {
        let key = problem.key();
        let cause = causes.get(&key).and_then(Option::as_ref).and_then(|cause| planned.get(cause));
        let is_consequence = cause.is_some_and(|offline_since| offline_since.since(problem.since) <= CAUSE_LAG_MAX);
        // A node that is not a control node does not know that the relay is in maintenance.
        let is_harmless = problem.severity == Severity::AtRisk || problem.code == "SESSION_DOWN";
        !(planned.contains_key(&key) || is_consequence && is_harmless)
    });
}
