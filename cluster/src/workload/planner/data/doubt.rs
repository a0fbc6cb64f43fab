//! Determines who owns the data after a restore. The backup may predate moves and promotions that only the hosts
//! remember.

use super::owned::OwnershipFacts;
use crate::{
    id::NodeId,
    workload::{
        change::DataStep,
        data::{DataReport, DataRole, Origin},
        planner::{answer::Answer, facts::Facts, reason::Reason},
    },
};

/// Resolves the owner once every node has reported. If a host knows a term that neither the log nor an owner knows, the
/// owner stays uncertain, because that term's owner may be lost. The operator must then promote a node.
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
    // Every genuine term is the index of an entry from before the owner became uncertain.
    if since >= ownership.revision || reports.iter().any(|(_, report)| report.term > known_term) {
        return Answer::NotYet(Reason::RestoreUnresolved);
    }

    // The sender of a move may not have learned yet that it is now the standby.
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
    // A copy from the owner's term shows that an owner without a record has lost it.
    let has_sent = reports.iter().any(|(_, report)| report.copy.is_some_and(|copy| copy.generation.term >= since));
    let is_recorded = shown.is_some() || ownership.is_recorded || has_sent;
    owned.propose(DataStep::Resolved { owner, since, is_recorded, replaced })
}
