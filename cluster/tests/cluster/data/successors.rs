//! Tests where a workload starts when it is added with the data of a removed workload.

use postroad_cluster::{
    id::NodeId,
    refusal::{Code, code},
    workload::{
        WorkloadAction,
        change::ReplicaOrder::{MoveTo, Stop},
    },
};

use super::bench::{A, B, C, Fixture, process, shop};

fn remove(fixture: &mut Fixture) {
    fixture.order(Stop).unwrap();
    fixture.until(90, |fixture| fixture.record().stopped.is_some());
    fixture.act(WorkloadAction::Remove { name: shop(), is_vouched: false }).unwrap();
}

/// A cluster in which the workload moved from `A` to `B`, and was then removed.
fn removed_after_move() -> Fixture {
    let mut fixture = Fixture::running(process(&[A, B]));
    fixture.order(MoveTo(B)).unwrap();
    fixture.until(20, |fixture| fixture.runner() == Some(B));
    remove(&mut fixture);
    fixture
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
        let mut fixture = removed_after_move();
        let added = fixture.put(spec.clone());
        let found = added.map(|()| (fixture.record().data_host().unwrap(), fixture.record().predecessor.is_some()));
        assert_eq!(found, expected, "{spec:?}");
    }
}

#[test]
fn the_outdated_copy_is_remembered_across_a_successor_without_a_standby() {
    let mut fixture = removed_after_move();
    fixture.put(process(&[B])).unwrap();
    let predecessor = fixture.record().predecessor;
    fixture.act(WorkloadAction::Remove { name: shop(), is_vouched: true }).unwrap();
    assert_eq!(fixture.put(process(&[A])), Err(code::DATA_IN_THE_WAY));
    fixture.put(process(&[A, B])).unwrap();
    assert_eq!((fixture.ownership().owner, fixture.record().predecessor), (B, predecessor));
}

fn add_renamed(fixture: &mut Fixture, on: &[NodeId]) -> Result<(), Code> {
    fixture.act(WorkloadAction::Put { name: "store".parse().unwrap(), spec: Box::new(process(on)), changed: None })
}

#[test]
fn renamed_workload_never_starts_on_an_outdated_copy() {
    for (on, expected) in [
        (&[A, B][..], Err(code::DATA_IN_THE_WAY)),
        (&[A], Err(code::DATA_IN_THE_WAY)),
        (&[B, A], Ok(())),
        (&[C], Ok(())),
    ] {
        assert_eq!(add_renamed(&mut removed_after_move(), on), expected, "{on:?}");
    }
}

#[test]
fn old_name_does_not_start_on_data_that_a_renamed_workload_has_superseded() {
    let mut fixture = removed_after_move();
    let last_owners = &mut fixture.state.workloads.last_owners;
    let mut moved_back = last_owners[&shop()].clone();
    moved_back.added.0 += 1;
    moved_back.node = A;
    moved_back.outdated = [B].into();
    last_owners.insert("store".parse().unwrap(), moved_back);
    assert_eq!(fixture.put(process(&[B, A])), Err(code::DATA_IN_THE_WAY));
    fixture.put(process(&[A, B])).unwrap();
    assert_eq!(fixture.ownership().owner, A);
}
