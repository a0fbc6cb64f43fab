//! Tests of the container part of the workload status.

use postroad_cluster::workload::container::{
    ContainerSpec, EngineReport,
    original::{Adoption, AdoptionState, Original, OriginalReport, OriginalState},
    preparation::{PreparationReport, Prepared},
};

use super::*;

fn containers(change: impl FnOnce(&mut WorkloadRecord)) -> ClusterState {
    let mut state = agreed(Wanted::Running);
    let record = state.workloads.workloads.get_mut(&api()).expect("the workload exists");
    record.spec.program.containers = Some(ContainerSpec::default());
    change(record);
    state
}

/// A host with an engine, and with these revisions, numbered from 1.
fn host(running: Option<u64>, revisions: &[Prepared], problem: Option<&str>) -> FleetReport {
    let mut report = report(running, None);
    let problem = problem.map(str::to_owned);
    report.workloads.engine = Some(EngineReport { version: "Docker".to_owned(), platform: String::new(), problem });
    let revisions = (1..).zip(revisions.iter().cloned()).collect();
    report.workloads.preparations.insert(api(), PreparationReport { added: Version(1), revisions });
    report
}

fn with(state: ClusterState, first: FleetReport, second: FleetReport) -> WorkloadStatus {
    show(state, [(NodeId(1), first), (NodeId(2), second), (NodeId(3), report(None, None))].into())
}

#[test]
fn standby_that_cannot_start_shows_the_reason_and_is_not_a_spare() {
    let denied = [Prepared::Failed { reason: "access\ndenied".to_owned() }];
    for (standby, obstacle, is_preparing, is_stuck) in [
        (host(None, &[Prepared::Ready], None), "", false, false),
        (host(None, &[Prepared::Working], None), "it is fetching the images", true, false),
        (host(None, &denied, None), "it failed to prepare: access·denied", false, true),
        (host(None, &[Prepared::Ready], Some("the engine hangs")), "the engine hangs", true, true),
        (report(None, None), "it has no container engine: set engine in [workload] of its postroad.toml", false, false),
    ] {
        let found = with(containers(|_| {}), host(Some(7), &[Prepared::Ready], None), standby);
        let standby = &found.candidates[1];
        assert_eq!(standby.obstacle.as_deref().unwrap_or_default(), obstacle);
        assert_eq!((standby.is_preparing, standby.is_stuck), (is_preparing, is_stuck), "{obstacle}");
        assert_eq!((found.state, found.next.is_some()), (WorkloadState::Running, obstacle.is_empty()));
    }
}

#[test]
fn an_update_names_the_hosts_that_it_waits_for() {
    let state = containers(|record| {
        record.history.current = 2;
        record.history.held = Some(1);
    });
    let first = host(Some(7), &[Prepared::Ready, Prepared::Ready], None);
    let found = with(state, first, host(None, &[Prepared::Ready, Prepared::Working], None));
    let reason = "its update is waiting for the hosts to get the images; n2: it is fetching the images";
    assert_eq!((found.reason.as_deref(), found.next.as_deref()), (Some(reason), Some("n2")));
}

#[test]
fn workload_counts_as_running_while_its_new_slot_is_unhealthy() {
    let state = containers(|record| {
        record.spec.policy.available_mode = true;
        record.lease.voters = BTreeSet::new();
        let placement = PlacementRecord { replica_version: Version(9), ..PlacementRecord::default() };
        record.placements = [(NodeId(1), placement)].into();
    });
    let mut first = host(Some(7), &[Prepared::Ready], None);
    let placement = PlacementReport { serves: true, version: Version(1), ..PlacementReport::default() };
    first.workloads.placements.insert(api(), placement);
    let new = ReplicaHealth { version: Version(9), failed_check: Some("ill".to_owned()), ..ReplicaHealth::default() };
    first.workloads.conditions.insert(api(), ReplicaCondition { running: Some(new), failure: None });
    let found = with(state, first, host(None, &[], None));
    let reason = "the old slot keeps serving until the new one is healthy; on n1 it is not healthy yet: ill";
    assert_eq!((found.state, found.reason.as_deref()), (WorkloadState::Running, Some(reason)));
    assert_eq!(found.replicas[0].failed_check, None);
}

#[test]
fn original_status_comes_only_from_its_own_node() {
    let found = |adoption: AdoptionState, state: OriginalState, problem: Option<&str>| {
        let original = Original { node: NodeId(1), name: "shop".to_owned(), containers: Vec::new() };
        let agreed =
            containers(|record| record.adoption = Some(Adoption { original, state: adoption, is_stop_queued: false }));
        let [mut first, mut second] = [(); 2].map(|()| host(None, &[Prepared::Ready], None));
        let report = OriginalReport { added: Version(1), state, problem: problem.map(str::to_owned) };
        let false_report = OriginalReport { problem: Some("a lie".to_owned()), ..report.clone() };
        first.workloads.originals.insert(api(), report);
        second.workloads.originals.insert(api(), false_report);
        with(agreed, first, second)
    };
    let paused = found(AdoptionState::Adopting, OriginalState::Waiting, Some("it is paused"));
    assert_eq!(paused.reason.as_deref(), Some("n1 is adopting shop; it is paused"));
    let problem = |state| found(AdoptionState::Adopted, state, None).original.and_then(|original| original.problem);
    assert_eq!(problem(OriginalState::Stopped), None);
    assert_eq!(problem(OriginalState::Lost), None);
}

#[test]
fn give_back_shows_what_blocks_the_originals_node() {
    let original = Original { node: NodeId(4), name: "shop".to_owned(), containers: Vec::new() };
    let adoption = Adoption { original, state: AdoptionState::GivingBack, is_stop_queued: false };
    for (home, obstacle) in [
        (None, Some("it is unreachable")),
        (Some(host(None, &[], Some("the engine hangs"))), Some("the engine hangs")),
        (Some(host(None, &[], None)), None),
    ] {
        let others = (1..=3).map(|node| (NodeId(node), host(None, &[Prepared::Ready], None)));
        let reports = others.chain(home.map(|home| (NodeId(4), home))).collect();
        let found = show(containers(|record| record.adoption = Some(adoption.clone())), reports);
        assert_eq!(
            found.reason.as_deref().and_then(|reason| reason.strip_prefix("n4 is giving shop back; ")),
            obstacle
        );
        assert_eq!(found.original.and_then(|original| original.obstacle).as_deref(), obstacle);
    }
}
