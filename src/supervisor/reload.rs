//! Implements a reload, in which the supervisor replaces one worker with the next. Reloads are queued and run one at a
//! time.
//!
//! The new worker is a *candidate* until the old worker has exited. A failure before that point changes nothing, and a
//! later failure rolls back to the previous binary. [`Phase`] lists the steps in order.

use std::{
    io, mem,
    path::{Path, PathBuf},
    time::Duration,
};

use postroad_host::{
    config::pinned::Texts,
    output::format,
    system::{
        handover::{
            channel::Received,
            message::{Cause, Note, Order, Outcome, Reload, Request},
        },
        systemd,
    },
};
use postroad_services::release::choice::{self, Choice, Ending};
use rustix::process::{Pid, WaitStatus};

use super::{
    life::Supervisor,
    program::Program,
    state::{Service, Setup},
    worker::{Stage, Worker, describe_exit, detected_cause},
};

/// How long a candidate may take for its check, and then to become ready.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// How long the old worker may take to reread its files or to hand over. Its own timeouts add up to less than one
/// minute.
const LEAVE_TIMEOUT: Duration = Duration::from_mins(2);

/// The supervisor rolls back after this many consecutive workers of a new binary have failed soon after starting. A
/// single failure may be a coincidence.
const FAILURES_MAX: u32 = 3;

/// The maximum number of queued reloads. Further reloads are deferred, because they would all read the same files.
const QUEUE_MAX: usize = 4;

/// How many reloads the report lists.
const REPORTED_MAX: usize = 8;
const _: () = assert!(QUEUE_MAX + 2 <= REPORTED_MAX, "the report must fit every unfinished reload");

/// A queued reload.
#[derive(Debug)]
pub(super) struct Queued {
    force: bool,
    /// Whether to keep the worker if it can apply every change in place, as after SIGHUP.
    is_lazy: bool,
}

/// The reload in progress. Its entry in the report is the oldest unfinished one.
#[derive(Debug)]
pub(super) struct Step {
    phase: Phase,
    force: bool,
    /// The binary that the reload starts. It is `None` for a standalone balancer, which always runs the host's binary.
    choice: Option<Choice>,
    /// When the current phase times out.
    deadline: Option<Duration>,
    /// The candidate's binary and configuration. They move to the supervisor's state when the trial starts.
    setup: Option<Setup>,
    /// The candidate's process, until the trial starts. It is `None` if the candidate died during the handover.
    candidate: Option<Worker>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The old worker reads its files again, and tries to apply them itself. Only a lazy reload waits for this.
    Refreshing,
    /// The candidate checks the configuration and the data.
    Checking,
    /// The candidate has passed its check. The old worker gets the order to hand over as soon as it is ready.
    Checked,
    /// The old worker hands over.
    Leaving,
    /// The candidate has become the worker, and is not ready yet.
    Trial,
}

impl Step {
    pub(super) const fn deadline(&self) -> Option<Duration> {
        self.deadline
    }

    pub(super) const fn candidate(&self) -> Option<&Worker> {
        self.candidate.as_ref()
    }

    pub(super) fn is_refreshing(&self) -> bool {
        self.phase == Phase::Refreshing
    }

    pub(super) fn is_trial(&self) -> bool {
        self.phase == Phase::Trial
    }

    /// Starts the binary at `path` as the candidate.
    fn spawn_candidate(&mut self, service: &Service, path: &Path) -> io::Result<()> {
        let program = Program::open(path)?;
        let setup = self.setup.insert(Setup::new(program, self.choice.clone(), Texts::default()));
        self.candidate = Some(service.spawn(setup, true)?);
        Ok(())
    }
}

/// Returns the path of the binary that a reload starts.
fn program_path(choice: Option<&Choice>, service: &Service) -> PathBuf {
    match choice {
        Some(choice) => choice.program.clone(),
        None => service.host_program.clone(),
    }
}

/// Describes a candidate that exited during its check without reporting an error.
fn unexplained_exit(program: &Path, status: WaitStatus) -> Cause {
    let guess = if status.exit_status().is_some() {
        ", which can mean that this release does not support handover"
    } else {
        ""
    };
    detected_cause(format!("the binary {} {} during its check{guess}", program.display(), describe_exit(status)))
}

