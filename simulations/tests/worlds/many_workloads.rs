//! Tests many workloads with leases: the cluster's maximum on two nodes, and a hundred on three control nodes.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use postroad_cluster::{
    id::Name,
    workload::{WorkloadAction, limits::LEASED_MAX},
};
use postroad_simulations::{
    network::{Datagram, PathCondition},
    world::{World, host},
};

use crate::{
    support::{ms, run, seconds, until},
    workload::{AMS, DB, FRA, PAR, WEB, change, spec, three_controls, world_with},
};

fn all_run_on(world: &World, names: &[Name], index: usize) -> bool {
    names.iter().all(|name| world.replicas.places(name) == [host(index)])
}

// AV-50: their vote requests share one session with each relay, which allows only a few concurrent calls.
#[test]
fn av50_all_leases_survive_high_latency_and_fail_over_on_node_crash() {
    run(|| async {
        let mut world = world_with(90, &[WEB, DB]).await;
        for (node, relay) in [WEB, DB].into_iter().flat_map(|node| [AMS, FRA, PAR].map(|relay| (node, relay))) {
            for (from, to) in [(node, relay), (relay, node)] {
                world.fabric.set(host(from), host(to), PathCondition { delay: ms(100), ..PathCondition::default() });
            }
        }
        let names: Vec<Name> = (0..LEASED_MAX).map(|number| format!("w-{number}").parse().unwrap()).collect();
        for name in &names {
            let spec = Box::new(spec(&world, &[WEB, DB], "one"));
            change(&world, WorkloadAction::Put { name: name.clone(), spec, changed: None }).await;
        }
        until("all replicas are running", seconds(15), || all_run_on(&world, &names, WEB)).await;
        tokio::time::sleep(seconds(15)).await;
        assert_eq!(world.replicas.started(), LEASED_MAX, "no replica should lose its lease");

        world.crash(WEB);
        until("all workloads have moved", seconds(15), || all_run_on(&world, &names, DB)).await;
        tokio::time::sleep(seconds(10)).await;
        assert_eq!((world.replicas.started(), world.replicas.doubles()), (2 * LEASED_MAX, Vec::new()));
    });
}

/// Spreads `count` workloads over three control nodes, and crashes the host that runs every third one, starting with
/// the first. Returns the time until all are running again.
async fn fail_over(count: usize, kills_leader: bool) -> Duration {
    let mut world = three_controls(91, ["ams", "fra", "par"]).await;
    let leader = world.leader().unwrap();
    let victim = if kills_leader { leader } else { (leader + 1) % 3 };
    let names: Vec<Name> = (0..count).map(|number| format!("w-{number}").parse().unwrap()).collect();
    for (number, name) in names.iter().enumerate() {
        let on = [0, 1, 2].map(|rank| (victim + number + rank) % 3);
        let spec = Box::new(spec(&world, &on, "one"));
        change(&world, WorkloadAction::Put { name: name.clone(), spec, changed: None }).await;
    }
    until("all replicas are running", seconds(15), || names.iter().all(|name| world.replicas.running(name).is_some()))
        .await;
    // Each workload starts on its preferred node, and only then may the others take it over.
    tokio::time::sleep(seconds(15)).await;
    let lost: Vec<Name> = names.iter().step_by(3).cloned().collect();
    assert!(all_run_on(&world, &lost, victim));
    assert_eq!(world.leader(), Some(leader));

    world.crash(victim);
    let has_moved = |name: &Name| world.replicas.places(name).iter().any(|place| *place != host(victim));
    let took = until("all workloads have moved", seconds(30), || lost.iter().all(has_moved)).await;
    // A replica whose renewals were starved by the takeovers would stop within this time.
    tokio::time::sleep(seconds(10)).await;
    assert!(names.iter().all(|name| world.replicas.places(name).len() == 1));
    assert_eq!(world.replicas.started(), count + lost.len(), "no other replica should restart");
    assert_eq!(world.replicas.doubles(), Vec::<String>::new());
    took
}

#[test]
fn failover_of_a_third_of_100_workloads_takes_at_most_twice_as_long_as_one() {
    for kills_leader in [false, true] {
        let one = run(move || fail_over(1, kills_leader));
        let many = run(move || fail_over(100, kills_leader));
        println!("with the leader: {kills_leader}; one: {one:?}, a third of 100: {many:?}");
        assert!(many <= 2 * one, "leader killed: {kills_leader}; {many:?} vs {one:?}");
    }
}

/// The number of packets and timer wake-ups of an idle lease holder in ten seconds.
async fn work_at_rest(count: usize) -> [u64; 2] {
    let world = world_with(92, &[WEB, DB]).await;
    let names: Vec<Name> = (0..count).map(|number| format!("w-{number}").parse().unwrap()).collect();
    for name in &names {
        let spec = Box::new(spec(&world, &[WEB, DB], "one"));
        change(&world, WorkloadAction::Put { name: name.clone(), spec, changed: None }).await;
        // Stagger the start of the leases.
        tokio::time::sleep(ms(37)).await;
    }
    until("all replicas are running", seconds(15), || all_run_on(&world, &names, WEB)).await;
    tokio::time::sleep(seconds(15)).await;

    let packets = Arc::new(AtomicU64::new(0));
    let counted = Arc::clone(&packets);
    world.fabric.tamper(Some(Box::new(move |datagram: Datagram| {
        counted.fetch_add(u64::from(datagram.from.ip() == host(WEB).ip()), Ordering::Relaxed);
        vec![datagram]
    })));
    let wake_ups_before = world.hosts[WEB].clock.wake_ups();
    tokio::time::sleep(seconds(10)).await;
    [packets.load(Ordering::Relaxed), world.hosts[WEB].clock.wake_ups() - wake_ups_before]
}

#[test]
fn leases_on_one_node_share_packets_and_wakeups() {
    let [packets_of_one, wake_ups_of_one] = run(|| work_at_rest(1));
    let [packets, wake_ups] = run(|| work_at_rest(30));
    println!("{packets} packets against {packets_of_one}, and {wake_ups} wake-ups against {wake_ups_of_one}");
    assert!(packets <= 3 * packets_of_one, "{packets} packets vs {packets_of_one}");
    assert!(wake_ups <= 3 * wake_ups_of_one, "{wake_ups} wake-ups vs {wake_ups_of_one}");
}
