//! Tests control nodes that cannot be reached at their recorded addresses, although they can dial out.

use postroad_actors::problem::ProblemAges;
use postroad_cluster::{command::Action, id::Role, refusal::code};
use postroad_simulations::{
    network::Host,
    world::{HostPlan, World},
};
use tokio::time::sleep;

use super::{node, status_of, three_controls};
use crate::support::{run, seconds, until_slowly};

/// Makes new connections to a host's recorded address fail.
fn block_old_address(world: &World, index: usize) {
    world.fabric.name(world.hosts[index].name.as_str(), Host(999));
}

fn new_address(world: &World, index: usize) -> String {
    format!("{}:9443", world.hosts[index].host.ip())
}

/// Restarts the control nodes together, each with a new address in its configuration.
async fn move_all(world: &mut World) {
    for index in 0..3 {
        world.kill(index);
        block_old_address(world, index);
        let address = new_address(world, index);
        world.advertise(index, address);
    }
    for index in 0..3 {
        world.start(index).await.unwrap();
    }
}

async fn restart(world: &mut World, index: usize) {
    world.stop(index).await;
    world.start(index).await.unwrap();
}

fn has_leader(world: &World, index: usize) -> bool {
    node(world, index).control().group().is_some_and(|group| group.leader().is_some())
}

/// Returns the message and the hint of a problem that a node reports.
fn problem(world: &World, index: usize, code: &str) -> Option<String> {
    let problems = status_of(world, index, &ProblemAges::default()).problems;
    let found = problems.iter().find(|problem| problem.code == code)?;
    Some(format!("{}. {}", found.message, found.hint))
}

#[test]
fn control_connect_restores_quorum_after_all_control_nodes_moved() {
    run(|| async {
        let mut world = three_controls(314).await;
        let web = world.add(HostPlan { name: "web", role: Role::Node });
        world.join(web).await.unwrap();
        move_all(&mut world).await;
        sleep(seconds(30)).await;
        let text = problem(&world, 0, "CONTROL_NO_LEADER").unwrap();
        assert!(text.contains("postroad control connect HOST:PORT"), "{text}");
        let refusal = node(&world, 0).connect_control("ber:9443").await.unwrap_err();
        assert_eq!(refusal.code, code::CONTROL_UNREACHABLE);

        for from in 0..3 {
            for to in 0..3 {
                node(&world, from).connect_control(&new_address(&world, to)).await.unwrap();
            }
        }
        let expected: Vec<String> = (0..3).map(|index| new_address(&world, index)).collect();
        let knows_all = |world: &World, index: usize| {
            let known: Vec<String> = node(world, index).context().stored_identity().controls.into_values().collect();
            known == expected
        };
        let is_committed = || (0..3).all(|index| knows_all(&world, index));
        until_slowly("the new addresses are committed", seconds(60), is_committed).await;
        // The plain node may already have found a control node through a relay.
        if let Err(refusal) = node(&world, web).connect_control(&expected[0]).await {
            assert_eq!(refusal.code, code::RECOVERY_REFUSED);
        }
        until_slowly("the plain node has the new addresses", seconds(30), || knows_all(&world, web)).await;

        // The repair does not depend on the addresses in memory.
        move_all(&mut world).await;
        until_slowly("a leader is elected", seconds(20), || (0..3).all(|index| has_leader(&world, index))).await;
        world.propose(Action::PolicyLeaseRenew).await.unwrap();
    });
}

#[test]
fn control_connect_is_rejected_as_before_while_only_one_member_is_down() {
    run(|| async {
        let mut world = three_controls(318).await;
        world.kill(2);
        sleep(seconds(30)).await;
        let refusal = node(&world, 0).connect_control(&new_address(&world, 2)).await.unwrap_err();
        assert_eq!(refusal.code, code::RECOVERY_REFUSED);
        let controls = node(&world, 0).connect_control(&new_address(&world, 1)).await.unwrap();
        assert_eq!(controls.len(), 2, "{controls:?}");
    });
}

#[test]
fn new_address_is_not_reported_as_rejected_without_a_leader() {
    run(|| async {
        let mut world = three_controls(315).await;
        move_all(&mut world).await;
        sleep(seconds(90)).await;
        for index in 0..3 {
            assert!(!has_leader(&world, index));
            assert_eq!(problem(&world, index, "CONFIGURATION_REFUSED"), None);
        }
    });
}

#[test]
fn leader_that_accepts_no_connections_steps_down() {
    run(|| async {
        let mut world = three_controls(316).await;
        block_old_address(&world, 0);
        // The restarts close the connections that the followers had opened to the leader.
        for follower in [1, 2] {
            restart(&mut world, follower).await;
            sleep(seconds(3)).await;
        }
        assert_eq!(world.leader(), Some(0));
        until_slowly("another node leads", seconds(40), || matches!(world.leader(), Some(1 | 2))).await;
        let leader = world.leader().unwrap();
        sleep(seconds(40)).await;
        assert_eq!(world.leader(), Some(leader));
        for index in [1, 2] {
            node(&world, index).service().unwrap().propose(Action::PolicyLeaseRenew, None).await.unwrap();
        }
        let text = problem(&world, leader, "CONTROL_SILENT").unwrap();
        assert!(text.starts_with("control node ams is unreachable from the leader"), "{text}");
        let text = problem(&world, 0, "CONTROL_NO_LEADER").unwrap();
        assert!(text.contains("the cluster has a leader, but it cannot connect to ams at ams:9443"), "{text}");
    });
}

#[test]
fn moved_follower_reports_its_outdated_address_and_rejoins_once_it_is_configured() {
    run(|| async {
        let mut world = three_controls(317).await;
        block_old_address(&world, 1);
        restart(&mut world, 1).await;
        sleep(seconds(20)).await;
        let text = problem(&world, 1, "CONTROL_NO_LEADER").unwrap();
        assert!(text.contains("the cluster has a leader, but it cannot connect to ber at ber:9443"), "{text}");
        assert!(text.contains("relay.advertised"), "{text}");

        let address = new_address(&world, 1);
        world.advertise(1, address);
        restart(&mut world, 1).await;
        until_slowly("the node follows the leader", seconds(15), || has_leader(&world, 1)).await;
        assert_eq!(world.leader(), Some(0));
    });
}
