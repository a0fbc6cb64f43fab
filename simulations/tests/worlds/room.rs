//! Tests replica placement on hosts of different sizes: where replicas start, and where they move when a host dies.

use postroad_cluster::{
    id::Name,
    workload::{WorkloadAction, policy::Policy, record::WorkloadSpec},
};
use postroad_simulations::world::{World, host};
use tokio::time::sleep;

use crate::{
    support::{run, seconds, until},
    workload::{AMS, DB, PAR, WEB, change, spec, world_with},
};

/// A simulation in which `par`, `web` and `db` have these amounts of memory, in GiB.
async fn sized(seed: u64, sizes: [u64; 3]) -> World {
    let mut world = world_with(seed, &[PAR, WEB, DB]).await;
    for (index, size) in [PAR, WEB, DB].into_iter().zip(sizes) {
        world.set_memory(index, size << 30);
        world.stop(index).await;
        world.start(index).await.unwrap();
    }
    sleep(seconds(6)).await;
    world
}

async fn add(world: &World, name: &str, size: u64, mut spec: WorkloadSpec) {
    spec.program.limits.memory_bytes = Some(size << 30);
    change(world, WorkloadAction::Put { name: name.parse().unwrap(), spec: Box::new(spec), changed: None }).await;
}

async fn runs_on(world: &World, name: &str, index: usize) {
    let name: Name = name.parse().unwrap();
    until("the workload runs", seconds(40), || !world.replicas.places(&name).is_empty()).await;
    assert_eq!(world.replicas.places(&name), [host(index)], "{name}");
}

// AV-21 is covered by two tests: capacity and order (here); a node that is listed later.
#[test]
fn replicas_are_placed_by_free_capacity_unless_nodes_are_ordered() {
    run(|| async {
        let all = &[PAR, WEB, DB][..];
        for (policy, on) in [(Policy::STRICT, &[][..]), (Policy::STRICT, all), (Policy::AVAILABLE, all)] {
            let mut world = sized(470, [2, 8, 10]).await;
            let ranked = WorkloadSpec { policy, is_unordered: !on.is_empty(), ..spec(&world, on, "one") };
            add(&world, "a", 6, ranked.clone()).await;
            add(&world, "b", 6, ranked).await;
            add(&world, "c", 6, WorkloadSpec { policy, ..spec(&world, all, "one") }).await;
            for (name, index) in [("a", DB), ("b", WEB), ("c", PAR)] {
                runs_on(&world, name, index).await;
            }
            // No host has enough free memory now, which does not block a failover.
            sleep(seconds(10)).await;
            world.crash(DB);
            runs_on(&world, "a", WEB).await;
        }
    });
}

#[test]
fn failover_without_control_nodes_avoids_full_spare() {
    run(|| async {
        let mut world = sized(471, [7, 10, 20]).await;
        add(&world, "a", 6, spec(&world, &[], "one")).await;
        runs_on(&world, "a", DB).await;
        add(&world, "b", 6, spec(&world, &[WEB], "one")).await;
        sleep(seconds(75)).await;
        assert_eq!(world.replicas.started(), 2, "a new ranking must not restart replicas");
        world.crash(AMS);
        world.crash(DB);
        runs_on(&world, "a", PAR).await;
    });
}

#[test]
fn replicas_of_one_host_use_different_spares_when_one_cannot_fit_all() {
    run(|| async {
        let mut world = sized(472, [10, 10, 40]).await;
        for name in ["a", "b"] {
            add(&world, name, 6, WorkloadSpec { policy: Policy::AVAILABLE, ..spec(&world, &[], "one") }).await;
            runs_on(&world, name, DB).await;
        }
        sleep(seconds(15)).await;
        world.crash(AMS);
        world.crash(DB);
        runs_on(&world, "a", PAR).await;
        runs_on(&world, "b", WEB).await;
    });
}
