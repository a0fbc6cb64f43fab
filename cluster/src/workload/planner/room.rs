//! Computes each workload's resource usage on its hosts, to build the ledger for one planning round.

use std::collections::BTreeMap;

use postroad_core::time::MonotonicTime;

use super::{
    facts::Facts,
    knowledge::Planner,
    ledger::{Booking, Claim, Ledger},
};
use crate::{
    id::NodeId,
    workload::{capacity::Amount, change::Change, lease::Wanted, spare::SpareStep},
};

pub(super) fn new_ledger(planner: &Planner, now: MonotonicTime) -> Ledger {
    let mut ledger = Ledger::default();
    if crate::mutation::ignores_capacity() {
        return ledger;
    }
    for (node, heard) in &planner.reports {
        if let Some(capacity) = heard.report.capacity {
            ledger.add_host(*node, capacity);
        }
        if heard.report.has_disk_problem {
            ledger.note_disk_problem(*node);
        }
    }
    for (name, record) in &planner.agreed.workloads {
        ledger.book(name, booking(Facts { planner, now, name, record }, None));
    }
    ledger
}

/// The resources that a workload will use once this change is made.
pub(super) fn booking(facts: Facts<'_>, change: Option<&Change>) -> Booking {
    let record = facts.record;
    let limits = record.spec.program.limits;
    let limit = Amount::from_optional(limits.memory_bytes, limits.cpu_percent);
    let limit_or = |used: Amount| limit.with(used, |limit, used| if limit > 0 { limit } else { used });
    let need = limit_or(highest_use(facts));
    if !record.is_wanted() {
        return Booking { need, ..Booking::default() };
    }

    let mut candidates = &record.lease.candidates;
    let mut standbys = &record.standbys;
    let mut first_spare = record.spares.nodes.first().filter(|spare| record.may_step_in(spare)).map(|spare| spare.node);
    let mut hosts: Vec<NodeId> = Vec::new();
    match change {
        Some(Change::Spares(SpareStep::Named { nodes, .. })) => first_spare = nodes.first().copied(),
        Some(Change::Candidates(nodes)) => candidates = nodes,
        Some(Change::Standbys(nodes)) => standbys = nodes,
        Some(Change::Placed(nodes)) => hosts.clone_from(nodes),
        _ => {}
    }
    let holder = expected_holder(facts, candidates);
    hosts.extend(facts.staying());
    hosts.extend(holder);
    // Also reserve capacity on the standbys that will get the missing replicas, because containers are placed only
    // after their image pull, which may take minutes.
    let unplaced = facts.desired_replicas().saturating_sub(hosts.len());
    hosts.extend(standbys.iter().take(unplaced));

    let mut claims = BTreeMap::new();
    for node in hosts {
        let reported = reported_use(facts, node);
        let used = reported.unwrap_or_default();
        let most = reported.map_or(need, limit_or);
        claims.insert(node, Claim { replicas: 1, limit, used, unused: most.minus(used) });
    }
    let next_holder = candidates.iter().copied().find(|node| facts.is_heard(*node) && Some(*node) != holder);
    let takeover = holder.zip(next_holder).or_else(|| facts.staying().next().zip(first_spare));
    Booking { need, claims, takeover }
}

/// The node that holds the lease, or is likely to get it.
fn expected_holder(facts: Facts<'_>, candidates: &[NodeId]) -> Option<NodeId> {
    if let Wanted::OnlyOn(chosen) = facts.record.lease.wanted
        && facts.record.has_lease()
    {
        return Some(chosen);
    }
    let runner = facts.runner().filter(|runner| candidates.contains(runner));
    runner.or_else(|| candidates.iter().copied().find(|node| facts.is_heard(*node)))
}

/// The highest usage among the workload's replicas.
fn highest_use(facts: Facts<'_>) -> Amount {
    let mut highest = Amount::default();
    for node in facts.record.placements.keys().copied().chain(facts.holder()) {
        if let Some(used) = reported_use(facts, node) {
            highest = highest.with(used, u64::max);
        }
    }
    highest
}

/// The usage of the replica on a node, capped at the usage of the entire host.
fn reported_use(facts: Facts<'_>, node: NodeId) -> Option<Amount> {
    let report = facts.planner.last_report(node)?;
    let usage = report.usage.get(facts.name)?;
    Some(Amount::from_optional(usage.memory_bytes, usage.cpu_percent).with(report.capacity?.taken, u64::min))
}
