//! Who owns the data after a restore. The backup may be older than moves and promotions that only the hosts remember.

use super::Owned;
use crate::{
    id::NodeId,
    workload::{
        change::DataStep,
        data::{DataReport, DataRole, Origin},
    },
};

impl Owned<'_> {
    /// Of the nodes that answer and take themselves for the owner, the latest one, with the term in which it began.
    pub(super) fn latest_owner(self) -> Option<(NodeId, u64)> {
        let owners = self.record.data_nodes().into_iter().filter_map(|node| match self.report(node)?.role? {
            DataRole::Owner { since } => Some((node, since)),
            DataRole::Standby | DataRole::Replaced => None,
        });
        owners.max_by_key(|(_, since)| *since)
    }

    /// Ends the doubt once every node has reported. It stays if a host knows a term that neither the log nor an owner
    /// does, since that term may have had an owner that is lost. The operator then promotes a node.
    pub(super) fn resolution(self) -> Option<DataStep> {
        let ownership = self.ownership;
        let members = self.record.data_nodes().into_iter().filter(|node| self.planner.agreed.nodes.contains_key(node));
        let reports: Vec<(NodeId, &DataReport)> =
            members.map(|node| Some((node, self.report(node)?))).collect::<Option<_>>()?;
        let logged = (ownership.owner, ownership.since);
        let shown = self.latest_owner().filter(|found| *found == logged || found.1 > ownership.since);
        let (owner, since) = shown.unwrap_or(logged);
        let known = shown.and_then(|_| self.report(owner)).map_or(0, |report| report.term).max(ownership.term);
        // Every true term is an entry from before the doubt.
        if since >= ownership.revision || reports.iter().any(|(_, report)| report.term > known) {
            return None;
        }
        // The sender of a move may not have heard yet that it is the standby.
        let has_moved = (owner, since) == logged && matches!(ownership.origin, Origin::Moved(_));
        let was_owner = |(node, report): &&(NodeId, &DataReport)| match report.role {
            _ if *node == owner => false,
            Some(DataRole::Owner { .. }) => !has_moved || ownership.standby != Some(*node),
            Some(DataRole::Replaced) => true,
            Some(DataRole::Standby) => false,
            None => ownership.replaced.contains_key(node),
        };
        // A copy of its term shows that an owner without a record has lost it.
        let has_sent = reports.iter().any(|(_, report)| report.copy.is_some_and(|copy| copy.generation.term >= since));
        Some(DataStep::Resolved {
            owner,
            since,
            is_recorded: shown.is_some() || ownership.is_recorded || has_sent,
            replaced: reports.iter().filter(was_owner).map(|(node, _)| *node).collect(),
        })
    }
}
