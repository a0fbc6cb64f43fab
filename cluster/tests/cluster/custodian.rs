//! Tests how a host's custodian reacts to its view of a workload's data.

use std::time::Duration;

use postroad_cluster::{
    id::{NodeId, Version},
    workload::{
        data::{
            ChangeCause, ChangeOutcome, ChangeStep, CopyReport, DataReport, DataRole, DataRoot, DataView, Generation,
            Origin, OwnerChange, Ownership, TroubleKind,
            custodian::{Custodian, Effect, Event, Job, KnownCopy, Outcome, Recorded, RunningJob, State, Transfer},
        },
        record::ProgramSpec,
    },
};
use postroad_core::{
    behavior::{Behavior as _, Turn},
    codec,
    level::Level,
    recording::Recording,
    time::{MonotonicTime, WallTime},
};

const ADDED: Version = Version(3);
const MOVE: Version = Version(40);
const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);
const C: NodeId = NodeId(3);
const LAST: Generation = Generation { term: 10, counter: 7 };
const START: WallTime = WallTime(1_800_000_000_000);
const EVERY: Duration = Duration::from_mins(5);

/// A has owned the data since term 10, and B is the standby.
fn view(change: impl FnOnce(&mut Ownership)) -> DataView {
    let mut ownership = Ownership { is_recorded: true, standby: Some(B), ..Ownership::new(A, Version(10)) };
    change(&mut ownership);
    DataView {
        added: ADDED,
        revision: 1,
        ownership,
        roots: vec![DataRoot::Path("/srv/data".to_owned())],
        program: ProgramSpec::default(),
        original: None,
        copy_every: EVERY,
        max_pause: Duration::from_secs(1),
        predecessor: None,
    }
}

const fn change(step: ChangeStep) -> OwnerChange {
    let is_move = matches!(step, ChangeStep::Copying | ChangeStep::Stopping);
    let cause = if is_move { ChangeCause::Move } else { ChangeCause::Promotion };
    OwnerChange { id: MOVE, began: START, to: B, cause, step }
}

fn at_step(step: ChangeStep) -> DataView {
    view(|ownership| {
        ownership.change = Some(change(step));
        ownership.term = if step == ChangeStep::Fencing { 20 } else { 10 };
    })
}

/// B has become the owner in term 20.
fn passed(origin: Origin, more: impl FnOnce(&mut Ownership)) -> DataView {
    view(|ownership| {
        ownership.owner = B;
        ownership.standby = Some(A);
        ownership.term = 20;
        ownership.since = 20;
        ownership.origin = origin;
        ownership.is_recorded = false;
        ownership.outcome = Some(ChangeOutcome { change: change(ChangeStep::Closing), ended: START, failure: None });
        more(ownership);
    })
}

const fn record(term: u64, role: DataRole) -> Recorded {
    Recorded { added: ADDED, term, role, copy: None }
}

const OWNER: Recorded = record(10, DataRole::Owner { since: 10 });
const STANDBY: Recorded = record(10, DataRole::Standby);

fn with_copy(record: Recorded, taken: WallTime, ends_move: Option<Version>) -> Recorded {
    let report = CopyReport { generation: LAST, ends_move, ..CopyReport::default() };
    Recorded { copy: Some(KnownCopy { report, taken, ..KnownCopy::default() }), ..record }
}

const fn send(to: NodeId, for_move: Option<Version>) -> Job {
    Job::Send(Transfer { to, term: 10, for_move, is_thorough: false })
}

struct Host {
    custodian: Custodian,
    turn: Turn,
    record: Option<Recorded>,
    job: Option<Job>,
    timer: Option<MonotonicTime>,
}

impl Host {
    /// A host that has just read its record.
    fn new(me: NodeId, view: Option<DataView>, record: Option<Recorded>) -> Self {
        let turn = Turn { wall: START, ..Turn::default() };
        let mut host = Self { custodian: Custodian::new(me), turn, record, job: None, timer: None };
        host.on(Event::ViewChanged { view: view.map(Box::new) });
        assert!(host.job == Some(Job::ReadRecord) && !host.may_start() && host.report().is_none());
        host.done(record);
        host
    }

    /// Host A, idle after a copy.
    fn owner() -> Self {
        let mut host = Self::new(A, Some(view(|_| {})), Some(with_copy(OWNER, START, None)));
        host.done(host.record);
        host
    }

