//! Classifies a workload's placed replicas by whether they are serving and whether they are worth keeping.

use super::facts::Facts;
use crate::{
    id::NodeId,
    workload::{limits::ENGINE_WAIT, record::WorkloadRecord, rollout::RestartState},
};

pub(super) struct Replicas {
    /// The nodes that should keep their replicas.
    pub(super) staying: Vec<NodeId>,
    /// The staying nodes whose replicas receive connections.
    pub(super) serving: Vec<NodeId>,
    /// The staying nodes that are reachable and allowed, and whose replicas are not failing. The others must be
    /// replaced.
    pub(super) fit: Vec<NodeId>,
}

impl Replicas {
    pub(super) fn new(facts: Facts<'_>) -> Self {
        let staying: Vec<NodeId> = facts.staying().collect();
        let serving: Vec<NodeId> = staying.iter().copied().filter(|node| facts.serves(*node)).collect();
        let is_only = staying.len() == 1 && facts.desired_replicas() == 1;
        let has_surplus = staying.len() > facts.desired_replicas();
        let is_fit = |node: NodeId| {
            // If no replica is serving, a replica that has not come up may just be slow, so it stays fit unless it
            // keeps failing. The exception is a sole replica: it counts as unfit so that a second replica starts
            // alongside it, and both stay until one of them serves.
            let fails = facts.has_failed_on(node) && (!serving.is_empty() || is_only || facts.keeps_failing(node));
            let is_unneeded = has_surplus && has_halted_restart(facts.record, node);
            facts.may_stay(node) && !facts.is_lost(node) && !is_stranded(facts, node) && !fails && !is_unneeded
        };
        let fit = staying.iter().copied().filter(|node| is_fit(*node)).collect();
        Self { staying, serving, fit }
    }
}

/// Whether a replica has not been serving for too long, and its node cannot start a new replica because its engine or
/// the images are unavailable.
fn is_stranded(facts: Facts<'_>, node: NodeId) -> bool {
    let idle_since = facts.planner.replicas.get(facts.name).and_then(|seen| seen.idle.get(&node));
    idle_since.is_some_and(|since| facts.time_since(*since) >= ENGINE_WAIT)
        && facts.is_heard(node)
        && !facts.images(facts.record.revision_on(node)).are_on(node)
        && facts.placement_report(node).is_none_or(|report| !report.serves)
}

/// Whether the restart has halted because the replica on this node failed.
pub(super) fn has_halted_restart(record: &WorkloadRecord, node: NodeId) -> bool {
    matches!(record.restart_state(), Some(RestartState::Halted(failure)) if failure.node == Some(node))
}
