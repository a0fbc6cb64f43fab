//! The decision logic of a supervisor.
//!
//! This behavior decides the order in which children start and stop, which children restart after an exit and with what
//! backoff, and when the supervisor escalates a failure to its parent.

mod event;

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};

pub use self::event::{Effect, Event, Exit, Phase, Restart, Rule, Strategy};
use crate::{
    behavior::{Behavior, Turn},
    limits::{
        SUPERVISION_BACKOFF_MAX, SUPERVISION_BACKOFF_MIN, SUPERVISION_KILL_WITHIN, SUPERVISION_RESTARTS_MAX,
        SUPERVISION_WINDOW,
    },
    time::MonotonicTime,
};

/// The exit error of an actor that an operator restarts. This is not a crash, so it does not count toward any limit.
#[doc(hidden)]
pub const OPERATOR_RESTART: &str = "restarted by an operator";

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Child {
    id: String,
    rule: Rule,
    phase: Phase,
    /// The number of the child's current run. It is unique within the supervisor, so late messages from old runs can be
    /// ignored.
    run: u64,
    failures_in_a_row: u32,
    wanted: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Ending {
    Stop,
    Fail(String),
}

/// The state of one supervisor.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Supervision {
    /// The children, keyed by their position in the start order.
    children: BTreeMap<u64, Child>,
    places: BTreeMap<String, u64>,
    next_place: u64,
    next_run: u64,
    /// The restarts of the last [`SUPERVISION_WINDOW`], oldest first.
    restarts: VecDeque<MonotonicTime>,
    to_start: BTreeSet<u64>,
    to_stop: BTreeSet<u64>,
    /// Rest-for-one children that are waiting to restart. No later child starts until they have.
    barriers: BTreeSet<u64>,
    /// The one child that is starting or stopping.
    busy: Option<u64>,
    ready: bool,
    ending: Option<Ending>,
    ended: bool,
}

impl Supervision {
    /// Creates a supervisor with `children`, listed in start order. [`Event::Begin`] starts them.
    #[must_use]
    pub fn new(children: impl IntoIterator<Item = (String, Rule)>) -> Self {
        let mut supervision = Self::default();
        for (id, rule) in children {
            supervision.insert(id, rule);
        }
        supervision
    }

    /// The ID and phase of each child, in start order.
    pub fn children(&self) -> impl Iterator<Item = (&str, Phase)> {
        self.children.values().map(|child| (child.id.as_str(), child.phase))
    }

    fn insert(&mut self, id: String, rule: Rule) {
        if self.places.contains_key(&id) {
            return;
        }
        let position = self.next_place;
        self.next_place += 1;
        self.places.insert(id.clone(), position);
        self.to_start.insert(position);
        let child = Child { id, rule, phase: Phase::Idle, run: 0, failures_in_a_row: 0, wanted: true };
        self.children.insert(position, child);
    }

    /// Returns the position of the child `id` if its current run is `run`.
    fn position_of(&self, id: &str, run: u64) -> Option<u64> {
        let position = *self.places.get(id)?;
        (self.children.get(&position)?.run == run).then_some(position)
    }

    fn remove(&mut self, id: &str, effects: &mut Vec<Effect>) {
        let Some(&position) = self.places.get(id) else { return };
        let Some(child) = self.children.get_mut(&position) else { return };
        child.wanted = false;
        match child.phase {
            Phase::Idle | Phase::Waiting { .. } => self.forget(position, Exit::Normal, effects),
            Phase::Starting | Phase::Up { .. } => {
                self.to_stop.insert(position);
            }
            Phase::Stopping { .. } => {}
        }
    }

    fn forget(&mut self, position: u64, exit: Exit, effects: &mut Vec<Effect>) {
        self.to_start.remove(&position);
        self.to_stop.remove(&position);
        self.barriers.remove(&position);
        if let Some(child) = self.children.remove(&position) {
            self.places.remove(&child.id);
            effects.push(Effect::Forget { id: child.id, exit });
        }
    }

