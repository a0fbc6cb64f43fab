//! Tests for multiple replicas: placement as nodes fail and return, and the order in which programs are replaced.

use super::*;
use crate::workload::{
    record::PlacementRecord,
    spare::{SpareRecord, SpareStep, Spares},
    spec::policy::Policy,
    view::PlacementReport,
};

/// A workload with replicas on the first three of five nodes, which are all in separate failure domains.
fn fleet(policy: Policy) -> Fleet {
    let mut record = workload([]);
    record.spec.on.clear();
    record.lease.candidates.clear();
    record.spec.policy = Policy { replicas: 3, ..policy };
    let mut fleet = Fleet::new(0, 5, record);
    assert_eq!(fleet.serve(1, &[], &[]), Some(Change::Placed(nodes([1, 2, 3]))));
    fleet.place(&[1, 2, 3]);
    fleet
}

fn nodes(nodes: impl IntoIterator<Item = u64>) -> Vec<NodeId> {
    nodes.into_iter().map(NodeId).collect()
}

impl Fleet {
    fn place(&mut self, on: &[u64]) {
        let record = self.record();
        let placed = PlacementRecord { replica_version: record.replica_version, ..PlacementRecord::default() };
        record.placements.extend(on.iter().map(|node| (NodeId(*node), placed)));
    }

    /// All nodes report that they run nothing.
    fn report_nothing(&mut self) {
        for node in (1..=5).map(NodeId) {
            self.on(Event::Reported {
                from: node,
                report: WorkloadReport { is_host: true, ..WorkloadReport::default() },
            });
        }
    }

    /// Returns the change proposed within `seconds`. Every node except `silent` reports, and every replica serves
    /// except on the `deaf` nodes.
    fn serve(&mut self, seconds: u64, silent: &[u64], deaf: &[u64]) -> Option<Change> {
        for _ in 0..seconds {
            self.now += 1;
            let record = self.record().clone();
            for node in (1..=5).filter(|node| !silent.contains(node)) {
                let placement = record.placements.get(&NodeId(node));
                let is_wanted = record.is_wanted() && placement.is_some_and(|placement| !placement.is_leaving);
                let report = PlacementReport {
                    revision: record.lease.revision,
                    version: placement.map_or(Version(0), |placement| placement.replica_version),
                    serves: is_wanted && !deaf.contains(&node),
                    drains: false,
                    is_empty: !is_wanted,
                };
                let placements = placement.map(|_| (api(), report)).into_iter().collect();
                let report = WorkloadReport { is_host: true, placements, ..WorkloadReport::default() };
                self.on(Event::Reported { from: NodeId(node), report });
            }
            let change = self.plan();
            if change.is_some() {
                return change;
            }
        }
        None
    }
}

// AV-20, AV-35: a lost node's replica is replaced after the replacement delay, and only then told to stop. AV-32, with
// `stopping_a_replicated_workload_waits_for_every_node`, `failing_replica_moves_to_another_node`,
// `failed_failback_is_retried` and `replica_count_converges_after_faults`.
#[test]
fn av35_a_lost_replica_is_replaced() {
    let mut fleet = fleet(Policy { replace_after_seconds: 20, ..Policy::default() });
    assert_eq!(fleet.serve(1_000, &[], &[]), None);
    assert_eq!(fleet.serve(19, &[2], &[]), None, "a brief outage must not move the replica");
    assert_eq!(fleet.serve(1, &[2], &[]), Some(Change::Placed(nodes([4]))));
    fleet.place(&[4]);
    assert_eq!(fleet.serve(1, &[2], &[]), Some(Change::Leaving(NodeId(2))));
    fleet.record().placements.get_mut(&NodeId(2)).unwrap().is_leaving = true;
    assert_eq!(fleet.serve(1_000, &[2], &[]), None, "the replica may still be running on the lost node");
    assert_eq!(fleet.planner.next_node(&api()), Some(NodeId(5)));
    fleet.planner.agreed.nodes.get_mut(&NodeId(5)).unwrap().may_run = false;
    assert_eq!(fleet.planner.next_node(&api()), Some(NodeId(2)), "the node is reusable once its replica has stopped");
    assert_eq!(fleet.serve(1, &[], &[]), Some(Change::Vacated(NodeId(2))));

    // If no other node is available, the placement is kept.
    let mut fleet = self::fleet(Policy::default());
    assert_eq!(fleet.serve(1_000, &[3, 4, 5], &[]), None);
    assert_eq!(fleet.serve(1_000, &[4, 5], &[]), None);
}

