//! The leader's behavior during an update run. It compares the run with the nodes' reports and proposes the next steps.
//!
//! The entire run is stored in the Raft log, so a new leader continues where the previous leader stopped. No timer is
//! active unless there is a run.

use core::time::Duration;

use postroad_core::{
    behavior::{Behavior, DeliveryClass, Turn},
    time::{MonotonicTime, WallTime},
};
use serde::{Deserialize, Serialize};

use self::decision::{Decision, DecisionInputs};
use super::{UpdateAction, fleet::Fleet, limits::CHECK_INTERVAL, record::Run};

mod decision;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Coordinator {
    /// The term in which this node is the leader.
    pub term: Option<u64>,
    pub leads_since: MonotonicTime,
    /// Whether there is a run with work to do.
    pub is_active: bool,
    /// Whether a survey, proposal or timer is pending.
    pub is_busy: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    LeadershipChanged {
        term: Option<u64>,
    },
    StateChanged {
        is_active: bool,
    },
    /// The reply to [`Effect::Survey`], with a consistent snapshot of the run and the fleet.
    Surveyed {
        run: Option<Box<Run>>,
        fleet: Box<Fleet>,
    },
    /// A proposal or leadership transfer finished, successfully or not.
    Done,
    SurveyTimer,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Effect {
    Survey,
    /// Send [`Event::SurveyTimer`] later.
    SurveyAfter {
        after: Duration,
    },
    Propose {
        action: UpdateAction,
    },
    /// Transfer leadership to another control node, so that this node can be updated.
    StepDown,
}

impl postroad_core::behavior::Event for Event {
    fn kind(&self) -> &'static str {
        match self {
            Self::LeadershipChanged { .. } => "leadership-changed",
            Self::StateChanged { .. } => "state-changed",
            Self::Surveyed { .. } => "surveyed",
            Self::Done => "done",
            Self::SurveyTimer => "survey-timer",
        }
    }

    fn class(&self) -> DeliveryClass {
        match self {
            Self::LeadershipChanged { .. } => DeliveryClass::Latest { key: 0 },
            Self::StateChanged { .. } => DeliveryClass::Latest { key: 1 },
            _ => DeliveryClass::Internal,
        }
    }
}

impl Coordinator {
    fn decide(&self, now: MonotonicTime, wall: WallTime, run: Option<&Run>, fleet: &Fleet) -> Effect {
        let leads_for = now.duration_since(self.leads_since);
        let run = if self.term.is_some() { run } else { None };
        match run.map(|run| (run.changed, DecisionInputs { run, fleet, wall, leads_for }.decide())) {
            Some((seen, Decision::Advance(transitions))) => {
                Effect::Propose { action: UpdateAction::Advance { seen, transitions } }
            }
            Some((_, Decision::StepDown)) => Effect::StepDown,
            Some((_, Decision::Wait)) | None => Effect::SurveyAfter { after: CHECK_INTERVAL },
        }
    }
}

impl Behavior for Coordinator {
    const NAME: &'static str = "coordinator";
    type Event = Event;
    type Effect = Effect;

    fn on(&mut self, turn: Turn, event: Event, effects: &mut Vec<Effect>) {
        match event {
            Event::LeadershipChanged { term } => {
                if core::mem::replace(&mut self.term, term) != term {
                    self.leads_since = turn.now;
                }
            }
            Event::StateChanged { is_active } => self.is_active = is_active,
            Event::Surveyed { run, fleet } => effects.push(self.decide(turn.now, turn.wall, run.as_deref(), &fleet)),
            Event::Done => effects.push(Effect::SurveyAfter { after: CHECK_INTERVAL }),
            Event::SurveyTimer => self.is_busy = false,
        }
        if self.term.is_some() && self.is_active && !self.is_busy {
            self.is_busy = true;
            effects.push(Effect::Survey);
        }
    }
}
