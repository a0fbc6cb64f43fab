//! How much room each host has, and where a replica fits best (AV-21). Room only ranks hosts: it excludes none, and
//! moves no replica that runs (AV-2).

use std::collections::BTreeMap;

use crate::{
    id::{Name, NodeId},
    workload::capacity::{Amount, Capacity},
};

/// Hosts whose taken shares differ by no more percent are equally full, so that noise decides nothing.
const EQUAL_WITHIN_PERCENT: u64 = 5;

/// What each replica adds when hosts are compared. New replicas without limits would otherwise all go to one host.
const REPLICA_WEIGHT: Amount = Amount { memory_bytes: 128 << 20, cpu_percent: 10 };

/// How full a host counts that reports no figures, so that it neither attracts all replicas nor gets none.
const UNKNOWN_PERCENT: u64 = 50;

/// What the replicas take of each host, including those that are about to start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ledger {
    /// Each host's report, and the sum of the claims on it.
    hosts: BTreeMap<NodeId, (Capacity, Claim)>,
    bookings: BTreeMap<Name, Booking>,
}

/// What one workload takes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Booking {
    /// What one more replica would take.
    pub(super) need: Amount,
    pub(super) claims: BTreeMap<NodeId, Claim>,
    /// The holder of its lease or its first replica, and the node that would take over without a leader.
    pub(super) takeover: Option<(NodeId, NodeId)>,
}

/// What one or more replicas take of a host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Claim {
    pub(super) replicas: u64,
    pub(super) limit: Amount,
    pub(super) used: Amount,
    /// What they may take beyond `used`, which the host's report does not show yet.
    pub(super) unused: Amount,
}

/// How well one more replica would fit on a host.
struct Fit {
    lacks_room: bool,
    /// How full the host would be.
    percent: u64,
    /// How many replicas of other workloads it has.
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

    /// Replaces what a workload takes.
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

    /// What a replica takes: its limit, or else the most that one of its kind uses.
    #[must_use]
    pub fn need(&self, name: &Name) -> Amount {
        self.bookings.get(name).map(|booking| booking.need).unwrap_or_default()
    }

    /// A host as it would be without this workload, and how many other replicas it has.
    #[must_use]
    pub fn host(&self, name: &Name, node: NodeId) -> Option<(Capacity, u64)> {
        let (reported, all) = self.hosts.get(&node)?;
        let own = self.bookings.get(name).and_then(|booking| booking.claims.get(&node)).copied().unwrap_or_default();
        let others = all.with(own, u64::saturating_sub);
        // A replica's use includes its cached files, and the host's does not. So the limits are a lower bound.
        let taken = reported.taken.minus(own.used).plus(others.unused).with(others.limit, u64::max);
        Some((Capacity { taken, ..*reported }, others.replicas))
    }

    /// For a takeover from a `lost` node, the replicas that would come along count too, in the order of their names.
    fn fit(&self, name: &Name, node: NodeId, lost: Option<NodeId>) -> Fit {
        let Some((mut host, replicas)) = self.host(name, node) else {
            return Fit { lacks_room: false, percent: UNKNOWN_PERCENT, replicas: 0 };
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
        Fit { lacks_room: !host.holds(need), percent: host.after(weighted).percent_taken(), replicas }
    }

    pub(super) fn has_room(&self, name: &Name, node: NodeId, lost: Option<NodeId>) -> bool {
        !self.fit(name, node, lost).lacks_room
    }

    /// Takes the best node out of `nodes`. The lowest `rank` decides first, then room, and the lowest `tie` last.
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
            judged.push((node, (rank(node), fit.lacks_room), fit));
        }
        let (best_class, least_percent) = judged.iter().map(|(_, class, fit)| (*class, fit.percent)).min()?;
        let highest_percent = least_percent.saturating_add(EQUAL_WITHIN_PERCENT);
        judged.retain(|(_, class, fit)| *class == best_class && fit.percent <= highest_percent);
        let (best, ..) = judged.into_iter().min_by_key(|(node, _, fit)| (fit.replicas, tie(*node), *node))?;
        nodes.retain(|node| *node != best);
        Some(best)
    }
}
