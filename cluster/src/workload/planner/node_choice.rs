//! Chooses the best nodes for additional replicas.

use super::{facts::Facts, knowledge::Planner};
use crate::{
    failure_domain::FailureDomain,
    id::NodeId,
    workload::{record::WorkloadRecord, voters::shared_with},
};

/// Whether the cluster state and earlier failures allow a new replica on a node.
pub(super) fn may_get_replica(facts: Facts<'_>, node: NodeId) -> bool {
    let record = facts.record;
    (record.spec.on.is_empty() || record.spec.on.contains(&node))
        && record.may_use_data_on(node)
        && !record.placements.contains_key(&node)
        && facts.planner.agreed.nodes.get(&node).is_some_and(|known| known.may_run)
        && !facts.has_failed_on(node)
}

/// The best nodes that could start another replica immediately.
pub(super) fn ready_nodes(facts: Facts<'_>, taken: &[NodeId], count: usize) -> Vec<NodeId> {
    let images = facts.images(facts.record.revision_to_place());
    best_nodes(facts, taken, count, |node| images.are_on(node))
}

/// Returns the best nodes that could run another replica and that pass `accepts`, in the operator's order if there is
/// one. Otherwise, nodes are ranked by how few replicas share their failure domain, and then by free capacity.
pub(super) fn best_nodes(
    facts: Facts<'_>,
    taken: &[NodeId],
    count: usize,
    accepts: impl Fn(NodeId) -> bool,
) -> Vec<NodeId> {
    if count == 0 {
        return Vec::new();
    }
    let Facts { planner, name, record, .. } = facts;
    let is_free = |node: NodeId| {
        may_get_replica(facts, node) && !taken.contains(&node) && facts.is_live_host(node) && accepts(node)
    };
    let mut free: Vec<NodeId> = planner.agreed.nodes.keys().copied().filter(|node| is_free(*node)).collect();
    let will_stand_by = record.needs_preparation() || taken.len() >= facts.desired_replicas();
    let mut found: Vec<NodeId> = Vec::new();
    while found.len() < count {
        let domains = failure_domains(planner, taken.iter().chain(&found).copied());
        let rank = |node: NodeId| {
            let position = record.spec.order().iter().position(|listed| *listed == node);
            (position, shared_with(&planner.agreed.nodes[&node].domain, &domains))
        };
        let tie = |node: NodeId| {
            let standbys = if will_stand_by { count_standbys(facts, node) } else { 0 };
            (count_replicas(planner, node), standbys)
        };
        let Some(next) = planner.ledger.take_best(name, &mut free, None, rank, tie) else { break };
        found.push(next);
    }
    found
}

/// The best node for one more replica. A node that has the images comes first.
pub(super) fn best_node(facts: Facts<'_>, taken: &[NodeId]) -> Option<NodeId> {
    ready_nodes(facts, taken, 1).pop().or_else(|| best_nodes(facts, taken, 1, |_| true).pop())
}

/// The node that would get a replica if another node were lost. A node that is still stopping a replica is the last
/// choice.
pub(super) fn next_node(facts: Facts<'_>) -> Option<NodeId> {
    let placed: Vec<NodeId> = facts.record.placements.keys().copied().collect();
    if let Some(node) = best_node(facts, &placed) {
        return Some(node);
    }
    let staying: Vec<NodeId> = facts.staying().collect();
    let mut later = facts.record.clone();
    later.placements.retain(|_, placement| !placement.is_leaving);
    best_node(Facts { record: &later, ..facts }, &staying)
}

pub(super) fn failure_domains(planner: &Planner, nodes: impl Iterator<Item = NodeId>) -> Vec<&FailureDomain> {
    nodes.filter_map(|node| planner.agreed.nodes.get(&node)).map(|known| &known.domain).collect()
}

/// The number of other workloads for which a node is a standby. Without this tie-breaker, workloads that are added
/// together would choose the same nodes.
fn count_standbys(facts: Facts<'_>, node: NodeId) -> usize {
    let stands_by = |record: &WorkloadRecord| record.standbys.contains(&node) || record.spare(node).is_some();
    let workloads = facts.planner.agreed.workloads.iter();
    workloads.filter(|(other, record)| *other != facts.name && stands_by(record)).count()
}

fn count_replicas(planner: &Planner, node: NodeId) -> usize {
    let placed = planner.agreed.workloads.values().filter(|record| record.placements.contains_key(&node));
    placed.count() + count_first_candidacies(planner, node)
}

/// The number of leases for which a node is the first candidate.
pub(super) fn count_first_candidacies(planner: &Planner, node: NodeId) -> usize {
    planner.agreed.workloads.values().filter(|record| record.lease.candidates.first() == Some(&node)).count()
}
