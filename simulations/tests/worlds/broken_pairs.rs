//! Tests a leader and a follower that cannot reach each other, while all other paths work.

mod addresses;

use postroad_actors::{
    control::status::leader_facts,
    problem::ProblemAges,
    start::NodeHandle,
    status::{Status, status},
};
use postroad_cluster::{command::Action, id::Role};
use postroad_simulations::{
    network::PathCondition,
    world::{HostPlan, World},
};
use tokio::time::sleep;

use crate::support::{cases, ms, run, seconds};

async fn three_controls(seed: u64) -> World {
    let mut world = World::new(seed, PathCondition::default(), None);
    for name in ["ams", "ber", "cph"] {
        world.add(HostPlan { name, role: Role::Control });
    }
    world.init_cluster(0).await.unwrap();
    for index in [1, 2] {
        world.join(index).await.unwrap();
        world.promote(index).await.unwrap();
    }
    sleep(seconds(20)).await;
    world
}

fn node(world: &World, index: usize) -> &NodeHandle {
    world.hosts[index].node.as_ref().unwrap()
}

/// The status of a node, with the facts of the leader that it follows.
fn status_of(world: &World, index: usize, seen: &ProblemAges) -> Status {
    let leader = node(world, index).control().group().unwrap().leader().and_then(|id| world.index_of(id));
    let facts = leader.and_then(|leader| leader_facts(node(world, leader).control(), seen));
    status(node(world, index).components(), facts, &[], seen)
}

#[test]
fn leadership_moves_to_the_third_node_and_the_pair_is_named() {
    for (follower, third) in [(1, 2), (2, 1)].into_iter().take(cases(1, 2)) {
        run(move || async move {
            let world = three_controls(310 + follower as u64).await;
            assert_eq!(world.leader(), Some(0));
            let cut = PathCondition { cut: true, ..PathCondition::default() };
            world.fabric.set(world.hosts[0].host, world.hosts[follower].host, cut);
            world.fabric.set(world.hosts[follower].host, world.hosts[0].host, cut);
            let seen: [ProblemAges; 3] = Default::default();
            for _ in 0..80 {
                sleep(ms(500)).await;
                for (index, seen) in seen.iter().enumerate() {
                    let problems = status_of(&world, index, seen).problems;
                    let destructive = problems.iter().find(|problem| problem.hint.contains("postroad recover"));
                    assert!(destructive.is_none(), "on {index}: {destructive:?}");
                }
            }
            assert_eq!(world.leader(), Some(third));
            let pair = format!("control ams and {}", world.hosts[follower].name);
            for (index, seen) in seen.iter().enumerate() {
                let status = status_of(&world, index, seen);
                let fleet_problems = status.problems.iter().filter(|problem| !problem.local);
                let found: Vec<_> =
                    fleet_problems.map(|problem| (problem.code.as_str(), problem.subject.as_str())).collect();
                assert_eq!(found, [("CONTROL_PATH_BROKEN", pair.as_str())]);
                assert_eq!(status.can_lose.controls, Some(0));
                node(&world, index).service().unwrap().propose(Action::PolicyLeaseRenew, None).await.unwrap();
            }

            world.fabric.heal();
            sleep(seconds(25)).await;
            assert_eq!(status_of(&world, follower, &seen[follower]).problems, []);
            assert_eq!(world.leader(), Some(third));
        });
    }
}

#[test]
fn follower_that_dies_and_returns_does_not_move_the_leadership() {
    run(|| async {
        let mut world = three_controls(313).await;
        for down in [7, 20] {
            world.crash(1);
            sleep(seconds(down)).await;
            world.start(1).await.unwrap();
            sleep(seconds(35)).await;
            assert_eq!(world.leader(), Some(0), "after {down} s");
        }
    });
}
