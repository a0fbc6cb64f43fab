//! Tests moves and drains of workloads with data.

use postroad_cluster::{
    refusal::code,
    workload::{
        WorkloadAction,
        change::ReplicaOrder::{MoveTo, Restart, Start, Stop},
        data::{ChangeCause, ChangeStep, CopyReport, DataOrder, Generation},
    },
};

use super::bench::{A, B, C, Fault, Fixture, Reachability, container, process, shop};

#[test]
fn move_keeps_every_write_and_does_not_wait_for_lease_expiry() {
    for to in [B, C] {
        let mut fixture = Fixture::running(process(&[A, B, C]));
        fixture.order(MoveTo(to)).unwrap();
        fixture.until(5, |fixture| fixture.runner().is_none());
        let writes = fixture.host(A).writes;
        assert_eq!(fixture.until(5, |fixture| fixture.runner() == Some(to)), 1);
        assert_eq!((fixture.host(to).writes, fixture.ownership().standby), (writes + 1, Some(A)));
        assert!(fixture.has_audit("has moved from a to") && fixture.failure().is_empty());
    }
}

#[test]
fn move_is_allowed_immediately_after_its_target_is_listed() {
    let mut fixture = Fixture::running(process(&[A]));
    assert_eq!(fixture.order(MoveTo(B)), Err(code::AVAILABILITY_NODE_NOT_LISTED));
    fixture.list(&[A, B]).unwrap();
    fixture.order(MoveTo(B)).unwrap();
    fixture.until(10, |fixture| fixture.runner() == Some(B));
    assert_eq!(fixture.hosts[&B].writes, fixture.hosts[&A].writes + 1);
}

#[test]
fn a_move_that_fails_leaves_the_workload_where_it_was() {
    type FailureCase = fn(&mut Fixture);
    let cases: [(FailureCase, &str, u32); 8] = [
        (|fixture| fixture.host(B).reach = Reachability::Down, "b does not answer", 2),
        (|fixture| fixture.host(B).fault = Some(Fault::Full), "a says: no· room", 2),
        (|fixture| fixture.host(B).fault = Some(Fault::Pulling), "b cannot start the workload: its images", 1),
        (|fixture| fixture.host(A).fault = Some(Fault::Stuck), "a has come no further for 10 min", 1),
        (|fixture| fixture.host(A).fault = Some(Fault::StuckAfterStop), "a has come no further for 2 min", 2),
        (|fixture| fixture.data(DataOrder::Cancel).unwrap(), "cancelled", 1),
        (|fixture| fixture.drain(B, true), "drained", 1),
        (|fixture| fixture.list(&[A, C]).unwrap(), "no longer listed", 1),
    ];
    for (trouble, reason, starts) in cases {
        let mut fixture = Fixture::running(container(&[A, B], &["db"]));
        fixture.order(MoveTo(B)).unwrap();
        trouble(&mut fixture);
        fixture.until(700, |fixture| fixture.step().is_none() && fixture.runner() == Some(A));
        assert!(fixture.failure().contains(reason), "{}", fixture.failure());
        assert_eq!((fixture.ownership().owner, fixture.host(A).starts), (A, starts), "{reason}");
    }
}

#[test]
fn move_waits_while_the_destination_verifies_a_large_copy() {
    let mut fixture = Fixture::running(process(&[A, B]));
    fixture.host(A).fault = Some(Fault::Stuck);
    for node in [A, B] {
        fixture.host(node).data.copy.as_mut().unwrap().bytes = 100 << 30;
    }
    fixture.order(MoveTo(B)).unwrap();
    fixture.run(700);
    assert_eq!((fixture.step(), fixture.runner()), (Some(ChangeStep::Copying), Some(A)), "{}", fixture.failure());
}