    fn started(&mut self, position: u64, now: MonotonicTime) {
        let Some(child) = self.children.get_mut(&position) else { return };
        if child.phase == Phase::Starting {
            child.phase = Phase::Up { since: now };
            self.busy = None;
        }
    }

    fn exited(&mut self, turn: Turn, position: u64, exit: Exit, effects: &mut Vec<Effect>) {
        let Some(child) = self.children.get_mut(&position) else { return };
        let phase = child.phase;
        if matches!(phase, Phase::Idle | Phase::Waiting { .. }) {
            return;
        }
        child.phase = Phase::Idle;
        if self.busy == Some(position) {
            self.busy = None;
        }
        let asked = self.to_stop.remove(&position) || matches!(phase, Phase::Stopping { .. });
        if !child.wanted {
            self.forget(position, exit, effects);
        } else if self.ending.is_some() {
            // The supervisor is stopping all its children, so this one is not restarted.
        } else if asked {
            self.to_start.insert(position);
        } else {
            if let Phase::Up { since } = phase
                && turn.now.duration_since(since) >= SUPERVISION_WINDOW
            {
                child.failures_in_a_row = 0;
            }
            match (child.rule.restart, &exit) {
                (Restart::Temporary, _) | (Restart::Transient, Exit::Normal) => self.forget(position, exit, effects),
                (Restart::Permanent | Restart::Transient, _) => self.restart(turn, position, exit, effects),
            }
        }
    }

    fn restart(&mut self, turn: Turn, position: u64, exit: Exit, effects: &mut Vec<Effect>) {
        while self.restarts.front().is_some_and(|at| turn.now.duration_since(*at) >= SUPERVISION_WINDOW) {
            self.restarts.pop_front();
        }
        let Some(child) = self.children.get_mut(&position) else { return };
        let is_crash = !matches!(&exit, Exit::Failed(error) if error == OPERATOR_RESTART);
        if is_crash && self.restarts.len() >= SUPERVISION_RESTARTS_MAX {
            let reason = format!(
                "gave up after {SUPERVISION_RESTARTS_MAX} restarts in {} s: {} {}",
                SUPERVISION_WINDOW.as_secs(),
                child.id,
                match &exit {
                    Exit::Normal => "ended again".to_owned(),
                    Exit::Killed => "was killed again".to_owned(),
                    Exit::Failed(error) => format!("failed again: {error}"),
                }
            );
            self.end(Ending::Fail(reason));
            return;
        }
        if is_crash {
            self.restarts.push_back(turn.now);
            child.failures_in_a_row = child.failures_in_a_row.saturating_add(1);
        }
        let backoff = backoff(turn, child.failures_in_a_row, child.run);
        let at = turn.now.saturating_add(backoff);
        child.phase = Phase::Waiting { until: at };
        effects.push(Effect::Restart { id: child.id.clone(), run: child.run, exit, backoff, at });
        if child.rule.strategy == Strategy::RestForOne {
            self.barriers.insert(position);
            let later = self.children.range(position + 1..);
            let running = later.filter(|(_, child)| matches!(child.phase, Phase::Starting | Phase::Up { .. }));
            self.to_stop.extend(running.map(|(position, _)| *position));
        }
    }

    fn due(&mut self, position: u64) {
        if let Some(child) = self.children.get_mut(&position)
            && matches!(child.phase, Phase::Waiting { .. })
        {
            child.phase = Phase::Idle;
            self.barriers.remove(&position);
            self.to_start.insert(position);
        }
    }

    fn overdue(&mut self, turn: Turn, position: u64, effects: &mut Vec<Effect>) {
        let Some(child) = self.children.get_mut(&position) else { return };
        match child.phase {
            Phase::Stopping { killed: false } => {
                child.phase = Phase::Stopping { killed: true };
                let id = child.id.clone();
                let run = child.run;
                effects.push(Effect::Kill { id: id.clone(), run });
                effects.push(Effect::OverdueAt { id, run, at: turn.now.saturating_add(SUPERVISION_KILL_WITHIN) });
            }
            // The killed child is stuck in a turn. It cannot handle events or perform effects, so treat it as exited.
            Phase::Stopping { killed: true } => self.exited(turn, position, Exit::Killed, effects),
            _ => {}
        }
    }

