//! Tests containers on complete nodes, using the real driver with engines that hang, lose responses and start late.

use std::{future::Future, time::Duration};

use postroad_actors::ports::engine::Container;
use postroad_cluster::{
    id::Role,
    workload::{
        WorkloadAction,
        change::ReplicaOrder,
        container::{
            ContainerKind,
            original::{AdoptionState, Original},
        },
        policy::Policy,
        record::{ProgramSpec, WorkloadSpec},
        rollout::{FailureKind, RolloutState},
    },
};
use postroad_simulations::{
    deploys::defining,
    network::{Host, PathCondition},
    replicas::{Defect, EngineFault, SimProgram},
    world::{HostPlan, World, host},
};
use tokio::time::{sleep, timeout};

use crate::{
    rollouts::unanswered,
    support::{ms, run, seconds, until},
    workload::{AMS, FRA, INGRESS, PAR, PORT, api, change, cut, order, record},
};

mod adoption;
mod backends;
mod before_rollout;
mod image_backups;
mod life;
mod overlaps;
mod policies;
mod reloads;
mod retention;
mod services;
mod stops;

/// The hosts that follow the three relays: the client's host, and the two hosts with engines.
const EDGE: usize = 3;
const A: usize = 4;
const B: usize = 5;

const KINDS: [ContainerKind; 3] = [ContainerKind::Container, ContainerKind::Deployment, ContainerKind::Compose];

fn program(version: &str, kind: ContainerKind) -> ProgramSpec {
    SimProgram::good(version, Some(PORT)).contained(kind)
}

async fn world(seed: u64) -> World {
    let mut world = World::new(seed, PathCondition::default(), None);
    let relays = [("ams", Role::Control), ("fra", Role::Relay), ("par", Role::Relay)];
    for (name, role) in relays.into_iter().chain(["edge", "a", "b"].map(|name| (name, Role::Node))) {
        world.add(HostPlan { name, role });
    }
    world.run_containers(A);
    world.run_containers(B);
    world.init_cluster(AMS).await.unwrap();
    for index in FRA..=B {
        world.join(index).await.unwrap();
    }
    world
}

fn spec(world: &World, kind: ContainerKind, policy: Policy) -> WorkloadSpec {
    WorkloadSpec {
        program: program("v1", kind),
        on: [A, B].map(|index| world.hosts[index].id.unwrap()).into(),
        port: Some(PORT),
        consumers: [(world.hosts[EDGE].id.unwrap(), format!("0.0.0.0:{INGRESS}"))].into(),
        policy,
        health: Some("/up".to_owned()),
        prove_after_seconds: Some(10),
        ..WorkloadSpec::default()
    }
}

async fn add(world: &World, spec: WorkloadSpec, original: Option<Original>) {
    let action = defining(world, api(), spec, original).await.unwrap();
    world.propose(action).await.unwrap();
}

/// A workload that has proven `v1` on the first host.
async fn running(seed: u64, kind: ContainerKind, policy: Policy) -> World {
    let world = world(seed).await;
    add(&world, spec(&world, kind, policy), None).await;
    settles(&world, RolloutState::Done, 1).await;
    assert_eq!(replicas(&world), [(host(A), "v1".to_owned())]);
    world
}

/// Each replica's host and version.
fn replicas(world: &World) -> Vec<(Host, String)> {
    world.engines.all(&api()).into_iter().map(|replica| (replica.host, replica.command[1].clone())).collect()
}

fn containers(world: &World, index: usize) -> Vec<Container> {
    world.engines.containers(&api(), host(index))
}

#[track_caller]
fn assert_invariants(world: &World) {
    assert_eq!((world.engines.doubles(), world.engines.unprepared_starts()), (vec![], vec![]));
}

/// Waits for a condition, and prints the workload's state on timeout.
async fn expect(world: &World, what: &str, limit: u64, mut is: impl FnMut() -> bool) -> Duration {
    let waited = timeout(seconds(limit), until(what, seconds(limit + 1), &mut is)).await;
    waited.unwrap_or_else(|_| {
        let seen = replicas(world);
        let all = [containers(world, A), containers(world, B)];
        panic!("timed out after {limit} s: {what}\n{seen:?}\n{all:?}\n{:?}", record(world))
    })
}

