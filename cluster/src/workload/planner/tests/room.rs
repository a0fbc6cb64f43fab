//! Tests that replicas are placed according to the hosts' capacity and usage.

use super::*;
use crate::workload::{
    container::{ContainerSpec, EngineReport},
    planner::room::new_ledger,
    record::PlacementRecord,
    spec::policy::Policy,
    view::{Amount, Capacity, ReplicaUsage},
};

/// A host with four cores: its total GiB, its used GiB, and its busy cores.
type Host = (u64, u64, u64);

fn amount(size: u64, cores: u64) -> Amount {
    Amount { memory_bytes: size.saturating_mul(1 << 30), cpu_percent: cores.saturating_mul(100) }
}

/// A workload that may run on any node, has a memory limit of `limit` GiB, and is placed on these nodes.
fn placed(limit: Option<u64>, on: &[u64]) -> WorkloadRecord {
    let mut record = workload([]);
    record.spec.on = Vec::new();
    record.lease.candidates = Vec::new();
    record.spec.policy = Policy::AVAILABLE;
    record.spec.program.limits.memory_bytes = limit.map(|size| amount(size, 0).memory_bytes);
    let current = || PlacementRecord { replica_version: record.replica_version, ..PlacementRecord::default() };
    record.placements = on.iter().map(|node| (NodeId(*node), current())).collect();
    record
}

/// A workload that is planned before `api`.
fn other() -> Name {
    "admin".parse().unwrap()
}

impl Fleet {
    /// The hosts report their capacity, and that the first host holds every lease.
    fn measure(&mut self, hosts: &[Host]) {
        self.report(&[], 1, HELD);
        for (Heard { report, .. }, (size, used, busy)) in self.planner.reports.values_mut().zip(hosts) {
            report.capacity = Some(Capacity { total: amount(*size, 4), taken: amount(*used, *busy) });
            report.engine = Some(EngineReport::default());
        }
    }

    fn uses(&mut self, name: Name, node: u64, size: u64) {
        let usage = ReplicaUsage { memory_bytes: Some(size << 30), ..ReplicaUsage::default() };
        self.planner.reports.get_mut(&NodeId(node)).unwrap().report.usage.insert(name, usage);
    }

    /// Returns the change proposed a minute later.
    fn plan_later(&mut self, hosts: &[Host]) -> Option<Change> {
        self.now += 60;
        self.measure(hosts);
        self.plan()
    }
}

fn fleet(hosts: &[Host], record: WorkloadRecord) -> Fleet {
    let mut fleet = Fleet::new(3, hosts.len() as u64, record);
    fleet.measure(hosts);
    fleet
}

fn nodes(nodes: &[u64]) -> Vec<NodeId> {
    nodes.iter().copied().map(NodeId).collect()
}

#[test]
fn replica_is_placed_on_the_host_with_the_most_free_capacity() {
    const MAX: u64 = u64::MAX;
    for (what, hosts, limit, expected) in [
        ("the larger host", [(8, 0, 0), (32, 0, 0)], Some(4), 2),
        ("other programs count", [(32, 30, 0), (8, 0, 0)], None, 2),
        ("other programs' load counts", [(8, 0, 3), (8, 0, 0)], Some(1), 2),
        ("memory comes before load", [(8, 5, 0), (8, 3, 4)], Some(4), 2),
        ("a small difference is ignored", [(100, 14, 0), (100, 10, 0)], None, 1),
        ("no host has enough memory", [(8, 0, 0), (16, 0, 0)], Some(900), 2),
        ("extreme values", [(0, MAX, MAX), (MAX, 0, 0)], Some(MAX), 2),
    ] {
        assert_eq!(fleet(&hosts, placed(limit, &[])).plan(), Some(Change::Placed(nodes(&[expected]))), "{what}");
    }
}

#[test]
fn host_with_a_disk_problem_is_chosen_last_but_keeps_its_replica() {
    for (what, affected, running, expected) in [
        ("the smaller host has disk space", vec![2], vec![], Some(1)),
        ("no host has disk space", vec![1, 2], vec![], Some(2)),
        ("a running replica stays", vec![2], vec![2], None),
    ] {
        let mut fleet = fleet(&[(8, 0, 0), (32, 0, 0)], placed(Some(4), &running));
        for node in nodes(&affected) {
            fleet.planner.reports.get_mut(&node).unwrap().report.has_disk_problem = true;
        }
        let placement = fleet.plan().filter(|change| matches!(change, Change::Placed(_)));
        assert_eq!(placement, expected.map(|node| Change::Placed(nodes(&[node]))), "{what}");
    }
}

