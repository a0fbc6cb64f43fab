//! Tests when the leader starts backups, and whose reports about them it trusts.

use std::time::Duration;

use postroad_cluster::{
    id::{Name, NodeId, Version},
    workload::{
        archivist::view::{ErrandReport, ErrandState},
        backup::{
            BackupCause, BackupError, BackupLog, BackupRun, BackupStep, FailedBackup, LastBackup, MadeBackup,
            scheduler::{Agreed, Effect, Event, Scheduler, Subject, next_due},
        },
    },
};
use postroad_core::{
    behavior::{Behavior as _, Turn},
    time::WallTime,
};

const SETTINGS: Version = Version(5);
const RUN: Version = Version(9);
const OWNER: NodeId = NodeId(1);
const STANDBY: NodeId = NodeId(2);
/// 02:00, in minutes after midnight.
const NIGHT: u32 = 120;

/// The time `number` minutes after the midnight at the start of the first day.
const fn minute(number: u64) -> WallTime {
    WallTime(20_000 * 86_400_000 + number * 60_000)
}

fn name(text: &str) -> Name {
    text.parse().unwrap()
}

fn succeeded(ended: u64) -> BackupLog {
    let last = LastBackup { began: minute(0), ended: minute(ended), node: OWNER, made: MadeBackup::default() };
    BackupLog { last: Some(last), ..BackupLog::default() }
}

fn failed(ended: u64, count: u32) -> BackupLog {
    let error = BackupError::new(BackupCause::Locked, "it is locked");
    BackupLog { failure: Some(FailedBackup { ended: minute(ended), node: OWNER, count, error }), ..succeeded(0) }
}

fn requested() -> BackupLog {
    BackupLog { requested: Some(Version(6)), ..BackupLog::default() }
}

fn due_on(host: u64) -> Subject {
    Subject {
        made: minute(0),
        host: Some(NodeId(host)),
        has_password: true,
        log: requested(),
        run: None,
        is_proven: false,
    }
}

fn running(standby: Option<NodeId>) -> Subject {
    let run = BackupRun { id: RUN, began: minute(0), owner: OWNER, standby, changed: Version(3) };
    Subject { run: Some(run), ..due_on(OWNER.0) }
}

fn state(workloads: Vec<(&str, Subject)>) -> Event {
    let workloads = workloads.into_iter().map(|(text, subject)| (name(text), subject)).collect();
    let agreed =
        Agreed { settings: SETTINGS, since: minute(0), minute_of_day: NIGHT, cluster: BackupLog::default(), workloads };
    Event::StateChanged { agreed: Some(Box::new(agreed)) }
}

fn report(from: NodeId, id: Version, state: ErrandState) -> Event {
    Event::Reported { from, errands: [(name("shop"), ErrandReport { id, state })].into() }
}

fn propose(workloads: &[&str], step: &BackupStep) -> Vec<Effect> {
    let steps = workloads.iter().map(|text| (name(text), step.clone())).collect();
    vec![Effect::Propose { settings: SETTINGS, steps }]
}

struct Leader {
    scheduler: Scheduler,
    turn: Turn,
}

impl Leader {
    fn new() -> Self {
        let mut leader = Self { scheduler: Scheduler::default(), turn: Turn { wall: minute(0), ..Turn::default() } };
        leader.on(Event::LeadershipChanged { is_leader: true });
        leader
    }

    /// The effects, without the timer.
    fn on(&mut self, event: Event) -> Vec<Effect> {
        let mut effects = Vec::new();
        self.scheduler.on(self.turn, event, &mut effects);
        effects.retain(|effect| !matches!(effect, Effect::WakeAfter { .. }));
        effects
    }

    fn wait(&mut self, seconds: u64) -> Vec<Effect> {
        let time = Duration::from_secs(seconds);
        self.turn.now = self.turn.now.saturating_add(time);
        self.turn.wall = self.turn.wall.after(time);
        self.on(Event::Timer)
    }
}

#[test]
fn backup_is_due_nightly_on_request_and_after_backoff() {
    for (what, log, since, expected) in [
        ("the first night", BackupLog::default(), 60, minute(120)),
        ("data added after the nightly backup time", BackupLog::default(), 180, minute(1_440 + 120)),
        ("a backup before the nightly backup time", succeeded(119), 0, minute(120)),
        ("a backup that ended on the minute", succeeded(120), 0, minute(1_440 + 120)),
        ("a backup in the evening", succeeded(1_400), 0, minute(1_440 + 120)),
        ("a first failure", failed(130, 1), 0, minute(140)),
        ("a third failure", failed(130, 3), 0, minute(170)),
        ("endless failures", failed(130, u32::MAX), 0, minute(250)),
        ("a request after a failure", BackupLog { requested: Some(RUN), ..failed(130, 3) }, 0, WallTime(0)),
    ] {
        assert_eq!(next_due(&log, minute(since), NIGHT), expected, "{what}");
    }
}

