//! Tests what the leader reports that it is waiting for when an update, a move and the loss of the owner overlap.

use postroad_cluster::workload::{change::ReplicaOrder::MoveTo, data::DataOrder::Promote};

use super::bench::{A, B, Bench, Fault, Reach, container, process};

/// Asserts which concerns have pending work, and part of each concern's message.
#[track_caller]
fn expect(bench: &Bench, expected: &[(&str, &str)]) {
    let found = bench.explain();
    assert_eq!(found.len(), expected.len(), "{found:#?}");
    for ((concern, sentence), (expected_concern, words)) in found.iter().zip(expected) {
        assert!(concern == expected_concern && sentence.contains(words), "{found:#?}");
    }
}

#[test]
fn a_move_waits_for_an_update_and_a_promotion_waits_for_neither() {
    let mut bench = Bench::running(container(&[A, B], &["db"]));
    expect(&bench, &[]);

    bench.host(A).fault = Some(Fault::Pulling);
    bench.order(MoveTo(B)).unwrap();
    let mut spec = bench.record().spec.clone();
    spec.program.command.push("2".to_owned());
    bench.put(spec).unwrap();
    bench.run(3);
    expect(&bench, &[("data-move", "to b after the update finishes"), ("rollout", "for a to fetch the images")]);

    bench.host(A).reach = Reach::Down;
    bench.run(20);
    let holder = ("holder", "a holds the lease but is not reporting to the leader");
    let rollout = ("rollout", "images");
    expect(&bench, &[holder, ("data-failover", "a is unreachable or has lost the data"), rollout]);

    bench.data(Promote(B)).unwrap();
    bench.run(3);
    expect(&bench, &[holder, ("data-promotion", "proof that a is not running a replica"), rollout]);
    bench.until(50, |bench| bench.ownership().owner == B);
}

#[test]
fn automatic_promotion_starts_at_the_time_the_leader_reported() {
    let mut spec = process(&[A, B]);
    spec.data.promote_after_seconds = Some(120);
    spec.data.max_loss_seconds = Some(90);
    let mut bench = Bench::running(spec);
    bench.host(A).reach = Reach::Down;
    bench.run(100);
    let found = bench.explain();
    assert!(found[0].0 == "data-failover" && found[0].1.starts_with("b can be promoted in 20 s"), "{found:#?}");
    assert_eq!(bench.until(30, |bench| bench.step().is_some()), 20);
}
