//! Tests the status of nodes that cannot take a workload over, or whose state is unknown.

use super::*;

const PORT: u16 = 8_080;

/// The status while the replica runs on node 1. `edit` changes the reports of node 1 and of the spare, node 2.
fn with_spare(heard: u64, edit: impl FnOnce(&mut FleetReport, &mut FleetReport)) -> WorkloadStatus {
    let mut state = with_members(Wanted::Running);
    state.workloads.workloads.get_mut(&api()).expect("the workload exists").spec.port = Some(PORT);
    let mut holder = report(Some(7), None);
    let mut spare = report(None, None);
    edit(&mut holder, &mut spare);
    let reports = [(NodeId(1), holder), (NodeId(2), spare), (NodeId(3), report(None, None))].into();
    let seen = ProblemAges::default();
    let input = StatusInput {
        agreed: Some(Arc::new(state)),
        now: WallTime(9_000),
        heard: [(NodeId(2), WallTime(heard))].into(),
        ..StatusInput::from_reports(reports, &seen)
    };
    workloads(&input).remove(0)
}

fn outcome_without_holder(status: &WorkloadStatus) -> Outcome {
    status
        .verdict
        .as_ref()
        .and_then(|verdict| verdict.for_replica("n1"))
        .expect("the replica should have a forecast")
        .outcome
}

#[test]
fn node_whose_port_is_taken_is_no_spare() {
    for (what, heard, socket, expected) in [
        ("the port is free", 8_000, None, Outcome::TakenOver),
        ("another program holds the port", 8_000, Some(2), Outcome::Stops),
        ("both nodes share a host", 8_000, Some(1), Outcome::TakenOver),
        ("the report is older than the replica", 0, Some(2), Outcome::TakenOver),
    ] {
        let status = with_spare(heard, |holder, spare| {
            holder.workloads.sockets.insert(PORT, 1);
            spare.workloads.sockets.extend(socket.map(|socket| (PORT, socket)));
        });
        assert_eq!(outcome_without_holder(&status), expected, "{what}");
        assert_eq!(status.next.is_some(), expected == Outcome::TakenOver, "{what}");
    }
}

#[test]
fn node_that_could_not_start_the_program_is_no_spare() {
    let obstacles = || BTreeMap::from([(api(), "/srv/api\ndoes not exist".to_owned())]);
    let status = with_spare(8_000, |_, spare| spare.workloads.start_obstacles = obstacles());
    let expected = "it could not start the workload: /srv/api·does not exist";
    assert_eq!(status.candidates[1].obstacle.as_deref(), Some(expected));
    assert_eq!((outcome_without_holder(&status), status.next), (Outcome::Stops, None));

    let status = with_spare(8_000, |holder, spare| {
        *holder = report(None, None);
        spare.workloads.start_obstacles = obstacles();
    });
    assert_eq!(status.candidates[1].obstacle, None, "the node is about to try, and then reports the result");
}

#[test]
fn node_that_reaches_no_quorum_of_voters_is_no_spare() {
    let status =
        with_spare(8_000, |_, spare| spare.relays = [1, 3].map(|relay| (NodeId(relay), Err(String::new()))).into());
    assert_eq!(status.spares().count(), 0);
    assert_eq!(outcome_without_holder(&status), Outcome::Stops);
}

#[test]
fn nodes_are_not_called_unreachable_without_a_leader() {
    let status = workloads_in_backup(Arc::new(with_members(Wanted::Running)), WallTime(9_000)).remove(0);
    let candidates = status.candidates.into_iter().map(|candidate| candidate.obstacle);
    let obstacles: Vec<_> = candidates.chain(status.voters.into_iter().map(|voter| voter.obstacle)).collect();
    assert_eq!(obstacles, vec![Some("its state is unknown without a leader".to_owned()); 5]);
}
