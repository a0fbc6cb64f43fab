//! Tests the validation rules for a workload with data, and changes to its nodes.

use std::time::Duration;

use postroad_cluster::{
    command::Action,
    id::{NodeId, SecretKeyId},
    refusal::{Code, code},
    sealed::{Ciphertext, Sealed},
    workload::{
        WorkloadAction,
        change::ReplicaOrder::{MoveTo, Start, Stop},
        container::{
            ContainerKind,
            mount::HostUse,
            original::{Original, OriginalContainer},
        },
        data::{DataOrder, DataRoot},
        lease::{
            Epoch,
            claimant::{Claimant, Event},
        },
        policy::Policy,
        record::WorkloadSpec,
    },
};
use postroad_core::{
    behavior::{Behavior as _, Turn},
    time::MonotonicTime,
};

use super::bench::{A, B, C, Fault, Fixture, Reachability, container, process, shop};

fn with(mut spec: WorkloadSpec, change: impl FnOnce(&mut WorkloadSpec)) -> WorkloadSpec {
    change(&mut spec);
    spec
}

fn keeping(on: &[NodeId], path: &str) -> WorkloadSpec {
    with(process(on), |spec| spec.data.directories = vec![path.to_owned()])
}

#[test]
fn data_requires_one_replica_on_listed_nodes_and_valid_settings() {
    let tied = Err(code::AVAILABILITY_HAS_MOUNTS);
    let invalid = Err(code::WORKLOAD_INVALID);
    let two = |change: fn(&mut WorkloadSpec)| with(process(&[A, B]), change);
    let limits = |after, loss| {
        with(process(&[A, B]), |spec| {
            spec.data.promote_after_seconds = after;
            spec.data.max_loss_seconds = loss;
        })
    };
    let boxed = || container(&[A, B], &["db"]);
    let cases: Vec<(WorkloadSpec, Result<(), Code>)> = vec![
        (process(&[A]), Ok(())),
        (process(&[A, B, C]), Ok(())),
        (boxed(), Ok(())),
        (process(&[]), tied),
        (two(|spec| spec.policy = Policy::AVAILABLE), tied),
        (two(|spec| spec.policy.replicas = 2), tied),
        (two(|spec| spec.policy.failback_delay_seconds = Some(60)), tied),
        (with(boxed(), |spec| spec.program.containers.as_mut().unwrap().kind = ContainerKind::Deployment), tied),
        (
            with(boxed(), |spec| spec.program.containers.as_mut().unwrap().host_uses = [HostUse::Devices].into()),
            Err(code::AVAILABILITY_HAS_DEVICES),
        ),
        (with(boxed(), |spec| spec.data.directories = vec!["/srv/shop".to_owned()]), invalid),
        (keeping(&[A], "/var"), Ok(())),
        (keeping(&[A, B], "/var//"), tied),
        (keeping(&[A, B], "/run/shop"), tied),
        (keeping(&[A], "shop"), invalid),
        (keeping(&[A], "/srv/../etc"), invalid),
        (two(|spec| spec.data.copy_every_seconds = Some(0)), invalid),
        (two(|spec| spec.data.max_pause_ms = Some(60_000)), invalid),
        (limits(Some(120), Some(10)), Ok(())),
        (limits(Some(119), Some(900)), invalid),
        (limits(Some(600), None), invalid),
        (limits(Some(600), Some(9)), invalid),
    ];
    for (spec, expected) in cases {
        assert_eq!(Fixture::empty().put(spec.clone()), expected, "{spec:?}");
    }
}

#[test]
fn nested_roots_are_merged() {
    let paths = ["/srv/a/b", "/srv/a-b", "/srv//a/", "/srv/a"].map(str::to_owned);
    let roots = with(process(&[A]), |spec| spec.data.directories = paths.into()).data_roots();
    assert_eq!(roots, ["/srv/a", "/srv/a-b"].map(DataRoot::of_path));
}

#[test]
fn rejects_copies_that_would_overlap_another_workloads_data() {
    for (first, second, expected) in [
        (keeping(&[A], "/srv/x"), keeping(&[A], "/srv/x"), Ok(())),
        (keeping(&[A, B], "/srv/x"), keeping(&[C], "/srv/x"), Ok(())),
        (keeping(&[A, B], "/srv/x"), keeping(&[B], "/srv/x/y"), Err(code::DATA_IN_THE_WAY)),
        (keeping(&[B], "/srv/x/y"), keeping(&[A, B], "/srv/x"), Err(code::DATA_IN_THE_WAY)),
    ] {
        let mut fixture = Fixture::empty();
        fixture.put(first).unwrap();
        let put = WorkloadAction::Put { name: "blog".parse().unwrap(), spec: Box::new(second), changed: None };
        assert_eq!(fixture.act(put), expected);
    }
}

#[test]
fn second_node_is_added_and_removed_without_a_restart() {
    let mut fixture = Fixture::running(process(&[A]));
    assert!(fixture.record().ownership.is_none() && !fixture.record().has_lease());
    assert_eq!(fixture.list(&[B]), Err(code::AVAILABILITY_HAS_MOUNTS));
    fixture.list(&[B, A]).unwrap();
    fixture.run(20);
    assert_eq!((fixture.ownership().owner, fixture.ownership().standby), (A, Some(B)));
    assert_eq!((fixture.record().lease.candidates.clone(), fixture.record().unconfirmed()), (vec![A], None));
    assert_eq!(fixture.list(&[B, C]), Err(code::DATA_IN_THE_WAY));
    assert_eq!(fixture.list(&[]), Err(code::AVAILABILITY_HAS_MOUNTS));
    fixture.list(&[A]).unwrap();
    fixture.run(20);
    assert_eq!((fixture.ownership().standby, fixture.record().has_lease()), (None, false));
    assert_eq!((fixture.runner(), fixture.host(A).starts), (Some(A), 1));
}

