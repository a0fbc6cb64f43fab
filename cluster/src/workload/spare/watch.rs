//! The logic of a spare that cannot reach a leader: it polls the voters in rounds, and decides when to request their
//! votes.
//!
//! The spare measures how long each node has been missing, counting only rounds in which a majority responded. If the
//! spare was cut off, or its relays have just returned, the timers therefore start over, and the other nodes get the
//! full time to reconnect as well.

use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{collect::Collect, time::MonotonicTime};
use serde::{Deserialize, Serialize};

use super::{SpareAnswer, SpareRequest, SpareView};
use crate::{
    id::NodeId,
    workload::limits::{SPARE_ROUNDS_APART, SPARE_ROUNDS_GAP},
};

/// What a spare has learned from the voters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watch {
    /// Whether a round is scheduled or in progress.
    pub is_on: bool,
    /// When a majority last responded.
    answered: MonotonicTime,
    /// When a majority first reported each node as missing.
    missing: BTreeMap<NodeId, MonotonicTime>,
    /// The number of consecutive rounds that showed too few replicas.
    #[serde(rename = "vacant")]
    under_replicated_rounds: usize,
    /// Whether the current round requests votes.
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
    pub(crate) const NEW: Self = Self {
        is_on: false,
        answered: MonotonicTime::ZERO,
        missing: BTreeMap::new(),
        under_replicated_rounds: 0,
        is_claiming: false,
    };

    /// The request for this round from a spare that has not taken over.
    pub(crate) fn request(&mut self, now: MonotonicTime, view: &SpareView, could_start: bool) -> SpareRequest {
        if now.duration_since(self.answered) > SPARE_ROUNDS_GAP {
            self.missing = BTreeMap::new();
            self.under_replicated_rounds = 0;
        }
        self.is_claiming = could_start && self.under_replicated_rounds > view.rank() * SPARE_ROUNDS_APART;
        if self.is_claiming { SpareRequest::Claim { lost: self.lost(now, view) } } else { SpareRequest::Wait }
    }

    /// Processes a round's responses, and returns the lost nodes if the spare won the vote.
    pub(crate) fn on_responses(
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
            self.under_replicated_rounds = if is_vacant { self.under_replicated_rounds + 1 } else { 0 };
        }
        // Two spares may have split the vote. Both release their votes, and the spare that is listed first retries
        // sooner.
        if has_claimed {
            self.under_replicated_rounds = 0;
        }
        None
    }

    fn lost(&self, now: MonotonicTime, view: &SpareView) -> BTreeSet<NodeId> {
        let lost = self.missing.iter().filter(|(_, since)| now.duration_since(**since) >= view.all.replace_after());
        lost.map(|(node, _)| *node).collect_set()
    }
}
