//! Tests that a fleet recovers from downtime that outlasted every certificate, from a wrong clock, and from the loss of
//! most control nodes.

mod clocks;
mod controls;

use std::{sync::Arc, time::Duration};

use postroad_cluster::{command::Action, id::Role};
use postroad_simulations::{
    network::PathCondition,
    world::{HostPlan, World},
};

use crate::support::{AMS, Fleet, run, seconds, within};

const DAY: Duration = Duration::from_hours(24);

/// Every certificate has expired. The control node issues its own, and the others prove that they hold their keys.
#[test]
fn fleet_recovers_after_a_year_offline() {
    run(|| async {
        let mut fleet = Fleet::new(61, PathCondition::default(), 1).await;
        for index in 0..fleet.world.hosts.len() {
            fleet.crash(index);
            fleet.world.hosts[index].clock.suspend(360 * DAY);
        }
        // The other nodes wait for a control node that starts last.
        for index in (0..fleet.world.hosts.len()).rev() {
            fleet.start(index).await;
            tokio::time::sleep(seconds(2)).await;
        }
        fleet.settled().await;
        fleet.open().await.echo().await;
    });
}

/// The cluster no longer knows the key of a removed node.
#[test]
fn a_removed_node_gets_no_certificate() {
    run(|| async {
        let mut fleet = Fleet::new(63, PathCondition::default(), 0).await;
        let late = fleet.world.add(HostPlan { name: "late", role: Role::Node });
        fleet.world.join(late).await.unwrap();
        fleet.crash(late);
        let node = fleet.id(late);
        fleet.world.propose(Action::NodeRemove { node }).await.unwrap();
        fleet.world.hosts[late].clock.suspend(9 * DAY);
        let Ok(()) = fleet.world.start(late).await else { return };
        tokio::time::sleep(seconds(60)).await;
        let Some(node) = &fleet.world.hosts[late].node else { return };
        let expires = node.context().credentials.identity.current().peer_identity().expires;
        assert!(expires < node.context().wall(), "the node must have no valid certificate");
    });
}

async fn controls(seed: u64) -> World {
    let mut world = World::new(seed, PathCondition::default(), None);
    for name in ["ams", "ber", "cph"] {
        world.add(HostPlan { name, role: Role::Control });
    }
    world.init_cluster(0).await.unwrap();
    for index in [1, 2] {
        world.join(index).await.unwrap();
        world.promote(index).await.unwrap();
    }
    world.link("first", &[0], 5_000, 1, 5_001).await.unwrap();
    tokio::time::sleep(seconds(5)).await;
    world
}

/// Two of three control nodes are lost. The third continues alone with all committed state, and admits new nodes.
#[test]
fn sole_surviving_control_node_recovers_cluster() {
    run(|| async {
        let mut world = controls(64).await;
        world.crash(2);
        let refused = world.go_on_alone(2, &["ams", "ber"]).await.unwrap_err();
        assert!(refused.contains("ams is not lost: it still responds at"), "{refused}");
        world.crash(0);
        world.crash(1);
        let refused = world.go_on_alone(2, &["ams"]).await.unwrap_err();
        assert!(refused.contains("--lost ams --lost ber"), "{refused}");

        let left = world.go_on_alone(2, &["ams", "ber"]).await.unwrap();
        assert!(
            left.lost.iter().all(|(_, lost)| lost.kept_since.is_some()),
            "both lost nodes should be kept for their links: {left:?}"
        );
        world.start(2).await.unwrap();
        let kept = crate::restore::state(&world).node_by_name(&world.hosts[1].name).unwrap().0;
        assert_ne!(world.hosts[1].id.replace(kept), Some(kept), "the lost node's ID should be revoked");
        within("the node is the leader", seconds(20), async {
            while world.link("second", &[2], 5_002, 1, 5_003).await.is_err() {
                tokio::time::sleep(seconds(1)).await;
            }
        })
        .await;
        let state = world.hosts[2].node.as_ref().unwrap().control().consensus.as_ref().unwrap().state();
        assert_eq!((state.links.len(), state.issuers.len()), (2, 1));
        let new = world.add(HostPlan { name: "dus", role: Role::Control });
        world.join(new).await.unwrap();
        world.promote(new).await.unwrap();
    });
}

/// A control node starts with a clock that is two days ahead. The others continue without it and keep their own time.
#[test]
fn clock_ahead_on_one_control_node_does_not_affect_others() {
    run(|| async {
        let mut world = controls(65).await;
        let node = |world: &World, index: usize| world.hosts[index].node.as_ref().unwrap().control().clone();
        let time = |world: &World, index| node(world, index).group().unwrap().state().time;
        let before = time(&world, 1);
        world.crash(0);
        world.hosts[0].clock.suspend(2 * DAY);
        world.start(0).await.unwrap();
        tokio::time::sleep(seconds(60)).await;
        let service = Arc::clone(world.hosts[1].node.as_ref().unwrap().service().unwrap());
        service.propose(Action::PolicyLeaseRenew, None).await.unwrap();
        for index in [1, 2] {
            let moved = time(&world, index).since(before);
            assert!(moved < Duration::from_hours(1), "the cluster's time moved by {moved:?}");
            assert!(node(&world, index).node.clock.ahead() < Duration::from_hours(1));
        }
    });
}

/// The cluster's only control node was started with a clock that was a year ahead, and the clock was then corrected.
#[test]
fn cluster_time_in_the_future_can_be_reset_manually() {
    run(|| async {
        let fleet = Fleet::new(66, PathCondition::default(), 0).await;
        let node = fleet.node(AMS);
        let issued = node.context().wall().after(360 * DAY);
        node.context().clock.accept_issue_time(issued);
        fleet.world.propose(Action::PolicyLeaseRenew).await.unwrap();
        let state = || node.control().group().unwrap().state();
        assert!(state().time >= issued);
        let reset = node.reset_time().await.unwrap();
        assert!(reset.cluster && reset.ahead >= 359 * DAY, "{reset:?}");
        assert!(state().time < issued.before(359 * DAY));
        let web = fleet.node(fleet.web).context();
        tokio::time::sleep(seconds(5)).await;
        assert!(web.clock.ahead() < Duration::from_hours(1), "other nodes must not follow the time jump");
        assert_eq!(web.snapshot().unwrap().header.issued, state().time, "the node should accept snapshots again");
    });
}
