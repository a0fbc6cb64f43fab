//! Determines which of a workload's spares may take over and with which revision, and builds the nodes' views of them.

use postroad_core::collect::Collect;

use crate::{
    id::NodeId,
    workload::{
        record::WorkloadRecord,
        spare::{SpareRecord, SpareView, SparesView},
    },
};

impl WorkloadRecord {
    /// Whether a second replica may start without a leader. A workload with data has no spares, because the data ties
    /// it to one node.
    pub(crate) fn may_have_spares(&self) -> bool {
        self.is_wanted()
            && self.spec.policy.mode().allows_overlap()
            && !self.has_lease()
            && self.spec.on.len() != 1
            && !self.serves_after_command()
            && self.adoption_under_way().is_none()
    }

    #[doc(hidden)]
    #[must_use]
    pub fn may_step_in(&self, spare: &SpareRecord) -> bool {
        let is_listed = self.spec.on.is_empty() || self.spec.on.contains(&spare.node);
        !spare.is_leaving && is_listed && self.may_have_spares()
    }

    /// The revision that a spare starts with. This is the last proven revision as long as a replica is running it,
    /// because a spare takes over when there is no leader that could roll back a bad revision.
    pub(crate) fn spare_revision(&self) -> u32 {
        let runs = |number: &u32| {
            self.placements.values().any(|placement| !placement.is_leaving && placement.revision == *number)
        };
        self.history.last_proven().filter(runs).unwrap_or_else(|| self.history.active()).max(1)
    }

    pub(crate) fn is_spare_outdated(&self, spare: &SpareRecord) -> bool {
        spare.revision != self.spare_revision() || spare.version < self.restarted()
    }

    fn spares_view(&self) -> SparesView {
        let spares = |may: bool| self.spares.nodes.iter().filter(move |spare| self.may_step_in(spare) == may);
        SparesView {
            revision: self.lease.revision,
            nodes: spares(true).map(|spare| spare.node).collect(),
            leaving: spares(false).map(|spare| spare.node).collect(),
            voters: self.spares.voters.clone(),
            replicas: self
                .placements
                .iter()
                .filter(|(_, placement)| !placement.is_leaving)
                .map(|(node, _)| *node)
                .collect_set(),
            wanted: self.spec.policy.replicas,
            replace_after_seconds: self.spec.policy.replace_after_seconds,
        }
    }
}

/// The view for a voter or a consumer.
pub(super) fn all(record: &WorkloadRecord, node: NodeId, connects: bool) -> Option<SparesView> {
    let sees = !record.spares.nodes.is_empty() && (connects || record.spares.voters.contains(&node));
    sees.then(|| record.spares_view())
}

/// The view for a node that may take over.
pub(super) fn own(record: &WorkloadRecord, node: NodeId) -> Option<SpareView> {
    let spare = record.spare(node).filter(|spare| record.may_step_in(spare))?;
    Some(SpareView { node, named: spare.named, all: record.spares_view() })
}
