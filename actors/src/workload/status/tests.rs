//! Tests of the workload status.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use postroad_cluster::{
    control::releases::Release,
    failure_domain::FailureDomain,
    id::{Role, Version},
    report::FleetReport,
    state::{ClusterState, NodeRecord},
    workload::{
        lease::{Epoch, LeasePolicy, Terms},
        record::{PlacementRecord, WorkloadSpec},
        report::{ReplicaCondition, ReplicaFailure, ReplicaHealth},
        revision::History,
        timeline::KnownReplica,
        view::{Amount, Capacity, PlacementReport, RunningReport, WorkloadReport},
    },
};
use postroad_core::{level::Level, time::WallTime};

use super::*;
use crate::problem::ProblemAges;

mod access;
mod containers;
mod crash_loop;
mod restores;

fn api() -> Name {
    "api".parse().expect("valid name")
}

/// A workload on node 1 or 2 with the relays 1 to 3.
fn agreed(wanted: Wanted) -> ClusterState {
    let voters: BTreeSet<_> = [1, 2, 3].map(VoterId).into();
    let lease = LeasePolicy {
        revision: 5,
        terms: Terms::FAST,
        voters: voters.clone(),
        voters_version: 1,
        candidates: vec![NodeId(1), NodeId(2)],
        wanted,
    };
    let record = WorkloadRecord {
        spec: WorkloadSpec::default(),
        made: WallTime(0),
        added: Version(1),
        changed: Version(1),
        replica_version: Version(1),
        links_version: Version(1),
        lease,
        former_voters: voters,
        stopped: None,
        placements: BTreeMap::new(),
        history: History::default(),
        standbys: Vec::new(),
        spares: postroad_cluster::workload::spare::Spares::default(),
        unleased: None,
        ownership: None,
        backups: Box::default(),
        restores: Box::default(),
        predecessor: None,
        avoids_loopback_by_default: false,
        has_container_stop_timeout: false,
        drained_hosts: Vec::new(),
        moves_to: None,
        adoption: None,
        reloaded: Version(0),
    };
    let mut state = ClusterState::default();
    state.workloads.workloads.insert(api(), record);
    state
}

fn report(running: Option<u64>, failure: Option<&str>) -> FleetReport {
    let running = running.map(|epoch| RunningReport { epoch: Epoch(epoch), since: WallTime(0), gap: None });
    let failure = failure.map(|why| (WallTime(4_000), why.to_owned()));
    let vote = VoteReport { revision: 5, holder: Some(NodeId(1)), left: Duration::from_secs(8) };
    let replicas = [(api(), ReplicaReport { running, failure })].into();
    let votes = [(api(), vote)].into();
    let workloads = WorkloadReport { is_host: true, replicas, votes, ..WorkloadReport::default() };
    FleetReport { workloads, snapshot: Version(5), ..FleetReport::default() }
}

fn member(number: u64, is_on_shared_host: bool) -> NodeRecord {
    NodeRecord {
        name: format!("node-{number}").parse().expect("valid name"),
        public: [0; 32],
        roles: [Role::Node].into(),
        advertised: None,
        domain: FailureDomain { host: is_on_shared_host.then(api), ..FailureDomain::default() },
        joined: WallTime(0),
        ready: true,
        ready_reason: String::new(),
        drain: None,
        policy_ends: None,
        is_unreachable: false,
        awaits_promotion: false,
        was_demoted: false,
    }
}

/// Like `agreed`, with nodes 1 to 3 as members, each on its own host.
fn with_members(wanted: Wanted) -> ClusterState {
    let mut state = agreed(wanted);
    state.nodes = (1..=3).map(|node| (NodeId(node), member(node, false))).collect();
    state
}

fn show(state: ClusterState, reports: BTreeMap<NodeId, FleetReport>) -> WorkloadStatus {
    let seen = ProblemAges::default();
    let input = StatusInput {
        agreed: Some(Arc::new(state)),
        now: WallTime(9_000),
        ..StatusInput::from_reports(reports, &seen)
    };
    workloads(&input).remove(0)
}

