//! Tests of the outcomes of good and bad updates.

use RolloutState::{Done, Failed, Proving, Replacing, RollbackFailed, RolledBack, RollingBack, Superseded};

use super::*;

// AV-20, AV-24
#[test]
fn av24_the_first_replica_proves_a_revision_before_the_others_follow() {
    let surge = Policy { max_surge: 2, ..THREE };
    for (policy, during_rollout, fewest) in [
        (THREE, &["two", "one", "one"][..], 2),
        (Policy { max_unavailable: 2, ..THREE }, &["two", "one", "one"], 1),
        (surge, &["one", "one", "one", "two"], 3),
        (Policy::AVAILABLE, &["one", "two"], 1),
        (Policy::STRICT, &["two"], 0),
    ] {
        let mut cluster = Cluster::proven(6, policy);
        cluster.set("two");
        cluster.pass(59);
        assert_eq!((cluster.rollout().state, &cluster.programs()[..]), (Proving, during_rollout), "{policy:?}");
        cluster.reach(Done, 30);
        assert_eq!(cluster.programs(), vec!["two"; policy.replicas as usize], "{policy:?}");
        assert!(cluster.fewest >= fewest && cluster.record().history.last_proven() == Some(2), "{policy:?}");
    }
}

// AV-24 is covered by five tests: the rollback (this test), 3 attempts and 15 min, a change of only a setting, every
// replica, and the original.
#[test]
fn av24_a_failed_revision_is_rolled_back_and_keeps_its_first_error() {
    for policy in [THREE, Policy { max_surge: 1, ..THREE }, Policy::AVAILABLE, Policy::STRICT] {
        let mut cluster = Cluster::proven(5, policy);
        let spec = cluster.record().spec.clone();
        let began = cluster.fleet.now;
        cluster.edit(|spec| {
            spec.program = program("crash");
            spec.stop_timeout_seconds = Some(5);
        });
        let failed = began + cluster.reach(RollingBack, 3);
        cluster.reach(RolledBack, 10);
        assert_eq!((&cluster.record().spec, cluster.programs()), (&spec, vec!["one"; policy.replicas as usize]));
        let restarted = cluster.running.values().filter(|(_, since)| *since > began).count();
        assert_eq!(restarted, usize::from(policy.surge() == 0), "{policy:?}");
        let rollout = cluster.rollout();
        assert_eq!(rollout.first_error().unwrap().reason, format!("exit at {failed}"));
        assert_eq!(rollout.output, format!("·panic at {failed}"));
        assert!(rollout.needs_attention());

        // A script that rolls back after a failed deploy only acknowledges the automatic rollback.
        assert_eq!(cluster.record().history.rollback_target(), Some(1));
        cluster.roll_back(1).unwrap();
        assert!(cluster.rollout().state == RolledBack && !cluster.rollout().needs_attention());
    }
}

#[test]
fn replicas_are_restarted_and_replaced_with_the_proven_revision() {
    let mut cluster = Cluster::proven(4, THREE);
    cluster.set("two");
    cluster.pass(5);
    cluster.running.clear();
    cluster.silent.insert(3);
    cluster.pass(25);
    assert_eq!(cluster.programs(), ["two", "one", "one"]);
    assert!(cluster.running.contains_key(&4));
    cluster.reach(Done, 60);
}

#[test]
fn failure_of_a_later_replica_marks_the_revision_unproven() {
    let mut cluster = Cluster::proven(3, THREE);
    cluster.broken.insert(("two", 3));
    cluster.set("two");
    cluster.reach(Replacing, 70);
    cluster.reach(RolledBack, 30);
    assert_eq!((cluster.programs(), cluster.fewest), (vec!["one"; 3], 2));
    assert_eq!(cluster.roll_back(2).unwrap_err().code, code::WORKLOAD_NO_PROVEN_REVISION);
    assert_eq!(cluster.roll_back(9).unwrap_err().code, code::WORKLOAD_REVISION_UNKNOWN);
}

#[test]
fn a_rollback_is_never_rolled_back() {
    let mut cluster = Cluster::proven(3, THREE);
    cluster.set("two");
    cluster.reach(Done, 90);
    cluster.broken.insert(("one", 1));
    assert_eq!(cluster.record().history.rollback_target(), Some(1));
    cluster.roll_back(1).unwrap();
    cluster.reach(RollbackFailed, 10);
    cluster.pass(100);
    assert_eq!((cluster.programs(), cluster.record().history.current), (vec!["one", "two", "two"], 1));
    assert!(cluster.rollout().needs_attention() && cluster.rollout().rollback_failures.len() == 3);
    cluster.broken.clear();
    cluster.reach(RolledBack, 15);
    assert!(cluster.programs() == ["one"; 3] && !cluster.rollout().needs_attention());
}

