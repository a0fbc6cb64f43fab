//! Feeds the same random events to the custodian and to a copy of its former code, which must agree after each one.
//!
//! Values pass between the two as the bytes of level 3, so this also proves that recordings keep their meaning.

#[allow(unreachable_pub, unused_imports, clippy::pedantic, reason = "it is an unchanged copy of a public module")]
mod former;

use core::{fmt::Debug, time::Duration};
use std::collections::BTreeSet;

use postroad_core::{
    behavior::{Behavior as _, Turn},
    codec::{self, Message},
    level::Level,
    time::{MonotonicTime, WallTime},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{Custodian, Effect, Event, Job, KnownCopy, Outcome, Recorded, State};
use crate::{
    id::{NodeId, Version},
    workload::{
        data::{
            ChangeCause, ChangeOutcome, ChangeStep, CopyReport, DataRole, DataRoot, DataView, Generation, Origin,
            OwnerChange, Ownership, TroubleKind,
        },
        spec::ProgramSpec,
    },
};

const SEEDS: u64 = 2_000;
const EVENTS_PER_SEED: usize = 80;

const ME: NodeId = NodeId(1);
const NODES: [NodeId; 3] = [ME, NodeId(2), NodeId(3)];
const TROUBLES: [TroubleKind; 7] = [
    TroubleKind::Lost,
    TroubleKind::Occupied,
    TroubleKind::Superseded,
    TroubleKind::Unsound,
    TroubleKind::NoRoom,
    TroubleKind::PauseTooShort,
    TroubleKind::Failed,
];

/// The variants that the seeds must reach between them.
const STATES: &str = "Unread Idle Running AwaitingStop SendingRest Cancelling";
const JOBS: &str = "ReadRecord CreateOwnerRecord TakeOver ConfirmOwner StandBy StepDown Discard Send Receive";
const EFFECTS: &str = "StartJob CancelJob SendRest RefuseOffer Publish WakeAt";

#[derive(Serialize, Deserialize)]
struct Wrapped<T>(T);

impl<T: Serialize + DeserializeOwned> Message for Wrapped<T> {
    const NAME: &'static str = "compared value";
}

fn convert<A: Serialize + DeserializeOwned, B: Serialize + DeserializeOwned>(value: A) -> B {
    let bytes = codec::encode_at(Level(3), &Wrapped(value));
    let Wrapped(converted) = codec::decode::<Wrapped<B>>(&bytes).expect("both types have the same bytes");
    converted
}

fn variant_name(value: &impl Debug) -> String {
    format!("{value:?}").chars().take_while(char::is_ascii_alphabetic).collect()
}

struct Dice {
    seed: u64,
    throws: u64,
}

impl Dice {
    fn below(&mut self, bound: u64) -> u64 {
        self.throws += 1;
        // The seed is spread first, or neighbouring seeds would differ in few bits.
        let random = Turn::default().random_below(self.seed, u64::MAX);
        Turn { random, ..Turn::default() }.random_below(self.throws, bound)
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u64) as usize]
    }
}

/// The cluster, the disk and the clock around one custodian.
struct World {
    dice: Dice,
    turn: Turn,
    /// The newest view, of which the custodian may not have heard.
    view: DataView,
    record: Option<Recorded>,
    timer: Option<MonotonicTime>,
    /// The number of the latest log entry, from which terms and the ids of moves come.
    entry: u64,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut dice = Dice { seed, throws: 0 };
        let owner = dice.pick(&[ME, NODES[1]]);
        let mut ownership = Ownership::new(owner, Version(10));
        ownership.standby = Some(if owner == ME { NODES[1] } else { ME });
        ownership.is_recorded = dice.one_in(2);

