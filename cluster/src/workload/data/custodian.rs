//! The custodian: the replication agent for one workload's data on one host. It first reconciles the host's record with
//! the cluster's view, and then sends or receives copies. It runs one job at a time.
//!
//! The custodian receives only views that are already on the node's disk, so a restart never reverts it to an older
//! view.
//!
//! Each state transition is a method of [`State`]:
//!
//! | From | Transition | Condition | To |
//! |---|---|---|---|
//! | `Unread` | `start` | It is time to read the record. | `Running` |
//! | `Idle` | `start` | A record job is due, or otherwise a copy. | `Running` |
//! | `Running` | `await_stop` | A move's copy needs the replica to stop. | `AwaitingStop` |
//! | `AwaitingStop` | `send_rest` | The view shows that the replica is stopping. | `SendingRest` |
//! | `Running`, `AwaitingStop`, `SendingRest` | `cancel` | The job is a copy that may not continue. | `Cancelling` |
//! | Any state with a job | `complete` | The job succeeded. | `Idle` |
//! | Any state with a job | `abandon` | The job failed or was canceled. | `Unread` |
//!
//! The submodules contain the decisions:
//!
//! - `duty` chooses the job that reconciles the record with the view.
//! - `copies` decides which copies the view allows.
//! - `schedule` decides which copy an owner sends next, and when.
//! - `standing` holds the status of the data, decides whether anything may start on it, and builds the report.

use core::time::Duration;

use postroad_core::{
    behavior::{Behavior, Turn},
    retry::backoff,
    time::MonotonicTime,
};
use serde::{Deserialize, Serialize};

use self::{
    duty::{JobInputs, RequiredJob},
    schedule::Schedule,
    state::FailedJob,
};
pub use self::{
    event::{Effect, Event, Job, Outcome},
    standing::{ActiveTransfer, KnownCopy, Recorded, Standing, Transfer},
    state::{RunningJob, State},
};
use super::{ChangeStep, DataRoot, DataTrouble, DataView, TroubleKind};
use crate::id::{NodeId, Version};

mod copies;
mod duty;
mod event;
mod schedule;
mod standing;
mod state;

/// The backoff before a failed record job is retried. Both bounds are short, because a move may have the replica
/// stopped in the meantime, and a remounted disk should be picked up quickly.
const RETRY_MIN: Duration = Duration::from_millis(200);
const RETRY_MAX: Duration = Duration::from_secs(15);

/// A host's knowledge of one workload's data, and the job that it is running on that data.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Custodian {
    pub me: NodeId,
    /// The cluster's view of the data. Without a view, the host only reads its record, because the record may show that
    /// another node is the owner, and nothing may start here in that case.
    pub view: Option<Box<DataView>>,
    pub standing: Standing,
    pub state: State,
    /// The latest failure of a record job. It is kept when the record is reread, which happens after each failure.
    failed: Option<FailedJob>,
    /// The node that is offering a copy. It has opened a stream, which this host has not accepted or rejected yet.
    offer: Option<NodeId>,
    schedule: Schedule,
    /// The time to which the actor's timer is set.
    wakes_at: Option<MonotonicTime>,
}

impl Behavior for Custodian {
    const NAME: &'static str = "custodian";
    type Event = Event;
    type Effect = Effect;

    fn on(&mut self, turn: Turn, event: Event, effects: &mut Vec<Effect>) {
        let standing_before = self.standing.clone();
        let first_effect = effects.len();

        match event {
            Event::ViewChanged { view } => self.replace_view(turn.now, view),
            Event::JobEnded { outcome } => self.end_job(turn, outcome, effects),
            Event::AwaitsStop => self.state.await_stop(),
            Event::Offered { from } => self.on_offer(turn.now, from),
            Event::CheckFailed { kind, reason } => self.on_check_failed(turn, kind, reason),
            Event::Timer => self.wakes_at = None,
        }

        let wakes_at = self.advance(turn, effects);
        if wakes_at != self.wakes_at {
            self.wakes_at = wakes_at;
            effects.push(Effect::WakeAt { at: wakes_at });
        }

        self.standing.trouble = self.error_to_report();
        self.standing.sending = self.state.active_transfer();
        if self.standing != standing_before {
            let standing = Box::new(self.standing.clone());
            let is_news = self.standing.needs_report_after(&standing_before);
            // Publish first, because the actor reads the published standing when it starts a job or rejects an offer.
            effects.insert(first_effect, Effect::Publish { standing, is_news });
        }
    }
}

