//! Tests that cluster time, which never goes backward, advances only as far as the clocks of a quorum agree.

use std::time::Duration;

use postroad_cluster::{
    command::{Action, Command},
    limits::CLOCK_AHEAD_MAX,
};

use crate::support::{WALL, node, world};

#[test]
fn leader_with_a_clock_far_ahead_is_replaced_and_its_time_discarded() {
    world(31, |world| async move {
        let mut world = world.group(3).await;
        world.propose_some(3).await;
        let leader = world.leader().await;
        let at = WALL.after(CLOCK_AHEAD_MAX + Duration::from_secs(1));
        let ahead = Command { at, proposer: node(1), expected: None, action: Action::PolicyLeaseRenew };
        assert!(leader.propose(ahead).await.is_err(), "the quorum should reject the command");
        world.wait("another member is the leader", async || world.leader().await.me() != leader.me()).await;
        world.propose_some(3).await;
        world.check().await;
        for number in 1..=3 {
            assert!(world.member(node(number)).state().time <= WALL, "n{number}");
        }
    });
}

// The log may hold timestamps from before the clocks were corrected. After a restart the leader does not know yet that
// they are committed, and it resends the later half of its log to find out what the others have.
#[test]
fn future_timestamps_from_earlier_terms_do_not_disqualify_a_leader() {
    world(33, |world| async move {
        let mut world = world.group(1).await;
        let at = WALL.after(100 * CLOCK_AHEAD_MAX);
        for _ in 0..30 {
            let ahead = Command { at, proposer: node(1), expected: None, action: Action::PolicyLeaseRenew };
            world.leader().await.propose(ahead).await.unwrap();
        }
        for number in 2..=3 {
            world.start(node(number)).await;
            world.join(node(number)).await;
        }
        world.propose(Action::TimeReset).await;
        for number in 1..=3 {
            world.crash(node(number)).await;
        }
        for number in 1..=3 {
            world.start(node(number)).await;
        }
        world.propose_some(3).await;
        world.check().await;
        assert!(world.leader().await.state().time <= WALL);
    });
}

#[test]
fn tolerates_clock_skew_within_the_limit() {
    world(32, |world| async move {
        let world = world.group(3).await;
        let leader = world.leader().await;
        let at = WALL.after(CLOCK_AHEAD_MAX);
        let ahead = Command { at, proposer: node(1), expected: None, action: Action::PolicyLeaseRenew };
        leader.propose(ahead).await.unwrap();
        assert_eq!((leader.state().time, world.leader().await.me()), (at, leader.me()));
    });
}
