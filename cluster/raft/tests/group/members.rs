//! Tests of membership changes, including that no change loses quorum.

use std::time::Duration;

use postroad_cluster::limits::RAFT_APPEND_ENTRIES_MAX;
use postroad_raft::{ChangeError, MemberRole, TermCause};
use tokio::time::sleep;

use crate::support::{node, world};

fn code(result: Result<(), ChangeError>) -> String {
    result.map_or_else(|error| error.code().to_string(), |()| "ok".to_owned())
}

#[test]
fn allows_one_to_seven_voters() {
    world(1, |world| async move {
        let mut world = world.group(1).await;
        for count in 1..=7 {
            if count > 1 {
                world.start(node(count)).await;
                world.join(node(count)).await;
            }
            world.propose_some(3).await;
            world.check().await;
            assert_eq!(world.leader().await.status().voters.len() as u64, count);
        }
        world.start(node(8)).await;
        let leader = world.leader().await;
        leader.add_learner(node(8), "n8:9443".to_owned()).await.unwrap();
        assert_eq!(code(leader.promote(node(8)).await), "CONTROL_TOO_MANY_VOTERS");
        world.propose_some(1).await;
        // A learner still gets the log.
        world.check().await;
        let status = world.status(node(8));
        assert_eq!((status.role, status.learners.len()), (MemberRole::Learner, 1));
    });
}

// A member that is left alone must not report a leader, whether it was the leader, was a follower or has just started.
#[test]
fn status_shows_no_leader_without_quorum() {
    for left in 1..=3 {
        world(20 + left, move |world| async move {
            let mut world = world.group(3).await;
            for other in (1..=3).filter(|other| *other != left) {
                world.crash(node(other)).await;
            }
            sleep(Duration::from_secs(2)).await;
            assert_eq!(world.status(node(left)).leader, None, "n{left}");
            world.crash(node(left)).await;
            world.start(node(left)).await;
            assert_eq!(world.status(node(left)).leader, None, "n{left} after its restart");
        });
    }
}

#[test]
fn status_shows_leader_term_and_follower_lag() {
    world(2, |world| async move {
        let mut world = world.group(3).await;
        let first = world.status(node(1));
        assert_eq!((first.role, first.cause, first.term), (MemberRole::Leader, TermCause::Initialized, 1));
        assert_eq!(first.voters[&node(2)], "n2:9443");
        world.crash(node(3)).await;
        world.propose_some(5).await;
        sleep(Duration::from_secs(2)).await;
        let status = world.status(node(1));
        assert_eq!(status.followers[&node(2)].lag_entries, 0);
        assert_eq!(status.followers[&node(3)].lag_entries, 5);
        assert!(status.followers[&node(3)].silent_ms >= Some(1_900), "{status:?}");
        assert!(status.followers[&node(2)].silent_ms <= Some(200), "{status:?}");
        assert_eq!(status.applied, status.last_log);
        world.start(node(3)).await;
        world.check().await;
    });
}

#[test]
fn leadership_is_transferred_without_loss() {
    world(3, |world| async move {
        let mut world = world.group(3).await;
        world.propose_some(5).await;
        let mut leadership = world.member(node(3)).leadership();
        let before = leadership.get();
        let successor = world.member(node(1)).step_down().await.unwrap();
        assert_ne!(successor, node(1));
        let after = leadership.until(|now| now.leader == Some(successor)).await.unwrap();
        assert!(after.term > before.term);
        world.propose_some(5).await;
        world.check().await;
        let cause = world.status(successor).cause;
        assert_eq!(cause, TermCause::Transferred { from: Some(node(1)) });
        // Only the leader can step down.
        let refused = world.member(node(1)).step_down().await;
        assert_eq!(refused, Err(ChangeError::NotLeader { leader: Some(successor) }));
    });
}

#[test]
fn step_down_fails_without_a_successor() {
    world(4, |world| async move {
        let mut world = world.group(1).await;
        let alone = world.member(node(1)).step_down().await;
        assert_eq!(code(alone.map(drop)), "CONTROL_NO_SUCCESSOR");
        world.propose_some(1).await;
        world.check().await;
    });
}

#[test]
fn rejects_removals_that_would_lose_quorum() {
    world(5, |world| async move {
        let mut world = world.group(3).await;
        world.crash(node(3)).await;
        sleep(Duration::from_secs(1)).await;
        let leader = world.leader().await;
        let other = node(3 - leader.me().0);
        assert_eq!(code(leader.remove(other).await), "QUORUM_WOULD_BE_LOST");
        assert_eq!(code(leader.demote(other).await), "QUORUM_WOULD_BE_LOST");
        assert_eq!(code(leader.remove(node(9)).await), "CONTROL_NOT_A_MEMBER");
        // The dead voter can be removed, and then one of the remaining two, but never the last voter.
        leader.remove(node(3)).await.unwrap();
        world.propose_some(2).await;
        leader.demote(other).await.unwrap();
        world.propose_some(2).await;
        assert_eq!(leader.status().learners.len(), 1);
        leader.remove(other).await.unwrap();
        assert_eq!(code(leader.remove(leader.me()).await), "CONTROL_LAST_VOTER");
        world.propose_some(2).await;
        assert_eq!(leader.status().voters.len(), 1);
        assert!(leader.status().learners.is_empty());
    });
}

