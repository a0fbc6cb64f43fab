//! Tests workload takeovers: while the lease terms change, when the leader's own host dies, and with a flapping node.

use std::time::Duration;

use postroad_cluster::workload::{
    WorkloadAction,
    policy::Policy,
    record::{FailoverSpeed, WorkloadSpec},
};
use postroad_simulations::world::{World, host};

use crate::{
    support::{run, seconds, until},
    workload::{AMS, DB, FRA, PAR, WEB, api, change, cut, record, spec, three_controls, world_with},
};

/// Adds the workload, and waits until it runs on its first node and any node may take it over.
async fn add(world: &World, spec: WorkloadSpec) -> usize {
    let first = world.index_of(spec.on[0]).unwrap();
    change(world, WorkloadAction::Put { name: api(), spec: Box::new(spec), changed: None }).await;
    until("the workload runs on its first node", seconds(20), || runs_on(world, first)).await;
    tokio::time::sleep(seconds(15)).await;
    first
}

fn runs_on(world: &World, index: usize) -> bool {
    world.replicas.places(&api()) == [host(index)]
}

// A workload's failover time is shortened, and its host is cut off while the voters learn of the change one by one. The
// longer promises that they have already made still hold.
#[test]
fn existing_lease_promises_hold_after_failover_time_is_shortened() {
    run(|| async {
        for (seed, after) in [(80, 0), (81, 300), (82, 1_500), (83, 6_000)] {
            let world = world_with(seed, &[WEB, DB]).await;
            let slow = WorkloadSpec { failover: FailoverSpeed::Slow, ..spec(&world, &[WEB, DB], "one") };
            add(&world, slow.clone()).await;
            let changed = Some(record(&world).changed);
            let fast = WorkloadSpec { failover: FailoverSpeed::Fast, ..slow };
            change(&world, WorkloadAction::Put { name: api(), spec: Box::new(fast), changed }).await;
            tokio::time::sleep(Duration::from_millis(after)).await;
            cut(&world, WEB, &[AMS, FRA, PAR, DB], true);
            let took = until("another node runs the workload", seconds(60), || runs_on(&world, DB)).await;
            println!("cut off {after} ms after the change: {took:?}");
            assert_eq!(world.replicas.doubles(), Vec::<String>::new());
        }
    });
}

// The leader dies together with the only replica. Clients see no more downtime than if only the replica had died.
#[test]
fn losing_leader_with_replica_does_not_slow_failover() {
    run(|| async {
        let mut took = Vec::new();
        for with_leader in [false, true] {
            let mut world = three_controls(84, ["ams", "fra", "par"]).await;
            let leader = world.leader().unwrap();
            let other = (leader + 1) % 3;
            let third = (leader + 2) % 3;
            let on = if with_leader { [leader, third] } else { [other, third] };
            let holder = add(&world, spec(&world, &on, "one")).await;
            world.crash(holder);
            took.push(until("another node runs the workload", seconds(20), || runs_on(&world, third)).await);
            assert_eq!(world.replicas.doubles(), Vec::<String>::new());
        }
        println!("the replica alone: {:?}, with the leader: {:?}", took[0], took[1]);
        assert!(took[1] <= took[0].mul_f64(1.1), "{took:?}");
    });
}

// The only node that can run the replica is cut off, and restarts the replica once it has redialled the relays. After a
// minute, its dial backoff is at the maximum.
#[test]
fn only_eligible_node_restarts_replica_after_partition_heals() {
    run(|| async {
        let world = world_with(86, &[WEB]).await;
        add(&world, spec(&world, &[WEB, DB], "one")).await;
        cut(&world, WEB, &[AMS, FRA, PAR, DB], true);
        tokio::time::sleep(Duration::from_mins(1)).await;
        assert_eq!(world.replicas.places(&api()), []);
        cut(&world, WEB, &[AMS, FRA, PAR, DB], false);
        println!("back after {:?}", until("the workload runs again", seconds(30), || runs_on(&world, WEB)).await);
    });
}

// A preferred node that fails every 50 s gets its workload back only after it has been healthy for a minute. Until
// then, nothing moves.
#[test]
fn workload_does_not_fail_back_to_flapping_node() {
    run(|| async {
        let mut world = world_with(85, &[WEB, DB]).await;
        let policy = Policy { failback_delay_seconds: Some(60), ..Policy::STRICT };
        add(&world, WorkloadSpec { policy, ..spec(&world, &[WEB, DB], "one") }).await;
        for _ in 0..12 {
            world.crash(WEB);
            tokio::time::sleep(seconds(10)).await;
            world.start(WEB).await.unwrap();
            tokio::time::sleep(seconds(40)).await;
            assert!(runs_on(&world, DB));
        }
        assert_eq!(world.replicas.started(), 2, "expected only one move in 10 minutes");
        let took = until("the workload fails back", Duration::from_mins(40), || runs_on(&world, WEB)).await;
        println!("back after {took:?}");
        assert!(took > seconds(15), "{took:?}");
        assert_eq!(world.replicas.doubles(), Vec::<String>::new());
    });
}
