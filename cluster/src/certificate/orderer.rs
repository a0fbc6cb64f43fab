//! The behavior that orders certificates on a control node. It decides when to start an order, and when to abandon an
//! order that no node is running.
//!
//! This module never holds a key, not even an encrypted one. Keys stay in the actor, and a [`Task`] only says what to
//! do with them.
//!
//! - `run` has the steps of one order.
//! - `setback` describes why a step failed.

mod run;
mod setback;

use core::time::Duration;

use postroad_core::{
    behavior::{Behavior, DeliveryClass, Turn},
    time::{MonotonicTime, WallTime},
};
use serde::{Deserialize, Serialize};

use self::run::{Next, Run};
pub use self::{
    run::{Account, Answer, Task},
    setback::Setback,
};
use super::{
    limits::{ORDER_PAUSE, ORDER_TIMEOUT},
    schedule::{Agenda, Step},
};
use crate::{
    id::{NodeId, Version},
    refusal::Refusal,
};

/// The longest wait before the wall clock is checked again, because that clock may jump.
const WAIT_MAX: Duration = Duration::from_mins(1);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Orderer {
    me: NodeId,
    survey: Survey,
    /// The version of the state that `survey` was made from.
    version: Version,
    phase: Phase,
    /// The number of the current call. Results of other calls are ignored.
    call: u64,
    /// The last order whose end this node recorded. A survey may still show it.
    ended: Option<Version>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Phase {
    Idle,
    /// Waiting, because the cluster failed to record a step.
    Paused,
    Beginning {
        host: String,
        at: MonotonicTime,
    },
    Running(Box<Run>),
}

/// The relevant parts of the cluster state and the nodes' reports. It is empty on a node that has nothing to do.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Survey {
    pub leads: bool,
    pub agenda: Agenda,
    /// The number of nodes that are ready to answer the current order's challenge.
    pub confirmed: usize,
    /// The names of the nodes that may not be ready yet.
    pub silent: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    /// `version` and `time` come from the cluster state.
    Surveyed {
        version: Version,
        time: WallTime,
        survey: Box<Survey>,
    },
    Answered {
        call: u64,
        answer: Answer,
    },
    /// `retry_after` is the delay that the CA requested.
    Failed {
        call: u64,
        setback: Setback,
        retry_after: Duration,
    },
    Timer,
    Deadline,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Effect {
    /// Send a survey, even if nothing has changed.
    Survey,
    /// Record in the cluster state that this node is starting an order.
    Begin {
        call: u64,
        host: String,
    },
    /// Perform this task, and cancel the previous call.
    Call {
        call: u64,
        order: Version,
        task: Task,
    },
    /// Cancel the last call and the deadline, and discard the order's keys.
    Close,
    /// Set the timer, replacing the previous one.
    SetTimer(Duration),
    SetDeadline(MonotonicTime),
    Log(Notice),
}

/// A message for the node's log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Notice {
    Issued { host: String },
    NotIssued { host: String, reason: String },
    NotRecorded(Refusal),
    AccountRejected,
    AccountDeactivated,
    AccountStillActive,
}

impl postroad_core::behavior::Event for Event {
    fn kind(&self) -> &'static str {
        match self {
            Self::Surveyed { .. } => "surveyed",
            Self::Answered { .. } => "answered",
            Self::Failed { .. } => "failed",
            Self::Timer => "timer",
            Self::Deadline => "deadline",
        }
    }

    fn class(&self) -> DeliveryClass {
        match self {
            Self::Surveyed { .. } => DeliveryClass::Latest { key: 0 },
            Self::Answered { .. } | Self::Failed { .. } | Self::Timer | Self::Deadline => DeliveryClass::Internal,
        }
    }
}

impl Orderer {
    #[must_use]
    pub fn new(me: NodeId) -> Self {
        Self { me, survey: Survey::default(), version: Version(0), phase: Phase::Idle, call: 0, ended: None }
    }