#[test]
fn receiver_report_alone_does_not_complete_a_move() {
    let mut fixture = Fixture::running(process(&[A, B]));
    fixture.host(A).fault = Some(Fault::StuckAfterStop);
    fixture.order(MoveTo(B)).unwrap();
    fixture.until(5, |fixture| fixture.runner().is_none());
    let ends_move = fixture.ownership().change.map(|change| change.id);
    let term = fixture.ownership().term;
    let generation = Generation { term, counter: 9_999 };
    fixture.host(B).data.copy = Some(CopyReport { generation, ends_move, ..CopyReport::default() });
    fixture.run(60);
    assert_eq!((fixture.ownership().owner, fixture.step()), (A, Some(ChangeStep::Stopping)));
}

#[test]
fn commands_during_a_move_are_rejected_or_coordinated_with_it() {
    let mut fixture = Fixture::running(container(&[A, B, C], &["db"]));
    let busy = Err(code::DATA_CHANGE_IN_PROGRESS);
    let update = |fixture: &mut Fixture, word: &str| {
        let mut spec = fixture.record().spec.clone();
        spec.program.command.push(word.to_owned());
        fixture.put(spec)
    };
    fixture.host(A).fault = Some(Fault::StuckAfterStop);
    fixture.order(MoveTo(B)).unwrap();
    assert_eq!((fixture.order(MoveTo(B)), fixture.order(MoveTo(C))), (Ok(()), busy));
    assert_eq!((fixture.data(DataOrder::Promote(B)), fixture.data(DataOrder::Discard(B))), (busy, busy));
    assert_eq!(fixture.put(container(&[A, B, C], &["db", "new"])), busy);
    update(&mut fixture, "2").unwrap();
    fixture.until(20, |fixture| fixture.step() == Some(ChangeStep::Stopping));
    assert!(fixture.record().history.is_proven(2), "the update should finish first");
    assert_eq!(update(&mut fixture, "3"), busy);
    for order in [Restart, Stop, Start, Stop] {
        fixture.order(order).unwrap();
        fixture.run(3);
        assert_eq!(fixture.runner(), None);
    }
    fixture.host(A).fault = None;
    fixture.run(10);
    assert_eq!((fixture.ownership().owner, fixture.runner()), (B, None));

    fixture.order(MoveTo(C)).unwrap();
    fixture.run(10);
    assert_eq!((fixture.ownership().owner, fixture.runner()), (C, None), "a stopped workload moves, and stays stopped");
    fixture.act(WorkloadAction::Remove { name: shop(), is_vouched: false }).unwrap();
    assert!(fixture.has_audit("its data stays on c"));
}

#[test]
fn a_cancelled_move_does_not_delay_a_drain() {
    let mut fixture = Fixture::running(process(&[A, B]));
    fixture.host(A).fault = Some(Fault::Stuck);
    fixture.order(MoveTo(B)).unwrap();
    fixture.data(DataOrder::Cancel).unwrap();
    fixture.run(2);
    fixture.drain(A, true);
    fixture.until(5, |fixture| fixture.step().is_some());
}

#[test]
fn drain_waits_for_a_target_node_and_retries_with_backoff() {
    let obstacle = |fixture: &Fixture| fixture.asked().drain_obstacle(&shop(), &|node| node.to_string()).unwrap();
    let mut fixture = Fixture::running(process(&[A, B]));
    fixture.drain(B, true);
    fixture.drain(A, true);
    fixture.run(60);
    assert!(fixture.runner() == Some(A) && obstacle(&fixture).contains("no other listed node"));
    fixture.host(B).fault = Some(Fault::Full);
    fixture.drain(B, false);
    for wait in [0, 60, 120, 240] {
        let waited = fixture.until(300, |fixture| fixture.step().is_some());
        assert!((wait..wait + 5).contains(&waited), "{waited} s instead of {wait} s");
        fixture.until(10, |fixture| fixture.step().is_none());
        assert!(obstacle(&fixture).contains("room"));
    }
    fixture.host(B).fault = None;
    fixture.until(500, |fixture| fixture.runner() == Some(B));
    assert_eq!(fixture.ownership().outcome.as_ref().unwrap().change.cause, ChangeCause::Drain);
}
