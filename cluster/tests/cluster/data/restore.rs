//! Tests restoring a control plane backup that is older than the hosts' state.

use postroad_cluster::{
    id::NodeId,
    refusal::code,
    workload::{
        change::ReplicaOrder::MoveTo,
        data::DataOrder::{Discard, Promote},
    },
};

use super::bench::{A, B, C, Fixture, Reachability, process};

#[test]
fn host_reports_determine_the_data_owner_after_a_cluster_restore() {
    for (is_moved, is_promoted) in [(false, false), (true, false), (false, true)] {
        let mut fixture = Fixture::running(process(&[A, B, C]));
        let backup = fixture.state.clone();
        if is_moved {
            fixture.order(MoveTo(B)).unwrap();
        } else if is_promoted {
            fixture.host(A).reach = Reachability::Down;
            fixture.data(Promote(B)).unwrap();
        }
        fixture.run(60);
        let owner = fixture.ownership().owner;
        let term = fixture.ownership().term;
        assert_eq!(owner == B, is_moved || is_promoted);
        fixture.restore(backup);
        fixture.host(A).reach = Reachability::Up;
        fixture.host(C).reach = Reachability::Down;
        fixture.run(60);
        assert!(fixture.ownership().is_doubted && fixture.host(A).starts == 1);
        assert_eq!(fixture.order(MoveTo(C)), Err(code::DATA_OWNER_UNCERTAIN));
        fixture.host(C).reach = Reachability::Up;
        fixture.run(20);
        assert_eq!((fixture.runner(), fixture.ownership().replaced.contains_key(&A)), (Some(owner), is_promoted));
        assert!(fixture.ownership().term > term && fixture.host(A).starts == 1);
    }
}

#[test]
fn promotion_resolves_unknown_owner_after_node_loss() {
    let mut fixture = Fixture::running(process(&[A, B, C]));
    let backup = fixture.state.clone();
    fixture.order(MoveTo(B)).unwrap();
    fixture.run(20);
    fixture.restore(backup);
    fixture.host(C).reach = Reachability::Down;
    fixture.run(20);
    assert_eq!(fixture.data(Promote(A)), Err(code::DATA_OWNER_ANSWERS));
    let writes = fixture.host(B).writes;
    fixture.data(Promote(B)).unwrap();
    fixture.until(60, |fixture| fixture.runner() == Some(B));
    assert_eq!((fixture.ownership().is_doubted, fixture.host(B).writes), (false, writes + 1));
}

#[test]
fn discard_request_in_a_restored_backup_deletes_nothing() {
    let mut fixture = Fixture::running(process(&[A, B]));
    fixture.data(Discard(B)).unwrap();
    let backup = fixture.state.clone();
    fixture.run(20);
    fixture.order(MoveTo(B)).unwrap();
    fixture.run(20);
    let writes = fixture.host(B).writes;
    fixture.restore(backup);
    fixture.run(20);
    assert!(fixture.runner() == Some(B) && fixture.host(B).writes > writes);
}

#[test]
fn restoring_a_single_node_backup_does_not_restart_the_former_owner() {
    let mut fixture = Fixture::running(process(&[A]));
    let backup = fixture.state.clone();
    fixture.list(&[A, B]).unwrap();
    fixture.order(MoveTo(B)).unwrap();
    fixture.run(30);
    fixture.restore(backup);
    fixture.run(30);
    fixture.list(&[A, B]).unwrap();
    fixture.until(60, |fixture| fixture.runner().is_some());
    assert_eq!((fixture.runner(), fixture.host(A).starts), (Some(B), 1));
}

#[test]
fn restored_control_node_replaces_its_predecessor_as_owner_or_standby() {
    let control = NodeId(1);
    for on in [[control, A], [A, control]] {
        let mut fixture = Fixture::empty();
        fixture.put(process(&on)).unwrap();
        fixture.restore(fixture.state.clone());
        let on = &fixture.record().spec.on;
        let ownership = fixture.ownership();
        assert!(!on.contains(&control) && ownership.is_doubted);
        assert_eq!((ownership.owner, ownership.standby), (on[0], Some(on[1])));
        assert_eq!(fixture.record().lease.candidates, [on[0]]);
    }
}
