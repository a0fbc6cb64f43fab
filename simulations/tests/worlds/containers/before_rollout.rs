//! Tests the command that runs before a rollout as a one-off container, using the real driver.

use super::*;

fn command(takes: u64) -> Vec<String> {
    vec!["migrate".to_owned(), takes.to_string()]
}

async fn deploy(world: &World, version: &str, kind: ContainerKind, before_rollout: Vec<String>) {
    let known = record(world);
    let mut program = program(version, kind);
    program.containers.as_mut().unwrap().definition = known.spec.program.definition();
    let spec = Box::new(WorkloadSpec { program, before_rollout, ..known.spec });
    change(world, WorkloadAction::Put { name: api(), spec, changed: Some(known.changed) }).await;
}

fn runs(world: &World, version: &str) -> bool {
    replicas(world).contains(&(host(A), version.to_owned()))
}

/// One-off containers are excluded by their empty settings digest.
fn runs_web(world: &World) -> bool {
    containers(world, A)
        .iter()
        .any(|container| container.service == "web" && !container.settings.is_empty() && container.pid().is_some())
}

#[test]
fn command_runs_after_pull_and_its_container_is_removed_even_after_node_crash() {
    for (kind, policy) in KINDS.into_iter().zip([Policy::STRICT, Policy::AVAILABLE, Policy::STRICT]) {
        run(move || async move {
            let mut world = running(470, kind, policy).await;
            let before = containers(&world, A);
            world.engines.fail(host(A), Some(EngineFault::SlowPulls));
            deploy(&world, "v2", kind, command(600)).await;
            expect(&world, "the command runs", 60, || runs(&world, "v2 once")).await;
            world.engines.fail(host(A), None);
            sleep(seconds(10)).await;
            world.kill(A);
            world.start(A).await.unwrap();
            settles(&world, RolloutState::RolledBack, 2).await;
            assert_eq!(record(&world).history.rollout().unwrap().failures[0].kind, FailureKind::BeforeRollout);
            assert_eq!(containers(&world, A), before, "{kind:?}");

            deploy(&world, "v3", kind, command(10)).await;
            expect(&world, "the command runs", 60, || runs(&world, "v3 once")).await;
            sleep(seconds(8)).await;
            assert!(runs(&world, "v1") && !runs(&world, "v3"), "{:?}", replicas(&world));
            settles(&world, RolloutState::Done, 3).await;
            expect(&world, "only the replica is left", 30, || containers(&world, A).len() == before.len()).await;
            assert_invariants(&world);
        });
    }
}

#[test]
fn new_container_and_new_projects_main_service_start_after_the_command() {
    for kind in [ContainerKind::Container, ContainerKind::Compose] {
        run(move || async move {
            let world = world(471).await;
            add(&world, WorkloadSpec { before_rollout: command(200), ..spec(&world, kind, Policy::STRICT) }, None)
                .await;
            expect(&world, "the command runs", 60, || runs(&world, "v1 once")).await;
            sleep(seconds(190)).await;
            assert_eq!(runs(&world, "v1"), kind == ContainerKind::Compose);
            assert!(!runs_web(&world));
            assert!(record(&world).history.awaits_proof());
            settles(&world, RolloutState::Done, 1).await;
            assert_eq!(replicas(&world), [(host(A), "v1".to_owned())], "{kind:?}");
            assert_invariants(&world);
        });
    }
}

#[test]
fn a_second_deploy_does_not_start_the_first_revision_without_its_migration() {
    for policy in [Policy::STRICT, Policy::AVAILABLE] {
        run(move || async move {
            let world = world(472).await;
            let kind = ContainerKind::Compose;
            add(&world, WorkloadSpec { before_rollout: command(600), ..spec(&world, kind, policy) }, None).await;
            expect(&world, "the command runs", 60, || runs(&world, "v1 once")).await;
            deploy(&world, "v2", kind, command(20)).await;
            expect(&world, "the next command runs", 60, || runs(&world, "v2 once")).await;
            assert!(runs(&world, "v2") && !runs(&world, "v1") && !runs_web(&world), "{:?}", replicas(&world));
            settles(&world, RolloutState::Done, 2).await;
            assert!(runs_web(&world));
        });
    }
}