fn status(wanted: Wanted, reports: BTreeMap<NodeId, FleetReport>) -> WorkloadStatus {
    show(agreed(wanted), reports)
}

#[test]
fn status_explains_why_a_workload_is_not_running() {
    let all = |first: FleetReport| {
        BTreeMap::from([(NodeId(1), first), (NodeId(2), report(None, None)), (NodeId(3), report(None, None))])
    };
    let found = status(Wanted::Running, all(report(Some(7), None)));
    assert_eq!((found.state, found.reason.as_deref()), (WorkloadState::Running, None));
    assert_eq!(
        found.replicas.iter().map(|replica| (replica.node.as_str(), replica.epoch)).collect::<Vec<_>>(),
        [("n1", 7)]
    );
    assert_eq!(found.spares().collect::<Vec<_>>(), ["n2"]);

    let found = status(Wanted::Running, all(report(None, Some("exit status 1"))));
    assert_eq!(found.reason.as_deref(), Some("it stopped on n1 5 s ago: exit status 1"));
    let found = status(Wanted::Stopped, all(report(Some(7), None)));
    assert_eq!((found.state, found.reason.as_deref()), (WorkloadState::Stopping, Some("it is stopping on n1")));

    let alone = BTreeMap::from([(NodeId(1), report(None, None))]);
    let reason = status(Wanted::Running, alone).reason.expect("the workload should be down");
    assert_eq!(reason, "its lease has no quorum: 1 of 3 relays are voting and 2 are required; missing: n2, n3");
}

#[test]
fn last_known_host_is_shown_without_a_leader() {
    let mut state = agreed(Wanted::Running);
    let known =
        |state| KnownReplica { epoch: Epoch(1), version: Version(1), since: WallTime(0), state, is_outgoing: false };
    let replicas = [(NodeId(1), known(ReplicaState::Stopped)), (NodeId(2), known(ReplicaState::Healthy))];
    state.workloads.timelines.entry(api()).or_default().replicas = replicas.into();
    let found = workloads_in_backup(Arc::new(state), WallTime(9_000)).remove(0);
    assert_eq!(found.state, WorkloadState::Unknown);
    assert_eq!(found.reason.as_deref(), Some("the leader is unreachable; it was last seen running on n2"));
}

#[test]
fn failover_needs_capacity_for_all_replicas_of_a_host() {
    for (memory_bytes, is_full) in [(12, false), (11, true)] {
        let mut state = with_members(Wanted::Running);
        let other: Name = "admin".parse().unwrap();
        let mut record = state.workloads.workloads[&api()].clone();
        record.spec.program.limits.memory_bytes = Some(6);
        state.workloads.workloads = [(other.clone(), record.clone()), (api(), record)].into();
        let reports = (1..).map(NodeId).zip([Some(7), None, None].map(|running| {
            let mut report = report(running, None);
            let WorkloadReport { replicas, capacity, .. } = &mut report.workloads;
            replicas.insert(other.clone(), replicas[&api()].clone());
            *capacity = Some(Capacity { total: Amount { memory_bytes, cpu_percent: 100 }, ..Capacity::default() });
            report
        }));
        let seen = ProblemAges::default();
        let found = workloads(&StatusInput {
            agreed: Some(Arc::new(state)),
            ..StatusInput::from_reports(reports.collect(), &seen)
        });
        assert!(found[0].no_room_without.is_empty());
        assert_eq!(found[1].no_room_without == ["n1"], is_full);
    }
}

