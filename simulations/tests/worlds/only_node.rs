//! Tests a strict workload that is restricted to one node. It has no lease, but must still never run twice.

use std::time::Duration;

use postroad_actors::{
    control::status::leader_facts,
    problem::ProblemAges,
    status::{Status, status},
};
use postroad_cluster::{
    id::Role,
    workload::{WorkloadAction, change::ReplicaOrder, limits::OUTLIVES_NODE, policy::Policy, record::WorkloadSpec},
};
use postroad_core::level::Level;
use postroad_simulations::{
    network::{Host, PathCondition},
    world::{HostPlan, World, host},
};
use tokio::time::{Instant, sleep};

use crate::{
    support::{run, seconds, until, until_slowly},
    workload::{AMS, DB, FRA, PAR, WEB, api, change, cut, order, record, running, spec, world_with},
};

fn places(world: &World) -> Vec<Host> {
    world.replicas.places(&api())
}

async fn put(world: &World, spec: WorkloadSpec) {
    change(world, WorkloadAction::Put { name: api(), spec: Box::new(spec), changed: None }).await;
}

async fn set(world: &World, spec: WorkloadSpec) {
    let changed = Some(record(world).changed);
    change(world, WorkloadAction::Put { name: api(), spec: Box::new(spec), changed }).await;
}

/// Waits for a condition while asserting that at most one replica runs. The simulation only checks that under a lease.
async fn until_with_at_most_one_replica(world: &World, what: &str, limit: u64, is: impl Fn() -> bool) -> Duration {
    until(what, seconds(limit), || {
        assert!(places(world).len() <= 1, "two replicas run before {what}");
        is()
    })
    .await
}

async fn stays(world: &World, on: &[Host], time: u64) {
    let began = Instant::now();
    until("the time has passed", seconds(time + 1), || {
        assert_eq!(places(world), on, "after {:?}", began.elapsed());
        began.elapsed() >= seconds(time)
    })
    .await;
}

fn cluster_status(world: &World, seen: &ProblemAges) -> Status {
    let node = world.control().unwrap();
    status(node.components(), leader_facts(node.control(), seen), &[], seen)
}

/// The workload runs on `web`, and may run nowhere else. Its replicas take 10 s to stop.
async fn single_node_world(seed: u64) -> World {
    let world = world_with(seed, &[WEB, DB]).await;
    world.replicas.set_ends_after(seconds(10));
    put(&world, spec(&world, &[WEB], "one")).await;
    until("the workload runs", seconds(10), || places(&world) == [host(WEB)]).await;
    sleep(seconds(2)).await;
    world
}

#[test]
fn a_cluster_of_one_host_runs_and_updates_a_strict_workload() {
    run(|| async {
        let mut world = World::new(460, PathCondition::default(), None);
        world.add(HostPlan { name: "ams", role: Role::Control });
        world.run_workloads(AMS);
        world.init_cluster(AMS).await.unwrap();
        world.replicas.set_ends_after(seconds(10));
        put(&world, spec(&world, &[AMS], "one")).await;
        until("the workload runs", seconds(10), || places(&world) == [host(AMS)]).await;
        let seen = ProblemAges::default();
        for _ in 0..2 {
            sleep(seconds(100)).await;
            let Status { workloads, problems, .. } = cluster_status(&world, &seen);
            assert!(workloads[0].is_settled() && workloads[0].only_node.as_deref() == Some("ams"), "{workloads:?}");
            assert!(problems.iter().all(|problem| !problem.code.starts_with("WORKLOAD")), "{problems:?}");
        }

        set(&world, spec(&world, &[AMS], "two")).await;
        let took = until("the next version starts", seconds(30), || world.replicas.started() == 2).await;
        assert!(took >= seconds(10), "the old replica had not stopped: {took:?}");
    });
}

// The only node that may run the workload is cut off, and returns.
#[test]
fn single_node_workload_survives_partition_and_reboot_without_control_node() {
    run(|| async {
        let mut world = single_node_world(461).await;
        cut(&world, WEB, &[AMS, FRA, PAR, DB], true);
        stays(&world, &[host(WEB)], 90).await;
        assert_eq!(world.replicas.started(), 1);
        for index in [AMS, FRA, PAR, WEB] {
            world.crash(index);
        }
        assert_eq!(places(&world), []);
        world.start(WEB).await.unwrap();
        until("the replica is back", seconds(5), || places(&world) == [host(WEB)]).await;
    });
}

/// The replica on `web` has just acquired a lease, and `db` is its second node.
async fn leased_in_place(seed: u64) -> World {
    let world = single_node_world(seed).await;
    add_second_node(&world).await;
    world
}

async fn add_second_node(world: &World) {
    set(world, spec(world, &[DB, WEB], "one")).await;
    until_with_at_most_one_replica(world, "the workload has a lease", 30, || record(world).has_lease()).await;
}

