//! Tests restores of workload data: which orders are allowed, and when the leader stops and resumes the workload.

use postroad_cluster::{
    id::NodeId,
    refusal::{Code, code},
    workload::{
        WorkloadAction,
        archivist::view::{ArchivistReport, ErrandReport, ErrandState},
        change::ReplicaOrder::{MoveTo, Stop},
        data::{DataOrder::Promote, DataRoot, Origin},
        restore::{RestoreAction, RestoreOrder, RestoreResult, RestoreSource, Restored},
    },
};
use postroad_core::time::WallTime;

use super::{
    backups::set,
    bench::{A, B, C, Fixture, Reachability, container, process, shop},
};

const fn copy_on(node: NodeId) -> RestoreOrder {
    RestoreOrder { taken: WallTime(5), source: RestoreSource::Copy { node }, directory: None }
}

fn backup(snapshot: &str) -> RestoreOrder {
    RestoreOrder { source: RestoreSource::Backup { snapshot: snapshot.to_owned() }, ..copy_on(B) }
}

fn into_directory(path: &str) -> RestoreOrder {
    RestoreOrder { directory: Some(path.to_owned()), ..copy_on(B) }
}

fn order(fixture: &mut Fixture, action: RestoreAction) -> Result<(), Code> {
    fixture.act(WorkloadAction::Restore { name: shop(), action })
}

fn restoring(on: &[NodeId], wanted: RestoreOrder) -> Fixture {
    let mut fixture = Fixture::running(process(on));
    order(&mut fixture, RestoreAction::Begin(wanted)).unwrap();
    fixture
}

/// Makes the data's host report this restore state for a few seconds.
fn report(fixture: &mut Fixture, state: ErrandState) {
    let id = fixture.record().restores.current.as_ref().unwrap().id;
    let errand = Some(ErrandReport { id, state });
    fixture.host(A).archivist = Some(ArchivistReport { errand, ..ArchivistReport::default() });
    fixture.run(5);
}

fn result(fixture: &Fixture) -> Option<RestoreResult> {
    Some(fixture.record().restores.outcome.as_ref()?.result.clone())
}

#[track_caller]
fn expect_failure(fixture: &Fixture, words: &str) {
    let found = result(fixture);
    assert!(matches!(&found, Some(Err(reason)) if reason.contains(words)), "{found:?}");
}

#[track_caller]
fn expect_wait(fixture: &Fixture, words: &str) {
    let found = fixture.explain();
    assert!(
        found.iter().any(|(concern, sentence)| *concern == "data-restore" && sentence.contains(words)),
        "{found:#?}"
    );
}

#[test]
fn restore_requires_a_restore_point_and_a_directory_outside_the_data() {
    for (wanted, has_backups, expected) in [
        (copy_on(A), false, Ok(())),
        (copy_on(B), false, Ok(())),
        (copy_on(C), false, Err(code::DATA_NO_COPY)),
        (backup("0123abcd"), false, Err(code::BACKUPS_OFF)),
        (backup("0123abcd"), true, Ok(())),
        (backup("0123"), true, Err(code::DATA_NO_COPY)),
        (backup("--latest"), true, Err(code::DATA_NO_COPY)),
        (into_directory("/srv/restored"), false, Ok(())),
        (into_directory("restored"), false, Err(code::DATA_IN_THE_WAY)),
        (into_directory("/srv"), false, Err(code::DATA_IN_THE_WAY)),
        (into_directory("/srv//shop/old"), false, Err(code::DATA_IN_THE_WAY)),
        (into_directory("/srv/old/../shop"), false, Err(code::DATA_IN_THE_WAY)),
    ] {
        let mut fixture = Fixture::running(process(&[A, B, C]));
        if has_backups {
            fixture.act(set("/mnt/backups", 120)).unwrap();
        }
        assert_eq!(order(&mut fixture, RestoreAction::Begin(wanted.clone())), expected, "{wanted:?}");
    }
}

#[test]
fn restore_blocks_other_restores_moves_and_releases() {
    let busy = Err(code::DATA_CHANGE_IN_PROGRESS);
    let release = || RestoreAction::Release([(B, WallTime(5))].into());
    let mut fixture = restoring(&[A, B], copy_on(B));
    assert_eq!(
        order(&mut fixture, RestoreAction::Begin(copy_on(B))),
        Ok(()),
        "repeating the order should be idempotent"
    );
    assert_eq!(order(&mut fixture, RestoreAction::Begin(copy_on(A))), busy);
    assert_eq!(fixture.order(MoveTo(B)), busy);
    assert_eq!(order(&mut fixture, release()), busy);

    order(&mut fixture, RestoreAction::Cancel).unwrap();
    order(&mut fixture, release()).unwrap();
    let released = [A, B].map(|node| fixture.archivist_view(node).unwrap().released);
    assert_eq!(released, [vec![], vec![WallTime(5)]]);
    fixture.order(MoveTo(B)).unwrap();
    assert_eq!(order(&mut fixture, RestoreAction::Begin(copy_on(B))), busy);
}