    fn on(&mut self, event: Event) -> Vec<Effect> {
        let mut effects = Vec::new();
        self.custodian.on(self.turn, event, &mut effects);
        for effect in &effects {
            match effect {
                Effect::StartJob { job, .. } => assert_eq!(self.job.replace(*job), None, "jobs overlap"),
                Effect::WakeAt { at } => self.timer = *at,
                _ => {}
            }
        }
        effects
    }

    fn see(&mut self, view: DataView) -> Vec<Effect> {
        self.on(Event::ViewChanged { view: Some(Box::new(view)) })
    }

    fn end(&mut self, outcome: Outcome) -> Vec<Effect> {
        self.job.take().expect("a job runs");
        let is_done = matches!(outcome, Outcome::Done { .. });
        let mut effects = self.on(Event::JobEnded { outcome });
        if !is_done {
            assert_eq!(self.job, Some(Job::ReadRecord));
            effects.extend(self.done(self.record));
        }
        effects
    }

    fn done(&mut self, record: Option<Recorded>) -> Vec<Effect> {
        self.record = record;
        self.end(Outcome::Done { record })
    }

    fn fail(&mut self, kind: TroubleKind) -> Vec<Effect> {
        self.end(Outcome::Failed { kind, reason: "why".to_owned() })
    }

    /// Advances time until the timer fires, and returns how long that took.
    fn wait(&mut self) -> Duration {
        let at = self.timer.take().expect("a timer is set");
        let waited = at.duration_since(self.turn.now);
        self.turn.now = at;
        self.turn.wall = self.turn.wall.after(waited);
        self.on(Event::Timer);
        waited
    }

    fn may_start(&self) -> bool {
        let Custodian { me, view, standing, .. } = &self.custodian;
        standing.obstacle(*me, ADDED, view.as_deref(), true).is_none()
    }

    fn report(&self) -> Option<DataReport> {
        let Custodian { me, view, standing, .. } = &self.custodian;
        standing.report(*me, ADDED, view.as_deref(), self.turn.now, self.turn.wall)
    }

    fn trouble(&self) -> Option<(TroubleKind, Option<Version>)> {
        self.report()?.trouble.map(|trouble| (trouble.kind, trouble.of_move))
    }
}

/// Applies one event to a clone of a custodian, and returns the clone and the effects.
fn after(custodian: &Custodian, event: Event) -> (Custodian, Vec<Effect>) {
    let mut custodian = custodian.clone();
    let mut effects = Vec::new();
    custodian.on(Turn { wall: START, ..Turn::default() }, event, &mut effects);
    (custodian, effects)
}

#[test]
fn each_transition_reaches_the_expected_state_and_encodes_at_level_3() {
    let see = |view: DataView| Event::ViewChanged { view: Some(Box::new(view)) };
    let end = |outcome: Outcome| Event::JobEnded { outcome };
    let no_move = see(view(|_| {}));
    let move_begins = see(at_step(ChangeStep::Copying));
    let replica_stops = see(at_step(ChangeStep::Stopping));
    let sent = end(Outcome::Done { record: Some(with_copy(OWNER, START, Some(MOVE))) });
    let failed = end(Outcome::Failed { kind: TroubleKind::Failed, reason: "why".to_owned() });

    let unread = Custodian::new(A);
    let (reading, _) = after(&unread, Event::Timer);
    let idle = Host::owner().custodian;
    let (moving, _) = after(&idle, move_begins.clone());
    let (awaiting_stop, _) = after(&moving, Event::AwaitsStop);
    let (sending_rest, _) = after(&awaiting_stop, replica_stops.clone());
    let (cancelling, _) = after(&moving, no_move.clone());

    let roots = view(|_| {}).roots;
    let first_read = State::Running(RunningJob { job: Job::ReadRecord, roots: Vec::new() });
    let read_again = State::Running(RunningJob { job: Job::ReadRecord, roots: roots.clone() });
    let copy = RunningJob { job: send(B, Some(MOVE)), roots };
    let cancelled = State::Cancelling(copy.clone());
    let cancel = Some(Effect::CancelJob);

    let cases = vec![
        ("start a read", &unread, Event::Timer, first_read.clone(), None),
        ("start a copy", &idle, move_begins, State::Running(copy.clone()), None),
        ("await_stop", &moving, Event::AwaitsStop, State::AwaitingStop(copy.clone()), None),
        ("send_rest", &awaiting_stop, replica_stops.clone(), State::SendingRest(copy.clone()), Some(Effect::SendRest)),
        ("the rest is ordered once", &sending_rest, replica_stops, State::SendingRest(copy), None),
        ("cancel a running copy", &moving, no_move.clone(), cancelled.clone(), cancel.clone()),
        ("cancel before the stop", &awaiting_stop, no_move.clone(), cancelled.clone(), cancel.clone()),
        ("cancel during the rest", &sending_rest, no_move.clone(), cancelled.clone(), cancel),
        ("a cancelled copy awaits no stop", &cancelling, Event::AwaitsStop, cancelled, None),
        ("a job on the record is not cancelled", &reading, no_move, first_read, None),
        ("complete a read", &reading, end(Outcome::Done { record: None }), State::Idle, None),
        ("complete a move", &sending_rest, sent.clone(), State::Idle, None),
        ("complete in spite of a cancel", &cancelling, sent, State::Idle, None),
        ("abandon a read, and wait", &reading, failed.clone(), State::Unread, None),
        ("abandon a failed copy, and read", &moving, failed, read_again.clone(), None),
        ("abandon a cancelled copy, and read", &cancelling, end(Outcome::Cancelled), read_again, None),
    ];
    for (case, before, event, expected_state, expected_order) in cases {
        let (custodian, effects) = after(before, event);
        assert_eq!(custodian.state, expected_state, "{case}");
        let order = effects.into_iter().find(|effect| matches!(effect, Effect::CancelJob | Effect::SendRest));
        assert_eq!(order, expected_order, "{case}");
        let recording = Recording { base: custodian, turns: Vec::new() };
        assert!(codec::fits(Level(3), &recording), "{case}");
    }
}

