//! The archivist carries out the backups and restores of one workload on one host, which are its *errands*. In between
//! it tidies up: it undoes a restore that was interrupted, and deletes the copies that are released or outdated.
//!
//! It keeps nothing across a restart. The log still has the errand then, and each can be begun again.
//!
//! - `view`: what the host is told, and what it reports
//! - `links`: which symbolic links lead to files that no copy has

use core::time::Duration;

use postroad_core::{
    behavior::{Behavior, DeliveryClass, Turn},
    retry::backoff,
    time::{MonotonicTime, WallTime},
};
use serde::{Deserialize, Serialize};

use self::view::{Errand, ErrandReport, ErrandState, Task};

mod links;
pub(super) mod stray_link;
pub mod view;

/// How often outdated copies are looked for. They are kept for days, so hours are exact enough.
const TIDY_INTERVAL: Duration = Duration::from_hours(6);

/// The waits after a failure to tidy up. A workload that is half restored cannot start meanwhile.
const TIDY_RETRY_MIN: Duration = Duration::from_secs(1);
const TIDY_RETRY_MAX: Duration = Duration::from_mins(1);

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Archivist {
    /// What the cluster wants of this host.
    pub errand: Option<Errand>,
    released: Vec<WallTime>,
    pub state: State,
    /// How far that errand has come.
    pub report: Option<ErrandReport>,
    /// Why the host could not tidy up.
    pub trouble: Option<String>,
    tidy_failures: u32,
    tidy_at: MonotonicTime,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    #[default]
    Idle,
    Tidying,
    /// The errand of the report runs.
    Working,
    /// That errand is a restore, and may write.
    Writing,
    /// An errand was told to break off, and has not ended yet.
    Cancelling,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    ViewChanged {
        errand: Option<Errand>,
        released: Vec<WallTime>,
    },
    /// The errand that runs has come to this state.
    Progressed {
        state: ErrandState,
    },
    /// It has ended in this state, or without one because it was cancelled.
    ErrandEnded {
        state: Option<ErrandState>,
    },
    Tidied {
        failure: Option<String>,
    },
    Timer,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Effect {
    /// Tidy up, and send [`Event::Tidied`].
    Tidy,
    /// Carry out an errand, and send [`Event::ErrandEnded`].
    Start {
        errand: Errand,
    },
    /// Let the restore write, once nothing runs on the data.
    AllowWriting,
    Cancel,
    /// Hand these to the node's reports, and send one at once.
    Publish {
        report: Option<ErrandReport>,
        trouble: Option<String>,
    },
    /// Send [`Event::Timer`] at this time, in place of any earlier request.
    WakeAt {
        at: MonotonicTime,
    },
}

impl Behavior for Archivist {
    const NAME: &'static str = "archivist";
    type Event = Event;
    type Effect = Effect;

    fn on(&mut self, turn: Turn, event: Event, effects: &mut Vec<Effect>) {
        let report_before = self.report.clone();
        let trouble_before = self.trouble.clone();
        match event {
            Event::ViewChanged { errand, released } => self.replace_view(turn.now, errand, released),
            Event::Progressed { state } => self.note_state(state),
            Event::ErrandEnded { state } => self.end_errand(turn.now, state),
            Event::Tidied { failure } => self.end_tidying(turn, failure),
            Event::Timer => {}
        }
        self.advance(turn.now, effects);
        if self.report != report_before || self.trouble != trouble_before {
            effects.push(Effect::Publish { report: self.report.clone(), trouble: self.trouble.clone() });
        }
    }
}

impl Archivist {
    fn replace_view(&mut self, now: MonotonicTime, errand: Option<Errand>, released: Vec<WallTime>) {
        if released != self.released {
            self.released = released;
            self.tidy_at = now;
        }
        if errand.as_ref().map(|errand| errand.id) != self.report.as_ref().map(|report| report.id) {
            self.report = errand.as_ref().map(|errand| ErrandReport { id: errand.id, state: ErrandState::Waiting });
        }
        self.errand = errand;
    }

    /// Whether the errand that runs is the one that the cluster wants.
    fn is_working_on_errand(&self) -> bool {
        let has_begun = self.report.as_ref().is_some_and(|report| report.state != ErrandState::Waiting);
        has_begun && matches!(self.state, State::Working | State::Writing)
    }

    fn note_state(&mut self, state: ErrandState) {
        if self.is_working_on_errand()
            && let Some(report) = &mut self.report
        {
            report.state = state;
        }
    }

    fn end_errand(&mut self, now: MonotonicTime, state: Option<ErrandState>) {
        if let Some(state) = state {
            self.note_state(state);
        }
        self.state = State::Idle;
        // The errand may have left scratch files, or half of a restore.
        self.tidy_at = now;
    }

    fn end_tidying(&mut self, turn: Turn, failure: Option<String>) {
        self.state = State::Idle;
        self.tidy_failures = if failure.is_some() { self.tidy_failures.saturating_add(1) } else { 0 };
        let wait = match &failure {
            Some(_) => backoff(&turn, self.tidy_failures, TIDY_RETRY_MIN, TIDY_RETRY_MAX),
            None => TIDY_INTERVAL,
        };
        self.trouble = failure;
        // A release that has come meanwhile has made the next round due already.
        self.tidy_at = self.tidy_at.min(turn.now.saturating_add(wait));
    }

    fn advance(&mut self, now: MonotonicTime, effects: &mut Vec<Effect>) {
        match self.state {
            State::Idle => self.start_next_job(now, effects),
            State::Working | State::Writing if !self.is_working_on_errand() => {
                self.state = State::Cancelling;
                effects.push(Effect::Cancel);
            }
            State::Working if self.may_write() => {
                self.state = State::Writing;
                effects.push(Effect::AllowWriting);
            }
            State::Tidying | State::Working | State::Writing | State::Cancelling => {}
        }
    }

    /// Tidying goes first, so that an errand finds whole files and no scratch files of another.
    fn start_next_job(&mut self, now: MonotonicTime, effects: &mut Vec<Effect>) {
        if self.tidy_at <= now {
            self.state = State::Tidying;
            self.tidy_at = MonotonicTime::NEVER;
            effects.push(Effect::Tidy);
        } else if let Some(errand) = &self.errand
            && let Some(report) = &mut self.report
            && report.state == ErrandState::Waiting
        {
            report.state = ErrandState::Opening;
            self.state = State::Working;
            effects.push(Effect::Start { errand: errand.clone() });
            // After a restart in the middle of a restore, the workload is stopped already.
            self.advance(now, effects);
        } else {
            effects.push(Effect::WakeAt { at: self.tidy_at });
        }
    }

    fn may_write(&self) -> bool {
        matches!(self.errand, Some(Errand { task: Task::Restore { may_write: true, .. }, .. }))
    }
}

impl postroad_core::behavior::Event for Event {
    fn kind(&self) -> &'static str {
        match self {
            Self::ViewChanged { .. } => "view-changed",
            Self::Progressed { .. } => "progressed",
            Self::ErrandEnded { .. } => "errand-ended",
            Self::Tidied { .. } => "tidied",
            Self::Timer => "timer",
        }
    }

    fn class(&self) -> DeliveryClass {
        match self {
            Self::ViewChanged { .. } => DeliveryClass::Latest { key: 0 },
            Self::Progressed { .. } | Self::ErrandEnded { .. } | Self::Tidied { .. } | Self::Timer => {
                DeliveryClass::Internal
            }
        }
    }
}
