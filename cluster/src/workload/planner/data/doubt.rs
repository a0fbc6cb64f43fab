//! Determines who owns the data after a cluster restore. The backup may predate moves and promotions that only the
//! hosts have recorded.

use super::owned::OwnershipFacts;
use crate::{
    id::NodeId,
    workload::{
        change::DataStep,
        data::{DataReport, DataRole, Origin},
        planner::{answer::Answer, facts::Facts, reason::Reason},
    },
};

/// Resolves the owner once every node has reported. If a host reports a term that is higher than both the log's term
/// and the latest owner's term, that term had another owner, which may be lost. The owner then stays uncertain, and the
/// operator must promote a node.
pub(in crate::workload::planner) fn resolve_owner(facts: Facts<'_>) -> Answer {
    let Some(owned) = OwnershipFacts::new(facts) else { return Answer::Nothing };
    let ownership = owned.ownership;
    if !ownership.is_doubted || ownership.change.is_some() {
        return Answer::Nothing;
    }
    let mut reports: Vec<(NodeId, &DataReport)> = Vec::new();
    for node in facts.record.data_nodes().into_iter().filter(|node| facts.planner.is_member(*node)) {
        let Some(report) = owned.report(node) else { return Answer::NotYet(Reason::NoReport { node }) };
        reports.push((node, report));
    }

    let logged = (ownership.owner, ownership.since);
    let shown = owned.latest_owner().filter(|&(node, since)| (node, since) == logged || since > ownership.since);
    let (owner, since) = shown.unwrap_or(logged);
    let owners_term = shown.and_then(|(node, _)| owned.report(node)).map_or(0, |report| report.term);
    let known_term = owners_term.max(ownership.term);
    // A term is the index of a log entry, so every genuine term is lower than the entry that marked the owner as
    // uncertain. Do not trust a report that claims a higher term.
    if since >= ownership.revision || reports.iter().any(|(_, report)| report.term > known_term) {
        return Answer::NotYet(Reason::RestoreUnresolved);
    }

    // After a move, the old owner may still report itself as the owner, because it has not learned yet that it is now
    // the standby. It must not be treated as a replaced owner.
    let has_moved = (owner, since) == logged && matches!(ownership.origin, Origin::Moved(_));
    let mut replaced = Vec::new();
    for &(node, report) in &reports {
        let was_owner = match report.role {
            Some(DataRole::Owner { .. }) => !has_moved || ownership.standby != Some(node),
            Some(DataRole::Replaced) => true,
            Some(DataRole::Standby) => false,
            None => ownership.replaced.contains_key(&node),
        };
        if was_owner && node != owner {
            replaced.push(node);
        }
    }
    // If any host has a copy from the owner's term, the owner must have written its record. A missing record then means
    // that the owner has lost its data.
    let has_sent = reports.iter().any(|(_, report)| report.copy.is_some_and(|copy| copy.generation.term >= since));
    let is_recorded = shown.is_some() || ownership.is_recorded || has_sent;
    owned.propose(DataStep::Resolved { owner, since, is_recorded, replaced })
}
