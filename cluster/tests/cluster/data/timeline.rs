//! Tests the timeline's entries for data, its limits, and its handling of false reports.

use postroad_cluster::{
    id::Version,
    workload::{
        WorkloadAction,
        change::ReplicaOrder::{MoveTo, Restart},
        data::DataOrder::Promote,
        lease::Epoch,
        limits::{END_BYTES_MAX, TIMELINE_ENTRIES_MAX},
        restore::{RestoreAction, RestoreOrder, RestoreSource},
        timeline::{Cause, Kind, Observation, Outcome, TimelineEntry},
    },
};
use postroad_core::time::WallTime;

use super::bench::{A, B, Fault, Fixture, Reachability, process, shop};

fn entries(fixture: &Fixture) -> &[TimelineEntry] {
    &fixture.state.workloads.timelines[&shop()].entries
}

fn observe(fixture: &mut Fixture, observations: Vec<Observation>) {
    fixture.act(WorkloadAction::Observe { observations: [(shop(), observations)].into() }).unwrap();
}

#[test]
fn promotion_ends_only_when_the_new_owner_is_seen_healthy() {
    let mut fixture = Fixture::running(process(&[A, B]));
    fixture.host(A).reach = Reachability::Down;
    fixture.run(20);
    fixture.data(Promote(B)).unwrap();
    fixture.until(50, |fixture| fixture.runner() == Some(B));
    let [promotion] = entries(&fixture) else { panic!("{:?}", entries(&fixture)) };
    assert_eq!((promotion.kind, &promotion.outcome, promotion.ended), (Kind::Promotion, &Outcome::Starting, None));
    assert_eq!((promotion.from.as_deref(), promotion.to.as_deref()), (Some("a"), Some("b")));
    assert!(promotion.copy_age_seconds.is_some());

    let since = WallTime(fixture.now * 1_000);
    fixture.run(5);
    let running = Observation::Running { node: B, epoch: Epoch(9), version: Version(1), since };
    observe(&mut fixture, vec![running, Observation::Healthy { node: B, epoch: Epoch(9), since }]);
    let [promotion] = entries(&fixture) else { panic!("{:?}", entries(&fixture)) };
    assert_eq!((&promotion.outcome, promotion.ended), (&Outcome::Healthy, Some(since)));
}

#[test]
fn failed_move_and_cancelled_restore_are_recorded_as_failed() {
    let mut fixture = Fixture::running(process(&[A, B]));
    let order = RestoreOrder { taken: WallTime(5), source: RestoreSource::Copy { node: B }, directory: None };
    for action in [RestoreAction::Begin(order), RestoreAction::Cancel] {
        fixture.act(WorkloadAction::Restore { name: shop(), action }).unwrap();
    }
    fixture.host(B).fault = Some(Fault::Full);
    fixture.order(MoveTo(B)).unwrap();
    fixture.until(600, |fixture| fixture.step().is_none());
    let results: Vec<_> =
        entries(&fixture).iter().map(|entry| (entry.kind, matches!(entry.outcome, Outcome::Failed(_)))).collect();
    assert_eq!(results, [(Kind::Restore, true), (Kind::Move, true)]);
}

#[test]
fn timeline_keeps_the_newest_entries() {
    let mut fixture = Fixture::running(process(&[A]));
    fixture.run(100);
    for _ in 0..TIMELINE_ENTRIES_MAX + 5 {
        fixture.order(Restart).unwrap();
    }
    assert_eq!(entries(&fixture).len(), TIMELINE_ENTRIES_MAX);
    assert_eq!(entries(&fixture).last().unwrap().id, fixture.state.version);
}

#[test]
fn reported_times_and_texts_are_bounded_and_duplicates_are_ignored() {
    let mut fixture = Fixture::running(process(&[A]));
    let epoch = Epoch(3);
    let version = Version(1);
    let future = WallTime(u64::MAX);
    let failed = Observation::Failed { node: A, epoch, version, at: future, reason: "\u{1b}x".repeat(1_000) };
    observe(&mut fixture, vec![Observation::Running { node: A, epoch, version, since: future }, failed.clone()]);
    observe(&mut fixture, vec![failed]);
    let [crash] = entries(&fixture) else { panic!("{:?}", entries(&fixture)) };
    let Cause::ReplicaFailed { reason, count: 1, .. } = &crash.cause else { panic!("{crash:?}") };
    assert!(reason.len() <= END_BYTES_MAX && !reason.contains('\u{1b}'), "{reason}");
    assert_eq!(crash.began, WallTime(fixture.now * 1_000));
}