        let fitting_role = if owner == ME { DataRole::Owner { since: 10 } } else { DataRole::Standby };
        let any_role = dice.pick(&[DataRole::Owner { since: 10 }, DataRole::Standby, DataRole::Replaced]);
        let fitting = Recorded { added: Version(3), term: 10, role: fitting_role, copy: None };
        let record = match dice.below(8) {
            0 | 1 => None,
            2 => Some(Recorded { role: any_role, ..fitting }),
            3 => Some(Recorded { added: Version(1), term: 30, role: any_role, copy: None }),
            _ => Some(fitting),
        };
        let view = DataView {
            added: Version(3),
            revision: 1,
            ownership,
            roots: vec![DataRoot::Path("/srv/data".to_owned())],
            program: ProgramSpec::default(),
            original: None,
            copy_every: Duration::from_secs(dice.pick(&[10, 300, 50_000])),
            max_pause: Duration::from_secs(1),
        };
        let turn = Turn { wall: WallTime(1_800_000_000_000), ..Turn::default() };
        let mut world = Self { dice, turn, view, record, timer: None, entry: 10 };
        if world.dice.one_in(2) {
            let term = world.dice.pick(&[5, 10]);
            let copy = world.new_copy(term, None);
            world.record = world.record.map(|record| Recorded { copy: Some(copy), ..record });
        }
        world
    }

    fn pass_time(&mut self, duration: Duration) {
        self.turn.now = self.turn.now.saturating_add(duration);
        self.turn.wall = self.turn.wall.after(duration);
    }

    fn next_event(&mut self, custodian: &Custodian) -> Event {
        self.turn.random = self.dice.below(u64::MAX);
        let pause = Duration::from_millis(self.dice.pick(&[0, 1, 150, 3_000]));
        self.pass_time(pause);
        if self.dice.one_in(50) {
            self.turn.wall = self.turn.wall.before(Duration::from_mins(10));
        }

        if custodian.view.is_none() && self.dice.one_in(2) {
            return self.tell_view();
        }
        if let Some(running) = custodian.state.running_job()
            && !self.dice.one_in(4)
        {
            return self.continue_job(&custodian.state, running.job);
        }
        match self.dice.below(24) {
            0..=5 => self.advance_change(),
            6..=12 => self.change_view(),
            13..=16 => self.fire_timer(),
            17..=19 => Event::Offered { from: self.view.ownership.owner },
            20 => Event::Offered { from: self.dice.pick(&NODES) },
            21 => Event::CheckFailed { kind: self.dice.pick(&TROUBLES), reason: "check".to_owned() },
            22 => Event::ViewChanged { view: None },
            // The actor never sends these two out of turn, but the custodian must still treat them as it did.
            _ => match custodian.state.running_job() {
                Some(_) => Event::AwaitsStop,
                None => Event::JobEnded { outcome: Outcome::Cancelled },
            },
        }
    }

    fn fire_timer(&mut self) -> Event {
        if let Some(at) = self.timer.take() {
            let wait = at.duration_since(self.turn.now);
            self.pass_time(wait);
        }
        Event::Timer
    }

    fn continue_job(&mut self, state: &State, job: Job) -> Event {
        let is_move = matches!(job, Job::Send(transfer) if transfer.for_move.is_some());
        if is_move && !self.dice.one_in(3) {
            match state {
                State::Running(_) => return Event::AwaitsStop,
                State::AwaitingStop(_) => return self.advance_change(),
                _ => {}
            }
        }
        if matches!(state, State::Cancelling(_)) && !self.dice.one_in(3) {
            return Event::JobEnded { outcome: Outcome::Cancelled };
        }
        let odds_of_failure = if job == Job::ReadRecord { 12 } else { 4 };
        if !self.dice.one_in(odds_of_failure) {
            self.carry_out(job);
            return Event::JobEnded { outcome: Outcome::Done { record: self.record } };
        }
        // A job that does not finish may have changed the record all the same.
        if self.dice.one_in(4) {
            self.carry_out(job);
        }
        let reason = format!("failure {}", self.dice.below(3));
        let outcome = match self.dice.below(10) {
            0 => Outcome::Cancelled,
            1..=3 => Outcome::Failed { kind: TroubleKind::Failed, reason },
            _ => Outcome::Failed { kind: self.dice.pick(&TROUBLES), reason },
        };
        Event::JobEnded { outcome }
    }

    /// Changes the record about as the copier would.
    fn carry_out(&mut self, job: Job) {
        let added = self.view.added;
        let blank = Recorded { added, term: 0, role: DataRole::Standby, copy: None };
        let mut record = self.record.unwrap_or(blank);
        match job {
            Job::ReadRecord => return,
            Job::CreateOwnerRecord { since } | Job::TakeOver { since, .. } => {
                record = Recorded { added, term: since, role: DataRole::Owner { since }, copy: record.copy };
            }
            Job::ConfirmOwner { term } => record.term = record.term.max(term),
            Job::StandBy { term, .. } => record = Recorded { term, copy: record.copy, ..blank },
            Job::StepDown { term } => {
                record.term = record.term.max(term);
                record.role = DataRole::Replaced;
            }
            Job::Discard => {
                record.role = DataRole::Standby;
                record.copy = None;
            }
            Job::Send(transfer) => record.copy = Some(self.new_copy(transfer.term, transfer.for_move)),
            Job::Receive { .. } => record.copy = Some(self.new_copy(record.term, None)),
        }
        self.record = Some(record);
    }

    fn new_copy(&mut self, term: u64, ends_move: Option<Version>) -> KnownCopy {
        let generation = Generation { term, counter: self.dice.below(100) };
        let age = Duration::from_secs(self.dice.pick(&[0, 2, 120]));
        let report = CopyReport { generation, ends_move, ..CopyReport::default() };
        KnownCopy { report, taken: self.turn.wall.before(age), ..KnownCopy::default() }
    }

    fn tell_view(&self) -> Event {
        Event::ViewChanged { view: Some(Box::new(self.view.clone())) }
    }

    /// Begins a move or a promotion, or takes its next step.
    fn advance_change(&mut self) -> Event {
        self.entry += 1;
        let ownership = &mut self.view.ownership;
        let Some(change) = ownership.change else {
            let to =
                if ownership.owner == ME { self.dice.pick(&NODES[1..]) } else { self.dice.pick(&[ME, ME, NODES[2]]) };
            let (cause, step) = if self.dice.one_in(3) {
                (ChangeCause::Promotion, ChangeStep::Closing)
            } else {
                (ChangeCause::Move, ChangeStep::Copying)
            };
            ownership.change = Some(OwnerChange { id: Version(self.entry), began: self.turn.wall, to, cause, step });
            return self.tell_view();
        };
        let last_copy = Generation { term: ownership.term, counter: 7 };
        match change.step {
            ChangeStep::Copying => ownership.change = Some(OwnerChange { step: ChangeStep::Stopping, ..change }),
            ChangeStep::Closing => {
                ownership.change = Some(OwnerChange { step: ChangeStep::Fencing, ..change });
                ownership.term = self.entry;
            }
            ChangeStep::Stopping => {
                ownership.standby = Some(ownership.owner);
                self.pass_ownership(change.to, Origin::Moved(last_copy));
            }
            ChangeStep::Fencing => {
                ownership.replaced.insert(ownership.owner, self.turn.wall);
                self.pass_ownership(change.to, Origin::Promoted(last_copy));
            }
        }
        self.tell_view()
    }

    fn pass_ownership(&mut self, to: NodeId, origin: Origin) {
        self.end_change(None);
        let ownership = &mut self.view.ownership;
        ownership.owner = to;
        ownership.origin = origin;
        ownership.term = self.entry;
        ownership.since = self.entry;
        ownership.is_recorded = false;
    }

    fn end_change(&mut self, failure: Option<String>) {
        if let Some(change) = self.view.ownership.change.take() {
            self.view.ownership.outcome = Some(ChangeOutcome { change, ended: self.turn.wall, failure });
        }
    }

    fn change_view(&mut self) -> Event {
        self.entry += 1;
        let node = self.dice.pick(&NODES);
        let node_or_none = if self.dice.one_in(4) { None } else { Some(node) };
        let ownership = &mut self.view.ownership;
        ownership.is_doubted = false;
        match self.dice.below(18) {
            0..=2 => self.end_change(Some("given up".to_owned())),
            3 | 4 => ownership.standby = node_or_none,
            5 => ownership.next_standby = node_or_none,
            6 => ownership.is_recorded = true,
            7 => ownership.is_doubted = true,
            8 => ownership.discarding = BTreeSet::from([ME]),
            9 => {
                ownership.discarding.clear();
                ownership.replaced.clear();
            }
            10 => {
                ownership.replaced.insert(node, self.turn.wall);
            }
            11 => self.view.roots.push(DataRoot::Volume(format!("volume-{}", self.entry))),
            12 => self.view.roots.truncate(1),
            13 => self.pass_ownership(node, Origin::Own),
            // A restore from an old backup.
            14 => *ownership = Ownership::new(node, Version(10)),
            // The workload is removed and added again.
            15 => self.view.added = Version(self.entry),
            16 => self.view.revision += 1,
            _ => {}
        }
        // The custodian hears only of the latest view, so it may miss one.
        if self.dice.one_in(6) { self.advance_change() } else { self.tell_view() }
    }
}