#[test]
fn workload_stops_only_after_the_restore_point_is_verified_and_always_restarts() {
    for on in [&[A][..], &[A, B]] {
        for ending in [Ok(Restored::default()), Err("the disk is full".to_owned())] {
            let mut fixture = restoring(on, copy_on(A));
            let since = fixture.record().ownership.as_ref().map(|ownership| ownership.since);
            report(&mut fixture, ErrandState::Fetching);
            fixture.run(100);
            expect_wait(&fixture, "verifying");
            assert_eq!(fixture.runner(), Some(A));

            report(&mut fixture, ErrandState::Verified);
            expect_wait(&fixture, "is stopped until a has written");
            assert_eq!(fixture.runner(), None);

            report(&mut fixture, ErrandState::Restored(ending.clone()));
            fixture.until(60, |fixture| fixture.runner() == Some(A));
            if let Some(ownership) = &fixture.record().ownership {
                let has_new_term = Some(ownership.since) > since && ownership.origin == Origin::Own;
                assert_eq!(has_new_term, ending.is_ok());
            }
            assert_eq!(result(&fixture), Some(ending));
        }
    }
}

#[test]
fn a_restore_into_a_directory_neither_stops_the_workload_nor_begins_a_term() {
    let mut fixture = restoring(&[A, B], into_directory("/srv/restored"));
    let term = fixture.ownership().term;
    report(&mut fixture, ErrandState::Writing);
    report(&mut fixture, ErrandState::Restored(Ok(Restored::default())));
    assert_eq!(result(&fixture), Some(Ok(Restored::default())));
    assert!(fixture.runner() == Some(A) && fixture.host(A).starts == 1 && fixture.ownership().term == term);
}

#[test]
fn restore_fails_on_an_unreachable_host_unless_it_may_have_written_data() {
    let mut fixture = restoring(&[A, B], copy_on(B));
    fixture.host(A).reach = Reachability::Down;
    fixture.run(65);
    expect_failure(&fixture, "does not answer");

    let mut fixture = restoring(&[A, B], copy_on(B));
    report(&mut fixture, ErrandState::Verified);
    fixture.host(A).reach = Reachability::Down;
    fixture.run(200);
    assert_eq!(result(&fixture), None);
    fixture.data(Promote(B)).unwrap();
    expect_failure(&fixture, "passing to another node");
    fixture.until(90, |fixture| fixture.runner() == Some(B));
}

#[test]
fn adding_a_directory_or_restoring_the_cluster_aborts_a_restore() {
    let mut fixture = restoring(&[A, B], copy_on(B));
    let mut spec = fixture.record().spec.clone();
    spec.data.directories.push("/srv/uploads".to_owned());
    fixture.put(spec).unwrap();
    expect_failure(&fixture, "directories were changed");

    let mut fixture = restoring(&[A, B], copy_on(B));
    fixture.restore(fixture.state.clone());
    expect_failure(&fixture, "the cluster was restored");
}

#[test]
fn owner_whose_data_was_reverted_can_be_replaced_or_accepted() {
    for chosen in [A, B] {
        let mut fixture = Fixture::running(process(&[A, B]));
        let since = fixture.ownership().since;
        for (reported, expected) in [(since - 1, Err(code::DATA_OWNER_ANSWERS)), (since, Ok(()))] {
            let set_back_since = Some(reported);
            fixture.host(B).archivist = Some(ArchivistReport { set_back_since, ..ArchivistReport::default() });
            fixture.run(2);
            assert_eq!(fixture.data(Promote(chosen)), expected);
        }
        fixture.until(90, |fixture| fixture.ownership().since > since && fixture.runner() == Some(chosen));
    }
}

#[test]
fn replaced_volume_is_restored_after_a_stopped_workload_returns_to_it() {
    for has_moved in [false, true] {
        let mut fixture = Fixture::running(container(&[A, B], &["pg15"]));
        fixture.act(set("/mnt/backups", 120)).unwrap();
        fixture.put(container(&[A, B], &["pg17"])).unwrap();
        fixture.until(120, |fixture| fixture.record().data_roots().len() == 1);
        if has_moved {
            fixture.order(MoveTo(B)).unwrap();
            fixture.until(60, |fixture| fixture.runner() == Some(B));
        }
        fixture.order(Stop).unwrap();
        fixture.until(90, |fixture| fixture.record().stopped.is_some());
        if has_moved {
            fixture.put(container(&[A, B], &["pg15"])).unwrap();
        } else {
            fixture.act(WorkloadAction::Rollback { name: shop(), revision: 1 }).unwrap();
        }
        order(&mut fixture, RestoreAction::Begin(backup("0123abcd"))).unwrap();
        let id = fixture.record().restores.current.as_ref().unwrap().id;
        let errand = Some(ErrandReport { id, state: ErrandState::Verified });
        let host = if has_moved { B } else { A };
        fixture.host(host).archivist = Some(ArchivistReport { errand, ..ArchivistReport::default() });
        fixture.run(5);
        let restore = fixture.record().restores.current.as_ref().unwrap();
        assert!(restore.is_writing && restore.roots.contains(&DataRoot::Volume("pg15".to_owned())), "{restore:?}");
    }
}