async fn runs_only(world: &World, index: usize, version: &str, limit: u64) -> Duration {
    let what = format!("{version} runs on host {index}, and nothing else");
    expect(world, &what, limit, || replicas(world) == [(host(index), version.to_owned())]).await
}

/// Waits until the rollout of `revision` has finished in `state`.
async fn settles(world: &World, state: RolloutState, revision: u32) {
    let has_ended = || {
        record(world).history.rollout().is_some_and(|rollout| (rollout.state, rollout.revision) == (state, revision))
    };
    expect(world, &format!("revision {revision} is {state:?}"), 120, has_ended).await;
}

/// Changes the workload's program but keeps its definition.
async fn set(world: &World, mut program: ProgramSpec) {
    let known = record(world);
    program.containers.as_mut().unwrap().definition = known.spec.program.definition();
    let spec = Box::new(WorkloadSpec { program, ..known.spec });
    change(world, WorkloadAction::Put { name: api(), spec, changed: Some(known.changed) }).await;
}

async fn lost_during(world: &World, work: impl Future<Output = ()>) -> Vec<Option<String>> {
    unanswered(world.hosts[EDGE].applications.clone(), work).await
}

// AV-50: the standby has the images, so a takeover needs neither the registry nor a control node.
// AV-5 is covered by two tests: images that are pulled in advance (here); the pin.
#[test]
fn av5_containers_of_each_kind_fail_over_without_registry_and_control_plane() {
    for kind in KINDS {
        run(move || async move {
            let mut world = running(5, kind, Policy::STRICT).await;
            world.engines.set_registry_down(true);
            world.crash(AMS);
            world.crash(A);
            runs_only(&world, B, "v1", 10).await;
            world.start(A).await.unwrap();
            expect(&world, "containers stopped by the reboot are removed", 60, || containers(&world, A).is_empty())
                .await;
            assert_eq!(lost_during(&world, sleep(seconds(1))).await, [], "{kind:?}");
            assert_invariants(&world);
        });
    }
}

// The keeper does not depend on the engine.
#[test]
fn partitioned_container_stops_before_replacement_starts_despite_hung_engine() {
    run(|| async {
        let world = running(51, ContainerKind::Compose, Policy::STRICT).await;
        world.engines.fail(host(A), Some(EngineFault::Hang));
        let before = world.engines.all(&api());
        assert_eq!(lost_during(&world, sleep(seconds(45))).await, []);
        assert_eq!(world.engines.all(&api()), before, "an unresponsive engine must not stop the replica");
        cut(&world, A, &[AMS, FRA, PAR, EDGE, B], true);
        runs_only(&world, B, "v1", 11).await;
        world.engines.fail(host(A), None);
        expect(&world, "the old containers are removed", 60, || containers(&world, A).is_empty()).await;
        assert_invariants(&world);
    });
}

#[test]
fn engine_start_delayed_past_lease_expiry_runs_nothing() {
    run(|| async {
        let world = running(52, ContainerKind::Container, Policy::STRICT).await;
        let first = containers(&world, A)[0].id.clone();
        world.engines.fail(host(A), Some(EngineFault::LateStarts));
        world.engines.exit(&api(), host(A));
        expect(&world, "the next container is created", 10, || {
            containers(&world, A).iter().any(|container| container.id != first)
        })
        .await;
        sleep(ms(100)).await;
        cut(&world, A, &[AMS, FRA, PAR, EDGE, B], true);
        runs_only(&world, B, "v1", 11).await;
        expect(&world, "the late start is blocked by the gate", 15, || world.engines.gated_starts() > 0).await;
        assert_eq!(replicas(&world), [(host(B), "v1".to_owned())]);
        assert_invariants(&world);
    });
}

#[test]
fn lost_engine_responses_cause_no_duplicate_container_or_replica_failure() {
    run(|| async {
        let world = running(33, ContainerKind::Deployment, Policy::AVAILABLE).await;
        world.engines.fail(host(A), Some(EngineFault::LostAnswers));
        set(&world, program("v2", ContainerKind::Deployment)).await;
        assert_eq!(lost_during(&world, sleep(seconds(40))).await, []);
        assert_eq!(containers(&world, A).len(), 2, "one container for each slot: {:?}", containers(&world, A));
        world.engines.fail(host(A), None);
        settles(&world, RolloutState::Done, 2).await;
        runs_only(&world, A, "v2", 20).await;
        assert_eq!(record(&world).history.rollout().unwrap().failures, []);
    });
}

