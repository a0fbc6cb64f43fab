//! The archivist runs the backup and restore tasks of one workload on one host. The code calls such a task an *errand*.
//!
//! Between tasks it cleans up: it rolls back an interrupted restore, and deletes released and expired copies.
//!
//! The archivist keeps no state across restarts, because the log still holds the task and every task can be restarted.
//!
//! - `view`: the instructions that the host receives, and the reports that it sends
//! - `links`: detects symbolic links whose targets are not included in the copies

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

/// How often to look for expired copies. Copies are kept for days, so a precision of hours is enough.
const CLEANUP_INTERVAL: Duration = Duration::from_hours(6);

/// The backoff range after a failed cleanup. A half-restored workload cannot start until the cleanup succeeds.
const CLEANUP_RETRY_MIN: Duration = Duration::from_secs(1);
const CLEANUP_RETRY_MAX: Duration = Duration::from_mins(1);

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Archivist {
    /// The task that the cluster has assigned to this host.
    pub errand: Option<Errand>,
    released: Vec<WallTime>,
    pub state: State,
    /// The progress of that task.
    pub report: Option<ErrandReport>,
    /// The error from the last cleanup, if it failed.
    pub trouble: Option<String>,
    tidy_failures: u32,
    tidy_at: MonotonicTime,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    #[default]
    Idle,
    Tidying,
    /// The task in the report is running.
    Working,
    /// The running task is a restore that is allowed to write.
    Writing,
    /// A task was cancelled and has not stopped yet.
    Cancelling,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    ViewChanged {
        errand: Option<Errand>,
        released: Vec<WallTime>,
    },
    /// The running task has reached this state.
    Progressed {
        state: ErrandState,
    },
    /// The task has ended. `state` is `None` if it was cancelled.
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
    /// Clean up, and send [`Event::Tidied`].
    Tidy,
    /// Run a task, and send [`Event::ErrandEnded`].
    Start {
        errand: Errand,
    },
    /// Allow the restore to write as soon as nothing is using the data.
    AllowWriting,
    Cancel,
    /// Include these values in the node's reports, and send a report immediately.
    Publish {
        report: Option<ErrandReport>,
        trouble: Option<String>,
    },
    /// Send [`Event::Timer`] at this time, replacing any earlier request.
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
        let previous_error = self.trouble.clone();
        match event {
            Event::ViewChanged { errand, released } => self.replace_view(turn.now, errand, released),
            Event::Progressed { state } => self.record_state(state),
            Event::ErrandEnded { state } => self.finish_task(turn.now, state),
            Event::Tidied { failure } => self.finish_cleanup(turn, failure),
            Event::Timer => {}
        }
        self.advance(turn.now, effects);
        if self.report != report_before || self.trouble != previous_error {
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

    /// Whether the running task is still the one that the cluster has assigned.
    fn is_working_on_task(&self) -> bool {
        let has_begun = self.report.as_ref().is_some_and(|report| report.state != ErrandState::Waiting);
        has_begun && matches!(self.state, State::Working | State::Writing)
    }

    fn record_state(&mut self, state: ErrandState) {
        if self.is_working_on_task()
            && let Some(report) = &mut self.report
        {
            report.state = state;
        }
    }

    fn finish_task(&mut self, now: MonotonicTime, state: Option<ErrandState>) {
        if let Some(state) = state {
            self.record_state(state);
        }
        self.state = State::Idle;
        // The task may have left scratch files or a partial restore behind.
        self.tidy_at = now;
    }

    fn finish_cleanup(&mut self, turn: Turn, failure: Option<String>) {
        self.state = State::Idle;
        self.tidy_failures = if failure.is_some() { self.tidy_failures.saturating_add(1) } else { 0 };
        let wait = match &failure {
            Some(_) => backoff(&turn, self.tidy_failures, CLEANUP_RETRY_MIN, CLEANUP_RETRY_MAX),
            None => CLEANUP_INTERVAL,
        };
        self.trouble = failure;
        // Keep an earlier deadline, because a copy may have been released during the cleanup.
        self.tidy_at = self.tidy_at.min(turn.now.saturating_add(wait));
    }

    fn advance(&mut self, now: MonotonicTime, effects: &mut Vec<Effect>) {
        match self.state {
            State::Idle => self.start_next_job(now, effects),
            State::Working | State::Writing if !self.is_working_on_task() => {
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

    /// Starts a cleanup or the assigned task. Cleanup has priority, so that a task finds consistent files and no
    /// leftover scratch files.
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
            // Writing may already be allowed: after a restart in the middle of a restore, the workload is already
            // stopped.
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