#[test]
fn host_reconciles_its_record_with_the_view_or_reports_why_it_cannot() {
    use TroubleKind::{Lost, Occupied, Superseded};
    let moved = Origin::Moved(LAST);
    let promoted = Origin::Promoted(LAST);
    let plain = view(|_| {});
    let first = view(|ownership| ownership.is_recorded = false);
    let replaced = passed(promoted, |ownership| {
        ownership.standby = None;
        ownership.replaced = [(A, START)].into();
    });
    let discarding = passed(promoted, |ownership| ownership.discarding = [A].into());
    let former = record(10, DataRole::Replaced);
    let later = record(20, DataRole::Owner { since: 20 });
    let earlier = Recorded { added: Version(1), ..OWNER };
    let stand_by = |term, sent_for_move| Ok(Some(Job::StandBy { term, sent_for_move }));
    let take_over = Ok(Some(Job::TakeOver { copy: LAST, since: 20 }));
    let cases = vec![
        ("a first owner", A, first.clone(), None, Ok(Some(Job::CreateOwnerRecord { since: 10 }))),
        ("an owner after a restart", A, plain.clone(), Some(OWNER), Ok(Some(Job::ConfirmOwner { term: 10 }))),
        (
            "a promotion was aborted",
            A,
            view(|ownership| ownership.term = 20),
            Some(OWNER),
            Ok(Some(Job::ConfirmOwner { term: 20 })),
        ),
        (
            "an owner that is fenced",
            A,
            at_step(ChangeStep::Fencing),
            Some(OWNER),
            Ok(Some(Job::ConfirmOwner { term: 10 })),
        ),
        ("an empty disk", A, plain.clone(), None, Err(Lost)),
        ("an earlier workload's record", A, plain.clone(), Some(earlier), Err(Lost)),
        (
            "a disk from before the move",
            B,
            passed(moved, |ownership| ownership.is_recorded = true),
            Some(STANDBY),
            Err(Lost),
        ),
        ("an outdated view", B, plain.clone(), Some(later), Err(Superseded)),
        ("a former owner becomes the owner again", A, first, Some(former), Err(Superseded)),
        ("the owner is in doubt", A, passed(moved, |ownership| ownership.is_doubted = true), Some(OWNER), Ok(None)),
        ("a move's target", B, passed(moved, |_| {}), Some(STANDBY), take_over),
        ("a promoted standby", B, passed(promoted, |_| {}), Some(STANDBY), take_over),
        (
            "accepted files",
            B,
            passed(Origin::Own, |_| {}),
            Some(former),
            Ok(Some(Job::CreateOwnerRecord { since: 20 })),
        ),
        ("a new standby", B, plain.clone(), None, stand_by(10, None)),
        ("a standby that fences", B, at_step(ChangeStep::Fencing), Some(STANDBY), stand_by(20, None)),
        ("a move's source", A, passed(moved, |_| {}), Some(OWNER), stand_by(20, Some(LAST))),
        ("a replaced owner", A, replaced.clone(), Some(OWNER), Ok(Some(Job::StepDown { term: 20 }))),
        ("an owner that has stepped down", A, replaced, Some(former), Ok(None)),
        ("a former owner chosen as standby", A, passed(promoted, |_| {}), Some(former), Err(Occupied)),
        ("an owner ordered to discard", A, discarding.clone(), Some(OWNER), Ok(Some(Job::StepDown { term: 20 }))),
        ("a discard", A, discarding, Some(former), Ok(Some(Job::Discard))),
        ("a node that is only listed", C, plain, None, Ok(None)),
    ];
    for (case, me, view, record, expected) in cases {
        let host = Host::new(me, Some(view), record);
        assert_eq!(host.trouble().map_or(Ok(host.job), |(kind, _)| Err(kind)), expected, "{case}");
        assert!(!host.may_start() && host.timer.is_none(), "{case}");
    }
}

