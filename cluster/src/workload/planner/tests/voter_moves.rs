//! Tests that a running workload's voters move off the control nodes without ever stopping its replica.

use super::*;

/// The first three relays are control nodes.
fn fleet(relays: u64, voters: u64) -> Fleet {
    let mut fleet = Fleet::new(relays, relays, workload(1..=voters));
    fleet.planner.agreed.controls = (1..=3).map(NodeId).collect();
    fleet
}

/// Applies changes until no more are proposed, and returns the voters.
fn settle(fleet: &mut Fleet, silent: &[u64]) -> Vec<u64> {
    for _ in 0..12 {
        let change = fleet.after(60, silent, 1, HELD);
        let record = fleet.record();
        record.former_voters = record.lease.voters.clone();
        match change {
            Some(Change::VoterAdded(voter)) => assert!(record.lease.voters.insert(voter)),
            Some(Change::VoterRemoved(voter)) => assert!(record.lease.voters.remove(&voter)),
            Some(other) => panic!("{other:?}"),
            None => return record.lease.voters.iter().map(|voter| voter.0).collect(),
        }
        assert!((3..=6).contains(&record.lease.voters.len()));
        record.lease.revision += 1;
    }
    panic!("the voters never converge");
}

#[test]
fn av50_voters_move_off_the_control_nodes() {
    for voters in [3, 5] {
        assert_eq!(settle(&mut fleet(5, voters), &[]), [1, 4, 5]);
        assert_eq!(settle(&mut fleet(6, voters), &[]), [4, 5, 6]);
        assert_eq!(settle(&mut fleet(9, voters), &[]), [4, 5, 6, 7, 8]);
    }
}

#[test]
fn votes_do_not_move_to_pending_or_unreachable_relays() {
    let mut fleet = fleet(6, 3);
    fleet.planner.agreed.pending.insert(NodeId(4));
    fleet.planner.agreed.unreachable.insert(NodeId(5));
    assert_eq!(settle(&mut fleet, &[6]), [1, 2, 3]);
}

#[test]
fn healthy_voter_is_not_removed_while_another_is_unreachable() {
    assert_eq!(settle(&mut fleet(5, 5), &[5]), [1, 2, 3, 4, 5]);
}

#[test]
fn voter_move_pauses_while_the_holder_is_not_reporting() {
    let mut fleet = fleet(6, 3);
    assert_eq!(fleet.after(32, &[], 1, HELD), None);
    assert_eq!(fleet.after(100, &[1], 1, HELD), None);
    assert_eq!(fleet.after(1, &[], 1, HELD), Some(Change::VoterAdded(VoterId(4))));
}

#[test]
fn votes_do_not_move_without_a_benefit() {
    assert_eq!(settle(&mut fleet(4, 3), &[]), [1, 2, 3]);
}

#[test]
fn new_voter_unreachable_from_the_holder_is_removed_and_retried_later() {
    let mut fleet = fleet(5, 3);
    fleet.unreached = vec![4];
    assert_eq!(settle(&mut fleet, &[]), [1, 2, 3]);
    fleet.unreached.clear();
    assert_eq!(fleet.after(3_400, &[], 1, HELD), None);
    assert_eq!(fleet.after(200, &[], 1, HELD), Some(Change::VoterAdded(VoterId(4))));
}

#[test]
fn voter_that_dies_during_a_move_is_the_one_removed() {
    for (dead, left) in [(4, [1, 2, 3]), (3, [1, 4, 5])] {
        let mut fleet = fleet(5, 4);
        assert_eq!(settle(&mut fleet, &[dead]), left);
    }
}

#[test]
fn a_voter_that_most_nodes_do_not_reach_is_replaced() {
    let mut fleet = fleet(4, 3);
    fleet.planner.agreed.unreachable.insert(NodeId(2));
    assert_eq!(settle(&mut fleet, &[]), [1, 3, 4]);
}

#[test]
fn a_dead_voter_is_replaced_by_a_relay_that_the_holder_reaches() {
    let mut fleet = Fleet::new(5, 5, workload(1..=3));
    fleet.unreached = vec![4];
    assert_eq!(fleet.after(599, &[3], 1, HELD), None);
    assert_eq!(settle(&mut fleet, &[3]), [1, 2, 5]);
}

#[test]
fn unreachable_relays_replace_removed_voters_only_as_a_last_resort() {
    /// The pending relays, the unreachable relays, and the new voters.
    type Case<'a> = (&'a [u64], &'a [u64], &'a [u64]);
    let cases: [Case<'_>; 3] = [(&[], &[], &[1, 2, 3, 4, 5]), (&[1], &[2], &[3, 4, 5]), (&[1, 2], &[3], &[1, 4, 5])];
    for (pending, unreachable, expected) in cases {
        let mut fleet = Fleet::new(5, 5, workload(7..=9));
        fleet.planner.agreed.pending = pending.iter().copied().map(NodeId).collect();
        fleet.planner.agreed.unreachable = unreachable.iter().copied().map(NodeId).collect();
        let voters = expected.iter().copied().map(VoterId).collect();
        assert_eq!(fleet.after(120, &[], 1, Duration::ZERO), Some(Change::VotersReplaced(voters)));
    }
}

/// A fleet whose last change removed voter 1. That relay no longer reports a vote, as if it were unreachable.
fn fleet_after_a_move() -> Fleet {
    let mut fleet = Fleet::new(5, 5, workload(2..=4));
    fleet.record().former_voters = (1..=4).map(VoterId).collect();
    fleet
}

#[test]
fn after_a_move_a_stop_is_confirmed_with_one_voter_down() {
    let mut fleet = fleet_after_a_move();
    fleet.record().lease.wanted = crate::workload::lease::Wanted::Stopped;
    let change = fleet.after(60, &[1, 4], 4, Duration::ZERO);
    assert!(matches!(change, Some(Change::StopProved { .. })), "{change:?}");
}

#[test]
fn after_a_move_a_dead_voter_is_replaced() {
    let mut fleet = fleet_after_a_move();
    assert_eq!(fleet.after(700, &[1, 4], 2, HELD), Some(Change::VoterAdded(VoterId(5))));
}
