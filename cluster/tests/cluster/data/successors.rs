//! Tests where a workload starts when it is added under the name of a removed workload.

use postroad_cluster::{
    refusal::code,
    workload::{
        WorkloadAction,
        change::ReplicaOrder::{MoveTo, Stop},
    },
};

use super::bench::{A, B, Bench, C, process, shop};

fn remove(bench: &mut Bench) {
    bench.order(Stop).unwrap();
    bench.until(90, |bench| bench.record().stopped.is_some());
    bench.act(WorkloadAction::Remove { name: shop(), is_vouched: false }).unwrap();
}

/// A cluster in which the workload moved from `A` to `B`, and was then removed.
fn removed_after_move() -> Bench {
    let mut bench = Bench::running(process(&[A, B]));
    bench.order(MoveTo(B)).unwrap();
    bench.until(20, |bench| bench.runner() == Some(B));
    remove(&mut bench);
    bench
}

#[test]
fn readded_workload_starts_on_the_last_owner_and_never_on_an_outdated_copy() {
    let mut other_data = process(&[A, B]);
    other_data.data.directories = vec!["/srv/other".to_owned()];
    let mut inner_data = process(&[A, B]);
    inner_data.data.directories = vec!["/srv/shop/db".to_owned()];
    // The expected result is the node that has the data, and whether the workload inherits the removed workload's data.
    for (spec, expected) in [
        (process(&[A, B]), Ok((B, true))),
        (process(&[B]), Ok((B, true))),
        (inner_data, Ok((B, true))),
        (process(&[A]), Err(code::DATA_IN_THE_WAY)),
        (process(&[A, C]), Err(code::DATA_IN_THE_WAY)),
        (process(&[C]), Ok((C, false))),
        (other_data, Ok((A, false))),
    ] {
        let mut bench = removed_after_move();
        let added = bench.put(spec.clone());
        let found = added.map(|()| (bench.record().data_host().unwrap(), bench.record().predecessor.is_some()));
        assert_eq!(found, expected, "{spec:?}");
    }
}

#[test]
fn the_outdated_copy_is_remembered_across_a_successor_without_a_standby() {
    let mut bench = removed_after_move();
    bench.put(process(&[B])).unwrap();
    let predecessor = bench.record().predecessor;
    bench.act(WorkloadAction::Remove { name: shop(), is_vouched: true }).unwrap();
    assert_eq!(bench.put(process(&[A])), Err(code::DATA_IN_THE_WAY));
    bench.put(process(&[A, B])).unwrap();
    assert_eq!((bench.ownership().owner, bench.record().predecessor), (B, predecessor));
}