#[test]
fn new_root_is_copied_immediately_and_cancels_a_copy_without_it() {
    let mut host = Host::owner();
    let mut more = view(|_| {});
    more.roots.push(DataRoot::Volume("uploads".to_owned()));
    host.see(more.clone());
    assert_eq!(host.job, Some(Job::ConfirmOwner { term: 10 }));
    host.done(host.record);
    assert_eq!(host.job, Some(send(B, None)));
    more.roots.push(DataRoot::Volume("videos".to_owned()));
    assert!(host.see(more).contains(&Effect::CancelJob));
}

#[test]
fn copy_without_a_new_root_does_not_delay_the_next_copy() {
    let mut more = view(|_| {});
    more.roots.push(DataRoot::Volume("uploads".to_owned()));
    let sending = || {
        let mut host = Host::owner();
        host.wait();
        host
    };
    let restarted = Host::new(A, Some(view(|_| {})), Some(with_copy(OWNER, START, None)));
    let done = |taken: WallTime| Outcome::Done { record: Some(with_copy(OWNER, taken, None)) };
    let cases = [
        ("the copy is cancelled", sending(), Outcome::Cancelled),
        ("the copy ends before the cancel reaches it", sending(), done(START.after(EVERY))),
        ("the copy is in the record of an owner that is starting", restarted, done(START)),
    ];
    for (case, mut host, outcome) in cases {
        host.see(more.clone());
        host.end(outcome);
        assert_eq!(host.job, Some(Job::ConfirmOwner { term: 10 }), "{case}");
        host.done(host.custodian.standing.record);
        assert_eq!(host.job, Some(send(B, None)), "{case}");
    }
}

#[test]
fn only_a_confirmed_owner_with_all_its_roots_may_start() {
    let mut more_roots = view(|_| {});
    more_roots.roots.push(DataRoot::Volume("uploads".to_owned()));
    let cases = [
        (view(|_| {}), true),
        (view(|ownership| ownership.term = 20), true),
        (at_step(ChangeStep::Copying), true),
        (at_step(ChangeStep::Stopping), false),
        (at_step(ChangeStep::Closing), false),
        (at_step(ChangeStep::Fencing), false),
        (view(|ownership| ownership.is_doubted = true), false),
        (view(|ownership| ownership.owner = B), false),
        (
            view(|ownership| {
                ownership.term = 20;
                ownership.since = 20;
            }),
            false,
        ),
        (more_roots, false),
    ];
    let standing = Host::owner().custodian.standing;
    for (view, expected) in cases {
        assert_eq!(standing.obstacle(A, ADDED, Some(&view), true).is_none(), expected, "{view:?}");
        assert!(standing.obstacle(A, ADDED, Some(&view), false).is_some());
    }
}

#[test]
fn without_a_view_only_a_non_owner_record_of_this_workload_blocks_a_start() {
    let earlier = Recorded { added: Version(1), ..STANDBY };
    let former = record(10, DataRole::Replaced);
    for (record, expected) in
        [(None, true), (Some(OWNER), true), (Some(earlier), true), (Some(STANDBY), false), (Some(former), false)]
    {
        let host = Host::new(A, None, record);
        assert_eq!((host.may_start(), host.report().is_none(), host.job), (expected, expected, None), "{record:?}");
    }
}

