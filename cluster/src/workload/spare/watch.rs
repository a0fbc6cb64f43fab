//! A spare that no leader hears: it asks the voters in rounds, and decides when to claim their votes.
//!
//! It times each absence itself, over the rounds in which a majority has answered. So a spare that was cut off, or whose
//! relays have just returned, gives the other nodes the whole time to return as well.

use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{collect::Collect, time::MonotonicTime};
use serde::{Deserialize, Serialize};

use super::{SpareAnswer, SpareRequest, SpareView};
use crate::{
    id::NodeId,
    workload::limits::{SPARE_ROUNDS_APART, SPARE_ROUNDS_GAP},
};

/// What a spare has learnt from the voters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watch {
    /// Whether a round is awaited or under way.
    pub is_on: bool,
    /// When a majority has answered last.
    answered: MonotonicTime,
    /// Since when a majority has missed each node.
    missing: BTreeMap<NodeId, MonotonicTime>,
    /// The rounds in a row that have shown too few replicas.
    vacant: usize,
    /// Whether the round under way asks for votes.
    is_claiming: bool,
}

impl SpareView {
    /// How many spares come before this one.
    #[must_use]
    pub fn rank(&self) -> usize {
        self.all.nodes.iter().take_while(|node| **node != self.node).count()
    }
}

impl Watch {
    pub(crate) const NEW: Self =
        Self { is_on: false, answered: MonotonicTime::ZERO, missing: BTreeMap::new(), vacant: 0, is_claiming: false };

    /// What a spare that has not stepped in asks in this round.
    pub(crate) fn request(&mut self, now: MonotonicTime, view: &SpareView, could_start: bool) -> SpareRequest {
        if now.duration_since(self.answered) > SPARE_ROUNDS_GAP {
            self.missing = BTreeMap::new();
            self.vacant = 0;
        }
        self.is_claiming = could_start && self.vacant > view.rank() * SPARE_ROUNDS_APART;
        if self.is_claiming { SpareRequest::Claim { lost: self.lost(now, view) } } else { SpareRequest::Wait }
    }

    /// Takes the answers of a round, and returns the lost nodes if the spare has won the vote.
    pub(crate) fn answered(
        &mut self,
        now: MonotonicTime,
        view: &SpareView,
        answers: &[SpareAnswer],
    ) -> Option<BTreeSet<NodeId>> {
        let all = &view.all;
        let has_claimed = core::mem::take(&mut self.is_claiming);
        let stand_ins = all.stand_ins(&BTreeSet::new(), answers);
        if has_claimed && stand_ins.contains(&view.node) {
            return Some(self.lost(now, view));
        }
        if answers.len() >= all.majority() {
            let absent = all.by_majority(answers.iter().map(|answer| &answer.absent));
            let since = |node: NodeId| (node, self.missing.get(&node).copied().unwrap_or(now));
            self.missing = absent.into_iter().map(since).collect_map();
            self.answered = now;
            let is_vacant = all.has_vacancy(view.node, &stand_ins, &self.lost(now, view));
            self.vacant = if is_vacant { self.vacant + 1 } else { 0 };
        }
        // Two spares may have split the votes. Both give theirs back, and the one that is listed first asks again
        // sooner.
        if has_claimed {
            self.vacant = 0;
        }
        None
    }

    fn lost(&self, now: MonotonicTime, view: &SpareView) -> BTreeSet<NodeId> {
        let lost = self.missing.iter().filter(|(_, since)| now.duration_since(**since) >= view.all.replace_after());
        lost.map(|(node, _)| *node).collect_set()
    }
}