// A program that fails to come up on just one node moves to another node. A program that fails on every node is not
// moved.
#[test]
fn failing_replica_moves_to_another_node() {
    let mut fleet = fleet(Policy::default());
    assert_eq!(fleet.serve(290, &[], &[2]), None);
    assert_eq!(fleet.serve(20, &[], &[2]), Some(Change::Placed(nodes([4]))));
    fleet.place(&[4]);
    assert_eq!(fleet.serve(1, &[], &[2]), Some(Change::Leaving(NodeId(2))));
    fleet.record().placements.remove(&NodeId(2));
    assert_eq!(
        fleet.serve(20, &[4], &[]),
        Some(Change::Placed(nodes([5]))),
        "must avoid the node where the replica failed"
    );
    assert_eq!(self::fleet(Policy::default()).serve(2_000, &[], &[1, 2, 3]), None);
}

// Programs are replaced one after the other, as long as enough others serve.
#[test]
fn new_program_rolls_out_one_replica_at_a_time() {
    let mut fleet = fleet(Policy::default());
    fleet.record().replica_version = Version(9);
    assert_eq!(fleet.serve(1, &[], &[]), Some(Change::Renewed(NodeId(1))));
    fleet.place(&[1]);
    assert_eq!(fleet.serve(100, &[], &[1]), None, "the rollout should wait until the replica serves");
    assert_eq!(fleet.serve(1, &[], &[]), Some(Change::Renewed(NodeId(2))));
    fleet.place(&[2]);
    assert_eq!(fleet.serve(100, &[], &[1]), None, "the rollout should pause while another replica fails");
    assert_eq!(fleet.serve(1, &[], &[]), Some(Change::Renewed(NodeId(3))));
    fleet.place(&[3]);
    assert_eq!(fleet.serve(100, &[], &[]), None);
}

// In available mode, the next replica serves before the previous replica stops. If it does not come up, the previous
// replica stays.
#[test]
fn new_replica_serves_before_the_old_replica_stops() {
    let mut record = workload([]);
    record.spec.on.clear();
    record.lease.candidates.clear();
    record.spec.policy = Policy::AVAILABLE;
    let mut fleet = Fleet::new(0, 5, record);
    assert_eq!(fleet.serve(1, &[], &[]), Some(Change::Placed(nodes([1]))));
    fleet.place(&[1]);
    fleet.record().replica_version = Version(9);
    assert_eq!(fleet.serve(1, &[], &[]), Some(Change::Placed(nodes([2]))));
    fleet.place(&[2]);
    assert_eq!(fleet.serve(290, &[], &[2]), None);
    assert_eq!(
        fleet.serve(20, &[], &[2]),
        Some(Change::Leaving(NodeId(2))),
        "the failing new replica should be removed"
    );
    fleet.record().placements.remove(&NodeId(2));
    assert_eq!(fleet.serve(1, &[], &[]), Some(Change::Placed(nodes([3]))));
    fleet.place(&[3]);
    assert_eq!(fleet.serve(1, &[], &[]), Some(Change::Leaving(NodeId(1))));

    // If no other node is free, the replica is replaced in place, unless the new program has just failed elsewhere.
    let mut fleet = self::fleet(Policy::default());
    fleet.record().spec.policy = Policy::AVAILABLE;
    fleet.record().replica_version = Version(9);
    fleet.record().placements.retain(|node, _| *node == NodeId(1));
    fleet.record().spec.on = nodes([1]);
    assert_eq!(fleet.serve(1, &[], &[]), Some(Change::Renewed(NodeId(1))));
    fleet.planner.replicas.entry(api()).or_default().failed.insert(NodeId(2), (MonotonicTime(fleet.now), Version(9)));
    assert_eq!(fleet.serve(100, &[], &[]), None);

    // A program that has been crashing for a while can be replaced by a fixed program, even on the same node.
    let mut fleet = self::fleet(Policy::default());
    fleet.record().spec.policy = Policy::AVAILABLE;
    fleet.record().placements.retain(|node, _| *node == NodeId(1));
    fleet.record().spec.on = nodes([1]);
    assert_eq!(fleet.serve(400, &[], &[1]), None);
    fleet.record().replica_version = Version(9);
    assert_eq!(fleet.serve(2, &[], &[1]), Some(Change::Renewed(NodeId(1))));
}