#[test]
fn other_replicas_are_counted_once_by_limit_or_usage() {
    for (what, limit, uses, host_uses, taken) in [
        ("not started", Some(6), 0, 1, 7),
        ("using part of its limit", Some(6), 4, 5, 7),
        ("usage is mostly page cache", Some(6), 6, 1, 6),
        ("no limit", None, 4, 5, 5),
    ] {
        let mut fleet = fleet(&[(10, host_uses, 0)], placed(Some(2), &[]));
        fleet.planner.agreed.workloads.insert(other(), placed(limit, &[1]));
        fleet.uses(other(), 1, uses);
        let ledger = new_ledger(&fleet.planner, MonotonicTime::ZERO);
        assert_eq!(ledger.host(&api(), NodeId(1)).unwrap().0.taken, amount(taken, 0), "{what}");
    }
}

#[test]
fn workloads_planned_together_do_not_double_book_capacity() {
    for limit in [Some(6), None] {
        let mut fleet = fleet(&[(10, 0, 0); 2], placed(limit, &[]));
        fleet.planner.agreed.workloads.insert(other(), placed(limit, &[]));
        assert_eq!(fleet.plan(), Some(Change::Placed(nodes(&[2]))));
    }
}

#[test]
fn extra_replica_is_sized_by_its_siblings_usage_and_placed_on_another_host() {
    let mut fleet = fleet(&[(8, 8, 4), (4, 0, 0), (16, 8, 4)], placed(None, &[1]));
    fleet.uses(api(), 1, 6);
    fleet.uses(api(), 3, 8);
    assert_eq!(new_ledger(&fleet.planner, MonotonicTime::ZERO).need(&api()), amount(6, 0), "node 3 runs no replica");
    assert_eq!(fleet.plan(), None, "a full host must not cause a move");
    fleet.record().spec.policy = Policy { replicas: 2, ..Policy::STRICT };
    assert_eq!(fleet.plan(), Some(Change::Placed(nodes(&[3]))));
    for node in nodes(&[1, 3]) {
        fleet.planner.agreed.nodes.get_mut(&node).unwrap().domain.host = Some(api());
    }
    assert_eq!(fleet.plan(), Some(Change::Placed(nodes(&[2]))));
}

#[test]
fn first_lease_spare_is_replaced_only_by_a_node_with_capacity() {
    let mut record = workload(1..=3);
    record.spec = WorkloadSpec { policy: Policy::STRICT, ..placed(Some(6), &[]).spec };
    record.lease.candidates = nodes(&[1, 2, 3]);
    let full = (10, 9, 0);
    let free = (10, 0, 0);
    let ranked = Some(Change::Candidates(nodes(&[1, 3, 2])));
    let mut fleet = fleet(&[full, full, free], record.clone());
    assert_eq!(fleet.plan(), None, "the last change is too recent");
    assert_eq!(fleet.plan_later(&[full, full, free]), ranked);
    assert_eq!(fleet.plan_later(&[full, full, (10, 5, 0)]), None);
    assert_eq!(fleet.plan_later(&[full, (10, 3, 3), free]), None);
    fleet.planner.agreed.workloads.insert(other(), record);
    assert_eq!(fleet.plan_later(&[full, free, free]), ranked, "both would leave the first host simultaneously");
}

#[test]
fn host_with_capacity_becomes_a_standby_once_all_standbys_are_full() {
    let mut record = placed(Some(6), &[]);
    record.spec.program.containers = Some(ContainerSpec::default());
    record.standbys = nodes(&[1, 2, 3]);
    let full = (10, 9, 0);
    let free = (10, 0, 0);
    let mut fleet = fleet(&[full, full, full, free], record);
    assert_eq!(fleet.plan(), None, "the last change is too recent");
    assert_eq!(fleet.plan_later(&[full, free, full, free]), None);
    assert_eq!(fleet.plan_later(&[full, full, full, free]), Some(Change::Standbys(nodes(&[4, 1, 2, 3]))));
    fleet.record().standbys = nodes(&[4, 1, 2, 3]);
    assert_eq!(fleet.plan(), Some(Change::Standbys(nodes(&[4, 1, 2]))));
}
