//! The planner concerns for a workload's data: which nodes receive copies, and when the owner changes.
//!
//! The owner changes through a move (`moves`), a promotion (`promotions`), or the hosts' reports after a cluster
//! restore (`doubt`). All of these share the same facts (`owned`) and timers (`timers`). `orders` validates an
//! operator's requests.

use self::owned::OwnershipFacts;
use super::{answer::Answer, command_steps, facts::Facts, lost_voters, reason::Reason};
use crate::{
    id::NodeId,
    workload::{
        change::{Change, DataStep},
        data::DataRole,
    },
};

pub(super) mod doubt;
pub(super) mod moves;
pub(super) mod orders;
mod owned;
pub(super) mod promotions;
pub(super) mod restores;
pub(super) mod timers;

/// Records in the log that the owner has stored its role on its own disk.
pub(super) fn record_owner(facts: Facts<'_>) -> Answer {
    let Some(owned) = OwnershipFacts::new(facts) else { return Answer::Nothing };
    let ownership = owned.ownership;
    let role = owned.report(ownership.owner).and_then(|report| report.role);
    if !ownership.is_recorded && !ownership.is_doubted && role == Some(DataRole::Owner { since: ownership.since }) {
        return owned.propose(DataStep::Recorded);
    }
    Answer::Nothing
}

/// Records in the log that a node has deleted its data as ordered.
pub(super) fn confirm_discard(facts: Facts<'_>) -> Answer {
    let Some(owned) = OwnershipFacts::if_settled(facts) else { return Answer::Nothing };
    for &node in &owned.ownership.discarding {
        if owned.report(node).is_some_and(|report| report.is_discarded && report.copy.is_none()) {
            return owned.propose(DataStep::Discarded(node));
        }
    }
    Answer::Nothing
}

/// Keeps the standby while it is eligible. An ineligible standby is replaced once another node has an equally good
/// copy.
pub(super) fn choose_standby(facts: Facts<'_>) -> Answer {
    let Some(owned) = OwnershipFacts::if_settled(facts) else { return Answer::Nothing };
    let Some(standby) = owned.ownership.standby else { return Answer::Nothing };
    // Without the owner, no new copies arrive, and every existing copy may be needed.
    if !owned.is_owner_healthy() {
        return Answer::Nothing;
    }
    let current_next_standby = owned.ownership.next_standby;
    if let Some(node) = current_next_standby
        && !owned.is_unreachable(node)
        && owned.report(node).is_none()
    {
        return Answer::NotYet(Reason::NoReport { node });
    }
    if owned.is_eligible(standby) {
        // The standby is eligible, so drop the next standby, but only once the standby has reported. Until then, a new
        // leader cannot know how long the standby has been unreachable.
        if current_next_standby.is_some() && facts.is_heard(standby) {
            return owned.propose(DataStep::Receivers { standby: Some(standby), next: None });
        }
        return Answer::Nothing;
    }
    let next = current_next_standby.filter(|node| owned.is_eligible(*node)).or_else(|| owned.successor());
    if next != current_next_standby {
        return owned.propose(DataStep::Receivers { standby: Some(standby), next });
    }
    match next {
        Some(node) if has_current_copy(owned, node) => owned.propose(DataStep::Receivers { standby: next, next: None }),
        Some(node) => Answer::NotYet(Reason::NextStandbyCopying { node }),
        None => Answer::NotYet(Reason::NoNodeForData),
    }
}

/// Whether a node has a copy from the current owner that is recent, or is the last copy that was sent.
fn has_current_copy(owned: OwnershipFacts<'_>, node: NodeId) -> bool {
    let Some(copy) = owned.copy(node) else { return false };
    let is_recent = copy.age_seconds <= owned.facts.record.spec.data.copy_every().as_secs();
    let sent = owned.report(owned.ownership.owner).and_then(|report| report.copy);
    let is_last = sent.is_some_and(|sent| sent.generation <= copy.generation);
    copy.generation.term >= owned.ownership.since && (is_recent || is_last)
}

/// While the owner is uncertain, ends a finished `--before-rollout` command and replaces lost voters ahead of their
/// usual turn. Most other changes are vetoed during that time, and a concern that kept proposing one would block these
/// two steps forever.
pub(super) fn unblock_uncertain_owner(facts: Facts<'_>) -> Answer {
    if !facts.is_owner_uncertain() {
        return Answer::Nothing;
    }
    match command_steps::end_of_run(facts) {
        Some(end) => Answer::Change(Change::Rollout(end)),
        None => lost_voters::replace_lost_voters(facts),
    }
}
