//! Tracks each host's free capacity, and finds the best fit for a replica (AV-21).
//!
//! Capacity is used only to rank hosts. It never excludes a host, and never causes a running replica to move (AV-2).

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    id::{Name, NodeId},
    workload::capacity::{Amount, Capacity},
};

/// Hosts whose utilization differs by at most this many percentage points count as equally full, so that noise does not
/// affect the choice.
const EQUAL_WITHIN_PERCENT: u64 = 5;

/// The weight that each replica adds when hosts are compared. Without it, new replicas that have no limits would all go
/// to one host.
const REPLICA_WEIGHT: Amount = Amount { memory_bytes: 128 << 20, cpu_percent: 10 };

/// The assumed utilization of a host that does not report its usage. A medium value keeps that host from always or
/// never being chosen.
const UNKNOWN_PERCENT: u64 = 50;

/// The resources that replicas use on each host, including replicas that are about to start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ledger {
    /// Each host's reported capacity, and the total resources that its replicas claim.
    hosts: BTreeMap<NodeId, (Capacity, Claim)>,
    bookings: BTreeMap<Name, Booking>,
    /// The hosts that count as over capacity for every replica, because of their disks.
    disk_problems: BTreeSet<NodeId>,
}

/// The resources that one workload uses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Booking {
    /// The resources that one more replica would need.
    pub(super) need: Amount,
    pub(super) claims: BTreeMap<NodeId, Claim>,
    /// The node that holds the lease or has the first replica, and the node that would take over without a leader.
    pub(super) takeover: Option<(NodeId, NodeId)>,
}

/// The resources that one or more replicas use on a host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Claim {
    pub(super) replicas: u64,
    pub(super) limit: Amount,
    pub(super) used: Amount,
    /// What the replicas may use beyond `used`, which the host's report does not show yet.
    pub(super) unused: Amount,
}

/// How well one more replica would fit on a host.
struct Fit {
    is_over_capacity: bool,
    /// How full the host would be.
    percent: u64,
    /// The number of replicas of other workloads on the host.
    replicas: u64,
}

impl Claim {
    fn with(self, other: Self, combine: fn(u64, u64) -> u64) -> Self {
        Self {
            replicas: combine(self.replicas, other.replicas),
            limit: self.limit.with(other.limit, combine),
            used: self.used.with(other.used, combine),
            unused: self.unused.with(other.unused, combine),
        }
    }
}

impl Ledger {
    pub(super) fn add_host(&mut self, node: NodeId, reported: Capacity) {
        self.hosts.insert(node, (reported, Claim::default()));
    }

    pub(super) fn note_disk_problem(&mut self, node: NodeId) {
        self.disk_problems.insert(node);
    }

    /// Replaces a workload's booking.
    pub(super) fn book(&mut self, name: &Name, booking: Booking) {
        self.count_claims(&booking, u64::saturating_add);
        if let Some(before) = self.bookings.insert(name.clone(), booking) {
            self.count_claims(&before, u64::saturating_sub);
        }
    }

    fn count_claims(&mut self, booking: &Booking, combine: fn(u64, u64) -> u64) {
        for (node, claim) in &booking.claims {
            if let Some((_, sum)) = self.hosts.get_mut(node) {
                *sum = sum.with(*claim, combine);
            }
        }
    }

    /// The resources that a replica needs: its limit, or otherwise the highest usage among the workload's replicas.
    #[must_use]
    pub fn need(&self, name: &Name) -> Amount {
        self.bookings.get(name).map_or_default(|booking| booking.need)
    }

    /// A host's capacity without this workload, and the number of other replicas on it.
    #[must_use]
    pub fn host(&self, name: &Name, node: NodeId) -> Option<(Capacity, u64)> {
        let (reported, all) = self.hosts.get(&node)?;
        let own = self.bookings.get(name).and_then(|booking| booking.claims.get(&node)).copied().unwrap_or_default();
        let others = all.with(own, u64::saturating_sub);
        // Subtracting a replica's usage can give too low a result, because that usage includes cached files and the
        // host's usage does not. The other replicas' limits are therefore used as a lower bound.
        let taken = reported.taken.minus(own.used).plus(others.unused).with(others.limit, u64::max);
        Some((Capacity { taken, ..*reported }, others.replicas))
    }

    /// Computes how well one more replica would fit on a node. For a takeover from a `lost` node, this also counts the
    /// other replicas that would move here, if their workloads come earlier in name order.
    fn fit(&self, name: &Name, node: NodeId, lost: Option<NodeId>) -> Fit {
        let has_disk_problem = self.disk_problems.contains(&node);
        let Some((mut host, replicas)) = self.host(name, node) else {
            return Fit { is_over_capacity: has_disk_problem, percent: UNKNOWN_PERCENT, replicas: 0 };
        };
        if let Some(lost) = lost {
            for (_, earlier) in self.bookings.range::<Name, _>(..name) {
                if earlier.takeover == Some((lost, node)) {
                    host = host.after(earlier.need);
                }
            }
        }
        let need = self.need(name);
        let weighted = need.with(REPLICA_WEIGHT, |need, weight| need + weight * (replicas + 1));
        let is_over_capacity = has_disk_problem || !host.holds(need);
        Fit { is_over_capacity, percent: host.after(weighted).percent_taken(), replicas }
    }

    pub(super) fn has_capacity(&self, name: &Name, node: NodeId, lost: Option<NodeId>) -> bool {
        !self.fit(name, node, lost).is_over_capacity
    }

    /// Removes and returns the best node in `nodes`. Nodes are compared by lowest `rank`, then by free capacity, and
    /// finally by lowest `tie`.
    pub(super) fn take_best<R: Ord + Copy, T: Ord>(
        &self,
        name: &Name,
        nodes: &mut Vec<NodeId>,
        lost: Option<NodeId>,
        rank: impl Fn(NodeId) -> R,
        tie: impl Fn(NodeId) -> T,
    ) -> Option<NodeId> {
        let mut judged = Vec::new();
        for node in nodes.iter().copied() {
            let fit = self.fit(name, node, lost);
            judged.push((node, (rank(node), fit.is_over_capacity), fit));
        }
        let (best_class, least_percent) = judged.iter().map(|(_, class, fit)| (*class, fit.percent)).min()?;
        let highest_percent = least_percent.saturating_add(EQUAL_WITHIN_PERCENT);
        judged.retain(|(_, class, fit)| *class == best_class && fit.percent <= highest_percent);
        let (best, ..) = judged.into_iter().min_by_key(|(node, _, fit)| (fit.replicas, tie(*node), *node))?;
        nodes.retain(|node| *node != best);
        Some(best)
    }
}