#[test]
fn only_healthy_replicas_count() {
    let found = |healthy_since: Option<WallTime>| {
        let mut state = agreed(Wanted::Running);
        let spec = &mut state.workloads.workloads.get_mut(&api()).expect("the workload exists").spec;
        spec.port = Some(80);
        spec.health = Some("/up".to_owned());
        let mut reports: BTreeMap<_, _> =
            (1..=3).map(|node| (NodeId(node), report((node == 1).then_some(7), None))).collect();
        let failed_check = Some("status\n500".to_owned());
        let health = ReplicaHealth { version: Version(1), healthy_since, failed_check, ..ReplicaHealth::default() };
        let conditions = &mut reports.get_mut(&NodeId(1)).expect("the node has a report").workloads.conditions;
        conditions.insert(api(), ReplicaCondition { running: Some(health), failure: None });
        show(state, reports)
    };
    let missed_once = found(Some(WallTime(0)));
    assert_eq!(missed_once.serving().count(), 1);
    assert_eq!(missed_once.placements()["n1"], "revision 1 failed a health check: status·500");
    let unhealthy = found(None);
    assert_eq!((unhealthy.state, unhealthy.replicas.len(), unhealthy.serving().count()), (WorkloadState::Down, 1, 0));
    let reason = "on n1 it has not passed its health check, GET /up on port 80: status·500";
    assert_eq!(unhealthy.reason.as_deref(), Some(reason));
}

#[test]
fn replica_without_a_check_does_not_count_while_its_start_keeps_failing() {
    // The status is built at 9 s.
    for (what, port, failed_version, count, started_ms, expected) in [
        ("another attempt", None, 1, 2, 8_900, WorkloadState::Down),
        ("it has stayed up", None, 1, 2, 5_000, WorkloadState::Running),
        ("a single crash", None, 1, 1, 8_900, WorkloadState::Running),
        ("an earlier version failed", None, 0, 2, 8_900, WorkloadState::Running),
        ("it has passed a check", Some(80), 1, 2, 8_900, WorkloadState::Running),
        ("its node's clock is ahead", None, 1, 2, 60_000, WorkloadState::Running),
    ] {
        let mut state = agreed(Wanted::Running);
        state.workloads.workloads.get_mut(&api()).unwrap().spec.port = port;
        let since = WallTime(started_ms);
        let mut holder = report(Some(7), Some("exit status 1"));
        holder.workloads.replicas.get_mut(&api()).unwrap().running.as_mut().unwrap().since = since;
        let health = ReplicaHealth { version: Version(1), healthy_since: Some(since), ..ReplicaHealth::default() };
        let version = Version(failed_version);
        let failure = ReplicaFailure { version, at: WallTime(4_000), count, ..ReplicaFailure::default() };
        holder.workloads.conditions.insert(api(), ReplicaCondition { running: Some(health), failure: Some(failure) });
        let reports = [(NodeId(1), holder), (NodeId(2), report(None, None)), (NodeId(3), report(None, None))];
        assert_eq!(show(state, reports.into()).state, expected, "{what}");
    }
}

#[test]
fn old_failure_is_not_shown_as_the_cause_of_an_unhealthy_replica() {
    let mut state = agreed(Wanted::Running);
    let spec = &mut state.workloads.workloads.get_mut(&api()).expect("the workload exists").spec;
    spec.port = Some(80);
    spec.health = Some("/up".to_owned());
    let mut reports: BTreeMap<_, _> = (2..=3).map(|node| (NodeId(node), report(None, None))).collect();
    let mut holder = report(Some(7), Some("it exited"));
    let failed_check = Some("no answer".to_owned());
    let health = ReplicaHealth { version: Version(1), failed_check, ..ReplicaHealth::default() };
    holder.workloads.conditions.insert(api(), ReplicaCondition { running: Some(health), failure: None });
    reports.insert(NodeId(1), holder);
    let found = show(state, reports);
    for (now, cause) in [(10_000, "it exited"), (200_000, "no answer")] {
        let reason = found.why(WallTime(now)).expect("the workload should be down");
        assert!(reason.ends_with(cause), "{reason}");
    }
}

#[test]
fn forecast_counts_the_lost_vote_of_a_failed_node() {
    let mut reports: BTreeMap<_, _> =
        (1..=3).map(|node| (NodeId(node), report((node == 1).then_some(7), None))).collect();
    let found = show(with_members(Wanted::Running), reports.clone());
    assert_eq!(found.without("n1"), "it fails over to n2 after about 9 s");
    assert_eq!(found.without("n3"), "no replica is lost");
    reports.remove(&NodeId(3));
    let found = show(with_members(Wanted::Running), reports);
    for node in ["n1", "n2"] {
        assert_eq!(
            found.without(node),
            "it stops, because its lease would lose quorum (1 of 3 voting relays left, 2 required)"
        );
    }
}