impl Supervisor {
    /// Adds a reload to the queue and to the report. If the queue is full, the reload is reported as deferred.
    pub(super) fn enqueue(&mut self, Request { force, tag }: Request, is_lazy: bool) {
        // One lazy reload in the queue is enough, because a second one would read the same files.
        if is_lazy && self.queue.iter().any(|queued| queued.is_lazy) {
            return;
        }
        let mut reload = Reload { tag, at_ms: format::now().0, ..Reload::default() };
        if self.queue.len() < QUEUE_MAX {
            self.queue.push_back(Queued { force, is_lazy });
        } else {
            reload.outcome = Outcome::Deferred;
            reload.reason = Some(format!("{QUEUE_MAX} other reloads are waiting"));
        }
        let reloads = &mut self.state.report.reloads;
        if reloads.len() >= REPORTED_MAX
            && let Some(oldest_ended) = reloads.iter().position(|reload| reload.outcome != Outcome::UnderWay)
        {
            reloads.remove(oldest_ended);
        }
        reloads.push(reload);
        self.publish();
    }

    /// Returns the report's entry for the reload in progress.
    fn reported_reload(&mut self) -> Option<&mut Reload> {
        self.state.report.reloads.iter_mut().find(|reload| reload.outcome == Outcome::UnderWay)
    }

    fn enter_phase(&mut self, phase: Phase, timeout: Duration) {
        if let Some(step) = &mut self.reload {
            step.phase = phase;
            step.deadline = Some(self.now + timeout);
        }
    }

    /// Advances the reload in progress, or starts the next queued reload if there is none.
    pub(super) fn advance_reload(&mut self) {
        let worker_stage = self.state.worker.as_ref().map(|worker| worker.stage);
        self.advance_phase(worker_stage);
        // Queued reloads wait while a worker is starting, stopping or handing over.
        if !matches!(worker_stage, None | Some(Stage::Ready)) {
            return;
        }
        while self.reload.is_none()
            && let Some(queued) = self.queue.pop_front()
        {
            self.start_reload(&queued);
        }
    }

    /// Handles a phase timeout, or proceeds with a candidate that has passed its check.
    fn advance_phase(&mut self, worker_stage: Option<Stage>) {
        let now = self.now;
        let Some(step) = &mut self.reload else { return };
        let phase = step.phase;
        let force = step.force;
        if step.deadline.is_some_and(|deadline| deadline <= now) {
            step.deadline = None;
            self.on_timeout(phase);
        } else if phase == Phase::Checked && worker_stage == Some(Stage::Ready) {
            self.enter_phase(Phase::Leaving, LEAVE_TIMEOUT);
            self.send_order(&Order::HandOver { force });
        } else if phase == Phase::Checked && worker_stage.is_none() {
            self.on_no_worker();
        }
    }

    /// Kills the process that timed out in `phase`. A worker that is shutting down gracefully has no time limit.
    fn on_timeout(&mut self, phase: Phase) {
        if phase == Phase::Checking {
            let program = self.reported_reload().and_then(|reload| reload.program.clone()).unwrap_or_default();
            let limit = format::duration(START_TIMEOUT);
            let reason = format!("the binary {} did not finish its check within {limit}", program.display());
            self.finish_reload(Outcome::Refused, Some(detected_cause(reason)));
            return;
        }
        let Some(worker) = &mut self.state.worker else { return };
        if phase == Phase::Trial {
            let limit = format::duration(START_TIMEOUT);
            worker.kill(format!("the worker was not ready after {limit}"));
        } else if worker.stage != Stage::Stopping {
            let limit = format::duration(LEAVE_TIMEOUT);
            worker.kill(format!("the worker did not finish its handover within {limit}"));
        }
    }

    /// Chooses the binary and starts a candidate. A lazy reload of the same binary first asks the worker to refresh in
    /// place.
    fn start_reload(&mut self, queued: &Queued) {
        systemd::reloading();
        let service = &self.state.service;
        let choice = service.launch.data.as_ref().map(|data| choice::for_reload(data, &service.host_program));
        let path = program_path(choice.as_ref(), service);
        // A missing file counts as the same binary, so that the worker can still refresh.
        let is_same_program = self.state.current.program.is_at(&path) != Some(false);
        self.reload = Some(Step {
            phase: Phase::Refreshing,
            force: queued.force,
            choice,
            deadline: None,
            setup: None,
            candidate: None,
        });
        if let Some(reload) = self.reported_reload() {
            reload.program = Some(path);
        }
        if queued.is_lazy && is_same_program && self.state.worker.is_some() {
            self.enter_phase(Phase::Refreshing, LEAVE_TIMEOUT);
            self.send_order(&Order::Refresh);
        } else {
            self.start_candidate();
        }
    }