#[test]
fn original_owns_its_data_and_is_given_back_only_on_the_owner_node() {
    for first in [&[B][..], &[A, B]] {
        let mut fixture = Fixture::empty();
        let restart_policy = "always".to_owned();
        let containers = vec![OriginalContainer { id: "1".repeat(64), service: String::new(), restart_policy }];
        let original = Some(Box::new(Original { node: B, name: "shop".to_owned(), containers }));
        let definition = Sealed { key: SecretKeyId(1), ciphertext: Ciphertext(vec![1; 100]) };
        let spec = Box::new(container(first, &["db"]));
        fixture.act(WorkloadAction::Define { name: shop(), spec, changed: None, definition, original }).unwrap();
        fixture.run(10);
        fixture.list(&[A, B]).unwrap();
        fixture.run(20);
        assert_eq!((fixture.ownership().owner, fixture.record().has_lease(), fixture.host(B).starts), (B, true, 1));
        fixture.order(MoveTo(A)).unwrap();
        assert_eq!(fixture.act(WorkloadAction::GiveBack { name: shop() }), Err(code::DATA_CHANGE_IN_PROGRESS));
        fixture.until(10, |fixture| fixture.runner() == Some(A));
        assert_eq!(fixture.act(WorkloadAction::GiveBack { name: shop() }), Err(code::DATA_IN_THE_WAY));
        fixture.order(MoveTo(B)).unwrap();
        fixture.until(10, |fixture| fixture.runner() == Some(B));
        fixture.act(WorkloadAction::GiveBack { name: shop() }).unwrap();
    }
}

#[test]
fn adding_data_to_a_workload_requires_a_single_node() {
    let mut fixture = Fixture::running(container(&[A, B], &[]));
    assert_eq!(fixture.put(container(&[A, B], &["db"])), Err(code::AVAILABILITY_HAS_MOUNTS));
    fixture.list(&[B]).unwrap();
    fixture.put(container(&[A, B], &["db"])).unwrap();
    fixture.until(60, |fixture| fixture.runner() == Some(B) && fixture.ownership().is_recorded);
    assert_eq!(fixture.ownership().owner, B);
}

#[test]
fn rejects_rollback_to_data_left_on_another_node() {
    let back = |fixture: &mut Fixture| fixture.act(WorkloadAction::Rollback { name: shop(), revision: 1 });
    let mut freed = Fixture::running(container(&[A], &["db"]));
    freed.put(container(&[A], &[])).unwrap();
    assert_eq!(freed.list(&[A, B]), Err(code::AVAILABILITY_HAS_MOUNTS), "the change is not proven");
    freed.run(20);
    freed.list(&[A, B]).unwrap();
    assert_eq!(back(&mut freed), Err(code::AVAILABILITY_HAS_MOUNTS));

    let mut moved = Fixture::running(container(&[A, B], &["db", "old"]));
    moved.put(container(&[A, B], &["db"])).unwrap();
    assert_eq!(moved.record().data_roots().len(), 2, "a rollback would need both data roots");
    moved.run(20);
    moved.order(MoveTo(B)).unwrap();
    moved.until(10, |fixture| fixture.runner() == Some(B));
    assert_eq!(back(&mut moved), Err(code::DATA_IN_THE_WAY));
}

#[test]
fn a_standby_is_replaced_only_once_another_has_a_copy() {
    for is_unlisted in [true, false] {
        let mut fixture = Fixture::running(process(&[A, B, C]));
        if is_unlisted {
            fixture.list(&[A, C]).unwrap();
            assert_eq!(fixture.apply(Action::NodeRemove { node: B }).unwrap_err().code, code::NODE_HAS_WORKLOADS);
        } else {
            fixture.host(B).reach = Reachability::Down;
        }
        let waited = fixture.until(700, |fixture| fixture.ownership().next_standby == Some(C));
        assert!(is_unlisted || waited >= 590, "{waited}");
        fixture.host(C).fault = Some(Fault::Full);
        fixture.run(60);
        assert_eq!(fixture.ownership().standby, Some(B));
        fixture.host(C).fault = None;
        fixture.until(15, |fixture| fixture.ownership().standby == Some(C));
        assert!(fixture.host(C).data.copy.is_some() && fixture.ownership().next_standby.is_none());
    }
}

#[test]
fn workload_waits_for_its_owner_despite_drain_stop_and_start() {
    let mut fixture = Fixture::running(process(&[A, B]));
    fixture.host(A).reach = Reachability::Down;
    fixture.drain(A, true);
    fixture.order(Stop).unwrap();
    fixture.run(60);
    fixture.order(Start).unwrap();
    fixture.run(900);
    assert_eq!((fixture.runner(), fixture.record().lease.candidates.clone()), (None, vec![A]));
    assert_eq!(fixture.data(DataOrder::Discard(B)), Err(code::DATA_OWNER_UNCERTAIN));
}

#[test]
fn an_owner_whose_replica_fails_waits_for_no_other_candidate() {
    let lease = Fixture::running(process(&[A, B])).record().lease.clone();
    for (candidates, seconds) in [(vec![A], 2), (vec![A, B], 80)] {
        let mut claimant = Claimant::new(A, lease.clone(), Epoch(0), 0);
        let epoch = Epoch(1);
        claimant.policy.candidates = candidates;
        for event in [Event::Found { epoch }, Event::Failed { epoch, wait: Duration::from_secs(2), moves: true }] {
            claimant.on(Turn::default(), event, &mut Vec::new());
        }
        assert_eq!(claimant.waits_until.duration_since(MonotonicTime::ZERO), Duration::from_secs(seconds));
    }
}
