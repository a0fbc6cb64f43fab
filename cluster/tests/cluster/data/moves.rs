//! Tests moves and drains of workloads with data.

use postroad_cluster::{
    refusal::code,
    workload::{
        WorkloadAction,
        change::ReplicaOrder::{MoveTo, Restart, Start, Stop},
        data::{ChangeCause, ChangeStep, CopyReport, DataOrder, Generation},
    },
};

use super::bench::{A, B, Bench, C, Fault, Reach, container, process, shop};

#[test]
fn move_keeps_every_write_and_does_not_wait_for_lease_expiry() {
    for to in [B, C] {
        let mut bench = Bench::running(process(&[A, B, C]));
        bench.order(MoveTo(to)).unwrap();
        bench.until(5, |it| it.runner().is_none());
        let writes = bench.host(A).writes;
        assert_eq!(bench.until(5, |it| it.runner() == Some(to)), 1);
        assert_eq!((bench.host(to).writes, bench.ownership().standby), (writes + 1, Some(A)));
        assert!(bench.has_audit("has moved from a to") && bench.failure().is_empty());
    }
}

#[test]
fn move_is_allowed_immediately_after_its_target_is_listed() {
    let mut bench = Bench::running(process(&[A]));
    assert_eq!(bench.order(MoveTo(B)), Err(code::AVAILABILITY_NODE_NOT_LISTED));
    bench.list(&[A, B]).unwrap();
    bench.order(MoveTo(B)).unwrap();
    bench.until(10, |it| it.runner() == Some(B));
    assert_eq!(bench.hosts[&B].writes, bench.hosts[&A].writes + 1);
}

#[test]
fn a_move_that_fails_leaves_the_workload_where_it_was() {
    type Trouble = fn(&mut Bench);
    let cases: [(Trouble, &str, u32); 8] = [
        (|it| it.host(B).reach = Reach::Down, "b does not answer", 2),
        (|it| it.host(B).fault = Some(Fault::Full), "a says: no· room", 2),
        (|it| it.host(B).fault = Some(Fault::Pulling), "b cannot start the workload: its images", 1),
        (|it| it.host(A).fault = Some(Fault::Stuck), "a has come no further for 10 min", 1),
        (|it| it.host(A).fault = Some(Fault::StuckAfterStop), "a has come no further for 2 min", 2),
        (|it| it.data(DataOrder::Cancel).unwrap(), "cancelled", 1),
        (|it| it.drain(B, true), "drained", 1),
        (|it| it.list(&[A, C]).unwrap(), "no longer listed", 1),
    ];
    for (trouble, reason, starts) in cases {
        let mut bench = Bench::running(container(&[A, B], &["db"]));
        bench.order(MoveTo(B)).unwrap();
        trouble(&mut bench);
        bench.until(700, |it| it.step().is_none() && it.runner() == Some(A));
        assert!(bench.failure().contains(reason), "{}", bench.failure());
        assert_eq!((bench.ownership().owner, bench.host(A).starts), (A, starts), "{reason}");
    }
}

#[test]
fn receiver_report_alone_does_not_complete_a_move() {
    let mut bench = Bench::running(process(&[A, B]));
    bench.host(A).fault = Some(Fault::StuckAfterStop);
    bench.order(MoveTo(B)).unwrap();
    bench.until(5, |it| it.runner().is_none());
    let (ends_move, term) = (bench.ownership().change.map(|change| change.id), bench.ownership().term);
    let generation = Generation { term, counter: 9_999 };
    bench.host(B).data.copy = Some(CopyReport { generation, ends_move, ..CopyReport::default() });
    bench.run(60);
    assert_eq!((bench.ownership().owner, bench.step()), (A, Some(ChangeStep::Stopping)));
}

#[test]
fn commands_during_a_move_are_rejected_or_coordinated_with_it() {
    let mut bench = Bench::running(container(&[A, B, C], &["db"]));
    let busy = Err(code::DATA_CHANGE_IN_PROGRESS);
    let update = |bench: &mut Bench, word: &str| {
        let mut spec = bench.record().spec.clone();
        spec.program.command.push(word.to_owned());
        bench.put(spec)
    };
    bench.host(A).fault = Some(Fault::StuckAfterStop);
    bench.order(MoveTo(B)).unwrap();
    assert_eq!((bench.order(MoveTo(B)), bench.order(MoveTo(C))), (Ok(()), busy));
    assert_eq!((bench.data(DataOrder::Promote(B)), bench.data(DataOrder::Discard(B))), (busy, busy));
    assert_eq!(bench.put(container(&[A, B, C], &["db", "new"])), busy);
    update(&mut bench, "2").unwrap();
    bench.until(20, |it| it.step() == Some(ChangeStep::Stopping));
    assert!(bench.record().history.is_proven(2), "the update has ended first");
    assert_eq!(update(&mut bench, "3"), busy);
    for order in [Restart, Stop, Start, Stop] {
        bench.order(order).unwrap();
        bench.run(3);
        assert_eq!(bench.runner(), None);
    }
    bench.host(A).fault = None;
    bench.run(10);
    assert_eq!((bench.ownership().owner, bench.runner()), (B, None));

    bench.order(MoveTo(C)).unwrap();
    bench.run(10);
    assert_eq!((bench.ownership().owner, bench.runner()), (C, None), "a stopped workload moves, and stays stopped");
    bench.act(WorkloadAction::Remove { name: shop(), is_vouched: false }).unwrap();
    assert!(bench.has_audit("its data stays on c"));
}

#[test]
fn a_cancelled_move_does_not_delay_a_drain() {
    let mut bench = Bench::running(process(&[A, B]));
    bench.host(A).fault = Some(Fault::Stuck);
    bench.order(MoveTo(B)).unwrap();
    bench.data(DataOrder::Cancel).unwrap();
    bench.run(2);
    bench.drain(A, true);
    bench.until(5, |it| it.step().is_some());
}

#[test]
fn drain_waits_for_a_target_node_and_retries_with_backoff() {
    let obstacle = |bench: &Bench| bench.asked().drain_obstacle(&shop(), &|node| node.to_string()).unwrap();
    let mut bench = Bench::running(process(&[A, B]));
    bench.drain(B, true);
    bench.drain(A, true);
    bench.run(60);
    assert!(bench.runner() == Some(A) && obstacle(&bench).contains("no other listed node"));
    bench.host(B).fault = Some(Fault::Full);
    bench.drain(B, false);
    for wait in [0, 60, 120, 240] {
        let waited = bench.until(300, |it| it.step().is_some());
        assert!((wait..wait + 5).contains(&waited), "{waited} s instead of {wait} s");
        bench.until(10, |it| it.step().is_none());
        assert!(obstacle(&bench).contains("room"));
    }
    bench.host(B).fault = None;
    bench.until(500, |it| it.runner() == Some(B));
    assert_eq!(bench.ownership().outcome.as_ref().unwrap().change.cause, ChangeCause::Drain);
}
