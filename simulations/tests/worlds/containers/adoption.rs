//! Tests original containers on complete nodes: adopting them, replacing them with clones, and releasing them.

use postroad_actors::{control::status::leader_facts, problem::ProblemAges, status::status};

use super::*;

/// Starts a simulation in which a container or project is being adopted. It runs on the second host, which is not the
/// preferred host.
async fn adopting(
    seed: u64,
    kind: ContainerKind,
    policy: Policy,
    fault: Option<EngineFault>,
) -> (World, Vec<Container>) {
    let world = world(seed).await;
    let spec = spec(&world, kind, policy);
    let found = world.engines.run_original(host(B), &api(), &spec.program);
    let before = containers(&world, B);
    world.engines.fail(host(B), fault);
    let original = Original { node: world.hosts[B].id.unwrap(), name: api().to_string(), containers: found };
    add(&world, spec, Some(original)).await;
    (world, before)
}

fn state(world: &World) -> AdoptionState {
    record(world).adoption.unwrap().state
}

pub(super) async fn release_original(world: &World) {
    change(world, WorkloadAction::GiveBack { name: api() }).await;
    let control = world.control().unwrap().control().consensus.clone().unwrap();
    expect(world, "the workload is removed", 60, || control.state().workloads.workloads.is_empty()).await;
}

// AV-10 is covered by three tests: each kind while it is running (here); each mode; a real engine.
#[test]
fn original_is_adopted_and_released_without_restart() {
    for (kind, policy) in KINDS.into_iter().zip([Policy::STRICT, Policy::AVAILABLE, Policy::STRICT]) {
        run(move || async move {
            let (world, before) = adopting(65, kind, policy, None).await;
            settles(&world, RolloutState::Done, 1).await;
            sleep(seconds(3)).await;
            assert_eq!(lost_during(&world, sleep(seconds(1))).await, []);
            let disarmed =
                before.iter().map(|container| Container { restart_policy: "no".to_owned(), ..container.clone() });
            assert_eq!(containers(&world, B), disarmed.collect::<Vec<_>>(), "{kind:?}");
            release_original(&world).await;
            sleep(seconds(20)).await;
            assert_eq!((containers(&world, B), containers(&world, A)), (before, vec![]), "{kind:?}");
            assert_invariants(&world);
        });
    }
}

// AV-13
#[test]
fn av13_an_original_keeps_serving_on_a_backup_until_its_failback() {
    run(|| async {
        let policy = Policy { failback_delay_seconds: Some(60), ..Policy::STRICT };
        let (world, before) = adopting(13, ContainerKind::Container, policy, None).await;
        settles(&world, RolloutState::Done, 1).await;
        sleep(seconds(30)).await;
        assert_eq!(lost_during(&world, sleep(seconds(1))).await, []);
        let pids: Vec<_> = containers(&world, B).iter().map(Container::pid).collect();
        assert_eq!((pids, containers(&world, A)), (vec![before[0].pid()], vec![]));
        runs_only(&world, A, "v1", 60).await;
        assert_invariants(&world);
    });
}

#[test]
fn original_without_lease_never_runs_concurrently_with_clone() {
    run(|| async {
        let mut world = world(46).await;
        let [a, b] = [A, B].map(|index| world.hosts[index].id.unwrap());
        let spec = WorkloadSpec { on: vec![b], ..spec(&world, ContainerKind::Compose, Policy::STRICT) };
        let containers = world.engines.run_original(host(B), &api(), &spec.program);
        add(&world, spec, Some(Original { node: b, name: api().to_string(), containers })).await;
        settles(&world, RolloutState::Done, 1).await;
        assert!(!record(&world).has_lease());

        world.crash(AMS);
        world.crash(B);
        world.start(B).await.unwrap();
        runs_only(&world, B, "v1", 15).await;
        world.start(AMS).await.unwrap();
        sleep(seconds(10)).await;

        let known = record(&world);
        let spec = Box::new(WorkloadSpec { on: vec![a], ..known.spec });
        change(&world, WorkloadAction::Put { name: api(), spec, changed: Some(known.changed) }).await;
        expect(&world, "the workload has moved", 60, || {
            assert!(replicas(&world).len() <= 1);
            replicas(&world) == [(host(A), "v1".to_owned())]
        })
        .await;

        cut(&world, A, &[AMS, FRA, PAR, EDGE, B], true);
        change(&world, WorkloadAction::GiveBack { name: api() }).await;
        sleep(seconds(30)).await;
        assert_eq!((state(&world), replicas(&world).len()), (AdoptionState::Closing, 1));
        world.fabric.heal();
        release_original(&world).await;
        runs_only(&world, B, "v1", 1).await;
    });
}

#[test]
fn nothing_starts_while_original_has_no_keeper() {
    run(|| async {
        let (world, before) = adopting(10, ContainerKind::Container, Policy::STRICT, Some(EngineFault::Hang)).await;
        order(&world, ReplicaOrder::Stop).await;
        cut(&world, B, &[AMS, FRA, PAR, EDGE, A], true);
        sleep(seconds(40)).await;
        assert_eq!(
            (state(&world), containers(&world, B), containers(&world, A)),
            (AdoptionState::Adopting, before, vec![])
        );
        world.fabric.heal();
        world.engines.fail(host(B), None);
        expect(&world, "the queued stop is confirmed", 90, || record(&world).stopped.is_some()).await;
        assert_eq!((replicas(&world), containers(&world, B).len()), (vec![], 1));
        assert_invariants(&world);
    });
}