    /// Handles the worker's reply to [`Order::Refresh`]. The `Ok` value says whether the worker applied every change.
    pub(super) fn on_refreshed(&mut self, result: Result<bool, Cause>) {
        if self.reload.as_ref().is_some_and(Step::is_refreshing) {
            match result {
                Ok(true) => self.finish_reload(Outcome::Refreshed, None),
                Ok(false) => self.start_candidate(),
                Err(cause) => self.finish_reload(Outcome::Refused, Some(cause)),
            }
        }
    }

    /// Starts the candidate's check. The reload is rejected if the binary cannot be started.
    fn start_candidate(&mut self) {
        self.enter_phase(Phase::Checking, START_TIMEOUT);
        let Some(step) = &mut self.reload else { return };
        let service = &self.state.service;
        let path = program_path(step.choice.as_ref(), service);
        if let Err(error) = step.spawn_candidate(service, &path) {
            let reason = format!("could not run {}: {error}", path.display());
            self.finish_reload(Outcome::Refused, Some(detected_cause(reason)));
        }
    }

    /// Reads the notes that the candidate has sent, without waiting for more.
    pub(super) fn read_candidate(&mut self) {
        let Some(Step { phase, deadline, setup: Some(setup), candidate: Some(candidate), .. }) = &mut self.reload
        else {
            return;
        };
        loop {
            match candidate.channel.try_receive() {
                Received::Message(Note::Log(settings), _) => setup.log = Some(settings),
                Received::Message(Note::Checked { release }, _) => {
                    setup.release = release;
                    *phase = Phase::Checked;
                    *deadline = None;
                }
                Received::Message(Note::Failed(cause), _) => candidate.failure = Some(cause),
                Received::Message(..) | Received::Unreadable(_) => {}
                Received::Nothing => return,
                Received::Closed => {
                    candidate.is_channel_closed = true;
                    return;
                }
            }
        }
    }

    /// Handles the exit of a child other than the worker. If that child is the candidate, the reload is rejected.
    pub(super) fn on_candidate_exit(&mut self, pid: Pid, status: WaitStatus) {
        self.read_candidate();
        let Some(step) = &mut self.reload else { return };
        let Some(mut candidate) = step.candidate.take_if(|candidate| candidate.pid == pid) else { return };
        // A handover cannot be canceled once it is ordered, so the reload continues and `start_trial` starts another
        // process.
        if step.phase == Phase::Leaving {
            return;
        }
        let program = step.setup.as_ref().map_or_default(|setup| setup.program.path.clone());
        let cause = candidate.failure.take().unwrap_or_else(|| unexplained_exit(&program, status));
        self.finish_reload(Outcome::Refused, Some(cause));
    }

    /// Defers the reload, because the old worker could not hand over and continues to serve.
    pub(super) fn on_deferred(&mut self, reason: String) {
        if self.reload.as_ref().is_some_and(|step| step.phase == Phase::Leaving) {
            self.finish_reload(Outcome::Deferred, Some(detected_cause(reason)));
        }
    }

    /// Records how many connections the old worker has handed over, and how many it has reset.
    pub(super) fn on_leaving(&mut self, kept: u64, reset: u64) {
        if let Some(reload) = self.reported_reload() {
            reload.kept = kept;
            reload.reset = reset;
        }
    }

    /// Continues the reload when no worker is running, whether the last worker handed over or failed.
    pub(super) fn on_no_worker(&mut self) {
        let Some(step) = &self.reload else { return };
        match step.phase {
            Phase::Refreshing => self.start_candidate(),
            Phase::Checked | Phase::Leaving => self.start_trial(),
            Phase::Checking | Phase::Trial => {}
        }
    }

    /// Promotes the candidate to worker, and keeps the old binary and configuration for a rollback.
    fn start_trial(&mut self) {
        let Some(step) = &mut self.reload else { return };
        let Some(setup) = step.setup.take() else { return };
        self.state.worker = step.candidate.take();
        self.state.previous = Some(mem::replace(&mut self.state.current, setup));
        self.state.failures = 0;
        self.start_at = None;
        self.is_outdated = true;
        self.enter_phase(Phase::Trial, START_TIMEOUT);
        if self.state.worker.is_some() {
            self.release_worker();
        } else {
            // The candidate died during the handover, so start another process from the same binary.
            self.start_worker(true);
        }
    }

    /// Completes the reload if the worker that became ready is the one on trial.
    pub(super) fn on_ready(&mut self) {
        if self.reload.as_ref().is_some_and(Step::is_trial) {
            self.finish_reload(Outcome::Done, None);
        }
    }