// When the operator moves the workload, it runs on both nodes until the new replica serves.
#[test]
fn move_starts_the_new_replica_before_stopping_the_old_one() {
    for comes_up in [true, false] {
        let mut fleet = fleet(Policy::default());
        fleet.record().spec.policy = Policy::AVAILABLE;
        fleet.record().placements.retain(|node, _| *node == NodeId(3));
        fleet.place(&[1]);
        fleet.record().lease.wanted = Wanted::OnlyOn(NodeId(1));
        assert_eq!(fleet.serve(100, &[], &[1]), None);
        let (deaf, leaves): (&[u64], _) = if comes_up { (&[], NodeId(3)) } else { (&[1], NodeId(1)) };
        assert_eq!(fleet.serve(300, &[], deaf), Some(Change::Leaving(leaves)));
        fleet.record().placements.remove(&leaves);
        assert_eq!(fleet.serve(1, &[], deaf), Some(Change::AnyNode), "the move should be complete");
    }
}

// A workload that is getting a lease gets no new replica while its last replica may still run on an unreachable node.
#[test]
fn unreachable_replica_blocks_starting_a_new_one() {
    let mut record = workload([]);
    record.spec.on.clear();
    record.lease.candidates.clear();
    let mut fleet = Fleet::new(3, 5, record);
    fleet.place(&[2]);
    assert_eq!(fleet.serve(1_000, &[2], &[]), None);
    assert_eq!(fleet.serve(1, &[], &[]), Some(Change::Leaving(NodeId(2))));
    fleet.record().placements.get_mut(&NodeId(2)).unwrap().is_leaving = true;
    assert_eq!(fleet.serve(1_000, &[2], &[]), None);
    assert_eq!(fleet.serve(1, &[], &[]), Some(Change::Leased(Some(NodeId(2)))));
}

// A workload that is getting a lease gets no second replica, even while relays are missing, and does not wait for a
// replica that never serves.
#[test]
fn switching_to_strict_mode_neither_duplicates_the_replica_nor_hangs() {
    let becoming_strict = |relays| {
        let mut record = workload([]);
        record.spec.on.clear();
        record.lease.candidates.clear();
        let mut fleet = Fleet::new(relays, 5, record);
        fleet.place(&[2]);
        fleet
    };
    assert_eq!(becoming_strict(2).serve(1_000, &[2], &[]), None);
    assert_eq!(becoming_strict(3).serve(5, &[], &[2]), Some(Change::Leaving(NodeId(2))));
}

// With a surge, a change starts an additional replica before it stops one.
//
// AV-20 is covered by five tests: the surge (this test), max unavailable, the grace period, its default, and the drain.
#[test]
fn av20_a_surge_keeps_all_replicas_serving() {
    let mut fleet = fleet(Policy { max_surge: 1, ..Policy::default() });
    fleet.record().replica_version = Version(9);
    for (new, old) in [(4, 3), (5, 2)] {
        assert_eq!(fleet.serve(1, &[], &[]), Some(Change::Placed(nodes([new]))));
        fleet.place(&[new]);
        assert_eq!(fleet.serve(100, &[], &[new]), None);
        assert_eq!(fleet.serve(1, &[], &[]), Some(Change::Leaving(NodeId(old))));
        fleet.record().placements.get_mut(&NodeId(old)).unwrap().is_leaving = true;
        assert_eq!(
            fleet.serve(1, &[], &[]),
            Some(Change::Vacated(NodeId(old))),
            "the old replica must free its capacity first"
        );
        fleet.record().placements.remove(&NodeId(old));
        // Keep the vacated node from being chosen again, so that only nodes 4 and 5 are ever free.
        fleet.planner.agreed.nodes.get_mut(&NodeId(old)).unwrap().may_run = false;
    }
    assert_eq!(
        fleet.serve(1, &[], &[]),
        Some(Change::Renewed(NodeId(1))),
        "with no free node, replace the replica in place"
    );
}

