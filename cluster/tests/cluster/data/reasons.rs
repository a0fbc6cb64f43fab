//! Tests what the leader reports that it is waiting for when an update, a move and the loss of the owner overlap.

use postroad_cluster::workload::{change::ReplicaOrder::MoveTo, data::DataOrder::Promote};

use super::bench::{A, B, Fault, Fixture, Reachability, container, process};

/// Asserts which concerns have pending work, and part of each concern's message.
#[track_caller]
fn expect(fixture: &Fixture, expected: &[(&str, &str)]) {
    let found = fixture.explain();
    assert_eq!(found.len(), expected.len(), "{found:#?}");
    for ((concern, sentence), (expected_concern, words)) in found.iter().zip(expected) {
        assert!(concern == expected_concern && sentence.contains(words), "{found:#?}");
    }
}

#[test]
fn a_move_waits_for_an_update_and_a_promotion_waits_for_neither() {
    let mut fixture = Fixture::running(container(&[A, B], &["db"]));
    expect(&fixture, &[]);

    fixture.host(A).fault = Some(Fault::Pulling);
    fixture.order(MoveTo(B)).unwrap();
    let mut spec = fixture.record().spec.clone();
    spec.program.command.push("2".to_owned());
    fixture.put(spec).unwrap();
    fixture.run(3);
    expect(&fixture, &[("data-move", "to b after the update finishes"), ("rollout", "for a to fetch the images")]);

    fixture.host(A).reach = Reachability::Down;
    fixture.run(20);
    let holder = ("holder", "a holds the lease but is not reporting to the leader");
    let rollout = ("rollout", "images");
    expect(&fixture, &[holder, ("data-failover", "a is unreachable or has lost the data"), rollout]);

    fixture.data(Promote(B)).unwrap();
    fixture.run(3);
    expect(&fixture, &[holder, ("data-promotion", "proof that a is not running a replica"), rollout]);
    fixture.until(50, |fixture| fixture.ownership().owner == B);
}

#[test]
fn automatic_promotion_starts_at_the_time_the_leader_reported() {
    let mut spec = process(&[A, B]);
    spec.data.promote_after_seconds = Some(120);
    spec.data.max_loss_seconds = Some(90);
    let mut fixture = Fixture::running(spec);
    fixture.host(A).reach = Reachability::Down;
    fixture.run(100);
    let found = fixture.explain();
    assert!(found[0].0 == "data-failover" && found[0].1.starts_with("b can be promoted in 20 s"), "{found:#?}");
    assert_eq!(fixture.until(30, |fixture| fixture.step().is_some()), 20);
}
