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

use super::bench::{A, B, Bench, C, Fault, Reach, container, process, shop};

fn with(mut spec: WorkloadSpec, change: impl FnOnce(&mut WorkloadSpec)) -> WorkloadSpec {
    change(&mut spec);
    spec
}

fn keeping(on: &[NodeId], path: &str) -> WorkloadSpec {
    with(process(on), |spec| spec.data.directories = vec![path.to_owned()])
}

#[test]
fn data_requires_one_replica_on_listed_nodes_and_valid_settings() {
    let (tied, invalid) = (Err(code::AVAILABILITY_HAS_MOUNTS), Err(code::WORKLOAD_INVALID));
    let two = |change: fn(&mut WorkloadSpec)| with(process(&[A, B]), change);
    let limits = |after, loss| {
        with(process(&[A, B]), |it| (it.data.promote_after_seconds, it.data.max_loss_seconds) = (after, loss))
    };
    let boxed = || container(&[A, B], &["db"]);
    let cases: [(WorkloadSpec, Result<(), Code>); 21] = [
        (process(&[A]), Ok(())),
        (process(&[A, B, C]), Ok(())),
        (boxed(), Ok(())),
        (process(&[]), tied),
        (two(|it| it.policy = Policy::AVAILABLE), tied),
        (two(|it| it.policy.replicas = 2), tied),
        (two(|it| it.policy.failback_delay_seconds = Some(60)), tied),
        (with(boxed(), |it| it.program.containers.as_mut().unwrap().kind = ContainerKind::Deployment), tied),
        (
            with(boxed(), |it| it.program.containers.as_mut().unwrap().host_uses = [HostUse::Devices].into()),
            Err(code::AVAILABILITY_HAS_DEVICES),
        ),
        (with(boxed(), |it| it.data.directories = vec!["/srv/shop".to_owned()]), invalid),
        (keeping(&[A], "/var"), Ok(())),
        (keeping(&[A, B], "/var//"), tied),
        (keeping(&[A, B], "/run/shop"), tied),
        (keeping(&[A], "shop"), invalid),
        (keeping(&[A], "/srv/../etc"), invalid),
        (two(|it| it.data.copy_every_seconds = Some(0)), invalid),
        (two(|it| it.data.max_pause_ms = Some(60_000)), invalid),
        (limits(Some(120), Some(10)), Ok(())),
        (limits(Some(119), Some(900)), invalid),
        (limits(Some(600), None), invalid),
        (limits(Some(600), Some(9)), invalid),
    ];
    for (spec, expected) in cases {
        assert_eq!(Bench::empty().put(spec.clone()), expected, "{spec:?}");
    }
}

#[test]
fn nested_roots_are_merged() {
    let paths = ["/srv/a/b", "/srv/a-b", "/srv//a/", "/srv/a"].map(str::to_owned);
    let roots = with(process(&[A]), |it| it.data.directories = paths.into()).data_roots();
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
        let mut bench = Bench::empty();
        bench.put(first).unwrap();
        let put = WorkloadAction::Put { name: "blog".parse().unwrap(), spec: Box::new(second), changed: None };
        assert_eq!(bench.act(put), expected);
    }
}

#[test]
fn second_node_is_added_and_removed_without_a_restart() {
    let mut bench = Bench::running(process(&[A]));
    assert!(bench.record().ownership.is_none() && !bench.record().has_lease());
    assert_eq!(bench.list(&[B]), Err(code::AVAILABILITY_HAS_MOUNTS));
    bench.list(&[B, A]).unwrap();
    bench.run(20);
    assert_eq!((bench.ownership().owner, bench.ownership().standby), (A, Some(B)));
    assert_eq!((bench.record().lease.candidates.clone(), bench.record().unconfirmed()), (vec![A], None));
    assert_eq!(bench.list(&[B, C]), Err(code::DATA_IN_THE_WAY));
    assert_eq!(bench.list(&[]), Err(code::AVAILABILITY_HAS_MOUNTS));
    bench.list(&[A]).unwrap();
    bench.run(20);
    assert_eq!((bench.ownership().standby, bench.record().has_lease()), (None, false));
    assert_eq!((bench.runner(), bench.host(A).starts), (Some(A), 1));
}

