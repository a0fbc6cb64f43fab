//! The placement of a spare. It is idle until the voters let it take over, and then runs its replica like any other
//! placement.

use postroad_core::time::MonotonicTime;

use super::{Effect, Phase, Placement};
use crate::workload::{
    lease::Epoch,
    spare::{SpareAnswer, SpareRequest},
};

/// The gap between the first epoch of a placement and the first epoch of each successive spare. Each start of a replica
/// uses up one epoch, so the gap keeps the ranges from overlapping.
const EPOCHS_APART: u64 = 1 << 24;

impl Placement {
    /// Whether this node is a spare that has taken over. The epoch on disk shows this even after a reboot, because only
    /// a replica that started after the node became a spare has an epoch that high.
    #[doc(hidden)]
    #[must_use]
    pub const fn stands_in(&self) -> bool {
        matches!(&self.view.spare, Some(spare) if self.last.voters_version() as u64 >= spare.named.0)
    }

    /// Whether a replica should run on this node.
    pub(super) const fn is_wanted(&self) -> bool {
        self.view.is_wanted || self.stands_in()
    }

    /// Raises a stand-in's epoch above the epoch of the replica that it replaces (AV-52).
    pub(super) fn raised_epoch(&self, lowest: Epoch) -> Epoch {
        let steps = self.view.spare.as_ref().map_or(0, |spare| spare.rank() as u64 + 1);
        Epoch(lowest.0 + steps * EPOCHS_APART)
    }

    /// Asks for the next round of polling the voters, if this node is a spare and no round is pending.
    pub(super) fn await_round(&mut self, effects: &mut Vec<Effect>) {
        if self.view.spare.is_some() && !core::mem::replace(&mut self.watch.is_on, true) {
            effects.push(Effect::AwaitRound);
        }
    }

    pub(super) fn begin_round(&mut self, now: MonotonicTime, effects: &mut Vec<Effect>) {
        let stands_in = self.stands_in();
        let could_start = self.could_take_over();
        let Some(spare) = &self.view.spare else {
            self.watch.is_on = false;
            return;
        };
        let request = if stands_in { SpareRequest::Keep } else { self.watch.request(now, spare, could_start) };
        effects.push(Effect::AskVoters { voters: spare.all.voters.clone(), request });
    }

    pub(super) fn end_round(&mut self, now: MonotonicTime, answers: &[SpareAnswer], effects: &mut Vec<Effect>) {
        self.watch.is_on = false;
        let Some(spare) = self.view.spare.as_ref() else { return };
        if self.stands_in() {
            return;
        }
        if let Some(lost) = self.watch.on_responses(now, spare, answers)
            && self.could_take_over()
        {
            effects.push(Effect::SteppedIn { lost });
            self.begin(effects);
        }
    }

    fn could_take_over(&self) -> bool {
        self.phase == Phase::Idle && self.is_prepared()
    }
}
