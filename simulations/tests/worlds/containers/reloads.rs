//! Tests containers while their node replaces its worker.

use super::*;

/// Reloads the first host under load, and waits until the new worker has settled. Returns the failed requests.
async fn lost_by_reload(world: &mut World) -> Vec<Option<String>> {
    let client = world.hosts[EDGE].applications.clone();
    let reloading = async {
        sleep(seconds(1)).await;
        world.reload(A).await.unwrap();
        sleep(seconds(15)).await;
    };
    unanswered(client, Box::pin(reloading)).await
}

#[test]
fn containers_serve_through_a_reload_while_their_engine_hangs() {
    for (kind, policy) in KINDS.into_iter().zip([Policy::STRICT, Policy::AVAILABLE, Policy::STRICT]) {
        run(move || async move {
            let mut world = running(70, kind, policy).await;
            let before = containers(&world, A);
            world.engines.fail(host(A), Some(EngineFault::Hang));
            assert_eq!(lost_by_reload(&mut world).await, [], "{kind:?}");
            world.engines.fail(host(A), None);
            sleep(seconds(15)).await;
            assert_eq!((containers(&world, A), containers(&world, B)), (before, vec![]), "{kind:?}");
        });
    }
}

// AV-30: the old slot is checked on its own port, and receives the requests until the new slot is healthy.
#[test]
fn both_deployment_slots_keep_their_roles_across_reload() {
    run(|| async {
        let mut world = running(71, ContainerKind::Deployment, Policy::AVAILABLE).await;
        let known = record(&world);
        let next = SimProgram::good("v2", Some(PORT + 1)).with(Defect::Hang, Duration::ZERO);
        let mut program = next.contained(ContainerKind::Deployment);
        program.containers.as_mut().unwrap().definition = known.spec.program.definition();
        let spec = Box::new(WorkloadSpec { program, port: Some(PORT + 1), ..known.spec });
        change(&world, WorkloadAction::Put { name: api(), spec, changed: Some(known.changed) }).await;
        expect(&world, "both slots run", 30, || replicas(&world).len() == 2).await;
        let before = containers(&world, A);
        assert_eq!(lost_by_reload(&mut world).await, []);
        assert_eq!(containers(&world, A), before);
    });
}

#[test]
fn a_reload_waits_for_containers_that_are_being_started() {
    run(|| async {
        let mut world = running(72, ContainerKind::Deployment, Policy::AVAILABLE).await;
        world.engines.fail(host(A), Some(EngineFault::LateStarts));
        set(&world, program("v2", ContainerKind::Deployment)).await;
        expect(&world, "the next container is created", 30, || containers(&world, A).len() == 2).await;
        let new = containers(&world, A)[1].id.clone();
        sleep(ms(100)).await;
        let deferred = world.reload(A).await.expect_err("the engine should not respond to the start");
        assert!(deferred.contains("the containers of api are being started"), "{deferred}");

        world.engines.fail(host(A), None);
        world.reload(A).await.expect("the start ends while the reload waits");
        settles(&world, RolloutState::Done, 2).await;
        expect(&world, "only the new container is left", 30, || {
            containers(&world, A).iter().map(|container| &container.id).eq([&new])
        })
        .await;
        assert_eq!(record(&world).history.rollout().unwrap().failures, []);
    });
}
