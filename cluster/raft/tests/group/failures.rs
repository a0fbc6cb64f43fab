//! Tests that crashes, partitions and restarts lose no acknowledged entry.

use std::time::Duration;

use postroad_cluster::command::{Action, Command};
use postroad_core::time::WallTime;
use postroad_raft::{ProposeError, TermCause};
use tokio::time::sleep;

use crate::support::{World, node, world};

#[test]
fn survives_the_crash_of_any_minority() {
    for count in [3, 5, 7] {
        world(count, move |world| async move {
            let mut world = world.group(count).await;
            let minority = (count - 1) / 2;
            for first in 1..=count {
                let gone: Vec<_> = (0..minority).map(|step| node((first + step - 1) % count + 1)).collect();
                for one in &gone {
                    world.crash(*one).await;
                }
                world.propose_some(2).await;
                for one in gone {
                    world.start(one).await;
                }
                world.propose_some(1).await;
            }
            world.check().await;
        });
    }
}

#[test]
fn survives_a_simultaneous_crash_of_all_members() {
    world(11, |world| async move {
        let mut world = world.group(3).await;
        for _ in 0..5 {
            world.propose_some(4).await;
            for one in world.running() {
                world.crash(one).await;
            }
            for number in [3, 1, 2] {
                world.start(node(number)).await;
            }
            world.propose_some(1).await;
            world.check().await;
        }
    });
}

#[test]
fn single_member_keeps_its_state_across_restarts() {
    world(12, |world| async move {
        let mut world = world.group(1).await;
        for _ in 0..10 {
            world.propose_some(3).await;
            world.restart(node(1)).await;
        }
        world.propose_some(1).await;
        world.check().await;
        assert!(matches!(world.status(node(1)).cause, TermCause::Election { silent: None, .. }));
    });
}

#[test]
fn no_data_is_lost_under_crashes_partitions_and_message_loss() {
    for seed in 20..26 {
        world(seed, move |world| async move {
            let mut world = world.group(3).await;
            world.lose(0.05);
            for round in 0..8 {
                let victim = node((seed + round) % 3 + 1);
                match round % 3 {
                    0 => world.isolate(victim),
                    1 => world.crash(victim).await,
                    _ => world.cut(victim, node(victim.0 % 3 + 1)),
                }
                world.propose_some(3).await;
                world.heal();
                if round % 3 == 1 {
                    world.start(victim).await;
                }
                world.propose_some(1).await;
            }
            world.lose(0.0);
            world.propose_some(1).await;
            world.check().await;
        });
    }
}

async fn alone(world: &World, number: u64) -> Result<(), ProposeError> {
    let command =
        Command { at: WallTime(5_000_000), proposer: node(1), expected: None, action: Action::PolicyLeaseRenew };
    world.member(node(number)).propose(command).await.map(drop)
}

#[test]
fn leader_without_quorum_commits_nothing() {
    world(13, |world| async move {
        let mut world = world.group(3).await;
        world.isolate(node(1));
        // While its leader lease lasts, the node accepts the proposal but cannot determine the outcome.
        let first = alone(&world, 1).await;
        assert!(matches!(first, Err(ProposeError::Unknown { .. })), "{first:?}");
        // After that, it rejects proposals immediately.
        let later = alone(&world, 1).await;
        assert!(matches!(later, Err(ProposeError::NotLeader { leader: None })), "{later:?}");
        assert!(world.member(node(1)).read_index().await.is_err());
        world.propose_some(3).await;
        world.heal();
        world.propose_some(1).await;
        world.check().await;
        let status = world.status(node(2));
        assert!(matches!(status.cause, TermCause::Election { silent: Some(_), .. }), "{status:?}");
    });
}

#[test]
fn partitioned_member_rejoins_without_triggering_an_election() {
    world(14, |world| async move {
        let mut world = world.group(3).await;
        let before = world.status(node(1));
        world.isolate(node(3));
        sleep(Duration::from_secs(20)).await;
        world.heal();
        sleep(Duration::from_secs(5)).await;
        // Without pre-vote, the node's term would have grown with every election.
        let after = world.status(node(1));
        assert_eq!((after.leader, after.term), (before.leader, before.term));
        world.propose_some(1).await;
        world.check().await;
    });
}

#[test]
fn follower_reads_see_acknowledged_writes() {
    world(15, |world| async move {
        let mut world = world.group(3).await;
        for _ in 0..10 {
            world.propose_some(1).await;
            let acknowledged = world.leader().await.state().version;
            for number in 1..=3 {
                let member = world.member(node(number));
                member.read_index().await.unwrap();
                assert!(member.state().version >= acknowledged);
            }
        }
    });
}

#[test]
fn state_held_by_a_reader_is_unaffected_by_later_writes() {
    world(16, |world| async move {
        let mut world = world.group(1).await;
        let taken = world.member(node(1)).state();
        let version = taken.version;
        let mut applied = world.member(node(1)).applied();
        world.propose_some(3).await;
        assert_eq!(taken.version, version);
        assert!(world.member(node(1)).state().version > version);
        assert_eq!(applied.get().version, world.member(node(1)).state().version);
    });
}

#[test]
fn a_member_reports_why_it_has_stopped() {
    world(17, |world| async move {
        let mut world = world.group(3).await;
        let member = world.member(node(2));
        let waits = tokio::spawn({
            let member = member.clone();
            async move { member.stopped().await }
        });
        world.crash(node(2)).await;
        assert!(!waits.await.unwrap().is_empty());
        assert!(member.status().stopped.is_some());
        assert!(matches!(propose_once(&member).await, Err(ProposeError::Stopped { .. })));
        assert_eq!(member.leadership().get().leader, None);
    });
}

async fn propose_once(member: &postroad_raft::Consensus) -> Result<(), ProposeError> {
    let command =
        Command { at: WallTime(5_000_000), proposer: node(1), expected: None, action: Action::PolicyLeaseRenew };
    member.propose(command).await.map(drop)
}

#[test]
fn an_abandoned_member_leaves_no_task_behind() {
    world(18, |world| async move {
        let mut world = world.group(3).await;
        world.propose_some(3).await;
        assert!(world.has_leftover_tasks());
        for number in 1..=3 {
            world.abandon(node(number));
        }
        sleep(Duration::from_secs(30)).await;
        assert!(!world.has_leftover_tasks());
    });
}
