//! Tests the order in which a host cleans up, backs up and restores.

use std::time::Duration;

use postroad_cluster::{
    id::{NodeId, Version},
    workload::{
        archivist::{
            Archivist, Effect, Event,
            view::{Errand, ErrandReport, ErrandState, Task},
        },
        backup::MadeBackup,
        restore::{RestoreOrder, RestoreSource},
    },
};
use postroad_core::{
    behavior::{Behavior as _, Turn},
    time::{MonotonicTime, WallTime},
};

const BACKUP: Version = Version(1);
const RESTORE: Version = Version(2);
const TIDIED: Event = Event::Tidied { failure: None };
const RESTS: Effect = Effect::WakeAt { at: MonotonicTime::ZERO.saturating_add(Duration::from_hours(6)) };

const fn backup() -> Errand {
    Errand { id: BACKUP, task: Task::BackUpData }
}

const fn restore(may_write: bool) -> Errand {
    let order = RestoreOrder { taken: WallTime(5), source: RestoreSource::Copy { node: NodeId(2) }, directory: None };
    Errand { id: RESTORE, task: Task::Restore { order, may_write } }
}

const fn view(errand: Option<Errand>) -> Event {
    Event::ViewChanged { errand, released: Vec::new() }
}

const fn publish(id: Version, state: ErrandState) -> Effect {
    Effect::Publish { report: Some(ErrandReport { id, state }), trouble: None }
}

fn backed_up() -> ErrandState {
    ErrandState::BackedUp(Ok(MadeBackup::default()))
}

fn on(archivist: &mut Archivist, event: Event) -> Vec<Effect> {
    let mut effects = Vec::new();
    archivist.on(Turn::default(), event, &mut effects);
    effects
}

/// An archivist that has just started. It always cleans up first.
fn started() -> Archivist {
    let mut archivist = Archivist::default();
    assert_eq!(on(&mut archivist, Event::Timer), [Effect::Tidy]);
    archivist
}

#[track_caller]
fn expect(rows: Vec<(Event, Vec<Effect>)>) {
    let mut archivist = started();
    for (number, (event, expected)) in rows.into_iter().enumerate() {
        assert_eq!(on(&mut archivist, event), expected, "row {number}");
    }
}

#[test]
fn job_runs_once_with_cleanup_before_and_after() {
    expect(vec![
        (view(Some(backup())), vec![publish(BACKUP, ErrandState::Waiting)]),
        (TIDIED, vec![Effect::Start { errand: backup() }, publish(BACKUP, ErrandState::Opening)]),
        (Event::Progressed { state: ErrandState::Uploading }, vec![publish(BACKUP, ErrandState::Uploading)]),
        (Event::ErrandEnded { state: Some(backed_up()) }, vec![Effect::Tidy, publish(BACKUP, backed_up())]),
        (TIDIED, vec![RESTS]),
        (view(Some(backup())), vec![RESTS]),
        (view(None), vec![RESTS, Effect::Publish { report: None, trouble: None }]),
    ]);
}

#[test]
fn restore_writes_only_when_allowed_and_is_cleaned_up_after_cancel() {
    expect(vec![
        (TIDIED, vec![RESTS]),
        (
            view(Some(restore(false))),
            vec![Effect::Start { errand: restore(false) }, publish(RESTORE, ErrandState::Opening)],
        ),
        (Event::Progressed { state: ErrandState::Verified }, vec![publish(RESTORE, ErrandState::Verified)]),
        (view(Some(restore(true))), vec![Effect::AllowWriting]),
        (Event::Timer, vec![]),
        (view(None), vec![Effect::Cancel, Effect::Publish { report: None, trouble: None }]),
        (Event::Progressed { state: ErrandState::Writing }, vec![]),
        (Event::ErrandEnded { state: None }, vec![Effect::Tidy]),
    ]);
}

#[test]
fn restore_is_undone_and_started_again_after_a_restart() {
    let start = Effect::Start { errand: restore(true) };
    expect(vec![
        (view(Some(restore(true))), vec![publish(RESTORE, ErrandState::Waiting)]),
        (TIDIED, vec![start, Effect::AllowWriting, publish(RESTORE, ErrandState::Opening)]),
    ]);
}

#[test]
fn result_of_a_replaced_job_is_ignored() {
    expect(vec![
        (TIDIED, vec![RESTS]),
        (view(Some(backup())), vec![Effect::Start { errand: backup() }, publish(BACKUP, ErrandState::Opening)]),
        (view(Some(restore(false))), vec![Effect::Cancel, publish(RESTORE, ErrandState::Waiting)]),
        (Event::ErrandEnded { state: Some(backed_up()) }, vec![Effect::Tidy]),
        (TIDIED, vec![Effect::Start { errand: restore(false) }, publish(RESTORE, ErrandState::Opening)]),
    ]);
}

#[test]
fn release_schedules_another_cleanup_even_during_a_cleanup() {
    let release = |taken| Event::ViewChanged { errand: None, released: vec![WallTime(taken)] };
    expect(vec![
        (release(5), vec![]),
        (TIDIED, vec![Effect::Tidy]),
        (TIDIED, vec![RESTS]),
        (release(5), vec![RESTS]),
        (release(6), vec![Effect::Tidy]),
    ]);
}

#[test]
fn failed_cleanup_is_reported_and_retried_within_a_second() {
    let mut archivist = started();
    let trouble = Some("the disk is full".to_owned());
    let effects = on(&mut archivist, Event::Tidied { failure: trouble.clone() });
    let [Effect::WakeAt { at }, published] = &effects[..] else { panic!("{effects:?}") };
    assert!(at.duration_since(MonotonicTime::ZERO) <= Duration::from_secs(1));
    assert_eq!(*published, Effect::Publish { report: None, trouble });

    let mut repeated = Vec::new();
    archivist.on(Turn { now: *at, ..Turn::default() }, Event::Timer, &mut repeated);
    assert_eq!(repeated, [Effect::Tidy]);
    assert_eq!(on(&mut archivist, TIDIED), [RESTS, Effect::Publish { report: None, trouble: None }]);
}
