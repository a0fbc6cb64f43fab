//! The leader's part in a run: it compares the run with what the nodes report, and proposes what comes next.
//!
//! The log has the whole run, so a new leader continues where the last one stopped. No timer runs without a run.

use core::time::Duration;

use postroad_core::{
    behavior::{Behavior, DeliveryClass, Turn},
    time::{MonotonicTime, WallTime},
};
use serde::{Deserialize, Serialize};

use self::decision::{Decision, Situation};
use super::{UpdateAction, fleet::Fleet, limits::CHECK_INTERVAL, record::Run};

mod decision;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Coordinator {
    /// The term in which this node leads.
    pub term: Option<u64>,
    pub leads_since: MonotonicTime,
    /// Whether there is a run with work to do.
    pub is_active: bool,
    /// Whether a survey, a proposal or a timer is under way.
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
    /// The answer to [`Effect::Survey`]: the run and the fleet at the same moment.
    Surveyed {
        run: Option<Box<Run>>,
        fleet: Box<Fleet>,
    },
    /// A proposal or the transfer of leadership has ended, however it went.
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
    /// Have another control node lead, so that this one can be replaced.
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
        match run.map(|run| (run.changed, Situation { run, fleet, wall, leads_for }.decide())) {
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