async fn confirmed(world: &World, limit: Duration) -> Duration {
    until_slowly("the lease is confirmed", limit, || {
        assert!(places(world).len() <= 1, "two replicas run");
        record(world).unconfirmed().is_none()
    })
    .await
}

#[test]
fn workload_gains_failover_without_restart_when_cluster_grows_to_three_hosts() {
    run(|| async {
        let mut world = World::new(467, PathCondition::default(), None);
        for name in ["ams", "fra", "par"] {
            let index = world.add(HostPlan { name, role: Role::Control });
            world.run_workloads(index);
        }
        world.init_cluster(AMS).await.unwrap();
        put(&world, spec(&world, &[], "one")).await;
        until("the workload runs", seconds(10), || places(&world) == [host(AMS)]).await;
        for index in [FRA, PAR] {
            sleep(seconds(10)).await;
            let workloads = cluster_status(&world, &ProblemAges::default()).workloads;
            assert!(workloads[0].is_settled() && workloads[0].reason.is_none(), "{workloads:?}");
            world.join(index).await.unwrap();
            world.promote(index).await.unwrap();
        }
        until_with_at_most_one_replica(&world, "the workload has a lease", 30, || record(&world).has_lease()).await;
        sleep(seconds(20)).await;
        let status = cluster_status(&world, &ProblemAges::default()).workloads.remove(0);
        assert!(
            status.next.is_none()
                && status.reason.is_some_and(|why| why.contains("cannot fail over for up to a minute"))
        );
        confirmed(&world, seconds(40)).await;
        stays(&world, &[host(AMS)], 30).await;
        assert_eq!(world.replicas.started(), 1);
        world.crash(AMS);
        until_with_at_most_one_replica(&world, "another node takes over", 12, || places(&world).len() == 1).await;
    });
}

#[test]
fn new_lease_fences_replica_within_a_minute_even_if_worker_crashes() {
    for (seed, crashes_after_ms) in [(472, 0), (473, 300), (474, 1_500), (475, 20_000)] {
        run(move || async move {
            let mut world = leased_in_place(seed).await;
            sleep(Duration::from_millis(crashes_after_ms)).await;
            world.kill_worker(WEB);
            world.take_over(WEB).await.unwrap();
            confirmed(&world, seconds(55)).await;
            assert_eq!(world.replicas.started(), 1);
            cut(&world, WEB, &[AMS, FRA, PAR, DB], true);
            until_with_at_most_one_replica(&world, "the second node takes over", 12, || places(&world) == [host(DB)])
                .await;
        });
    }
}

#[test]
fn lease_confirmation_waits_full_timeout_for_old_or_unresponsive_keeper() {
    for is_silent in [false, true] {
        run(move || async move {
            let world = single_node_world(476).await;
            if is_silent {
                world.replicas.stop_keepers(&api());
            } else {
                world.replicas.age_keepers(&api());
            }
            add_second_node(&world).await;
            let took = confirmed(&world, OUTLIVES_NODE + seconds(20)).await;
            assert!(took > seconds(9 * 60), "{took:?}");
            // The kernel killed the unresponsive keeper and its replica at the keeper's deadline.
            assert!(is_silent || world.replicas.started() == 1);
        });
    }
}

#[test]
fn replica_survives_partition_after_new_lease_is_removed() {
    run(|| async {
        let world = leased_in_place(477).await;
        stays(&world, &[host(WEB)], 5).await;
        set(&world, spec(&world, &[WEB], "one")).await;
        until_with_at_most_one_replica(&world, "the workload has no lease", 60, || !record(&world).has_lease()).await;
        sleep(seconds(2)).await;
        cut(&world, WEB, &[AMS, FRA, PAR, DB], true);
        stays(&world, &[host(WEB)], 70).await;
    });
}

// The old keeper's deadline is minutes away, regardless of what the node has received or stored in the meantime.
#[test]
fn no_other_node_starts_replica_while_new_lease_is_unconfirmed() {
    for (seed, after_ms, loses_worker) in [(462, 0, false), (468, 0, true), (469, 30, true), (470, 8_000, false)] {
        run(move || async move {
            let mut world = single_node_world(seed).await;
            world.replicas.age_keepers(&api());
            add_second_node(&world).await;
            sleep(Duration::from_millis(after_ms)).await;
            cut(&world, WEB, &[AMS, FRA, PAR, DB], true);
            if loses_worker {
                world.kill_worker(WEB);
                world.take_over(WEB).await.unwrap();
            }
            order(&world, ReplicaOrder::MoveTo(world.hosts[DB].id.unwrap())).await;
            stays(&world, &[host(WEB)], 30).await;
            order(&world, ReplicaOrder::Stop).await;
            stays(&world, &[host(WEB)], 30).await;
            assert_eq!(record(&world).stopped, None, "expired promises must not confirm the stop");
            order(&world, ReplicaOrder::Start).await;
            world.fabric.heal();
            order(&world, ReplicaOrder::MoveTo(world.hosts[DB].id.unwrap())).await;
            until_with_at_most_one_replica(&world, "the workload has moved", 90, || places(&world) == [host(DB)]).await;
        });
    }
}