// The rollout fails after three attempts.
#[test]
fn without_a_proven_revision_a_rollout_halts() {
    let mut cluster = Cluster::new(Level(2), 3, THREE, "crash");
    cluster.reach(Failed, 10);
    assert_eq!((cluster.rollout().failures.len(), cluster.record().history.rollback_target()), (3, None));
    cluster.set("one");
    cluster.pass(5);
    assert_eq!(cluster.programs(), ["one"; 3], "the planner does not wait for a failed replica");

    // The next update arrives before the previous update is proven.
    cluster.set("crash");
    cluster.reach(Failed, 10);
    assert_eq!(cluster.programs(), ["crash", "one", "one"]);
    cluster.reach(RolledBack, 70);
    assert_eq!(cluster.programs(), ["one"; 3]);
}

// AV-24
#[test]
fn update_supersedes_the_rollout_and_reuses_its_first_replica() {
    for policy in [THREE, Policy::AVAILABLE] {
        let mut cluster = Cluster::proven(5, policy);
        cluster.set("two");
        cluster.pass(30);
        let entry = cluster.rollout().entry;
        cluster.edit(|spec| spec.stop_timeout_seconds = Some(9));
        assert_eq!(cluster.rollout().entry, entry, "a settings change must not start a rollout");
        cluster.set("three");
        cluster.pass(10);
        let ones = cluster.programs().iter().filter(|name| **name == "one").count();
        assert_eq!((ones, cluster.programs().contains(&"two")), (cluster.running.len() - 1, false), "{policy:?}");
        assert_eq!(cluster.record().history.rollout_of(entry).unwrap().state, Superseded);
        cluster.set("crash");
        cluster.reach(RolledBack, 20);
        assert_eq!(cluster.programs(), vec!["one"; policy.replicas as usize]);
    }
}

#[test]
fn restart_waits_for_the_rollout_and_stop_pauses_the_rollout() {
    let mut cluster = Cluster::proven(3, THREE);
    cluster.set("two");
    cluster.pass(10);
    let before = cluster.running.clone();
    cluster.order(ReplicaOrder::Restart);
    cluster.pass(30);
    assert_eq!(cluster.running, before);
    cluster.reach(Done, 40);
    let done = cluster.fleet.now;
    cluster.pass(15);
    assert!(cluster.running.values().all(|(_, since)| *since > done) && cluster.fewest == 2);

    cluster.set("three");
    cluster.pass(10);
    cluster.order(ReplicaOrder::Stop);
    cluster.pass(2_000);
    assert_eq!((cluster.rollout().state, cluster.running.len()), (Proving, 0));
    cluster.order(ReplicaOrder::Start);
    cluster.pass(1);
    assert_eq!(cluster.programs(), ["three"; 3]);
    cluster.reach(Done, 70);
}

#[test]
fn elections_neither_fail_nor_speed_up_a_rollout() {
    let mut cluster = Cluster::proven(3, THREE);
    cluster.set("two");
    while cluster.rollout().state == Proving {
        assert!(cluster.fleet.now < 200);
        cluster.elect();
        cluster.pass(1);
    }
    // The new leader has not heard from the old replicas yet. They are serving, so they must not all be told to stop.
    let before = cluster.record().placements.clone();
    cluster.elect();
    cluster.silent = [2, 3].into();
    cluster.pass(10);
    assert_eq!(cluster.record().placements, before);
    // An hour without a leader does not count either.
    cluster.fleet.now += 3_600;
    cluster.elect();
    cluster.silent.clear();
    cluster.reach(Done, 15);
    assert_eq!(cluster.rollout().first_error(), None);
}

// AV-24
#[test]
fn av24_rollout_terminates_despite_node_failures() {
    for losses in [1, 3] {
        let mut cluster = Cluster::proven(7, THREE);
        cluster.set("two");
        for _ in 0..losses {
            cluster.pass(20);
            let is_first =
                |node: &u64| cluster.running[node].0.program == program("two") && !cluster.silent.contains(node);
            let first = cluster.running.keys().copied().find(is_first).unwrap();
            cluster.silent.insert(first);
        }
        cluster.reach(if losses == 1 { Done } else { RolledBack }, 120);
        let kinds: Vec<FailureKind> = cluster.rollout().failures.iter().map(|failure| failure.kind).collect();
        assert_eq!(kinds, vec![FailureKind::NodeLost; losses]);
    }
    for (policy, name, silent, expected) in [
        (THREE, "deaf", None, "did not become healthy"),
        (THREE, "two", Some(3), "no other may be replaced"),
        (Policy::STRICT, "two", Some(1), "no reachable node"),
    ] {
        let mut cluster = Cluster::proven(3, policy);
        cluster.silent.extend(silent);
        cluster.pass(20);
        cluster.set(name);
        assert!(cluster.reach(RollingBack, 1_200) > 900);
        let reason = &cluster.rollout().first_error().unwrap().reason;
        assert!(reason.contains(expected), "{reason}");
        cluster.pass(1_200);
        assert!(!cluster.rollout().state.is_under_way(), "{:?}", cluster.rollout());
    }
}