#[test]
fn voter_with_a_stalled_disk_does_not_count_toward_quorum() {
    world(10, |world| async move {
        let mut world = world.group(3).await;
        world.stall_disk(node(3));
        world.propose_some(1).await;
        sleep(Duration::from_secs(1)).await;
        let leader = world.member(node(1));
        assert_eq!(code(leader.remove(node(2)).await), "QUORUM_WOULD_BE_LOST");
        assert_eq!(code(leader.remove(node(3)).await), "ok");
    });
}

#[test]
fn new_leader_accepts_a_change_immediately() {
    world(11, |world| async move {
        let world = world.group(3).await;
        let leader = world.member(node(1));
        let successor = world.member(node(2));
        let mut leadership = successor.leadership();
        let adding = async {
            leadership.until(|now| now.leader == Some(node(2))).await.unwrap();
            successor.add_learner(node(4), "n4:9443".to_owned()).await
        };
        let (transferred, added) = tokio::join!(leader.transfer_leadership(node(2)), adding);
        assert_eq!((transferred, added), (Ok(node(2)), Ok(())));
    });
}

#[test]
fn leader_transfers_leadership_before_its_removal() {
    world(6, |world| async move {
        let mut world = world.group(3).await;
        world.propose_some(3).await;
        let Err(ChangeError::NotLeader { leader: Some(successor) }) = world.member(node(1)).remove(node(1)).await
        else {
            panic!("the leader removed itself");
        };
        world.member(successor).remove(node(1)).await.unwrap();
        world.crash(node(1)).await;
        world.propose_some(3).await;
        world.check().await;
        assert_eq!(world.status(successor).voters.len(), 2);
    });
}

// The first entries of the log list n1 as the only voter.
#[test]
fn rejoining_founder_does_not_become_leader_from_an_old_membership() {
    for restarts in [false, true] {
        world(8, move |world| async move {
            let mut world = world.group(1).await;
            let founder = node(1);
            world.propose_some(2 * RAFT_APPEND_ENTRIES_MAX as usize).await;
            world.start(node(2)).await;
            world.join(node(2)).await;
            world.member(founder).step_down().await.unwrap();
            world.leader().await.remove(founder).await.unwrap();
            world.forget(founder).await;
            world.leader().await.add_learner(founder, "n1:9443".to_owned()).await.unwrap();
            while world.status(founder).voters.is_empty() {
                sleep(Duration::from_millis(1)).await;
            }
            world.isolate(founder);
            sleep(Duration::from_millis(50)).await;
            if restarts {
                world.restart(founder).await;
            }
            sleep(Duration::from_secs(5)).await;
            assert!(
                world.status(founder).voters.keys().eq([&founder]),
                "the founder should have only the initial membership"
            );
            assert!(!world.member(founder).is_leader(), "restarts: {restarts}");

            world.heal();
            world.join(founder).await;
            world.propose_some(3).await;
            world.check().await;
            world.member(node(2)).remove(node(2)).await.unwrap_err();
            world.member(founder).remove(node(2)).await.unwrap();
            world.crash(node(2)).await;
            world.restart(founder).await;
            world.propose_some(3).await;
        });
    }
}

// The log first lists n1 and n2 as voters, and later only n2.
#[test]
fn rejoining_member_still_knows_it_is_behind_after_a_restart() {
    world(9, |world| async move {
        let mut world = world.group(2).await;
        let returning = node(2);
        for (leaving, next) in [(node(1), None), (returning, Some(node(3)))] {
            world.propose_some(2 * RAFT_APPEND_ENTRIES_MAX as usize).await;
            if let Some(next) = next {
                world.start(next).await;
                world.join(next).await;
            }
            world.member(leaving).step_down().await.unwrap();
            world.leader().await.remove(leaving).await.unwrap();
        }
        world.crash(node(1)).await;
        world.forget(returning).await;
        world.leader().await.add_learner(returning, "n2:9443".to_owned()).await.unwrap();
        for voters in [&[node(1), returning][..], &[returning]] {
            world.heal();
            while !world.status(returning).voters.keys().eq(voters) {
                sleep(Duration::from_millis(1)).await;
            }
            world.isolate(returning);
            sleep(Duration::from_secs(5)).await;
            assert!(!world.member(returning).is_leader(), "{voters:?}");
            world.restart(returning).await;
        }
        world.heal();
        world.join(returning).await;
        world.propose_some(3).await;
        world.check().await;
    });
}

#[test]
fn unreachable_or_lagging_learner_is_not_promoted() {
    world(7, |world| async move {
        let world = world.group(1).await;
        let leader = world.leader().await;
        leader.add_learner(node(2), "n2:9443".to_owned()).await.unwrap();
        assert_eq!(code(leader.promote(node(2)).await), "CONTROL_LEARNER_BEHIND");
        assert_eq!(code(leader.promote(node(3)).await), "CONTROL_NOT_A_MEMBER");
        assert_eq!(code(leader.add_learner(node(2), "n2:9443".to_owned()).await), "ok");
        assert!(leader.init("again:1".to_owned()).await.is_err());
    });
}