#[test]
fn voter_with_a_full_disk_does_not_count_towards_quorum() {
    let found = with_full_disk(NodeId(3));
    for lost in ["n1", "n2"] {
        assert_eq!(
            found.without(lost),
            "it stops, because its lease would lose quorum (1 of 3 voting relays left, 2 required)"
        );
    }
    assert_eq!(found.without("n3"), "no replica is lost");
    assert_eq!(found.voters[2].vote(), "it cannot write to its disk");
}

#[test]
fn host_with_a_full_disk_is_not_a_spare() {
    let found = with_full_disk(NodeId(2));
    assert_eq!(found.candidates[1].obstacle.as_deref(), Some("it cannot write to its disk"));
    assert_eq!(found.spares().count(), 0);
    assert_eq!(found.state, WorkloadState::Running);
}

/// The status of a workload that runs on n1.
fn with_full_disk(full: NodeId) -> WorkloadStatus {
    let mut reports: BTreeMap<_, _> =
        (1..=3).map(|node| (NodeId(node), report((node == 1).then_some(7), None))).collect();
    reports.get_mut(&full).expect("the node has a report").store_failure = Some("no space left".to_owned());
    show(with_members(Wanted::Running), reports)
}

#[test]
fn verdict_is_absent_for_a_stopped_workload_and_marks_a_pending_start() {
    let reports = || (1..=3).map(|node| (NodeId(node), report(None, None))).collect();
    assert_eq!(show(with_members(Wanted::Stopped), reports()).verdict, None);
    let verdict = show(with_members(Wanted::Running), reports()).verdict.expect("n1 should have a pending start");
    assert!(verdict.awaits_start && verdict.for_replica("n1").is_some(), "{verdict:?}");
}

