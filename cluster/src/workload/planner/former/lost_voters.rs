//! New voters for a lease most of whose voters were removed from the cluster, as after a restore. Voters are otherwise
//! changed one at a time, which needs a majority of them.

use postroad_core::time::MonotonicTime;

use super::Planner;
use crate::{
    id::{Name, NodeId},
    workload::{
        change::Change,
        lease::{Terms, VoterId},
        limits::{VOTERS_MIN, VOTERS_WAIT},
        record::WorkloadRecord,
        voters,
    },
};

impl Planner {
    /// Nobody can hold such a lease once the last promise has ended. A candidate must have reported for as long, since
    /// after a restore it may know other voters.
    pub(super) fn new_voters(&self, now: MonotonicTime, name: &Name, record: &WorkloadRecord) -> Option<Change> {
        let exists = |node: NodeId| self.agreed.nodes.contains_key(&node);
        let left = record.lease.voters.iter().filter(|voter| exists(voter.relay())).count();
        if !record.has_lease() || left >= record.lease.majority() {
            return None;
        }
        let has_lasted = |since: MonotonicTime| now.duration_since(since) >= Terms::SLOW.duration + VOTERS_WAIT;
        let is_steady =
            |node: NodeId| self.is_heard(now, node) && self.reports.get(&node).is_some_and(|it| has_lasted(it.since));
        let candidates: Vec<NodeId> = record.lease.candidates.iter().copied().filter(|node| exists(*node)).collect();
        if !has_lasted(self.progress.get(name)?.since)
            || !candidates.is_empty() && !candidates.into_iter().any(is_steady)
        {
            return None;
        }
        let relays = self.relays_in_service(|relay| self.is_heard(now, relay));
        let chosen = || voters::choose(&relays).iter().map(|relay| VoterId::of(relay.id)).collect();
        (relays.len() >= VOTERS_MIN).then(|| Change::VotersReplaced(chosen()))
    }
}