// Node order takes priority, followed by failure domains. Scaling down stops the least needed replicas (AV-6).
#[test]
fn replicas_are_spread_across_hosts() {
    let mut fleet = fleet(Policy::default());
    fleet.record().placements.clear();
    for (node, host) in [(1, "a"), (2, "a"), (3, "b"), (4, "b"), (5, "c")] {
        let host = host.parse().ok();
        fleet.planner.agreed.nodes.get_mut(&NodeId(node)).unwrap().domain =
            FailureDomain { host, ..FailureDomain::default() };
    }
    assert_eq!(fleet.serve(1, &[], &[]), Some(Change::Placed(nodes([1, 3, 5]))));
    fleet.record().spec.on = nodes([2, 1, 4, 3]);
    assert_eq!(fleet.serve(1, &[], &[]), Some(Change::Placed(nodes([2, 1, 4]))));
    fleet.place(&[2, 1, 4]);
    fleet.record().spec.policy.replicas = 2;
    assert_eq!(
        fleet.serve(1, &[], &[]),
        Some(Change::Leaving(NodeId(2))),
        "only one replica on the shared host should leave"
    );
}

// With a priority order, replicas fail back to the first nodes, and one extra replica serves during the move.
#[test]
fn replicas_return_to_preferred_nodes() {
    let mut fleet = fleet(Policy { failback_delay_seconds: Some(60), ..Policy::default() });
    fleet.record().spec.on = nodes([5, 1, 2, 3]);
    assert_eq!(fleet.serve(100, &[], &[]), Some(Change::Returned(NodeId(5))));
    fleet.place(&[5]);
    assert_eq!(fleet.serve(10, &[], &[5]), None);
    assert_eq!(fleet.serve(1, &[], &[]), Some(Change::Leaving(NodeId(3))));
}

// AV-2: healthy replicas stay even if better nodes are free, and no node gets a second replica even if some are
// missing.
#[test]
fn av2_replicas_are_not_moved_or_added_automatically() {
    let mut fleet = fleet(Policy::default());
    fleet.record().spec.on = nodes([5, 4, 3, 2, 1]);
    assert_eq!(fleet.serve(1_000, &[], &[]), None);
    assert_eq!(fleet.serve(20, &[4, 5], &[]), None);
    fleet.record().spec.policy.replicas = 5;
    assert_eq!(fleet.serve(100, &[4, 5], &[]), None);
}

// AV-37: a failback waits for the workload's own replacements, updates and additional replicas, but not for those of
// other workloads.
#[test]
fn av37_failback_waits_only_for_changes_of_the_same_workload() {
    let due = |silent: &[u64]| {
        let mut fleet = fleet(Policy { failback_delay_seconds: Some(60), ..Policy::default() });
        assert_eq!((fleet.serve(100, &[], &[]), fleet.serve(14, silent, &[])), (None, None));
        fleet.record().spec.on = nodes([5, 1, 2, 3]);
        fleet
    };
    assert_eq!(due(&[2]).serve(1, &[2], &[]), Some(Change::Placed(nodes([5]))));
    let mut fleet = due(&[]);
    fleet.record().replica_version = Version(9);
    assert_eq!(fleet.serve(1, &[], &[]), Some(Change::Renewed(NodeId(1))));
    let mut fleet = due(&[]);
    fleet.record().spec.policy.replicas = 4;
    assert_eq!(fleet.serve(1, &[], &[]), Some(Change::Placed(nodes([5]))));

    let mut fleet = due(&[]);
    let unplaced = WorkloadRecord { placements: BTreeMap::new(), ..fleet.record().clone() };
    let earlier = (0..6).map(|number| (format!("agent-{number}").parse().unwrap(), unplaced.clone()));
    fleet.planner.agreed.workloads.extend(earlier);
    assert_eq!(fleet.serve(1, &[], &[]), Some(Change::Returned(NodeId(5))));
}