    fn end(&mut self, ending: Ending) {
        if self.ending.is_some() {
            return;
        }
        self.ending = Some(ending);
        self.to_start.clear();
        self.barriers.clear();
        for (position, child) in &mut self.children {
            match child.phase {
                Phase::Starting | Phase::Up { .. } => {
                    self.to_stop.insert(*position);
                }
                Phase::Waiting { .. } => child.phase = Phase::Idle,
                Phase::Idle | Phase::Stopping { .. } => {}
            }
        }
    }

    /// Stops or starts the next child, unless a stop or start is in progress. Stops come first and go in reverse order.
    fn proceed(&mut self, turn: Turn, effects: &mut Vec<Effect>) {
        if self.busy.is_some() {
            return;
        }
        while let Some(position) = self.to_stop.pop_last() {
            if let Some(child) = self.children.get_mut(&position)
                && matches!(child.phase, Phase::Up { .. })
            {
                child.phase = Phase::Stopping { killed: false };
                self.busy = Some(position);
                let id = child.id.clone();
                let run = child.run;
                effects.push(Effect::Stop { id: id.clone(), run });
                effects.push(Effect::OverdueAt { id, run, at: turn.now.saturating_add(child.rule.stop_within) });
                return;
            }
        }
        if let Some(ending) = &self.ending {
            if !self.ended {
                self.ended = true;
                effects.push(match ending {
                    Ending::Stop => Effect::Finish,
                    Ending::Fail(reason) => Effect::FailUpwards { reason: reason.clone() },
                });
            }
            return;
        }
        let barrier = self.barriers.first().copied().unwrap_or(u64::MAX);
        let Some(position) = self.to_start.first().copied().filter(|position| *position < barrier) else {
            if !self.ready {
                self.ready = true;
                effects.push(Effect::Ready);
            }
            return;
        };
        self.to_start.remove(&position);
        if let Some(child) = self.children.get_mut(&position) {
            self.next_run += 1;
            child.run = self.next_run;
            child.phase = Phase::Starting;
            self.busy = Some(position);
            effects.push(Effect::Start { id: child.id.clone(), run: child.run });
        }
    }
}

/// Returns the restart delay after consecutive failures. It doubles from the minimum up to the maximum. Half of it is
/// random, so that children that failed together do not restart together.
fn backoff(turn: Turn, failures_in_a_row: u32, salt: u64) -> Duration {
    let doublings = failures_in_a_row.saturating_sub(1).min(16);
    let full = SUPERVISION_BACKOFF_MIN.saturating_mul(1 << doublings).min(SUPERVISION_BACKOFF_MAX);
    let half_ms = full.as_millis() as u64 / 2;
    Duration::from_millis(half_ms + turn.random_below(salt, half_ms + 1))
}

impl Behavior for Supervision {
    const NAME: &'static str = "supervision";
    type Event = Event;
    type Effect = Effect;

    fn on(&mut self, turn: Turn, event: Event, effects: &mut Vec<Effect>) {
        match event {
            Event::Begin => {}
            Event::Add { id, .. } if self.ending.is_some() => effects.push(Effect::Forget { id, exit: Exit::Normal }),
            Event::Add { id, rule } => self.insert(id, rule),
            Event::Remove { id } => self.remove(&id, effects),
            Event::Started { id, run } => {
                if let Some(position) = self.position_of(&id, run) {
                    self.started(position, turn.now);
                }
            }
            Event::Exited { id, run, exit } => {
                if let Some(position) = self.position_of(&id, run) {
                    self.exited(turn, position, exit, effects);
                }
            }
            Event::Due { id, run } => {
                if let Some(position) = self.position_of(&id, run) {
                    self.due(position);
                }
            }
            Event::Overdue { id, run } => {
                if let Some(position) = self.position_of(&id, run) {
                    self.overdue(turn, position, effects);
                }
            }
            Event::Stop => self.end(Ending::Stop),
        }
        self.proceed(turn, effects);
    }
}

#[cfg(test)]
mod tests;