#[test]
fn unreadable_record_is_reported_unless_ownership_is_uncertain() {
    for is_doubted in [false, true] {
        let mut custodian = Custodian::new(A);
        let view = view(|ownership| ownership.is_doubted = is_doubted);
        let outcome = Outcome::Failed { kind: TroubleKind::Lost, reason: "why".to_owned() };
        for event in [Event::ViewChanged { view: Some(Box::new(view.clone())) }, Event::JobEnded { outcome }] {
            custodian.on(Turn::default(), event, &mut Vec::new());
        }
        let report = custodian.standing.report(A, ADDED, Some(&view), MonotonicTime::ZERO, START);
        assert_eq!(report.is_some_and(|report| report.trouble.is_some()), !is_doubted);
        assert!(custodian.standing.obstacle(A, ADDED, Some(&view), true).is_some());
    }
}

#[test]
fn replaced_roots_block_starts_and_copies_until_they_return() {
    let mut host = Host::owner();
    host.on(Event::CheckFailed { kind: TroubleKind::Lost, reason: "why".to_owned() });
    for _ in 0..12 {
        assert_eq!((host.may_start(), host.trouble(), host.job), (false, Some((TroubleKind::Lost, None)), None));
        assert!(host.wait() <= Duration::from_secs(15));
        assert_eq!(host.job, Some(Job::ConfirmOwner { term: 10 }));
        host.fail(TroubleKind::Lost);
    }
    host.wait();
    host.done(host.record);
    assert_eq!((host.may_start(), host.trouble()), (true, None));
}

#[test]
fn copy_interval_survives_a_restart_and_a_new_standby_gets_a_copy_immediately() {
    let two_minutes_ago = START.before(Duration::from_mins(2));
    let mut host = Host::new(A, Some(view(|_| {})), Some(with_copy(OWNER, two_minutes_ago, None)));
    host.done(host.record);
    assert_eq!(host.report().unwrap().copy.unwrap().age_seconds, 120);
    host.see(view(|ownership| ownership.next_standby = Some(C)));
    assert_eq!(host.job, Some(send(C, None)));
    host.done(Some(with_copy(OWNER, START, None)));
    for (to, minutes) in [(B, 3), (C, 2), (B, 3)] {
        assert_eq!((host.wait(), host.job), (Duration::from_mins(minutes), Some(send(to, None))));
        host.done(Some(with_copy(OWNER, host.turn.wall, None)));
    }
    host.see(view(|ownership| ownership.standby = None));
    assert_eq!((host.job, host.timer), (None, None));
}

#[test]
fn after_restart_a_standby_added_since_the_last_copy_gets_a_copy_immediately() {
    let taken = START.before(Duration::from_mins(2));
    let cases = [
        ("added before the copy", START.before(Duration::from_mins(3)), None),
        ("added after the copy", START.before(Duration::from_mins(1)), Some(send(B, None))),
    ];
    for (case, standby_since, expected) in cases {
        let view = view(|ownership| ownership.standby_since = standby_since);
        let mut host = Host::new(A, Some(view), Some(with_copy(OWNER, taken, None)));
        host.done(host.record);
        assert_eq!(host.job, expected, "{case}");
    }
}

#[test]
fn one_copy_a_day_is_thorough() {
    let mut host = Host::owner();
    let mut thorough = 0;
    for _ in 0..3 * 288 {
        host.wait();
        thorough += usize::from(matches!(host.job, Some(Job::Send(transfer)) if transfer.is_thorough));
        host.done(Some(with_copy(OWNER, host.turn.wall, None)));
    }
    assert_eq!(thorough, 3);
}

#[test]
fn failed_copies_back_off_and_never_stop_the_owner() {
    let mut host = Host::owner();
    host.wait();
    let waits = [0; 12].map(|_| {
        host.fail(TroubleKind::NoRoom);
        assert_eq!((host.may_start(), host.trouble()), (true, Some((TroubleKind::NoRoom, None))));
        host.wait()
    });
    assert!(waits[..4].is_sorted() && waits[0] >= Duration::from_secs(15), "{waits:?}");
    assert!(waits[4..].iter().all(|wait| (EVERY / 2..=EVERY).contains(wait)), "{waits:?}");
    host.fail(TroubleKind::Superseded);
    assert_eq!((host.may_start(), host.trouble()), (true, Some((TroubleKind::Unsound, None))));
    host.wait();
    host.done(Some(with_copy(OWNER, host.turn.wall, None)));
    assert_eq!(host.trouble(), None);
}