// Event handlers.
impl Custodian {
    #[must_use]
    pub fn new(me: NodeId) -> Self {
        Self {
            me,
            view: None,
            standing: Standing::default(),
            state: State::Unread,
            failed: None,
            offer: None,
            schedule: Schedule::default(),
            wakes_at: None,
        }
    }

    fn replace_view(&mut self, now: MonotonicTime, view: Option<Box<DataView>>) {
        let former_view = core::mem::replace(&mut self.view, view);
        let former_view = former_view.as_deref();
        let view = self.view.as_deref();

        if former_view.map(ownership_period) != view.map(ownership_period) {
            self.schedule = Schedule::default();
        }
        let is_to_discard = view.is_some_and(|view| view.ownership.discarding.contains(&self.me));
        if !is_to_discard {
            self.standing.is_discarded = false;
        }
        if let Some(view) = view
            && former_view != Some(view)
        {
            let has_new_root = former_view.is_some_and(|former| copies::is_missing_a_root(&former.roots, view));
            self.schedule.adapt_to_view(view, has_new_root);
            // An operator may have fixed the cause of the failure.
            self.end_wait_for_retry(now);
        }
    }

    fn on_offer(&mut self, now: MonotonicTime, from: NodeId) {
        self.offer = Some(from);
        // Retry a failed job immediately, because the owner is waiting for a response and this host cannot accept the
        // copy until that job succeeds.
        self.end_wait_for_retry(now);
    }

    fn end_wait_for_retry(&mut self, now: MonotonicTime) {
        if let Some(failed) = &mut self.failed {
            failed.retry_at = now;
        }
    }

    /// Handles a failure of the check that runs before a replica starts. It counts as a failure of the job that will
    /// check the roots again, so it is reported and that job runs after a backoff.
    fn on_check_failed(&mut self, turn: Turn, kind: TroubleKind, reason: String) {
        self.standing.checked_roots = None;
        if let RequiredJob::Run(job) = self.required_job() {
            let trouble = self.local_error(kind, reason);
            self.plan_retry(turn, job, trouble);
        }
    }

    fn end_job(&mut self, turn: Turn, outcome: Outcome, effects: &mut Vec<Effect>) {
        let Some(RunningJob { job, roots }) = self.state.running_job().cloned() else { return };
        match outcome {
            Outcome::Done { record } => {
                self.state.complete();
                self.standing.replace_record(turn, record);
                self.on_job_succeeded(job, roots);
            }
            Outcome::Failed { kind, reason } => {
                self.abandon_job(job);
                self.record_failure(turn, job, kind, reason, effects);
            }
            Outcome::Cancelled => self.abandon_job(job),
        }
    }

    fn on_job_succeeded(&mut self, job: Job, roots: Vec<DataRoot>) {
        match job {
            Job::CreateOwnerRecord { .. } | Job::TakeOver { .. } | Job::ConfirmOwner { .. } | Job::StandBy { .. } => {
                self.standing.checked_roots = Some(roots);
            }
            Job::StepDown { .. } => self.standing.checked_roots = None,
            Job::Discard => {
                self.standing.checked_roots = None;
                self.standing.is_discarded = true;
            }
            Job::Send(transfer) => {
                // A copy may finish before its cancellation arrives. If it is missing a new root, the next copy is due
                // immediately.
                let is_missing_a_root =
                    self.view.as_deref().is_some_and(|view| copies::is_missing_a_root(&roots, view));
                let copy = if is_missing_a_root { None } else { self.standing.record.and_then(|record| record.copy) };
                self.schedule.record_sent(transfer, copy);
            }
            Job::ReadRecord | Job::Receive { .. } => {}
        }

        // Clear the failure, unless this job was only the reread that follows every failure. A successful read does not
        // fix another job that failed.
        let has_read_failed = self.failed.as_ref().is_some_and(|failed| failed.job == Job::ReadRecord);
        if job != Job::ReadRecord || has_read_failed {
            self.failed = None;
        }
    }