#[test]
fn slow_or_missing_image_does_not_stop_running_containers() {
    run(|| async {
        let world = running(29, ContainerKind::Container, Policy::STRICT).await;
        let before = world.engines.all(&api());
        let unknown = program("unknown", ContainerKind::Container);
        world.engines.withdraw(&unknown);
        set(&world, unknown).await;
        settles(&world, RolloutState::RolledBack, 2).await;
        assert_eq!(record(&world).history.rollout().unwrap().failures[0].kind, FailureKind::Unprepared);

        world.engines.set_registry_down(true);
        set(&world, program("v2", ContainerKind::Container)).await;
        sleep(seconds(30)).await;
        world.engines.fail(host(A), Some(EngineFault::SlowPulls));
        assert_eq!(world.engines.all(&api()), before);
        world.engines.set_registry_down(false);
        settles(&world, RolloutState::Done, 3).await;
        assert_eq!(replicas(&world), [(host(A), "v2".to_owned())]);
        assert_invariants(&world);
    });
}

// AV-29
#[test]
fn av29_failover_waits_for_unreachable_registry() {
    for policy in [Policy::STRICT, Policy::AVAILABLE] {
        run(move || async move {
            let mut world = running(30, ContainerKind::Container, policy).await;
            world.engines.set_registry_down(true);
            world.engines.prune(host(B));
            world.crash(A);
            sleep(seconds(45)).await;
            assert_eq!(replicas(&world), [], "no host has the image");
            world.engines.set_registry_down(false);
            runs_only(&world, B, "v1", 90).await;
            assert_eq!(record(&world).history.rollout().unwrap().failures, []);
        });
    }
}

#[test]
fn a_standby_gets_a_local_image_from_another_host_and_again_after_a_prune() {
    run(|| async {
        let world = world(7).await;
        let mut spec = spec(&world, ContainerKind::Container, Policy::STRICT);
        spec.program.containers.as_mut().unwrap().pinned_on = world.hosts[A].id;
        world.engines.withdraw(&spec.program);
        world.engines.build(host(A), &spec.program);
        add(&world, spec.clone(), None).await;
        for _ in 0..2 {
            expect(&world, "the standby has the image", 60, || world.engines.has_images(host(B), &spec.program)).await;
            world.engines.prune(host(B));
        }
        assert_eq!(replicas(&world), [(host(A), "v1".to_owned())]);
    });
}

#[test]
fn a_deployment_switches_and_falls_back_on_its_host_without_losing_a_request() {
    run(|| async {
        let world = running(16, ContainerKind::Deployment, Policy::AVAILABLE).await;
        let bad = SimProgram::good("v3", Some(PORT)).with(Defect::Crash, Duration::ZERO);
        let updates = async {
            set(&world, program("v2", ContainerKind::Deployment)).await;
            settles(&world, RolloutState::Done, 2).await;
            runs_only(&world, A, "v2", 20).await;
            set(&world, bad.contained(ContainerKind::Deployment)).await;
            settles(&world, RolloutState::RolledBack, 3).await;
            runs_only(&world, A, "v2", 20).await;
        };
        assert_eq!(lost_during(&world, Box::pin(updates)).await, []);
        assert_eq!(containers(&world, B), []);
        assert_invariants(&world);
    });
}

#[test]
fn node_restart_with_two_slots_keeps_the_new_slot() {
    run(|| async {
        let mut world = running(25, ContainerKind::Deployment, Policy::AVAILABLE).await;
        set(&world, program("v2", ContainerKind::Deployment)).await;
        expect(&world, "both slots run", 30, || replicas(&world).len() == 2).await;
        sleep(seconds(1)).await;
        let new = world.engines.all(&api()).pop();
        world.kill(A);
        world.start(A).await.unwrap();
        settles(&world, RolloutState::Done, 2).await;
        runs_only(&world, A, "v2", 20).await;
        assert_eq!(world.engines.all(&api()).pop(), new);
    });
}
