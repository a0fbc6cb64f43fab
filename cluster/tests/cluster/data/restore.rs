//! Tests restoring a control plane backup that is older than the hosts' state.

use postroad_cluster::{
    id::NodeId,
    refusal::code,
    workload::{
        change::ReplicaOrder::MoveTo,
        data::DataOrder::{Discard, Promote},
    },
};

use super::bench::{A, B, Bench, C, Reach, process};

#[test]
fn host_reports_determine_the_data_owner_after_a_cluster_restore() {
    for (is_moved, is_promoted) in [(false, false), (true, false), (false, true)] {
        let mut bench = Bench::running(process(&[A, B, C]));
        let backup = bench.state.clone();
        if is_moved {
            bench.order(MoveTo(B)).unwrap();
        } else if is_promoted {
            bench.host(A).reach = Reach::Down;
            bench.data(Promote(B)).unwrap();
        }
        bench.run(60);
        let (owner, term) = (bench.ownership().owner, bench.ownership().term);
        assert_eq!(owner == B, is_moved || is_promoted);
        bench.restore(backup);
        (bench.host(A).reach, bench.host(C).reach) = (Reach::Up, Reach::Down);
        bench.run(60);
        assert!(bench.ownership().is_doubted && bench.host(A).starts == 1);
        assert_eq!(bench.order(MoveTo(C)), Err(code::DATA_OWNER_UNCERTAIN));
        bench.host(C).reach = Reach::Up;
        bench.run(20);
        assert_eq!((bench.runner(), bench.ownership().replaced.contains_key(&A)), (Some(owner), is_promoted));
        assert!(bench.ownership().term > term && bench.host(A).starts == 1);
    }
}

#[test]
fn promotion_resolves_unknown_owner_after_node_loss() {
    let mut bench = Bench::running(process(&[A, B, C]));
    let backup = bench.state.clone();
    bench.order(MoveTo(B)).unwrap();
    bench.run(20);
    bench.restore(backup);
    bench.host(C).reach = Reach::Down;
    bench.run(20);
    assert_eq!(bench.data(Promote(A)), Err(code::DATA_OWNER_ANSWERS));
    let writes = bench.host(B).writes;
    bench.data(Promote(B)).unwrap();
    bench.until(60, |it| it.runner() == Some(B));
    assert_eq!((bench.ownership().is_doubted, bench.host(B).writes), (false, writes + 1));
}

#[test]
fn discard_request_in_a_restored_backup_deletes_nothing() {
    let mut bench = Bench::running(process(&[A, B]));
    bench.data(Discard(B)).unwrap();
    let backup = bench.state.clone();
    bench.run(20);
    bench.order(MoveTo(B)).unwrap();
    bench.run(20);
    let writes = bench.host(B).writes;
    bench.restore(backup);
    bench.run(20);
    assert!(bench.runner() == Some(B) && bench.host(B).writes > writes);
}

#[test]
fn restoring_a_single_node_backup_does_not_restart_the_former_owner() {
    let mut bench = Bench::running(process(&[A]));
    let backup = bench.state.clone();
    bench.list(&[A, B]).unwrap();
    bench.order(MoveTo(B)).unwrap();
    bench.run(30);
    bench.restore(backup);
    bench.run(30);
    bench.list(&[A, B]).unwrap();
    bench.until(60, |it| it.runner().is_some());
    assert_eq!((bench.runner(), bench.host(A).starts), (Some(B), 1));
}

#[test]
fn restored_control_node_replaces_its_predecessor_as_owner_or_standby() {
    let control = NodeId(1);
    for on in [[control, A], [A, control]] {
        let mut bench = Bench::empty();
        bench.put(process(&on)).unwrap();
        bench.restore(bench.state.clone());
        let (on, ownership) = (&bench.record().spec.on, bench.ownership());
        assert!(!on.contains(&control) && ownership.is_doubted);
        assert_eq!((ownership.owner, ownership.standby), (on[0], Some(on[1])));
        assert_eq!(bench.record().lease.candidates, [on[0]]);
    }
}
