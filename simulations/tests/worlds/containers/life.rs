//! Tests that a project follows the Compose life cycle: containers are kept, finished services are not rerun, and a
//! manual stop is respected.

use postroad_actors::ports::command::CommandRequest;
use postroad_simulations::replicas::SimEngines;

use super::{services::pid, *};

/// A project that runs on the first of its `hosts` hosts. Its clones include a seeding job, which has finished.
async fn project(seed: u64, policy: Policy, hosts: usize, is_adopted: bool) -> World {
    let world = world(seed).await;
    let mut spec = spec(&world, ContainerKind::Compose, policy);
    spec.on.truncate(hosts);
    let mut original = None;
    if is_adopted {
        let containers = world.engines.run_original(host(A), &api(), &spec.program);
        original = Some(Original { node: spec.on[0], name: api().to_string(), containers });
    } else {
        SimEngines::add_seed(&mut spec.program);
    }
    add(&world, spec, original).await;
    settles(&world, RolloutState::Done, 1).await;
    sleep(seconds(3)).await;
    world
}

fn ids(world: &World) -> Vec<String> {
    containers(world, A).into_iter().map(|container| container.id).collect()
}

fn id(world: &World, service: &str) -> String {
    containers(world, A).into_iter().find(|container| container.service == service).unwrap().id
}

/// Waits until the project is serving, and checks that it still has the same containers.
async fn returns(world: &World, before: &[String], after: &str) {
    let runs = || pid(world, "web").is_some() && pid(world, "worker").is_some();
    expect(world, &format!("the workload runs after {after}"), 120, runs).await;
    sleep(seconds(20)).await;
    assert_eq!(lost_during(world, sleep(seconds(1))).await, [], "after {after}");
    assert_eq!(ids(world), before, "after {after}");
}

async fn stop(world: &World) {
    order(world, ReplicaOrder::Stop).await;
    expect(world, "the workload has stopped", 60, || replicas(world).is_empty()).await;
    sleep(seconds(40)).await;
    assert_eq!(replicas(world), []);
}

/// Makes the engine delay the next start of the worker for a long time.
async fn delay_a_restart(world: &World) {
    world.engines.fail(host(A), Some(EngineFault::LateStarts));
    world.engines.crash_container(host(A), &id(world, "worker"));
    sleep(seconds(1)).await;
    world.engines.fail(host(A), None);
}

// AV-64
#[test]
fn av64_without_lease_containers_are_kept_and_seed_service_runs_once() {
    for is_adopted in [false, true] {
        run(move || async move {
            let mut world = project(90, Policy::STRICT, 1, is_adopted).await;
            let before = ids(&world);

            world.crash(A);
            world.start(A).await.unwrap();
            returns(&world, &before, "a reboot").await;

            world.engines.set_down(host(A), true);
            sleep(seconds(20)).await;
            world.engines.set_down(host(A), false);
            returns(&world, &before, "a restart of the engine").await;

            stop(&world).await;
            assert!(!world.engines.start(host(A), &id(&world, "web")), "the workload is stopped");
            order(&world, ReplicaOrder::Start).await;
            returns(&world, &before, "a stop").await;

            assert_eq!(world.engines.seedings(), usize::from(!is_adopted));
            assert_invariants(&world);
        });
    }
}

#[test]
fn manually_stopped_service_is_neither_started_nor_moved() {
    for (policy, hosts, is_adopted, service) in [
        (Policy::STRICT, 1, false, "web"),
        (Policy::STRICT, 1, true, "worker"),
        (Policy::STRICT, 2, false, "web"),
        (Policy::STRICT, 2, true, "worker"),
        (Policy::AVAILABLE, 2, false, "web"),
    ] {
        run(move || async move {
            let row = format!("{policy:?} on {hosts} hosts, adopted: {is_adopted}");
            let mut world = project(91, policy, hosts, is_adopted).await;
            let before = ids(&world);
            world.engines.stop(host(A), &id(&world, service));
            sleep(seconds(120)).await;
            world.kill(A);
            world.start(A).await.unwrap();
            sleep(seconds(60)).await;
            assert_eq!((pid(&world, service), containers(&world, B)), (None, vec![]), "{row}");

            assert!(world.engines.start(host(A), &id(&world, service)), "{row}");
            returns(&world, &before, &row).await;
            assert_invariants(&world);
        });
    }
}

#[test]
fn delayed_start_runs_nothing_after_stop_and_nothing_twice_after_restart() {
    for is_adopted in [false, true] {
        run(move || async move {
            let world = project(92, Policy::STRICT, 1, is_adopted).await;
            let before = ids(&world);
            delay_a_restart(&world).await;
            stop(&world).await;
            order(&world, ReplicaOrder::Start).await;
            returns(&world, &before, "a stop").await;

            delay_a_restart(&world).await;
            order(&world, ReplicaOrder::Restart).await;
            sleep(seconds(40)).await;
            returns(&world, &before, "a restart").await;
            stop(&world).await;
            assert_invariants(&world);
        });
    }
}

/// Adds the second host to the workload, and waits until that host could take over.
async fn gain_lease(world: &World) {
    let known = record(world);
    let on = [A, B].map(|index| world.hosts[index].id.unwrap()).into();
    let spec = Box::new(WorkloadSpec { on, ..known.spec });
    change(world, WorkloadAction::Put { name: api(), spec, changed: Some(known.changed) }).await;
    let is_confirmed = || record(world).has_lease() && record(world).unconfirmed().is_none();
    expect(world, "the lease is confirmed", 60, is_confirmed).await;
    // The second host has to learn that it may take over.
    sleep(seconds(10)).await;
}

#[test]
fn one_off_started_before_lease_keeps_running_until_lease_ends() {
    run(|| async {
        let world = project(193, Policy::STRICT, 1, false).await;
        let workloads = &world.hosts[A].node.as_ref().unwrap().components().workload;
        let request =
            CommandRequest { words: vec!["/bin/sleep".to_owned(), "3600".to_owned()], ..CommandRequest::default() };
        let command = workloads.run_one_off(&api(), request).await.unwrap();
        gain_lease(&world).await;
        assert!(timeout(seconds(70), command.control.ended()).await.is_err(), "the command should still be running");
        cut(&world, A, &[AMS, FRA, PAR, EDGE, B], true);
        runs_only(&world, B, "v1", 15).await;
        assert_invariants(&world);
    });
}

#[test]
fn persistent_containers_never_restart_under_a_lease() {
    run(|| async {
        let world = project(93, Policy::STRICT, 1, false).await;
        let before = ids(&world);
        gain_lease(&world).await;

        delay_a_restart(&world).await;
        cut(&world, A, &[AMS, FRA, PAR, EDGE, B], true);
        runs_only(&world, B, "v1", 15).await;
        expect(&world, "the late start is blocked by the gate", 30, || world.engines.gated_starts() > 0).await;
        world.fabric.heal();
        sleep(seconds(10)).await;
        order(&world, ReplicaOrder::MoveTo(world.hosts[A].id.unwrap())).await;
        runs_only(&world, A, "v1", 60).await;
        assert!(ids(&world).iter().all(|id| !before.contains(id)), "a replica under a lease has new containers");
        assert_invariants(&world);
    });
}