#[test]
fn original_owns_its_data_and_is_given_back_only_on_the_owner_node() {
    for first in [&[B][..], &[A, B]] {
        let mut bench = Bench::empty();
        let restart_policy = "always".to_owned();
        let containers = vec![OriginalContainer { id: "1".repeat(64), service: String::new(), restart_policy }];
        let original = Some(Box::new(Original { node: B, name: "shop".to_owned(), containers }));
        let definition = Sealed { key: SecretKeyId(1), ciphertext: Ciphertext(vec![1; 100]) };
        let spec = Box::new(container(first, &["db"]));
        bench.act(WorkloadAction::Define { name: shop(), spec, changed: None, definition, original }).unwrap();
        bench.run(10);
        bench.list(&[A, B]).unwrap();
        bench.run(20);
        assert_eq!((bench.ownership().owner, bench.record().has_lease(), bench.host(B).starts), (B, true, 1));
        bench.order(MoveTo(A)).unwrap();
        assert_eq!(bench.act(WorkloadAction::GiveBack { name: shop() }), Err(code::DATA_CHANGE_IN_PROGRESS));
        bench.until(10, |it| it.runner() == Some(A));
        assert_eq!(bench.act(WorkloadAction::GiveBack { name: shop() }), Err(code::DATA_IN_THE_WAY));
        bench.order(MoveTo(B)).unwrap();
        bench.until(10, |it| it.runner() == Some(B));
        bench.act(WorkloadAction::GiveBack { name: shop() }).unwrap();
    }
}

#[test]
fn adding_data_to_a_workload_requires_a_single_node() {
    let mut bench = Bench::running(container(&[A, B], &[]));
    assert_eq!(bench.put(container(&[A, B], &["db"])), Err(code::AVAILABILITY_HAS_MOUNTS));
    bench.list(&[B]).unwrap();
    bench.put(container(&[A, B], &["db"])).unwrap();
    bench.until(60, |it| it.runner() == Some(B) && it.ownership().is_recorded);
    assert_eq!(bench.ownership().owner, B);
}

#[test]
fn rejects_rollback_to_data_left_on_another_node() {
    let back = |bench: &mut Bench| bench.act(WorkloadAction::Rollback { name: shop(), revision: 1 });
    let mut freed = Bench::running(container(&[A], &["db"]));
    freed.put(container(&[A], &[])).unwrap();
    assert_eq!(freed.list(&[A, B]), Err(code::AVAILABILITY_HAS_MOUNTS), "the change is not proven");
    freed.run(20);
    freed.list(&[A, B]).unwrap();
    assert_eq!(back(&mut freed), Err(code::AVAILABILITY_HAS_MOUNTS));

    let mut moved = Bench::running(container(&[A, B], &["db", "old"]));
    moved.put(container(&[A, B], &["db"])).unwrap();
    assert_eq!(moved.record().data_roots().len(), 2, "a failed update would return to both");
    moved.run(20);
    moved.order(MoveTo(B)).unwrap();
    moved.until(10, |it| it.runner() == Some(B));
    assert_eq!(back(&mut moved), Err(code::DATA_IN_THE_WAY));
}

#[test]
fn a_standby_is_replaced_only_once_another_has_a_copy() {
    for is_unlisted in [true, false] {
        let mut bench = Bench::running(process(&[A, B, C]));
        if is_unlisted {
            bench.list(&[A, C]).unwrap();
            assert_eq!(bench.apply(Action::NodeRemove { node: B }).unwrap_err().code, code::NODE_HAS_WORKLOADS);
        } else {
            bench.host(B).reach = Reach::Down;
        }
        let waited = bench.until(700, |it| it.ownership().next_standby == Some(C));
        assert!(is_unlisted || waited >= 590, "{waited}");
        bench.host(C).fault = Some(Fault::Full);
        bench.run(60);
        assert_eq!(bench.ownership().standby, Some(B));
        bench.host(C).fault = None;
        bench.until(15, |it| it.ownership().standby == Some(C));
        assert!(bench.host(C).data.copy.is_some() && bench.ownership().next_standby.is_none());
    }
}

#[test]
fn workload_waits_for_its_owner_despite_drain_stop_and_start() {
    let mut bench = Bench::running(process(&[A, B]));
    bench.host(A).reach = Reach::Down;
    bench.drain(A, true);
    bench.order(Stop).unwrap();
    bench.run(60);
    bench.order(Start).unwrap();
    bench.run(900);
    assert_eq!((bench.runner(), bench.record().lease.candidates.clone()), (None, vec![A]));
    assert_eq!(bench.data(DataOrder::Discard(B)), Err(code::DATA_OWNER_UNCERTAIN));
}

#[test]
fn an_owner_whose_replica_fails_waits_for_no_other_candidate() {
    let lease = Bench::running(process(&[A, B])).record().lease.clone();
    for (candidates, seconds) in [(vec![A], 2), (vec![A, B], 80)] {
        let (mut claimant, epoch) = (Claimant::new(A, lease.clone(), Epoch(0), 0), Epoch(1));
        claimant.policy.candidates = candidates;
        for event in [Event::Found { epoch }, Event::Failed { epoch, wait: Duration::from_secs(2), moves: true }] {
            claimant.on(Turn::default(), event, &mut Vec::new());
        }
        assert_eq!(claimant.waits_until.duration_since(MonotonicTime::ZERO), Duration::from_secs(seconds));
    }
}
