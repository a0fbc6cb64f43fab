//! A strict workload that names one node. No other node could start it, so it needs no lease: it is placed like a
//! replica among several, but only once it is proved that no other replica runs. So is one for any node, while there
//! are too few relays for a lease. Either comes under a lease later without a restart.

use postroad_core::time::MonotonicTime;

use super::{
    Planner,
    placements::{Replicas, may_stay},
};
use crate::{
    id::{Name, NodeId},
    workload::{
        change::Change,
        limits::{OUTLIVES_REMOVAL, VOTERS_MIN},
        record::WorkloadRecord,
    },
};

impl Planner {
    /// The node on which a strict workload runs without a lease, or will once it has left its lease.
    #[doc(hidden)]
    #[must_use]
    pub fn only_node(&self, record: &WorkloadRecord) -> Option<NodeId> {
        let stays = |node: &NodeId| self.awaits_relays(record) && self.stays_on(record, *node);
        record
            .spec
            .only_node()
            .filter(|_| self.agreed.allows_strict_placement)
            .or_else(|| record.unleased.filter(stays))
            .filter(|only| record.ownership.as_ref().is_none_or(|ownership| ownership.rests_on(*only)))
    }

    fn stays_on(&self, record: &WorkloadRecord, node: NodeId) -> bool {
        record.placements.get(&node).is_some_and(|placement| !placement.is_leaving) && may_stay(self, record, node)
    }

    fn awaits_relays(&self, record: &WorkloadRecord) -> bool {
        let is_allowed = self.agreed.allows_strict_placement && record.spec.is_strict_anywhere();
        is_allowed && record.ownership.is_none() && !record.has_lease() && !self.has_voters()
    }

    /// The node for a workload that awaits its relays and has none yet. One that has a replica comes first.
    pub(super) fn first_node(&self, now: MonotonicTime, name: &Name, record: &WorkloadRecord) -> Option<NodeId> {
        if !self.awaits_relays(record) {
            return None;
        }
        let placed = record.placements.keys().copied().find(|node| self.stays_on(record, *node));
        placed
            .or_else(|| self.free_nodes(now, name, record, &[], 1).pop())
            .or_else(|| self.best_nodes(now, name, record, &[], 1, |_| true).pop())
    }

    /// Whether the replica would go on serving under a lease, for which it needs its voters at once.
    pub(super) fn may_lease_in_place(&self, now: MonotonicTime, record: &WorkloadRecord, node: NodeId) -> bool {
        let is_at_rest =
            !record.history.is_updating() && !record.is_outdated(node) && record.adoption_under_way().is_none();
        let voters = self.possible_voters().filter(|relay| self.is_heard(now, *relay));
        is_at_rest && self.is_heard(now, node) && voters.count() >= VOTERS_MIN
    }

    /// The next change while the replica on `node` may outlast its lease. Expired promises prove nothing then.
    pub(super) fn next_unconfirmed(
        &self,
        now: MonotonicTime,
        name: &Name,
        record: &WorkloadRecord,
        node: NodeId,
    ) -> Option<Change> {
        let confirmed = self.reports.get(&node).and_then(|heard| heard.report.confirmed.get(name));
        let has_ended = self.removed.get(&node).is_some_and(|since| now.duration_since(*since) >= OUTLIVES_REMOVAL);
        if has_ended || confirmed == Some(&record.lease.revision) {
            return Some(Change::LeaseConfirmed);
        }
        let is_safe = |change: &Change| match change {
            Change::StopProved { .. } => false,
            Change::Placed(nodes) => nodes.contains(&node),
            _ => true,
        };
        self.is_heard(now, node).then(|| self.next_with_rollout(now, name, record)).flatten().filter(is_safe)
    }

    /// Ends the lease, without a restart. A voter that knows the policy promises nothing to a node that is no candidate,
    /// but it renews the promise of one that is stopping. So an expired promise proves nothing, and a new one does.
    pub(super) fn leave_lease(&self, now: MonotonicTime, name: &Name, record: &WorkloadRecord) -> Option<Change> {
        let (only, lease) = (self.only_node(record)?, &record.lease);
        // A node that hears no control node would lose its voters, and not learn that it needs none.
        let is_there = self.is_heard(now, only) && self.is_host_for(record, only) == Some(true);
        let is_own = |holder: NodeId| holder == only && self.runs_on(now, name, only);
        let is_closed = lease.candidates == [only]
            && lease.admits(only)
            && self.majorities(name, record, |vote| vote.holder.is_none_or(is_own));
        (is_there && is_closed).then(|| Change::Placed(vec![only]))
    }

    /// The next change without a lease. Any other placement is forgotten only with the proof that it is empty.
    pub(super) fn next_on_only_node(
        &self,
        now: MonotonicTime,
        name: &Name,
        record: &WorkloadRecord,
        replicas: &Replicas,
        only: NodeId,
    ) -> Option<Change> {
        let could_start = !self.free_nodes(now, name, record, &[], 1).is_empty();
        if could_start && record.placements.is_empty() {
            return Some(Change::Placed(vec![only]));
        }
        let other = replicas.staying.iter().find(|node| **node != only);
        if let Some(other) = other.filter(|_| could_start || replicas.staying.contains(&only)) {
            return Some(Change::Leaving(*other));
        }
        self.standbys(now, name, record, replicas).or_else(|| self.renewal(now, name, record, replicas))
    }

    /// Stops the last replica of a workload that is getting a lease. Containers leave a node that is no longer listed
    /// only when another has their images.
    pub(super) fn stop_for_lease(
        &self,
        now: MonotonicTime,
        name: &Name,
        record: &WorkloadRecord,
        node: NodeId,
    ) -> Option<Change> {
        let is_listed = record.spec.on.is_empty() || record.spec.on.contains(&node);
        let waits = record.needs_preparation()
            && !is_listed
            && self.serves(now, name, record, node)
            && self.free_nodes(now, name, record, &[], 1).is_empty();
        if waits {
            return self.standbys(now, name, record, &Replicas::of(self, now, name, record));
        }
        Some(Change::Leaving(node))
    }
}