    /// Forgets what an unfinished job may have changed, so that it is read and checked again.
    fn abandon_job(&mut self, job: Job) {
        self.state.abandon();
        let is_read_only_job = matches!(job, Job::ReadRecord | Job::Send(_));
        if !is_read_only_job {
            self.standing.checked_roots = None;
        }
    }

    fn record_failure(&mut self, turn: Turn, job: Job, kind: TroubleKind, reason: String, effects: &mut Vec<Effect>) {
        match job {
            Job::Send(transfer) => self.on_send_failed(turn, transfer, kind, reason),
            // The owner reports why a copy failed.
            Job::Receive { .. } => {}
            _ => {
                let trouble = self.local_error(kind, reason);
                // Keep an offer pending only if a retry may succeed.
                if kind != TroubleKind::Failed {
                    self.reject_offer(trouble.clone(), effects);
                }
                self.plan_retry(turn, job, trouble);
            }
        }
    }

    fn on_send_failed(&mut self, turn: Turn, transfer: Transfer, kind: TroubleKind, reason: String) {
        // A root is missing. It may have been lost, or it may be new and get created by the next start. Check the roots
        // again to find out which.
        if kind == TroubleKind::Lost {
            self.standing.checked_roots = None;
        }
        // The leader interprets `Lost` and `Superseded` as "the owner has lost its data". The error may come from the
        // standby, which must not be able to cause that conclusion, so downgrade both kinds.
        let kind = match kind {
            TroubleKind::Lost => TroubleKind::Failed,
            TroubleKind::Superseded => TroubleKind::Unsound,
            other => other,
        };
        if let Some(view) = &self.view {
            self.schedule.record_failure(turn, view, transfer, DataTrouble { kind, reason, of_move: None });
        }
    }

    fn plan_retry(&mut self, turn: Turn, job: Job, trouble: DataTrouble) {
        let count = match &self.failed {
            Some(failed) if failed.job == job => failed.count.saturating_add(1),
            _ => 1,
        };
        let wait = backoff(&turn, count, RETRY_MIN, RETRY_MAX);
        let retry_at = turn.now.saturating_add(wait);
        self.failed = Some(FailedJob { job, trouble, count, retry_at });
    }
}

// The steps that run after every event.
impl Custodian {
    /// Starts, cancels or continues a job. Returns the time at which the next job is due, if it has to wait for one.
    fn advance(&mut self, turn: Turn, effects: &mut Vec<Effect>) -> Option<MonotonicTime> {
        match &self.state {
            State::Unread | State::Idle => return self.start_next_job(turn, effects),
            State::Running(running) | State::AwaitingStop(running) | State::SendingRest(running)
                if !self.is_still_needed(running) =>
            {
                self.state.cancel();
                effects.push(Effect::CancelJob);
            }
            State::AwaitingStop(_) if self.is_replica_stopping() => {
                self.state.send_rest();
                effects.push(Effect::SendRest);
            }
            State::Running(_) | State::AwaitingStop(_) | State::SendingRest(_) | State::Cancelling(_) => {}
        }
        None
    }

    /// Starts the next job if it is due. Otherwise, returns when that job will be due, if there is one.
    fn start_next_job(&mut self, turn: Turn, effects: &mut Vec<Effect>) -> Option<MonotonicTime> {
        let (due_at, job) = match self.required_job() {
            RequiredJob::Run(job) => match &self.failed {
                Some(failed) if failed.job == job => (failed.retry_at, job),
                _ => (turn.now, job),
            },
            RequiredJob::Nothing => {
                self.failed = None;
                self.choose_next_copy(turn)?
            }
            RequiredJob::Blocked { kind, reason } => {
                let trouble = self.local_error(kind, reason);
                self.reject_offer(trouble, effects);
                return None;
            }
        };
        if due_at > turn.now {
            return Some(due_at);
        }
        let roots = self.view.as_ref().map_or_default(|view| view.roots.clone());
        self.state.start(RunningJob { job, roots });
        effects.push(Effect::StartJob { job, view: self.view.clone() });
        None
    }