// Five tests cover AV-60. This one covers the adopted container and its clone. The others cover a node that is no
// longer listed, placements and status after a stop, standbys, and the start.
#[test]
fn av60_stopped_original_stays_stopped_across_reboot_until_released() {
    run(|| async {
        let (mut world, before) = adopting(60, ContainerKind::Compose, Policy::STRICT, None).await;
        settles(&world, RolloutState::Done, 1).await;
        expect(&world, "the standby is prepared", 30, || {
            world.engines.has_images(host(A), &record(&world).spec.program)
        })
        .await;
        world.crash(B);
        runs_only(&world, A, "v1", 11).await;
        world.start(B).await.unwrap();
        sleep(seconds(10)).await;
        order(&world, ReplicaOrder::MoveTo(world.hosts[B].id.unwrap())).await;
        runs_only(&world, B, "v1", 30).await;
        assert!(containers(&world, B)[..2].iter().all(|original| original.pid().is_none()), "a clone runs");

        release_original(&world).await;
        let seen =
            |container: &Container| (container.id.clone(), container.restart_policy.clone(), container.pid().is_some());
        assert_eq!(
            containers(&world, B).iter().map(seen).collect::<Vec<_>>(),
            before.iter().map(seen).collect::<Vec<_>>()
        );
        assert_invariants(&world);
    });
}

#[test]
fn clones_replace_originals_stopped_or_removed_before_adoption() {
    for removed in 0..=2 {
        run(move || async move {
            let (world, before) = adopting(11, ContainerKind::Compose, Policy::STRICT, Some(EngineFault::Hang)).await;
            world.engines.stop(host(B), &before[1].id);
            for container in before.iter().rev().take(removed) {
                world.engines.remove(host(B), &container.id);
            }
            world.engines.fail(host(B), None);
            let has_clone = || matches!(&world.engines.all(&api())[..], [only] if only.epoch.0 > 0);
            expect(&world, "one replica runs, and has a clone", 60, has_clone).await;
            expect(&world, "the adoption ends", 30, || state(&world) == AdoptionState::Adopted).await;
            sleep(seconds(5)).await;
            assert_eq!(lost_during(&world, sleep(seconds(1))).await, []);
            let mut kept = containers(&world, B);
            kept.retain(|container| before.iter().any(|original| original.id == container.id));
            let kept: Vec<_> =
                kept.iter().map(|container| (container.pid(), container.restart_policy.as_str())).collect();
            assert_eq!(
                kept,
                [(before[0].pid(), "no"), (None, "no")][..2 - removed],
                "running containers should keep running"
            );
            assert_invariants(&world);
        });
    }
}

#[test]
fn restart_policy_is_restored_if_workload_is_removed_before_adoption() {
    run(|| async {
        let (world, before) = adopting(66, ContainerKind::Compose, Policy::STRICT, Some(EngineFault::Hang)).await;
        // The node can still reach the control node, but cannot get a lease.
        cut(&world, B, &[FRA, PAR], true);
        world.engines.fail(host(B), None);
        let is_disarmed = || containers(&world, B).iter().all(|container| container.restart_policy == "no");
        expect(&world, "the restart policies are off", 60, is_disarmed).await;
        sleep(seconds(5)).await;
        assert_eq!(state(&world), AdoptionState::Adopting);

        change(&world, WorkloadAction::Remove { name: api(), is_vouched: true }).await;
        until("the original is restored", seconds(30), || containers(&world, B) == before).await;
        world.fabric.heal();
        sleep(seconds(30)).await;
        assert_eq!((containers(&world, B), containers(&world, A)), (before, vec![]));
    });
}

/// Whether the control node reports that another node could take over the running workload.
fn names_a_spare(world: &World) -> bool {
    let node = world.control().unwrap();
    let seen = ProblemAges::default();
    let shown = status(node.components(), leader_facts(node.control(), &seen), &[], &seen);
    shown.workloads.iter().any(|workload| !workload.replicas.is_empty() && workload.spares().next().is_some())
}

// AV-50: the replica's host is the only control node, and it dies as soon as a spare is reported.
#[test]
fn av50_spare_is_reported_only_once_it_can_take_over() {
    for is_adopted in [true, false] {
        run(move || async move {
            let mut world = World::new(50, PathCondition::default(), None);
            for (name, role) in [("ams", Role::Control), ("fra", Role::Relay), ("par", Role::Relay)] {
                world.add(HostPlan { name, role });
            }
            world.run_containers(AMS);
            world.run_containers(FRA);
            world.init_cluster(AMS).await.unwrap();
            for index in [FRA, PAR] {
                world.join(index).await.unwrap();
            }
            let on = [AMS, FRA].map(|index| world.hosts[index].id.unwrap());
            let program = program("v1", ContainerKind::Container);
            let containers = is_adopted.then(|| world.engines.run_original(host(AMS), &api(), &program));
            let original = containers.map(|containers| Original { node: on[0], name: api().to_string(), containers });
            add(&world, WorkloadSpec { program, on: on.into(), ..WorkloadSpec::default() }, original).await;
            until("a spare is reported", seconds(30), || names_a_spare(&world)).await;
            world.crash(AMS);
            until("the spare takes over", seconds(30), || replicas(&world) == [(host(FRA), "v1".to_owned())]).await;
        });
    }
}