#[test]
fn restart_confirms_new_lease_immediately() {
    run(|| async {
        let mut world = single_node_world(471).await;
        world.replicas.age_keepers(&api());
        add_second_node(&world).await;
        stays(&world, &[host(WEB)], 20).await;
        assert_eq!((world.replicas.started(), record(&world).unconfirmed()), (1, world.hosts[WEB].id));
        order(&world, ReplicaOrder::Restart).await;
        confirmed(&world, seconds(30)).await;
        stays(&world, &[host(WEB)], 15).await;
        let state = world.control().unwrap().control().consensus.as_ref().unwrap().state();
        assert!(state.audit.iter().any(|line| line.what.contains("runs only under its lease")), "{:?}", state.audit);
        world.crash(WEB);
        until_with_at_most_one_replica(&world, "the second node takes over", 11, || places(&world) == [host(DB)]).await;
    });
}

#[test]
fn restricting_workload_to_one_node_drops_lease_without_restart() {
    run(|| async {
        let world = running(463).await;
        let before = world.replicas.running(&api());
        set(&world, spec(&world, &[WEB], "one")).await;
        until_with_at_most_one_replica(&world, "the workload has no lease", 10, || !record(&world).has_lease()).await;
        sleep(seconds(2)).await;
        cut(&world, WEB, &[AMS, FRA, PAR, DB], true);
        stays(&world, &[host(WEB)], 30).await;
        assert_eq!((world.replicas.running(&api()), record(&world).spec.policy), (before, Policy::STRICT));
    });
}

// The workload is restricted to a node other than the current lease holder. The holder's replica stops slowly, with or
// without being notified by a control node.
#[test]
fn lease_is_dropped_only_after_replica_on_other_node_stops() {
    for is_cut in [false, true] {
        run(move || async move {
            let world = running(464).await;
            world.replicas.set_ends_after(seconds(25));
            cut(&world, WEB, &[AMS], is_cut);
            set(&world, spec(&world, &[DB], "one")).await;
            let has_left = || !record(&world).has_lease() && places(&world) == [host(DB)];
            until_with_at_most_one_replica(&world, "the workload runs on the other node without a lease", 60, has_left)
                .await;
            stays(&world, &[host(DB)], 15).await;
            assert_eq!(world.replicas.started(), 2);
        });
    }
}

#[test]
fn changing_only_node_waits_for_proof_that_old_replica_stopped() {
    run(|| async {
        let world = single_node_world(465).await;
        cut(&world, WEB, &[AMS, FRA, PAR, DB], true);
        set(&world, spec(&world, &[DB], "one")).await;
        order(&world, ReplicaOrder::MoveTo(world.hosts[DB].id.unwrap())).await;
        stays(&world, &[host(WEB)], 60).await;
        let reason = cluster_status(&world, &ProblemAges::default()).workloads[0].reason.clone().unwrap();
        assert!(reason.contains("it may still be running on web"), "{reason}");
        world.fabric.heal();
        until_with_at_most_one_replica(&world, "the workload has moved", 60, || places(&world) == [host(DB)]).await;

        // A confirmed stop also proves that the old replica is gone.
        order(&world, ReplicaOrder::Stop).await;
        until_with_at_most_one_replica(&world, "the workload has stopped", 30, || record(&world).stopped.is_some())
            .await;
        cut(&world, DB, &[AMS, FRA, PAR, WEB], true);
        set(&world, spec(&world, &[WEB], "one")).await;
        order(&world, ReplicaOrder::Start).await;
        until_with_at_most_one_replica(&world, "the workload runs on the first node", 10, || {
            places(&world) == [host(WEB)]
        })
        .await;
    });
}

#[test]
fn single_node_workload_keeps_lease_until_level_3() {
    run(|| async {
        let mut world = World::new(466, PathCondition::default(), None);
        for (name, role) in [("ams", Role::Control), ("fra", Role::Relay), ("par", Role::Relay), ("web", Role::Node)] {
            let index = world.add(HostPlan { name, role });
            world.install(index, Level(2));
        }
        world.run_workloads(WEB);
        world.init_cluster(AMS).await.unwrap();
        for index in FRA..=WEB {
            world.join(index).await.unwrap();
        }
        put(&world, spec(&world, &[WEB], "one")).await;
        until("the workload runs", seconds(10), || places(&world) == [host(WEB)]).await;
        for index in AMS..=WEB {
            world.install(index, Level(3));
            world.reload(index).await.unwrap();
            sleep(seconds(10)).await;
        }
        assert!(record(&world).has_lease());
        world.control().unwrap().service().unwrap().raise_level().await.unwrap();
        until("the workload has no lease", seconds(10), || !record(&world).has_lease()).await;
        stays(&world, &[host(WEB)], 15).await;
        assert_eq!(world.replicas.started(), 1);
    });
}
