//! Tests hosts that start with a wrong clock.

use std::time::Duration;

use postroad_cluster::{command::Action, limits::TIME_JUMP_MAX};
use postroad_core::time::Clock as _;
use postroad_simulations::{
    network::PathCondition,
    world::{HostPlan, World},
};
use tokio::time::{Instant, sleep};

use super::controls;
use crate::{
    support::{AMS, Fleet, run, seconds, until},
    workload::{DB, WEB, cut, moved, place, running},
};

const MINUTE_MS: i64 = 60_000;

/// Turns all hosts off for four hours, and starts those in `behind` with a clock that is three hours behind.
async fn start_behind(world: &mut World, behind: &[usize]) {
    for index in 0..world.hosts.len() {
        world.crash(index);
        world.hosts[index].clock.suspend(Duration::from_hours(4));
    }
    for index in 0..world.hosts.len() {
        world.hosts[index].clock.set_wall_ahead(if behind.contains(&index) { -180 * MINUTE_MS } else { 0 });
        world.start(index).await.unwrap();
    }
}

/// Whether a node's time follows its host's clock, and its snapshot was issued at about that time.
fn is_in_time(world: &World, index: usize) -> bool {
    let host = &world.hosts[index];
    let node = world.hosts[index].node.as_ref().unwrap().context();
    let issued = node.snapshot().unwrap().header.issued;
    host.clock.wall().since(node.wall().min(issued)) < TIME_JUMP_MAX
}

async fn correct_clocks(world: &World, behind: &[usize], within: Duration) {
    for index in behind {
        world.hosts[*index].clock.set_wall_ahead(0);
    }
    let running = || (0..world.hosts.len()).filter(|index| world.hosts[*index].node.is_some());
    until(&format!("{behind:?} are in time"), within, || running().all(|index| is_in_time(world, index))).await;
}

/// A plain node learns the time from its control node, which learns it from the nodes' reports once a minute.
#[test]
fn node_recovers_when_its_clock_is_corrected() {
    for (behind, within) in [(&[1][..], 40), (&[AMS], 200), (&[AMS, 1, 2], 200)] {
        run(move || async move {
            let mut fleet = Fleet::new(67, PathCondition::default(), 0).await;
            start_behind(&mut fleet.world, behind).await;
            sleep(seconds(20)).await;
            correct_clocks(&fleet.world, behind, seconds(within)).await;
        });
    }
}

/// A jump of three hours is confirmed by a control node. A jump of half an hour arrives with a snapshot, while the
/// host's clock is still behind.
#[test]
fn forward_time_jump_survives_worker_restart() {
    for (behind_minutes, is_set_right) in [(180, true), (30, false)] {
        run(move || async move {
            let mut fleet = Fleet::new(72, PathCondition::default(), 0).await;
            let web = fleet.web;
            fleet.crash(web);
            for host in &fleet.world.hosts {
                host.clock.suspend(Duration::from_hours(4));
            }
            fleet.world.hosts[web].clock.set_wall_ahead(-behind_minutes * MINUTE_MS);
            fleet.crash(AMS);
            fleet.start(AMS).await;
            fleet.start(web).await;
            if is_set_right {
                sleep(seconds(5)).await;
                fleet.world.hosts[web].clock.set_wall_ahead(0);
            }
            let behind = |fleet: &Fleet| fleet.node(AMS).context().wall().since(fleet.node(web).context().wall());
            until("the node has the cluster's time", seconds(40), || behind(&fleet) < TIME_JUMP_MAX).await;

            fleet.world.kill_worker(web);
            fleet.world.take_over(web).await.unwrap();
            assert!(
                behind(&fleet) < TIME_JUMP_MAX,
                "{behind_minutes} min: the node is {:?} behind again",
                behind(&fleet)
            );
        });
    }
}

#[test]
fn control_node_needed_for_quorum_recovers_when_its_clock_is_corrected() {
    run(|| async {
        let mut world = controls(68).await;
        start_behind(&mut world, &[0]).await;
        sleep(seconds(10)).await;
        world.crash(2);
        let deadline = Instant::now() + seconds(90);
        correct_clocks(&world, &[0], seconds(90)).await;
        // A leader without quorum contacts its followers only every few seconds.
        while let Err(refusal) = world.propose(Action::PolicyLeaseRenew).await {
            assert!(Instant::now() < deadline, "{refusal}");
            sleep(seconds(1)).await;
        }
    });
}

#[test]
fn unconfirmed_clock_jump_is_ignored() {
    run(|| async {
        let fleet = Fleet::new(69, PathCondition::default(), 0).await;
        for index in [AMS, fleet.web] {
            fleet.world.hosts[index].clock.set_wall_ahead(180 * MINUTE_MS);
            sleep(seconds(150)).await;
            let ahead = fleet.node(index).context().wall().since(fleet.node(fleet.db).context().wall());
            assert!(ahead < TIME_JUMP_MAX, "host {index} is {ahead:?} ahead");
            fleet.world.hosts[index].clock.set_wall_ahead(0);
            sleep(seconds(70)).await;
        }
    });
}

/// A drain gives flows ten minutes, which have long passed according to the relay's clock.
#[test]
fn a_relay_whose_clock_is_ahead_does_not_end_its_drain_early() {
    run(|| async {
        let mut fleet = Fleet::new(70, PathCondition::default(), 1).await;
        let fra = fleet.relays[1];
        fleet.crash(fra);
        fleet.world.hosts[fra].clock.set_wall_ahead(30 * MINUTE_MS);
        fleet.start(fra).await;
        sleep(seconds(70)).await;
        let left = |fleet: &Fleet| {
            let disconnects = fleet.service(fra).policy.as_ref().unwrap().disconnects.unwrap();
            disconnects.duration_since(fleet.node(fra).context().now())
        };
        fleet.world.propose(Action::RelayDrain { relay: fleet.id(fra), draining: true }).await.unwrap();
        sleep(seconds(2)).await;
        assert!((seconds(590)..seconds(600)).contains(&left(&fleet)), "{:?}", left(&fleet));
        fleet.world.propose(Action::RelayDisconnect { relay: fleet.id(fra) }).await.unwrap();
        sleep(seconds(2)).await;
        assert_eq!(left(&fleet), Duration::ZERO);
    });
}

/// The host's first snapshot advances its time by more than the length of the pause.
#[test]
fn reinstalled_host_with_clock_behind_waits_full_time_before_taking_lease() {
    run(|| async {
        let mut world = running(71).await;
        world.crash(DB);
        let invitation = world.reenrolment(world.hosts[WEB].id.unwrap(), None).await.unwrap();
        let new = world.add(HostPlan { name: "web-again", role: world.hosts[WEB].role });
        world.run_workloads(new);
        world.hosts[new].clock.set_wall_ahead(-30 * MINUTE_MS);
        cut(&world, WEB, &[AMS], true);
        world.reenrol(new, invitation).await.unwrap();
        world.start(new).await.unwrap();
        sleep(seconds(30)).await;
        assert_eq!((place(&world), world.replicas.doubles()), (None, Vec::new()));
        moved(&world, new, seconds(40)).await;
    });
}