#[test]
fn move_cancels_a_running_copy_and_sends_the_final_changes_only_during_the_stop() {
    let mut host = Host::owner();
    host.wait();
    assert!(host.see(at_step(ChangeStep::Copying)).contains(&Effect::CancelJob));
    host.end(Outcome::Cancelled);
    assert_eq!(host.job, Some(send(B, Some(MOVE))));
    assert!(matches!(host.on(Event::AwaitsStop)[..], [Effect::Publish { is_news: true, .. }]));
    assert!(host.report().unwrap().sending.unwrap().awaits_stop);
    assert_eq!(host.see(at_step(ChangeStep::Stopping)), [Effect::SendRest]);
    host.done(Some(with_copy(OWNER, host.turn.wall, Some(MOVE))));
    assert_eq!((host.job, host.trouble(), host.may_start()), (None, None, false));

    // The host's files differ from those that it sent, so it keeps them.
    host.see(passed(Origin::Moved(LAST), |_| {}));
    host.fail(TroubleKind::Occupied);
    assert_eq!(host.job, Some(Job::StepDown { term: 20 }));
}

#[test]
fn move_fails_if_its_session_is_lost_and_cancel_drops_the_session() {
    let failed = Some((TroubleKind::Failed, Some(MOVE)));
    let mut restarted = Host::new(A, Some(at_step(ChangeStep::Stopping)), Some(OWNER));
    restarted.done(Some(OWNER));
    assert_eq!((restarted.job, restarted.trouble()), (None, failed));

    let mut restarted_move = Host::owner();
    restarted_move.see(at_step(ChangeStep::Copying));
    assert!(restarted_move.see(at_step(ChangeStep::Stopping)).contains(&Effect::CancelJob));
    restarted_move.end(Outcome::Cancelled);
    assert_eq!((restarted_move.job, restarted_move.trouble()), (None, failed));

    let mut cut_off = Host::owner();
    cut_off.see(at_step(ChangeStep::Copying));
    for _ in 0..2 {
        cut_off.fail(TroubleKind::Failed);
        assert_eq!(cut_off.trouble(), None);
        cut_off.wait();
    }
    cut_off.fail(TroubleKind::Failed);
    assert_eq!((cut_off.job, cut_off.timer, cut_off.trouble()), (None, None, failed));

    let mut cancelled = Host::owner();
    cancelled.see(at_step(ChangeStep::Copying));
    cancelled.on(Event::AwaitsStop);
    assert!(cancelled.see(view(|_| {})).contains(&Effect::CancelJob));
    cancelled.end(Outcome::Cancelled);
    assert_eq!((cancelled.job, cancelled.trouble(), cancelled.may_start()), (None, None, true));
}

#[test]
fn standby_accepts_copies_only_from_the_owner_and_fencing_aborts_a_copy() {
    let mut host = Host::new(B, Some(view(|_| {})), Some(STANDBY));
    host.on(Event::Offered { from: A });
    assert!(host.fail(TroubleKind::Occupied).iter().any(|effect| matches!(effect, Effect::RefuseOffer { .. })));
    host.on(Event::Offered { from: C });
    host.done(Some(STANDBY));
    assert_eq!((host.job, host.timer), (None, None));
    host.on(Event::Offered { from: A });
    assert_eq!(host.job, Some(Job::Receive { from: A }));

    assert!(host.see(at_step(ChangeStep::Fencing)).contains(&Effect::CancelJob));
    // The term is on the disk, as after a restart, but the copy has not been checked.
    host.record = Some(with_copy(record(20, DataRole::Standby), START, None));
    host.end(Outcome::Cancelled);
    assert_eq!(host.job, Some(Job::StandBy { term: 20, sent_for_move: None }));
    assert!(host.report().unwrap().term < 20);
    host.done(host.record);
    assert_eq!(host.report().unwrap().term, 20);
    host.on(Event::Offered { from: A });
    assert_eq!(host.job, None);
}

#[test]
fn discard_runs_once_and_is_reported_while_requested() {
    let discarding = view(|ownership| {
        ownership.standby = None;
        ownership.discarding = [B].into();
    });
    let mut host = Host::new(B, Some(discarding.clone()), Some(STANDBY));
    for _ in 0..2 {
        assert_eq!((host.job, host.report().unwrap().is_discarded), (Some(Job::Discard), false));
        host.done(Some(STANDBY));
        assert_eq!((host.job, host.report().unwrap().is_discarded), (None, true));
        host.see(view(|ownership| ownership.standby = None));
        host.see(discarding.clone());
    }
}