/// Compares what the gate and the leader are told, by the custodian's view, by a newer one and without any.
fn compare_reports(new: &Custodian, old: &former::Custodian, world: &World, place: &str) {
    let Turn { now, wall, .. } = world.turn;
    let added = world.view.added;
    for view in [new.view.as_deref(), Some(&world.view), None] {
        let new_report = new.standing.report(ME, added, view, now, wall);
        let old_report = old.standing.report((ME, added, view), now, wall);
        assert_eq!(new_report, old_report, "{place}");
        for passes_check in [false, true] {
            let new_obstacle = new.standing.obstacle(ME, added, view, passes_check);
            let old_obstacle = old.standing.obstacle(ME, added, view, passes_check);
            assert_eq!(new_obstacle, old_obstacle, "{place}");
        }
    }
}

fn compare_on_seed(seed: u64, reached: &mut BTreeSet<String>) {
    let mut world = World::new(seed);
    let mut new = Custodian::new(ME);
    let mut old = former::Custodian::new(ME);
    for number in 0..EVENTS_PER_SEED {
        // The actor restarts.
        if world.dice.one_in(60) {
            new = Custodian::new(ME);
            old = former::Custodian::new(ME);
            world.timer = None;
        }
        let event = world.next_event(&new);
        let place = format!("seed {seed}, event {number}");

        let old_event: former::Event = convert(event.clone());
        let mut old_effects = Vec::new();
        old.on(world.turn, old_event, &mut old_effects);
        let mut new_effects = Vec::new();
        new.on(world.turn, event.clone(), &mut new_effects);

        let expected_effects: Vec<Effect> = convert(old_effects);
        assert_eq!(new_effects, expected_effects, "{place}: {event:?}");
        let expected_custodian: Custodian = convert(old.clone());
        assert_eq!(new, expected_custodian, "{place}: {event:?}");
        compare_reports(&new, &old, &world, &place);

        reached.insert(variant_name(&new.state));
        for effect in &new_effects {
            let name = match effect {
                Effect::StartJob { job, .. } => {
                    reached.insert(variant_name(job));
                    "StartJob"
                }
                Effect::WakeAt { at } => {
                    world.timer = *at;
                    "WakeAt"
                }
                Effect::CancelJob => "CancelJob",
                Effect::SendRest => "SendRest",
                Effect::RefuseOffer { .. } => "RefuseOffer",
                Effect::Publish { .. } => "Publish",
            };
            reached.insert(name.to_owned());
        }
    }
}

#[test]
fn the_custodian_does_what_its_former_code_did() {
    let mut reached = BTreeSet::new();
    for seed in 0..SEEDS {
        // The planted defect must stay the same too.
        crate::mutation::forget_lost_data(seed % 10 == 9);
        compare_on_seed(seed, &mut reached);
    }
    crate::mutation::forget_lost_data(false);

    for name in [STATES, JOBS, EFFECTS].into_iter().flat_map(str::split_whitespace) {
        assert!(reached.contains(name), "no seed has reached {name}");
    }
}