#[test]
fn node_reports_are_trusted_only_for_its_assigned_replica() {
    let version = Version(u64::MAX);
    let failure = ReplicaFailure { version, reason: "東".repeat(100_000), ..ReplicaFailure::default() };
    let health =
        ReplicaHealth { version, healthy_since: Some(WallTime(0)), has_proved: true, ..ReplicaHealth::default() };
    let lie = ReplicaCondition { running: Some(health), failure: Some(failure) };
    for policy in [THREE, Policy::STRICT] {
        let mut cluster = Cluster::proven(4, policy);
        cluster.lies = [2, 4].map(|node| (node, lie.clone())).into();
        cluster.set("two");
        cluster.pass(50);
        assert_eq!((cluster.rollout().state, cluster.rollout().first_error()), (Proving, None), "{policy:?}");
        cluster.lies.insert(1, lie.clone());
        cluster.reach(RollingBack, 1);
        assert!(cluster.rollout().failures[0].reason.len() <= 200);
    }
}

#[test]
fn program_from_level_1_becomes_the_first_revision() {
    let mut cluster = Cluster::new(Level(1), 3, THREE, "zero");
    cluster.pass(5);
    cluster.set("one");
    cluster.pass(10);
    assert!(cluster.programs() == ["one"; 3] && cluster.record().history.revisions.is_empty());
    let before = cluster.running.clone();
    cluster.info.level = Level(2);
    cluster.pass(100);
    assert_eq!((&cluster.running, cluster.record().history().last_proven()), (&before, Some(1)));
    cluster.set("crash");
    cluster.reach(RolledBack, 10);
    assert_eq!((cluster.programs(), &cluster.running[&3]), (vec!["one"; 3], &before[&3]));
}

#[test]
fn each_replica_keeps_its_port_until_it_is_replaced() {
    let mut cluster = Cluster::proven(4, THREE);
    cluster.edit(|spec| spec.consumers = [(NodeId(4), "127.0.0.1:9000".to_owned())].into());
    let generation = cluster.record().links_version;
    cluster.edit(|spec| spec.port = Some(81));
    cluster.pass(5);
    let links = links::to_replicas(&cluster.records, &BTreeMap::new());
    let addresses: Vec<String> = links.into_iter().map(|link| link.address).collect();
    assert_eq!(addresses, ["127.0.0.1:81", "127.0.0.1:80", "127.0.0.1:80"]);
    assert_eq!(cluster.record().links_version, generation);
    let spec = Box::new(WorkloadSpec { program: program("one"), port: Some(80), ..WorkloadSpec::default() });
    let other = WorkloadAction::Put { name: "other".parse().unwrap(), spec, changed: None };
    assert_eq!(cluster.apply(other).unwrap_err().code, code::LISTEN_TAKEN);
}

#[test]
fn history_is_bounded_and_keeps_rollback_targets() {
    let mut cluster = Cluster::proven(3, THREE);
    cluster.set("two");
    cluster.reach(Done, 90);
    for _ in 0..30 {
        cluster.set("crash");
        cluster.reach(RolledBack, 10);
    }
    let history = &cluster.record().history;
    assert_eq!((history.revisions.len(), history.rollouts.len()), (HISTORY_MAX, HISTORY_MAX));
    assert!(history.is_proven(1) && history.is_proven(2) && cluster.rollout().revision == 32);

    for (round, number) in (0..HISTORY_MAX).flat_map(|round| (0..12).map(move |number| (round, number))) {
        let name: Name = format!("large-{number}").parse().unwrap();
        let spec = WorkloadSpec { program: program(&round.to_string().repeat(30_000)), ..WorkloadSpec::default() };
        let changed = cluster.records.workloads.get(&name).map(|record| record.changed);
        cluster.apply(WorkloadAction::Put { name, spec: Box::new(spec), changed }).unwrap();
    }
    let revisions = cluster.records.workloads.values().flat_map(|record| &record.history.revisions);
    let bytes: usize = revisions.map(|revision| revision.template.program.bytes()).sum();
    assert!((HISTORY_BYTES_OF_ALL_MAX * 9 / 10..=HISTORY_BYTES_OF_ALL_MAX).contains(&bytes), "{bytes}");
    assert_eq!(cluster.record().history.revisions.len(), HISTORY_MAX, "large histories should be trimmed first");
}

#[test]
fn only_processes_added_from_level_6_get_the_default_task_limit() {
    for (added_at, chosen, expected) in [(5, None, None), (6, None, Some(4915)), (6, Some(9), Some(9))] {
        let mut cluster = Cluster::empty(Level(added_at), 3);
        let mut spec = WorkloadSpec { program: program("one"), ..WorkloadSpec::default() };
        spec.program.limits.tasks = chosen;
        let put = |spec: &WorkloadSpec, changed| WorkloadAction::Put {
            name: "api".parse().unwrap(),
            spec: Box::new(spec.clone()),
            changed,
        };
        cluster.apply(put(&spec, None)).unwrap();
        cluster.info.level = Level(6);
        spec.program.command.push("updated".to_owned());
        cluster.apply(put(&spec, Some(cluster.record().changed))).unwrap();
        let revisions = &cluster.record().history.revisions;
        assert_eq!(revisions.len(), 2);
        for revision in revisions {
            assert_eq!(revision.template.program.limits_with(|| Some(4915)).tasks, expected, "{added_at} {chosen:?}");
        }
    }
}