    /// Rolls back to the previous binary and configuration if a worker failed during its trial, or after
    /// [`FAILURES_MAX`] consecutive failures. Returns whether it rolled back.
    pub(super) fn roll_back(&mut self, cause: &Cause) -> bool {
        let is_trial = self.reload.as_ref().is_some_and(Step::is_trial);
        let keeps_failing = self.state.failures >= FAILURES_MAX && self.reload.is_none();
        if !is_trial && !keeps_failing {
            return false;
        }
        let Some(previous) = self.state.previous.take() else { return false };
        let failed = mem::replace(&mut self.state.current, previous);
        self.state.failures = 0;
        self.is_outdated = true;
        if is_trial {
            self.finish_reload(Outcome::RolledBack, Some(cause.clone()));
        } else {
            self.report_late_rollback(failed.choice.as_ref(), cause);
        }
        true
    }

    /// Marks the last successful reload as rolled back, because its workers have kept failing since.
    fn report_late_rollback(&mut self, choice: Option<&Choice>, last_failure: &Cause) {
        let reason = format!(
            "{FAILURES_MAX} consecutive workers exited soon after starting; most recently, {}",
            last_failure.reason
        );
        let cause = Cause { code: last_failure.code.clone(), reason };
        self.log_and_store_outcome(choice, Outcome::RolledBack, Some(&cause));
        if let Some(reload) = self.state.report.reloads.iter_mut().rfind(|reload| reload.outcome == Outcome::Done) {
            reload.outcome = Outcome::RolledBack;
            reload.reason = Some(cause.reason);
            reload.code = cause.code;
        }
    }

    /// Drops the queue and defers the reload in progress, because the supervisor is about to exit.
    pub(super) fn cancel_reloads(&mut self) {
        self.queue.clear();
        if let Some(step) = self.reload.take() {
            self.end_step(
                step,
                Outcome::Deferred,
                Some(detected_cause("the service was stopped during the reload".to_owned())),
            );
        }
    }

    /// Finishes the reload in progress, and tells systemd that the service is ready again.
    fn finish_reload(&mut self, outcome: Outcome, cause: Option<Cause>) {
        if let Some(step) = self.reload.take() {
            self.end_step(step, outcome, cause);
            systemd::ready();
        }
    }

    /// Kills a candidate that has not become the worker, and records and publishes the outcome of its reload.
    fn end_step(&mut self, step: Step, outcome: Outcome, cause: Option<Cause>) {
        if let Some(mut candidate) = step.candidate {
            candidate.kill(String::new());
        }
        self.log_and_store_outcome(step.choice.as_ref(), outcome, cause.as_ref());
        // A refresh keeps the binary, but the reason for choosing it may have changed.
        let current = &mut self.state.current;
        if outcome == Outcome::Refreshed
            && let Some(choice) = step.choice
            && choice.program == current.program.path
        {
            current.why = choice.reason;
        }
        if let Some(reload) = self.reported_reload() {
            reload.outcome = outcome;
            reload.code = cause.as_ref().and_then(|cause| cause.code.clone());
            reload.reason = cause.map(|cause| cause.reason);
        }
        self.publish();
    }

    /// Logs the outcome of a reload, and records on disk which binary the node should start from now on.
    fn log_and_store_outcome(&self, choice: Option<&Choice>, outcome: Outcome, cause: Option<&Cause>) {
        let reason = cause.map_or_default(|cause| cause.reason.clone());
        let release = &self.state.current.release;
        let settled = match outcome {
            Outcome::Refreshed => Ending::Healthy,
            Outcome::Done => {
                tracing::info!(release, "reload complete: a new worker took over");
                Ending::Healthy
            }
            Outcome::Deferred => {
                tracing::warn!("reload deferred, nothing was changed: {reason}");
                Ending::Deferred(reason)
            }
            Outcome::RolledBack => {
                tracing::error!(
                    release,
                    "reload failed, rolling back to the previous binary and configuration: {reason}"
                );
                Ending::Failed(reason)
            }
            _ => {
                tracing::warn!("reload rejected, nothing was changed: {reason}");
                Ending::Failed(reason)
            }
        };
        if let Some(data) = &self.state.service.launch.data
            && let Some(choice) = choice
            && let Err(error) = choice::settle(data, choice, settled)
        {
            tracing::error!(
                %error,
                "cannot record which binary is running, so the next start may use the previous one"
            );
        }
    }
}
