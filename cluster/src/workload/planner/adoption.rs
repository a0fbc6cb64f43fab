//! Plans the takeover and the return of an adopted container or project (the *original*).
//!
//! Only the original's own node is trusted to report on it. None of the waits has a timeout, because on an unreachable
//! node the original may still be running, with no keeper (the watchdog process) to stop it.

use super::{answer::Answer, facts::Facts, reason::Reason};
use crate::{
    id::NodeId,
    workload::{
        change::{AdoptionStep, Change},
        container::original::{AdoptionState, OriginalState},
    },
};

/// Advances an adoption. The workload gets no other change until the original has been taken over or given back
/// (AV-62).
pub(super) fn continue_adoption(facts: Facts<'_>) -> Answer {
    let Some(adoption) = &facts.record.adoption else { return Answer::Nothing };
    let node = adoption.original.node;
    let original = facts.original_state();
    let is_taken_over = matches!(original, Some(OriginalState::Running | OriginalState::Stopped | OriginalState::Lost));
    let propose = |step| Answer::Change(Change::Adoption(step));
    match adoption.state {
        AdoptionState::Adopting if is_taken_over => propose(AdoptionStep::TakenOver),
        AdoptionState::Adopting => Answer::Wait(Reason::OriginalNotTakenOver { node }),
        AdoptionState::Adopted => Answer::Nothing,
        AdoptionState::Closing if have_others_stopped(facts, node) => propose(AdoptionStep::Closed),
        AdoptionState::Closing => Answer::Wait(Reason::OriginalHasRivals { node }),
        AdoptionState::GivingBack if original == Some(OriginalState::GivenBack) => propose(AdoptionStep::GivenBack),
        AdoptionState::GivingBack => Answer::Wait(Reason::OriginalNotGivenBack { node }),
    }
}

/// Whether it is proven that no other node runs a replica or could start one.
fn have_others_stopped(facts: Facts<'_>, node: NodeId) -> bool {
    let record = facts.record;
    if !record.has_lease() {
        return record.placements.keys().all(|other| *other == node || facts.is_proved_empty(*other));
    }
    let runs_elsewhere = record.lease.candidates.iter().any(|other| *other != node && facts.runs_on(*other));
    !runs_elsewhere && facts.does_majority_show(|vote| vote.left.is_zero() || vote.holder == Some(node))
}
