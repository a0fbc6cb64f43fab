//! Tests when a node stops containers, and what it does when their start is delayed.

use std::net::SocketAddr;

use postroad_cluster::workload::{
    lease::claimant::{Claimant, Phase},
    planner::Planner,
};
use postroad_transport::network::Network as _;

use super::*;

const CLAIMANT: &str = "node/claimants/api";

// The route closes first. The stop signal then waits for in-flight requests, up to a time limit.
#[test]
fn strict_containers_get_their_stop_signal_when_their_connections_have_closed() {
    for closes in [true, false] {
        run(move || async move {
            let world = running(20, ContainerKind::Container, Policy::STRICT).await;
            let address = SocketAddr::new(host(EDGE).ip(), INGRESS);
            let mut slow = world.hosts[EDGE].applications.tcp_connect(address).await.unwrap();
            sleep(ms(500)).await;
            order(&world, ReplicaOrder::MoveTo(world.hosts[B].id.unwrap())).await;
            let is_closed = || {
                let claimant = world.hosts[A].node.as_ref().unwrap().registry().find::<Claimant, ()>(CLAIMANT);
                matches!(claimant.unwrap().published().unwrap().0.phase, Phase::Ending { .. })
            };
            expect(&world, "the holder releases the workload", 30, is_closed).await;
            sleep(ms(1_500)).await;
            assert_eq!(replicas(&world), [(host(A), "v1".to_owned())], "the replica should wait for the open request");
            if closes {
                slow.write.reset();
                drop(slow);
            }
            let has_left = || replicas(&world).iter().all(|(on, _)| *on != host(A));
            let took = expect(&world, "the replica stops", 5, has_left).await;
            assert_eq!(took < seconds(1), closes, "{took:?}");
            runs_only(&world, B, "v1", 10).await;
        });
    }
}

#[test]
fn lease_holder_with_hung_engine_yields_without_failing_the_revision() {
    run(|| async {
        let world = running(34, ContainerKind::Container, Policy::STRICT).await;
        world.engines.fail(host(A), Some(EngineFault::Hang));
        world.engines.exit(&api(), host(A));
        runs_only(&world, B, "v1", 60).await;
        world.engines.fail(host(A), None);
        expect(&world, "the late containers are removed", 60, || containers(&world, A).is_empty()).await;
        assert_eq!((replicas(&world), record(&world).history.current), (vec![(host(B), "v1".to_owned())], 1));
        assert_invariants(&world);
    });
}

#[test]
fn takeover_right_after_prune_pulls_image_immediately() {
    // Standbys check their images every 30 s, so one of these prunes happens long before the next check.
    for offset in [0, 10, 20] {
        run(move || async move {
            let mut world = running(6, ContainerKind::Container, Policy::STRICT).await;
            sleep(seconds(offset)).await;
            world.engines.prune(host(B));
            world.crash(A);
            runs_only(&world, B, "v1", 15).await;
        });
    }
}

// The keeper cannot prove that an escaped container has stopped, so the node keeps the lease until the engine has
// removed the container.
#[test]
fn no_replica_starts_while_a_container_is_outside_its_keepers_control() {
    run(|| async {
        let mut world = running(53, ContainerKind::Container, Policy::STRICT).await;
        let epochs =
            |world: &World| world.engines.all(&api()).iter().map(|container| container.epoch).collect::<Vec<_>>();
        let first = epochs(&world);
        world.engines.set_escapes(host(A), true);
        world.engines.exit(&api(), host(A));
        expect(&world, "the next container runs", 10, || epochs(&world) > first).await;
        let escaped = epochs(&world);
        sleep(seconds(30)).await;
        let deferred = world.reload(A).await.expect_err("the reload would lose track of the container");
        assert!(deferred.contains("the containers of api are being started"), "{deferred}");
        assert_eq!(epochs(&world), escaped);

        world.engines.set_escapes(host(A), false);
        expect(&world, "another replica runs", 20, || epochs(&world) > escaped).await;
        let failure = || {
            let planner = world.hosts[AMS].node.as_ref()?.registry().find::<Planner, ()>("node/planner")?;
            let (planner, _) = planner.published()?;
            planner.reports.get(&world.hosts[A].id?)?.report.conditions.get(&api())?.failure.clone()
        };
        let is_reported =
            || failure().is_some_and(|failure| failure.reason.starts_with("the keeper cannot supervise its container"));
        expect(&world, "the leader receives the reason", 10, is_reported).await;
        assert_invariants(&world);
    });
}