#[test]
fn starts_at_most_one_backup_per_host_and_four_in_total() {
    let begin = |workloads: &[&str]| propose(workloads, &BackupStep::Begun);
    let five_hosts = ["a", "b", "c", "d", "e"].into_iter().zip(1..).map(|(text, host)| (text, due_on(host))).collect();
    let without_password = Subject { has_password: false, ..due_on(1) };
    for (workloads, expected) in [
        (vec![("a", due_on(1))], begin(&["a"])),
        (vec![("a", Subject { log: BackupLog::default(), ..due_on(1) })], vec![]),
        (vec![("a", Subject { host: None, ..due_on(1) })], vec![]),
        (vec![("a", without_password)], vec![Effect::MakePasswords { workloads: vec![name("a")] }]),
        (vec![("a", due_on(1)), ("b", due_on(1)), ("c", due_on(2))], begin(&["a", "c"])),
        (vec![("a", running(None)), ("b", due_on(1)), ("c", due_on(2))], begin(&["c"])),
        (vec![("a", running(Some(STANDBY))), ("b", due_on(1)), ("c", due_on(2))], begin(&["b"])),
        (five_hosts, begin(&["a", "b", "c", "d"])),
    ] {
        let event = state(workloads);
        assert_eq!(Leader::new().on(event.clone()), expected, "{event:?}");
    }
}

#[test]
fn only_leader_starts_backups_and_catches_up_on_missed_night_once() {
    let mut leader = Leader::new();
    leader.on(Event::LeadershipChanged { is_leader: false });
    leader.on(state(vec![("shop", Subject { log: succeeded(0), ..due_on(1) })]));
    assert!(leader.wait(5 * 3_600).is_empty());
    let mut expected = vec![Effect::BackUpCluster];
    expected.extend(propose(&["shop"], &BackupStep::Begun));
    assert_eq!(leader.on(Event::LeadershipChanged { is_leader: true }), expected);
    assert!(leader.wait(20).is_empty(), "both backups are in progress");

    // Neither proposal has reached the log, so both are retried after a delay.
    assert!(leader.on(Event::ProposalDone).is_empty());
    assert!(leader.on(Event::ClusterDone).is_empty());
    assert_eq!(leader.wait(1), expected);
}

#[test]
fn accepts_reports_only_about_the_nodes_own_backup_run() {
    let done = || ErrandState::BackedUp(Ok(MadeBackup::default()));
    let ended = || propose(&["shop"], &BackupStep::Ended { run: RUN, result: Ok(MadeBackup::default()) });
    for (standby, event, expected) in [
        (None, report(OWNER, RUN, ErrandState::Uploading), vec![]),
        (None, report(OWNER, RUN, done()), ended()),
        (None, report(OWNER, Version(8), done()), vec![]),
        (None, report(STANDBY, RUN, done()), vec![]),
        (None, report(OWNER, RUN, ErrandState::HandedOver), propose(&["shop"], &BackupStep::HandedOver { run: RUN })),
        (Some(STANDBY), report(OWNER, RUN, done()), vec![]),
        (Some(STANDBY), report(STANDBY, RUN, ErrandState::HandedOver), vec![]),
        (Some(STANDBY), report(STANDBY, RUN, done()), ended()),
    ] {
        let mut leader = Leader::new();
        leader.on(state(vec![("shop", running(standby))]));
        assert_eq!(leader.on(event.clone()), expected, "{standby:?}, {event:?}");
    }
}

#[test]
fn backup_times_out_after_a_minute_and_new_leader_restarts_the_timeout() {
    let mut leader = Leader::new();
    leader.on(state(vec![("shop", running(None))]));
    assert!(leader.wait(59).is_empty());
    leader.on(report(OWNER, RUN, ErrandState::Uploading));
    assert!(leader.wait(59).is_empty());
    leader.on(Event::LeadershipChanged { is_leader: false });
    leader.on(Event::LeadershipChanged { is_leader: true });
    assert!(leader.wait(59).is_empty());

    let effects = leader.wait(1);
    let [Effect::Propose { steps, .. }] = &effects[..] else { panic!("{effects:?}") };
    let step = &steps[&name("shop")];
    assert!(matches!(step, BackupStep::Ended { run: RUN, result: Err(error) } if error.cause == BackupCause::Data));
}

#[test]
fn first_backup_is_requested_once_a_revision_is_proven() {
    let new = || Subject { log: BackupLog::default(), is_proven: true, ..due_on(1) };
    let first = |text| vec![Effect::RequestFirstBackup { workload: name(text) }];
    for (subject, expected) in [
        (new(), first("shop")),
        (Subject { is_proven: false, ..new() }, vec![]),
        (Subject { host: None, ..new() }, vec![]),
        (Subject { log: succeeded(0), ..new() }, vec![]),
    ] {
        assert_eq!(Leader::new().on(state(vec![("shop", subject.clone())])), expected, "{subject:?}");
    }

    let mut leader = Leader::new();
    assert_eq!(leader.on(state(vec![("a", new()), ("b", new())])), first("a"));
    assert_eq!(leader.wait(20), []);
    assert_eq!(leader.on(Event::FirstRequestDone), first("b"));
    assert_eq!(leader.on(Event::FirstRequestDone), []);
    assert_eq!(leader.wait(600), first("a"));
}
