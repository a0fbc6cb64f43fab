//! The nodes on which a workload depends: those that are unreachable now, and those that are single points of failure.

use std::collections::BTreeSet;

use postroad_cluster::{id::NodeId, workload::record::WorkloadRecord};
use postroad_core::collect::Collect;

use super::View;

impl View<'_> {
    /// The nodes that would have to carry out a change of the workload, and get none.
    pub(super) fn unreached(&self, record: &WorkloadRecord) -> Vec<(String, String)> {
        let Some(state) = self.input.agreed.as_ref().filter(|_| self.input.knows_fleet()) else { return Vec::new() };
        let voters = record.lease.voters.iter().map(|voter| voter.relay());
        let nodes: BTreeSet<NodeId> = record.targets().chain(voters).collect_set();
        let why = |node: &NodeId| {
            if self.input.is_silent(*node) {
                return Some("it does not report to the control nodes".to_owned());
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
        members.filter_map(|node| Some((self.input.name(*node), why(node)?))).collect()
    }

    /// The silent nodes that were to stop a replica while others run theirs (AV-53).
    pub(super) fn unfenced(&self, record: &WorkloadRecord) -> Vec<String> {
        let may_overlap = record.is_wanted() && record.spec.policy.mode().allows_overlap() && self.input.knows_fleet();
        let left =
            record.placements.iter().filter(|(node, it)| may_overlap && it.is_leaving && self.input.is_silent(**node));
        left.map(|(node, _)| self.input.name(*node)).collect()
    }

    /// Whether a takeover by this node still needs a step of the leader, or a snapshot. The replica's host may be the
    /// only control node, and would take both with it.
    pub(super) fn is_pending(&self, record: &WorkloadRecord, node: NodeId) -> bool {
        if record.adoption_under_way().is_some() {
            return true;
        }
        let lease = &record.lease;
        let knows = |node: NodeId| self.input.reports.get(&node).map(|report| report.snapshot.0 >= lease.revision);
        let voters = || lease.voters.iter().filter_map(|voter| knows(voter.relay()));
        // Voters that are unreachable are named as such.
        let needed = voters().count().min(lease.voters.len() / 2 + 1);
        let is_known = knows(node) == Some(true) && voters().filter(|knows| *knows).count() >= needed;
        record.has_lease() && record.is_wanted() && !(lease.admits(node) && is_known && record.unconfirmed().is_none())
    }

    /// The nodes that may run a replica, and whose host is needed to replace it. Relays decide that where
    /// there is a lease. Elsewhere the control nodes do, or relays in their place.
    pub(super) fn single_points(&self, record: &WorkloadRecord) -> Vec<(String, String)> {
        let is_unmoved = record.spec.policy.available_mode && record.spec.on.len() == 1;
        if is_unmoved || self.planner.only_node(record).is_some() || !self.input.knows_fleet() {
            return Vec::new();
        }
        let relays: BTreeSet<NodeId> = record.lease.voters.iter().map(|voter| voter.relay()).collect_set();
        let of_relays = record.has_lease().then_some((&relays, "relays that vote on it"));
        // A promotion needs both.
        let needs_controls = !record.has_lease() || record.ownership.is_some();
        let of_controls = needs_controls.then_some((&self.input.control_voters, "control nodes"));
        let host = |node: NodeId| self.planner.agreed.nodes.get(&node).and_then(|facts| facts.domain.host.as_ref());
        let lost = |node: NodeId, (voters, what): (&BTreeSet<NodeId>, &str)| {
            let is_elsewhere = |voter: &NodeId| *voter != node && (host(node).is_none() || host(*voter) != host(node));
            let left = voters.iter().filter(|voter| is_elsewhere(voter) && !self.input.is_silent(**voter)).count();
            let (all, needed) = (voters.len(), voters.len() / 2 + 1);
            let why = format!("{left} of {all} {what} would be left, and a takeover needs {needed}");
            let has_spare = || {
                // A spare that gets a replica takes it from a node, which then becomes the spare.
                let former = record.placements.keys().copied().filter(|_| !record.placements.contains_key(&node));
                self.ready_spares(record).chain(former).any(|spare| is_elsewhere(&spare))
                    && self.spare_voters(record, is_elsewhere) > record.spares.voters.len() / 2
            };
            (left < needed && !voters.iter().all(is_elsewhere) && !has_spare()).then(|| (self.input.name(node), why))
        };
        let present = self.candidates(record).into_iter().filter(|node| !self.input.is_silent(*node));
        let running = present.filter(|node| record.ownership.as_ref().is_none_or(|it| it.owner == *node));
        running
            .filter_map(|node| of_relays.into_iter().chain(of_controls).find_map(|group| lost(node, group)))
            .collect()
    }
}
