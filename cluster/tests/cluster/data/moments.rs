//! Tests restores of workload data: which orders are allowed, and when the leader stops and resumes the workload.

use postroad_cluster::{
    id::NodeId,
    refusal::{Code, code},
    workload::{
        WorkloadAction,
        archivist::view::{ArchivistReport, ErrandReport, ErrandState},
        change::ReplicaOrder::MoveTo,
        data::{DataOrder::Promote, Origin},
        restore::{RestoreAction, RestoreOrder, RestoreResult, RestoreSource, Restored},
    },
};
use postroad_core::time::WallTime;

use super::{
    backups::set,
    bench::{A, B, Bench, C, Reach, process, shop},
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

fn order(bench: &mut Bench, action: RestoreAction) -> Result<(), Code> {
    bench.act(WorkloadAction::Restore { name: shop(), action })
}

fn restoring(on: &[NodeId], wanted: RestoreOrder) -> Bench {
    let mut bench = Bench::running(process(on));
    order(&mut bench, RestoreAction::Begin(wanted)).unwrap();
    bench
}

/// Makes the data's host report this restore state for a few seconds.
fn report(bench: &mut Bench, state: ErrandState) {
    let id = bench.record().restores.current.as_ref().unwrap().id;
    let errand = Some(ErrandReport { id, state });
    bench.host(A).archivist = Some(ArchivistReport { errand, ..ArchivistReport::default() });
    bench.run(5);
}

fn result(bench: &Bench) -> Option<RestoreResult> {
    Some(bench.record().restores.outcome.as_ref()?.result.clone())
}

#[track_caller]
fn expect_failure(bench: &Bench, words: &str) {
    let found = result(bench);
    assert!(matches!(&found, Some(Err(reason)) if reason.contains(words)), "{found:?}");
}

#[track_caller]
fn expect_wait(bench: &Bench, words: &str) {
    let found = bench.explain();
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
        let mut bench = Bench::running(process(&[A, B, C]));
        if has_backups {
            bench.act(set("/mnt/backups", 120)).unwrap();
        }
        assert_eq!(order(&mut bench, RestoreAction::Begin(wanted.clone())), expected, "{wanted:?}");
    }
}

#[test]
fn restore_blocks_other_restores_moves_and_releases() {
    let busy = Err(code::DATA_CHANGE_IN_PROGRESS);
    let release = || RestoreAction::Release([(B, WallTime(5))].into());
    let mut bench = restoring(&[A, B], copy_on(B));
    assert_eq!(order(&mut bench, RestoreAction::Begin(copy_on(B))), Ok(()), "the same order is a repetition");
    assert_eq!(order(&mut bench, RestoreAction::Begin(copy_on(A))), busy);
    assert_eq!(bench.order(MoveTo(B)), busy);
    assert_eq!(order(&mut bench, release()), busy);

    order(&mut bench, RestoreAction::Cancel).unwrap();
    order(&mut bench, release()).unwrap();
    let released = [A, B].map(|node| bench.archivist_view(node).unwrap().released);
    assert_eq!(released, [vec![], vec![WallTime(5)]]);
    bench.order(MoveTo(B)).unwrap();
    assert_eq!(order(&mut bench, RestoreAction::Begin(copy_on(B))), busy);
}

#[test]
fn workload_stops_only_after_the_restore_point_is_verified_and_always_restarts() {
    for on in [&[A][..], &[A, B]] {
        for ending in [Ok(Restored::default()), Err("the disk is full".to_owned())] {
            let mut bench = restoring(on, copy_on(A));
            let since = bench.record().ownership.as_ref().map(|ownership| ownership.since);
            report(&mut bench, ErrandState::Fetching);
            bench.run(100);
            expect_wait(&bench, "verifying");
            assert_eq!(bench.runner(), Some(A));

            report(&mut bench, ErrandState::Verified);
            expect_wait(&bench, "is stopped until a has written");
            assert_eq!(bench.runner(), None);

            report(&mut bench, ErrandState::Restored(ending.clone()));
            bench.until(60, |bench| bench.runner() == Some(A));
            if let Some(ownership) = &bench.record().ownership {
                let has_new_term = Some(ownership.since) > since && ownership.origin == Origin::Own;
                assert_eq!(has_new_term, ending.is_ok());
            }
            assert_eq!(result(&bench), Some(ending));
        }
    }
}

#[test]
fn a_restore_into_a_directory_neither_stops_the_workload_nor_begins_a_term() {
    let mut bench = restoring(&[A, B], into_directory("/srv/restored"));
    let term = bench.ownership().term;
    report(&mut bench, ErrandState::Writing);
    report(&mut bench, ErrandState::Restored(Ok(Restored::default())));
    assert_eq!(result(&bench), Some(Ok(Restored::default())));
    assert!(bench.runner() == Some(A) && bench.host(A).starts == 1 && bench.ownership().term == term);
}

#[test]
fn restore_fails_on_an_unreachable_host_unless_it_may_have_written_data() {
    let mut bench = restoring(&[A, B], copy_on(B));
    bench.host(A).reach = Reach::Down;
    bench.run(65);
    expect_failure(&bench, "does not answer");

    let mut bench = restoring(&[A, B], copy_on(B));
    report(&mut bench, ErrandState::Verified);
    bench.host(A).reach = Reach::Down;
    bench.run(200);
    assert_eq!(result(&bench), None);
    bench.data(Promote(B)).unwrap();
    expect_failure(&bench, "passing to another node");
    bench.until(90, |bench| bench.runner() == Some(B));
}

#[test]
fn adding_a_directory_or_restoring_the_cluster_aborts_a_restore() {
    let mut bench = restoring(&[A, B], copy_on(B));
    let mut spec = bench.record().spec.clone();
    spec.data.directories.push("/srv/uploads".to_owned());
    bench.put(spec).unwrap();
    expect_failure(&bench, "directories were changed");

    let mut bench = restoring(&[A, B], copy_on(B));
    bench.restore(bench.state.clone());
    expect_failure(&bench, "the cluster was restored");
}

#[test]
fn owner_whose_data_was_reverted_can_be_replaced_or_accepted() {
    for chosen in [A, B] {
        let mut bench = Bench::running(process(&[A, B]));
        let since = bench.ownership().since;
        for (reported, expected) in [(since - 1, Err(code::DATA_OWNER_ANSWERS)), (since, Ok(()))] {
            let set_back_since = Some(reported);
            bench.host(B).archivist = Some(ArchivistReport { set_back_since, ..ArchivistReport::default() });
            bench.run(2);
            assert_eq!(bench.data(Promote(chosen)), expected);
        }
        bench.until(90, |bench| bench.ownership().since > since && bench.runner() == Some(chosen));
    }
}
