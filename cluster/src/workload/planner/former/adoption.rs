//! The leader's part in taking an original over and in giving it back. Only the original's own node is believed about
//! it, and no wait ends by itself: a silent node's original may well run, and has no keeper.

use postroad_core::time::MonotonicTime;

use super::Planner;
use crate::{
    id::Name,
    workload::{
        change::AdoptionStep,
        container::original::{Adoption, AdoptionState, OriginalState},
        record::WorkloadRecord,
    },
};

impl Planner {
    pub(super) fn adoption_step(
        &self,
        now: MonotonicTime,
        name: &Name,
        record: &WorkloadRecord,
        adoption: &Adoption,
    ) -> Option<AdoptionStep> {
        match (adoption.state, self.original_state(name, record)) {
            (AdoptionState::Adopting, Some(OriginalState::Running | OriginalState::Stopped | OriginalState::Lost)) => {
                Some(AdoptionStep::TakenOver)
            }
            (AdoptionState::Closing, _) if !record.has_lease() => {
                let mut others = record.placements.keys().filter(|other| **other != adoption.original.node);
                others.all(|other| self.is_empty(now, name, record, *other)).then_some(AdoptionStep::Closed)
            }
            (AdoptionState::Closing, _) => {
                let node = adoption.original.node;
                let mut others = record.lease.candidates.iter().filter(|other| **other != node);
                let is_closed = !others.any(|other| self.runs_on(now, name, *other))
                    && self.majorities(name, record, |vote| vote.left.is_zero() || vote.holder == Some(node));
                is_closed.then_some(AdoptionStep::Closed)
            }
            (AdoptionState::GivingBack, Some(OriginalState::GivenBack)) => Some(AdoptionStep::GivenBack),
            _ => None,
        }
    }

    /// What the original's node has said of it last.
    pub(super) fn original_state(&self, name: &Name, record: &WorkloadRecord) -> Option<OriginalState> {
        let heard = self.reports.get(&record.adoption.as_ref()?.original.node)?;
        Some(heard.report.original(name, record)?.state)
    }
}