#[test]
fn status_names_a_host_whose_failure_would_lose_quorum() {
    // Node 1 runs the workload, and node 2 is a candidate. Each case lists the control nodes, the nodes that share a
    // host, and the unreachable nodes.
    let found = |has_lease: bool, controls: &[u64], together: &[u64], unreachable: &[u64]| {
        let mut state = agreed(Wanted::Running);
        state.nodes = (1..=5).map(|node| (NodeId(node), member(node, together.contains(&node)))).collect();
        let record = state.workloads.workloads.get_mut(&api()).expect("the workload exists");
        record.spec.on = vec![NodeId(1), NodeId(2)];
        if !has_lease {
            record.spec.policy.available_mode = true;
            record.lease.voters.clear();
            record.placements.insert(NodeId(1), PlacementRecord::default());
        }
        let present = (1..=5).filter(|node| !unreachable.contains(node));
        let reports = present.map(|node| (NodeId(node), report((node == 1).then_some(7), None))).collect();
        let seen = ProblemAges::default();
        let control_voters = controls.iter().copied().map(NodeId).collect();
        let agreed = Some(Arc::new(state));
        let input = StatusInput { agreed, control_voters, ..StatusInput::from_reports(reports, &seen) };
        let status = workloads(&input).remove(0);
        status.single_points.into_iter().map(|(node, _)| node).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(found(false, &[1], &[], &[]), "n1");
    assert_eq!(found(false, &[5], &[], &[]), "");
    assert_eq!(found(false, &[5], &[1, 5], &[]), "n1");
    assert_eq!(found(false, &[1, 2], &[], &[]), "n1", "losing a node without a replica is harmless");
    assert_eq!(found(false, &[1, 2, 3], &[], &[]), "");
    assert_eq!(found(false, &[1, 3, 4], &[1, 3], &[]), "n1");
    assert_eq!(found(false, &[1, 3, 4], &[], &[4]), "n1");
    assert_eq!(found(true, &[1], &[], &[]), "", "leases depend only on relays");
    assert_eq!(found(true, &[5], &[1, 3], &[]), "n1");
    assert_eq!(found(true, &[5], &[2, 3], &[]), "n2", "losing the voters ends the lease");
}

#[test]
fn status_lists_nodes_that_cannot_receive_changes() {
    let mut state = agreed(Wanted::Stopped);
    state.level = Level(2);
    state.nodes = (1..=4).map(|node| (NodeId(node), member(node, false))).collect();
    let reports = [1, 2].map(|node| (NodeId(node), report(None, None))).into();
    let seen = ProblemAges::default();
    let releases = [(NodeId(1), Release::unannounced())].into();
    let input = StatusInput { agreed: Some(Arc::new(state)), releases, ..StatusInput::from_reports(reports, &seen) };
    let found = workloads(&input).remove(0).unreached;
    assert_eq!(found.iter().map(|(node, _)| node).collect::<Vec<_>>(), ["n1", "n3"]);
    assert!(found[0].1.contains("0.1.0 is below the cluster's format level 2"), "{found:?}");
    assert!(found[1].1.contains("is not reporting"), "{found:?}");
}

#[test]
fn kill_is_shown_but_not_counted_as_a_failure() {
    let reports = (1..=3).map(|node| (NodeId(node), report(None, (node == 3).then_some("it was killed then"))));
    let found = status(Wanted::Stopped, reports.collect());
    assert_eq!(
        found.killed.iter().map(|kill| (&*kill.node, &*kill.reason)).collect::<Vec<_>>(),
        [("n3", "it was killed then")]
    );
    let found = status(Wanted::Running, [(NodeId(1), report(None, Some("it was killed then")))].into());
    assert_eq!((found.killed.len(), found.last_failure()), (1, None));
}

// The status reports missing replicas, and what is blocking them.
//
// AV-6 is covered by three tests: the status until all replicas serve (here), all nodes or a list, and a command whose
// change is only stored.
#[test]
fn status_reports_missing_replicas() {
    let several = |placed: &[u64], reports: BTreeMap<NodeId, FleetReport>| {
        let mut state = agreed(Wanted::Running);
        let record = state.workloads.workloads.get_mut(&api()).expect("the workload exists");
        record.spec.policy.replicas = 2;
        record.spec.port = Some(8_080);
        record.lease.voters.clear();
        record.placements = placed.iter().map(|node| (NodeId(*node), PlacementRecord::default())).collect();
        let found = show(state, reports);
        (found.state, found.reason.unwrap_or_default())
    };
    let serving = |serves| {
        let mut report = report(Some(7), None);
        let placement = PlacementReport { serves, version: Version(1), ..PlacementReport::default() };
        report.workloads.placements = [(api(), placement)].into();
        report
    };
    let two = |second| BTreeMap::from([(NodeId(1), serving(true)), (NodeId(2), second)]);
    assert_eq!(several(&[1, 2], two(serving(true))), (WorkloadState::Running, String::new()));
    for (found, reason) in [
        (several(&[1, 2], two(serving(false))), "on n2 it is not accepting connections on port 8080 yet"),
        (several(&[1, 2], two(report(None, Some("exit status 1")))), "it stopped on n2 5 s ago: exit status 1"),
        (several(&[1], BTreeMap::from([(NodeId(1), serving(true))])), "no other node is allowed to run it"),
    ] {
        assert_eq!(found, (WorkloadState::Degraded, format!("1 of 2 replicas are serving; {reason}")));
    }
}

// The status of a stop names the removed node that it is waiting for.
#[test]
fn stopping_workload_shows_the_removed_node_it_waits_for() {
    let mut state = agreed(Wanted::Stopped);
    let record = state.workloads.workloads.get_mut(&api()).expect("the workload exists");
    record.spec.policy.replicas = 2;
    record.spec.on = vec![NodeId(1)];
    record.lease.voters.clear();
    record.placements = [1, 2].map(|node| (NodeId(node), PlacementRecord::default())).into();
    let reason =
        show(state, BTreeMap::from([(NodeId(1), report(None, None))])).reason.expect("the workload should be stopping");
    assert_eq!(reason, format!("it may still be running on n2 ({REMOVED})"));
}
