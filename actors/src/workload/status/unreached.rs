//! Finds the nodes of a workload that a change has not reached, or cannot reach.

use std::collections::BTreeSet;

use postroad_cluster::{id::NodeId, workload::record::WorkloadRecord};
use postroad_core::collect::Collect;

use super::View;

impl View<'_> {
    /// The nodes that would have to apply a change to the workload, but cannot receive it.
    pub(super) fn unreached(&self, record: &WorkloadRecord) -> Vec<(String, String)> {
        let Some(state) = self.input.agreed.as_ref() else { return Vec::new() };
        if !self.input.has_fleet_view() {
            return Vec::new();
        }
        let voters = record.lease.voters.iter().map(|voter| voter.relay());
        let nodes: BTreeSet<NodeId> = record.targets().chain(voters).collect_set();
        let reason = |node: &NodeId| {
            if self.input.is_silent(*node) {
                return Some("it is not reporting to the control nodes".to_owned());
            }
            let release = self.input.releases.get(node).filter(|release| release.level < state.level)?;
            Some(format!(
                "its release {} is below the cluster's format level {}; start it with {}",
                release.version,
                state.level,
                state.level.releases()
            ))
        };
        let members = nodes.iter().filter(|node| state.nodes.contains_key(node));
        members.filter_map(|node| Some((self.input.name(*node), reason(node)?))).collect()
    }

    /// The unreachable nodes that should have stopped their replica, but may still be running it alongside its
    /// replacement (AV-53).
    pub(super) fn unfenced(&self, record: &WorkloadRecord) -> Vec<String> {
        let may_overlap =
            record.is_wanted() && record.spec.policy.mode().allows_overlap() && self.input.has_fleet_view();
        if !may_overlap {
            return Vec::new();
        }
        let leaving = record.placements.iter().filter(|(_, placement)| placement.is_leaving).map(|(node, _)| *node);
        leaving.filter(|node| self.input.is_silent(*node)).map(|node| self.input.name(node)).collect()
    }

    /// Whether a takeover by this node still needs an action by the leader, or a snapshot. The replica's host may be
    /// the only control node, in which case losing it would prevent both.
    pub(super) fn is_pending(&self, record: &WorkloadRecord, node: NodeId) -> bool {
        if record.adoption_under_way().is_some() {
            return true;
        }
        let lease = &record.lease;
        let knows = |node: NodeId| self.input.reports.get(&node).map(|report| report.snapshot.0 >= lease.revision);
        let voters = || lease.voters.iter().filter_map(|voter| knows(voter.relay()));
        // Unreachable voters are reported separately.
        let needed = voters().count().min(lease.voters.len() / 2 + 1);
        let is_known = knows(node) == Some(true) && voters().filter(|knows| *knows).count() >= needed;
        record.has_lease() && record.is_wanted() && !(lease.admits(node) && is_known && record.unconfirmed().is_none())
    }
}
