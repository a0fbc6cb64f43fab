//! How much room each host has, and where a replica fits best (AV-21). Room only ranks hosts: it excludes none, and
//! moves no replica that runs (AV-2).

use std::collections::BTreeMap;

use postroad_core::{collect::Collect, time::MonotonicTime};

use super::{Planner, rollout_steps::staying};
use crate::{
    id::{Name, NodeId},
    workload::{
        capacity::{Amount, Capacity},
        change::Change,
        lease::Wanted,
        record::WorkloadRecord,
        spare::SpareStep,
    },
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
    need: Amount,
    claims: BTreeMap<NodeId, Claim>,
    /// The holder of its lease or its first replica, and the node that would take over without a leader.
    takeover: Option<(NodeId, NodeId)>,
}

/// What one or more replicas take of a host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Claim {
    replicas: u64,
    limit: Amount,
    used: Amount,
    /// What they may take beyond that, which the host's report does not show yet.
    unused: Amount,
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
    /// Replaces what a workload takes.
    pub(super) fn book(&mut self, name: &Name, booking: Booking) {
        let mut count = |booking: &Booking, combine: fn(u64, u64) -> u64| {
            for (node, claim) in &booking.claims {
                self.hosts.entry(*node).and_modify(|(_, all)| *all = all.with(*claim, combine));
            }
        };
        count(&booking, u64::saturating_add);
        if let Some(before) = self.bookings.insert(name.clone(), booking) {
            count(&before, u64::saturating_sub);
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

    /// Whether a replica would lack room on a node, how full the node would be, and how many others it has. For a
    /// takeover from a `lost` node, the replicas that would come along count too, in the order of their names.
    fn fit(&self, name: &Name, node: NodeId, lost: Option<NodeId>) -> (bool, u64, u64) {
        let Some((mut host, replicas)) = self.host(name, node) else { return (false, UNKNOWN_PERCENT, 0) };
        if let Some(lost) = lost {
            let earlier = self.bookings.range::<Name, _>(..name).filter(|(_, it)| it.takeover == Some((lost, node)));
            host = earlier.fold(host, |host, (_, booking)| host.after(booking.need));
        }
        let need = self.need(name);
        let weighted = need.with(REPLICA_WEIGHT, |need, weight| need + weight * (replicas + 1));
        (!host.holds(need), host.after(weighted).percent_taken(), replicas)
    }

    pub(super) fn lacks_room(&self, name: &Name, node: NodeId, lost: Option<NodeId>) -> bool {
        self.fit(name, node, lost).0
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
        let judge = |node: &NodeId| {
            let (lacks_room, percent, replicas) = self.fit(name, *node, lost);
            ((rank(*node), lacks_room), percent, replicas, *node)
        };
        let judged: Vec<_> = nodes.iter().map(judge).collect();
        let (best, least, ..) = *judged.iter().min()?;
        let equal =
            judged.iter().filter(|(rank, percent, ..)| *rank == best && percent - least <= EQUAL_WITHIN_PERCENT);
        let (.., found) = *equal.min_by_key(|(.., replicas, node)| (*replicas, tie(*node), *node))?;
        nodes.retain(|node| *node != found);
        Some(found)
    }
}

impl Planner {
    pub(super) fn new_ledger(&self, now: MonotonicTime) -> Ledger {
        let mut ledger = Ledger::default();
        if crate::mutation::ignores_capacity() {
            return ledger;
        }
        let hosts = self.reports.iter().filter_map(|(node, it)| Some((*node, (it.report.capacity?, Claim::default()))));
        ledger.hosts = hosts.collect_map();
        for (name, record) in &self.agreed.workloads {
            ledger.book(name, self.booking(now, name, record, None));
        }
        ledger
    }

    /// What a workload takes, once this change is made.
    pub(super) fn booking(
        &self,
        now: MonotonicTime,
        name: &Name,
        record: &WorkloadRecord,
        change: Option<&Change>,
    ) -> Booking {
        let limits = record.spec.program.limits;
        let limit = Amount::of(limits.memory_bytes, limits.cpu_percent);
        let limit_or = |used| limit.with(used, |limit, used| if limit > 0 { limit } else { used });
        let used = |node: NodeId| {
            let report = &self.reports.get(&node)?.report;
            let usage = report.usage.get(name)?;
            Some(Amount::of(usage.memory_bytes, usage.cpu_percent).with(report.capacity?.taken, u64::min))
        };
        let own = record.placements.keys().copied().chain(self.holder(name, record));
        let need = limit_or(own.filter_map(used).fold(Amount::default(), |most, used| most.with(used, u64::max)));
        if !record.is_wanted() {
            return Booking { need, ..Booking::default() };
        }
        let (mut candidates, mut standbys, mut nodes) = (&record.lease.candidates, &record.standbys, Vec::new());
        let mut spare = record.spares.nodes.first().filter(|it| record.may_step_in(it)).map(|it| it.node);
        match change {
            Some(Change::Spares(SpareStep::Named { nodes, .. })) => spare = nodes.first().copied(),
            Some(Change::Candidates(new)) => candidates = new,
            Some(Change::Standbys(new)) => standbys = new,
            Some(Change::Placed(new)) => nodes.clone_from(new),
            _ => {}
        }
        let mut heard = candidates.iter().copied().filter(|node| self.is_heard(now, *node));
        let holder = match record.lease.wanted {
            Wanted::OnlyOn(only) if record.has_lease() => Some(only),
            _ => self.runner(now, name, record).filter(|it| candidates.contains(it)).or_else(|| heard.clone().next()),
        };
        nodes.extend(staying(record).chain(holder));
        // Containers are placed only after their pull, which may take minutes.
        nodes.extend(standbys.iter().take((record.spec.policy.replicas as usize).saturating_sub(nodes.len())));
        let claim = |node| {
            let (most, used) = used(node).map_or_else(|| (need, Amount::default()), |used| (limit_or(used), used));
            (node, Claim { replicas: 1, limit, used, unused: most.minus(used) })
        };
        let takeover =
            holder.zip(heard.find(|node| Some(*node) != holder)).or_else(|| staying(record).next().zip(spare));
        Booking { need, claims: nodes.into_iter().map(claim).collect_map(), takeover }
    }
}
