//! Tests the services of a project on complete nodes. Each service restarts and updates independently, and the lease
//! covers all of them.

use super::*;

const POLICIES: [Policy; 2] = [Policy::STRICT, Policy::AVAILABLE];

/// A project that has proven `v1` on the first host, and runs there as originals or as clones.
async fn project(seed: u64, policy: Policy, is_adopted: bool) -> World {
    let world = world(seed).await;
    let mut spec = spec(&world, ContainerKind::Compose, policy);
    // In available mode an update would start on the other host.
    spec.on.truncate(if policy.has_lease() { 2 } else { 1 });
    let found = is_adopted.then(|| world.engines.run_original(host(A), &api(), &spec.program));
    let original = found.map(|containers| Original { node: spec.on[0], name: api().to_string(), containers });
    add(&world, spec, original).await;
    settles(&world, RolloutState::Done, 1).await;
    sleep(seconds(3)).await;
    world
}

pub(super) fn pid(world: &World, service: &str) -> Option<u32> {
    containers(world, A).iter().filter(|container| container.service == service).find_map(Container::pid)
}

/// The first version, with a different image for its worker.
fn with_worker(version: &str) -> ProgramSpec {
    let mut first = program("v1", ContainerKind::Compose);
    let other = program(version, ContainerKind::Compose);
    let image = other.containers.unwrap().images.remove("worker").unwrap();
    first.containers.as_mut().unwrap().images.insert("worker".to_owned(), image);
    first
}

#[test]
fn a_worker_restarts_and_is_updated_while_the_site_loses_no_request() {
    for (policy, is_adopted) in POLICIES.into_iter().flat_map(|policy| [(policy, false), (policy, true)]) {
        run(move || async move {
            let world = project(80, policy, is_adopted).await;
            let web = pid(&world, "web");
            let changes = async {
                let first = containers(&world, A).into_iter().find(|container| container.service == "worker").unwrap();
                world.engines.crash_container(host(A), &first.id);
                expect(&world, "the worker runs again", 5, || pid(&world, "worker").is_some()).await;
                let second = pid(&world, "worker");
                set(&world, with_worker("v2")).await;
                settles(&world, RolloutState::Done, 2).await;
                assert!(pid(&world, "worker") > second);
            };
            assert_eq!(lost_during(&world, Box::pin(changes)).await, [], "{policy:?} {is_adopted}");
            assert_eq!(pid(&world, "web"), web, "{policy:?} {is_adopted}");
            order(&world, ReplicaOrder::Restart).await;
            expect(&world, "all services restart", 30, || pid(&world, "web") > web).await;
            assert_invariants(&world);
        });
    }
}

#[test]
fn service_update_resumes_after_node_is_killed_at_any_point() {
    for moment in 0..6 {
        run(move || async move {
            let mut world = project(81, POLICIES[moment % 2], true).await;
            let web = pid(&world, "web");
            let worker = pid(&world, "worker");
            set(&world, with_worker("v2")).await;
            expect(&world, "the worker stops", 30, || pid(&world, "worker") != worker).await;
            sleep(ms(100 * moment as u64)).await;
            world.kill(A);
            world.start(A).await.unwrap();
            settles(&world, RolloutState::Done, 2).await;
            assert_eq!((pid(&world, "web"), containers(&world, A).len()), (web, 3), "{moment}");
            assert_invariants(&world);
        });
    }
}

#[test]
fn originals_and_clones_all_stop_before_another_host_starts() {
    run(|| async {
        let world = project(82, Policy::STRICT, true).await;
        set(&world, with_worker("v2")).await;
        settles(&world, RolloutState::Done, 2).await;
        world.engines.fail(host(A), Some(EngineFault::LateStarts));
        world.engines.crash_container(host(A), &containers(&world, A)[2].id);
        sleep(ms(200)).await;
        cut(&world, A, &[AMS, FRA, PAR, EDGE, B], true);
        runs_only(&world, B, "v1", 12).await;
        sleep(seconds(15)).await;
        assert_eq!(replicas(&world), [(host(B), "v1".to_owned())], "the late restart must not start anything");
        assert_invariants(&world);
    });
}

#[test]
fn a_project_moves_when_its_main_service_has_exited_and_its_engine_hangs() {
    run(|| async {
        let world = project(83, Policy::STRICT, false).await;
        world.engines.fail(host(A), Some(EngineFault::Hang));
        let web = containers(&world, A).into_iter().find(|container| container.service == "web").unwrap();
        world.engines.crash_container(host(A), &web.id);
        runs_only(&world, B, "v1", 45).await;
        assert_invariants(&world);
    });
}

#[test]
fn original_is_not_stopped_for_health_check_it_never_passed() {
    for kind in [ContainerKind::Container, ContainerKind::Compose] {
        run(move || async move {
            let world = world(84).await;
            let spec = WorkloadSpec { port: Some(PORT + 1), ..spec(&world, kind, Policy::STRICT) };
            let containers = world.engines.run_original(host(A), &api(), &spec.program);
            let original = Original { node: spec.on[0], name: api().to_string(), containers };
            let before = pid(&world, "web");
            add(&world, spec, Some(original)).await;
            sleep(seconds(150)).await;
            assert_eq!((replicas(&world), pid(&world, "web")), (vec![(host(A), "v1".to_owned())], before), "{kind:?}");
        });
    }
}

#[test]
fn release_keeps_originals_that_are_still_running() {
    run(|| async {
        let world = project(85, Policy::STRICT, true).await;
        let web = pid(&world, "web");
        set(&world, with_worker("v2")).await;
        settles(&world, RolloutState::Done, 2).await;
        adoption::release_original(&world).await;
        let left: Vec<_> = containers(&world, A)
            .into_iter()
            .map(|container| (container.pid().is_some(), container.restart_policy))
            .collect();
        assert_eq!((pid(&world, "web"), left), (web, vec![(true, "always".to_owned()); 2]));
        assert_invariants(&world);
    });
}