// Every node that may have a replica must prove a stop.
#[test]
fn stopping_a_replicated_workload_waits_for_every_node() {
    let mut fleet = fleet(Policy::default());
    fleet.record().lease.wanted = Wanted::Stopped;
    assert_eq!(fleet.serve(100, &[2], &[]), None);
    assert_eq!(fleet.serve(1, &[], &[]), Some(Change::StopProved { last: None }));
}

// The only replica becomes one of several replicas on its current node.
#[test]
fn scaling_up_keeps_the_existing_replica() {
    let mut record = workload(1..=3);
    record.spec.on.clear();
    record.spec.policy.replicas = 3;
    let mut fleet = Fleet::new(3, 5, record);
    assert_eq!(fleet.after(3, &[], 2, HELD), Some(Change::Placed(nodes([2, 3, 4]))));
    let mut fleet = Fleet::new(3, 5, fleet.record().clone());
    assert_eq!(fleet.after(12, &[], 9, Duration::ZERO), None, "a replica may be about to start");
    assert_eq!(fleet.after(2, &[], 9, Duration::ZERO), Some(Change::Placed(nodes([2, 3, 4]))));
}

// A lost node does not cause all workloads to start replicas at the same time, and a broken workload does not delay
// others for long.
#[test]
fn concurrent_workload_changes_are_limited() {
    let mut fleet = fleet(Policy::default());
    let unplaced = WorkloadRecord { placements: BTreeMap::new(), ..fleet.record().clone() };
    let names = (0..6).map(|number| format!("job-{number}").parse().unwrap());
    fleet.planner.agreed.workloads = names.map(|name| (name, unplaced.clone())).collect();
    let mut placed = BTreeMap::new();
    for second in 1..100 {
        fleet.now = second;
        // All nodes are reachable, but no replica ever serves.
        fleet.report_nothing();
        let effects = fleet.on(Event::PlanTimer);
        fleet.on(Event::ProposalDone);
        let Some(Effect::Propose { steps }) = effects.into_iter().last() else { continue };
        placed.insert(second, steps.len());
        for (name, step) in steps {
            let Change::Placed(nodes) = step.change else { panic!("{step:?}") };
            let record = fleet.planner.agreed.workloads.get_mut(&name).unwrap();
            let placement = PlacementRecord { replica_version: record.replica_version, ..PlacementRecord::default() };
            record.placements.extend(nodes.into_iter().map(|node| (node, placement)));
        }
    }
    assert_eq!(placed, BTreeMap::from([(1, 4), (31, 2)]));
}

#[test]
fn unreachable_relays_vote_on_spares_only_as_a_last_resort() {
    /// The current voters, the pending relays, the unreachable relays, and the expected voters.
    type Case<'a> = (&'a [u64], &'a [u64], &'a [u64], &'a [u64]);
    let cases: [Case<'_>; 5] = [
        (&[], &[], &[], &[1, 2, 3, 4, 5]),
        (&[], &[1], &[2], &[3, 4, 5]),
        (&[], &[1, 2], &[3], &[1, 4, 5]),
        (&[1, 2, 3], &[2], &[5], &[1, 3, 4]),
        (&[1, 2, 3], &[5], &[2], &[1, 3, 4]),
    ];
    let set = |numbers: &[u64]| numbers.iter().copied().map(NodeId).collect::<BTreeSet<NodeId>>();
    for (present, pending, unreachable, expected) in cases {
        let mut fleet = fleet(Policy::default());
        let agreed = &mut fleet.planner.agreed;
        agreed.allows_strict_placement = true;
        agreed.pending = set(pending);
        agreed.unreachable = set(unreachable);
        for facts in agreed.nodes.values_mut() {
            facts.may_vote = true;
        }
        fleet.record().spares.voters = set(present);

        let change = fleet.serve(1, &[], &[]);
        let Some(Change::Spares(SpareStep::Named { nodes: named, voters })) = change else { panic!("{change:?}") };
        assert_eq!(voters, set(expected), "pending {pending:?}, unreachable {unreachable:?}");

        let version = Version(1);
        let spare = |node| SpareRecord { node, named: version, revision: 1, version, is_leaving: false };
        fleet.record().spares = Spares { nodes: named.into_iter().map(spare).collect(), voters };
        assert_eq!(fleet.serve(60, &[], &[]), None, "the voters should not change");
    }
}