    /// Decides what to do next while this node has no order.
    fn plan(&mut self, turn: Turn, time: WallTime, effects: &mut Vec<Effect>) {
        let agenda = &self.survey.agenda;
        if !self.survey.leads || agenda.order.as_ref().is_some_and(|order| Some(order.id) == self.ended) {
            return;
        }
        match agenda.step(self.me, turn.wall.max(time)) {
            Step::Wait(until) => effects.extend(until.map(|at| Effect::SetTimer(at.since(turn.wall).min(WAIT_MAX)))),
            Step::Order { host } => {
                self.call += 1;
                effects.push(Effect::Begin { call: self.call, host: host.clone() });
                self.phase = Phase::Beginning { host, at: turn.now };
            }
            Step::Abandon { order, failure } => {
                let host = agenda.order.as_ref().map_or_default(|order| order.host.clone());
                self.phase = Phase::Running(Box::new(Run::new(order, host, turn.now)));
                self.proceed(Next::Call(Task::RecordFailure(failure)), effects);
            }
        }
    }

    fn proceed(&mut self, next: Next, effects: &mut Vec<Effect>) {
        let Phase::Running(run) = &mut self.phase else { return };
        match next {
            Next::Wait => {}
            Next::Call(task) => {
                self.call += 1;
                run.calls(task.clone());
                effects.push(Effect::Call { call: self.call, order: run.order, task });
            }
            Next::End => {
                self.ended = Some(run.order);
                self.phase = Phase::Idle;
                effects.extend([Effect::Close, Effect::Survey]);
            }
            Next::NotRecorded(refusal) => self.pause(refusal, effects),
        }
    }

    /// Drops the order and waits for `ORDER_PAUSE`. If the state still has the order then, it is abandoned as after a
    /// restart of this node.
    fn pause(&mut self, refusal: Refusal, effects: &mut Vec<Effect>) {
        self.phase = Phase::Paused;
        effects.extend([Effect::Close, Effect::Log(Notice::NotRecorded(refusal)), Effect::SetTimer(ORDER_PAUSE)]);
    }
}

impl Behavior for Orderer {
    const NAME: &'static str = "orderer";
    type Event = Event;
    type Effect = Effect;

    fn on(&mut self, turn: Turn, event: Event, effects: &mut Vec<Effect>) {
        if let Event::Surveyed { version, survey, .. } = &event {
            self.version = *version;
            self.survey.clone_from(survey);
        }
        let next = match (&mut self.phase, event) {
            (_, Event::Answered { call, .. } | Event::Failed { call, .. }) if call != self.call => return,
            (Phase::Idle, Event::Surveyed { time, .. }) => return self.plan(turn, time, effects),
            (Phase::Idle | Phase::Paused, Event::Timer) => {
                self.phase = Phase::Idle;
                return effects.push(Effect::Survey);
            }
            (Phase::Beginning { host, at }, Event::Answered { answer: Answer::Recorded(order), .. }) => {
                // The deadline counts from before the log entry, so this node aborts before another node may take over.
                effects.push(Effect::SetDeadline(at.saturating_add(ORDER_TIMEOUT)));
                let run = Run::new(order, host.clone(), *at);
                let next = run.on_survey(self.version, &self.survey);
                self.phase = Phase::Running(Box::new(run));
                next
            }
            (Phase::Beginning { .. }, Event::Failed { setback: Setback::Cluster(refusal), .. }) => {
                return self.pause(refusal, effects);
            }
            (Phase::Running(run), Event::Surveyed { .. }) => run.on_survey(self.version, &self.survey),
            (Phase::Running(run), Event::Answered { answer, .. }) => run.on_response(answer, &self.survey, effects),
            (Phase::Running(run), Event::Failed { setback, retry_after, .. }) => {
                run.failed(turn.now, setback, retry_after, effects)
            }
            (Phase::Running(run), Event::Timer) => run.timer(&self.survey, effects),
            (Phase::Running(run), Event::Deadline) => run.deadline(effects),
            (Phase::Idle | Phase::Paused | Phase::Beginning { .. }, _) => return,
        };
        self.proceed(next, effects);
    }
}

#[cfg(test)]
mod tests;