    /// Accepts an offered copy, or otherwise consults the owner's schedule. Returns the job and the time when it is
    /// due.
    ///
    /// An offer that the view does not allow stays open, because the owner may have a newer view that this host is
    /// about to store. The actor that holds the stream rejects the offer after a timeout. If the offer is accepted
    /// after that, its job finds no stream and fails, and the failure is not reported.
    fn choose_next_copy(&mut self, turn: Turn) -> Option<(MonotonicTime, Job)> {
        let view = self.view.as_deref()?;
        if let Some(from) = self.offer
            && copies::may_receive(self.me, view, from)
        {
            self.offer = None;
            return Some((turn.now, Job::Receive { from }));
        }
        if !copies::may_send(self.me, view) {
            return None;
        }
        let record = self.standing.record_for(view.added)?;
        let (due_at, transfer) = self.schedule.choose_next(turn, view, record.copy.as_ref())?;
        Some((due_at, Job::Send(transfer)))
    }

    fn reject_offer(&mut self, trouble: DataTrouble, effects: &mut Vec<Effect>) {
        if self.offer.is_some() {
            self.offer = None;
            effects.push(Effect::RefuseOffer { trouble });
        }
    }

    /// Whether a running job should continue. Only copies are canceled, either because the view forbids the copy or
    /// because a record job must run first.
    fn is_still_needed(&self, running: &RunningJob) -> bool {
        let view = self.view.as_deref();
        let is_allowed = match running.job {
            Job::Receive { from } => {
                // If the owner has opened another stream, it has abandoned this stream.
                let is_stream_abandoned = self.offer == Some(from);
                !is_stream_abandoned && view.is_some_and(|view| copies::may_receive(self.me, view, from))
            }
            Job::Send(transfer) => {
                let awaits_stop = self.state.has_asked_for_stop();
                let active = ActiveTransfer { transfer, awaits_stop };
                view.is_some_and(|view| copies::may_keep_sending(self.me, view, active, &running.roots))
            }
            _ => return true,
        };
        is_allowed && self.required_job() == RequiredJob::Nothing
    }

    fn is_replica_stopping(&self) -> bool {
        self.view.as_deref().is_some_and(|view| copies::is_at_step(view, ChangeStep::Stopping))
    }

    /// What the host has to do before it may send or receive copies.
    fn required_job(&self) -> RequiredJob {
        if !self.state.knows_record() {
            return RequiredJob::Run(Job::ReadRecord);
        }
        let Some(view) = self.view.as_deref() else { return RequiredJob::Nothing };
        let inputs = JobInputs { me: self.me, view, standing: &self.standing, failed: self.failed.as_ref() };
        inputs.required_job()
    }

    /// A report can hold only one error. Move errors take priority, then record errors, then copy errors.
    fn error_to_report(&self) -> Option<DataTrouble> {
        if let Some(trouble) = self.schedule.move_error() {
            return Some(trouble);
        }
        if let RequiredJob::Blocked { kind, reason } = self.required_job() {
            return Some(self.local_error(kind, reason));
        }
        if let Some(failed) = &self.failed {
            return Some(failed.trouble.clone());
        }
        self.schedule.copy_error()
    }

    /// Creates an error for this host's own data. If the error is not transient, it also aborts any move that involves
    /// this host.
    fn local_error(&self, kind: TroubleKind, reason: String) -> DataTrouble {
        let related_move = if kind == TroubleKind::Failed { None } else { self.own_move() };
        DataTrouble { kind, reason, of_move: related_move }
    }

    /// The move in progress, if this host is its source or its destination.
    fn own_move(&self) -> Option<Version> {
        let ownership = &self.view.as_ref()?.ownership;
        let change = ownership.change?;
        let is_move = matches!(change.step, ChangeStep::Copying | ChangeStep::Stopping);
        let takes_part = self.me == ownership.owner || self.me == change.to;
        if is_move && takes_part { Some(change.id) } else { None }
    }
}

/// Identifies one period of ownership of one workload. A schedule is valid only for that period.
const fn ownership_period(view: &DataView) -> (Version, u64) {
    (view.added, view.ownership.since)
}
