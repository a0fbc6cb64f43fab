//! The supervisor's main loop. It handles signals, messages (notes) from the worker and worker exits, and restarts the
//! worker when necessary.

use std::{
    collections::VecDeque,
    io,
    os::fd::{AsFd as _, OwnedFd},
    path::Path,
    time::{Duration, Instant},
};

use nix::sys::{
    signal::{SigSet, Signal},
    signalfd::{SfdFlags, SignalFd},
};
use postroad_cluster::refusal::Kind;
use postroad_host::{
    output::format,
    system::{
        handover::{
            channel::Received,
            inherit,
            message::{Cause, Exit, Note, Order, Outcome, Request},
        },
        logging, systemd,
    },
};
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    process::{WaitOptions, WaitStatus, wait},
};

use super::{
    clock,
    reload::{Queued, Step},
    state::State,
    worker::{Stage, Worker, detected_cause},
};

/// How long a worker may leave pings unanswered, unless the unit's `WatchdogSec` says otherwise.
const HANG_TIMEOUT: Duration = Duration::from_secs(20);
const PINGS_PER_TIMEOUT: u32 = 4;

/// A worker that has served for this long counts as a successful start. The failure count is then reset, and the
/// previous binary is no longer kept for a rollback.
const STABLE_UPTIME: Duration = Duration::from_secs(30);

/// The delay before a restart when only the worker was stopped by a signal. The supervisor may be about to receive the
/// same signal.
const PAUSE_AFTER_STOP: Duration = Duration::from_secs(2);

/// How long a worker may take to exit after a second signal.
const IMMEDIATE_STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// How long the supervisor holds deposited connections for the next worker. This is enough time for a new worker to
/// fail and for a worker of the previous binary to start.
const PARCELS_TIMEOUT: Duration = Duration::from_mins(1);

/// How many worker exit times the report lists. They cover 15 minutes even if every worker fails at startup.
const EXITS_MAX: usize = 70;

/// The signals that the supervisor blocks and reads from a signalfd. SIGPIPE is included because a failed `execve`
/// leaves it with its default action.
const SIGNALS: [Signal; 7] = [
    Signal::SIGTERM,
    Signal::SIGINT,
    Signal::SIGHUP,
    Signal::SIGUSR2,
    Signal::SIGCHLD,
    Signal::SIGCONT,
    Signal::SIGPIPE,
];

/// Blocks the signals, so that they stay pending until they are read, even across `execve`.
pub(super) fn block_signals() -> io::Result<SigSet> {
    let set = SigSet::from_iter(SIGNALS);
    set.thread_block()?;
    Ok(set)
}

pub(super) struct Supervisor {
    pub(super) state: State,
    signals: SignalFd,
    /// The supervisor's clock (see [`clock`]). All deadlines refer to it.
    pub(super) now: Duration,
    hang_timeout: Duration,
    ping_at: Duration,
    /// When to start the next worker, if none is running.
    pub(super) start_at: Option<Duration>,
    parcels_until: Duration,
    pub(super) reload: Option<Step>,
    pub(super) queue: VecDeque<Queued>,
    /// The number of stop signals received. After the second signal, `kill_at` is the time when the worker is killed.
    stops: u32,
    kill_at: Option<Duration>,
    /// Whether the worker's binary or log settings have changed since this process was executed.
    pub(super) is_outdated: bool,
    exit: Option<u8>,
}

/// The exit status as shells report it: 128 plus the signal's number for a process that was killed.
fn exit_status(status: WaitStatus) -> u8 {
    status.exit_status().or(status.terminating_signal().map(|signal| 128 + signal)).map_or(1, |status| status as u8)
}

impl Supervisor {
    pub(super) fn new(state: State) -> io::Result<Self> {
        // Otherwise the process name would be the number of the descriptor through which the binary was executed.
        let _ = rustix::thread::set_name(c"postroad");
        inherit::notice_children();
        if let Some(log) = &state.current.log {
            logging::follow(log);
        }
        Ok(Self {
            signals: SignalFd::with_flags(&block_signals()?, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)?,
            now: Duration::ZERO,
            hang_timeout: systemd::watchdog_timeout().unwrap_or(HANG_TIMEOUT),
            ping_at: Duration::ZERO,
            start_at: state.worker.is_none().then_some(Duration::ZERO),
            parcels_until: PARCELS_TIMEOUT,
            reload: None,
            queue: VecDeque::new(),
            stops: 0,
            kill_at: None,
            // After a reboot, the host's own binary may have started a release that an update installed.
            is_outdated: state.worker.is_none()
                && state.current.program.is_at(Path::new("/proc/self/exe")) == Some(false),
            exit: None,
            state,
        })
    }

    /// Returns the exit status.
    pub(super) fn run(mut self) -> u8 {
        loop {
            self.read_notes();
            self.read_candidate();
            // Reap every child. As PID 1 of a container, the supervisor inherits the keepers (watchdog processes) of
            // its workers.
            while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
                if self.state.worker.as_ref().is_some_and(|worker| worker.pid == pid) {
                    self.on_exit(status);
                } else {
                    self.on_candidate_exit(pid, status);
                }
            }
            if let Some(status) = self.exit.or((self.stops > 0 && self.state.worker.is_none()).then_some(0)) {
                return status;
            }
            self.enforce_deadlines();
            if self.stops == 0 {
                self.advance_reload();
                self.replace_itself();
            }
            if self.exit.is_none() {
                self.wait();
            }
        }
    }

    /// Waits for a note, a signal or a deadline.
    fn wait(&mut self) {
        let deadlines = [self.start_at, self.kill_at, self.reload.as_ref().and_then(Step::deadline)];
        let timeout = deadlines.into_iter().flatten().fold(self.ping_at, Duration::min).saturating_sub(self.now);
        let workers = self.state.worker.iter().chain(self.reload.as_ref().and_then(Step::candidate));
        let sources = workers.filter(|worker| !worker.is_channel_closed).map(|worker| worker.channel.as_fd());
        let sources =
            sources.chain([self.signals.as_fd()]).map(|source| PollFd::from_borrowed_fd(source, PollFlags::IN));
        let began = Instant::now();
        // An error can be ignored, because the loop rechecks everything anyway.
        let _ = poll(&mut sources.collect::<Vec<_>>(), Timespec::try_from(timeout).ok().as_ref());
        let waited = began.elapsed();
        let mut was_continued = false;
        while let Ok(Some(info)) = self.signals.read_signal() {
            match Signal::try_from(info.ssi_signo.cast_signed()) {
                Ok(signal @ (Signal::SIGTERM | Signal::SIGINT)) => self.stop(signal == Signal::SIGINT),
                Ok(signal @ (Signal::SIGHUP | Signal::SIGUSR2)) => {
                    self.enqueue(Request { force: false, tag: signal.as_str().to_owned() }, signal == Signal::SIGHUP);
                }
                signal => was_continued |= signal == Ok(Signal::SIGCONT),
            }
        }
        self.now += clock::counted_time(waited, timeout, was_continued);
    }

    fn enforce_deadlines(&mut self) {
        let now = self.now;
        if self.start_at.take_if(|at| *at <= now).is_some() {
            self.start_worker(false);
        }
        if let (Some(_), Some(worker)) = (self.kill_at.take_if(|at| *at <= now), &mut self.state.worker) {
            worker.kill("the worker did not stop after a second signal".to_owned());
        }
        if now < self.ping_at {
            return;
        }
        self.ping_at = now + self.hang_timeout / PINGS_PER_TIMEOUT;
        systemd::alive();
        if now >= self.parcels_until {
            self.state.store.parcels.clear();
        }
        let is_watched = |worker: &&mut Worker| !matches!(worker.stage, Stage::Checking | Stage::Stopping);
        let Some(worker) = self.state.worker.as_mut().filter(is_watched) else { return };
        if now >= worker.last_seen_at + self.hang_timeout {
            return worker.kill(format!("the worker did not respond for {}", format::duration(self.hang_timeout)));
        }
        worker.send_order(&Order::Ping);
        if worker.ready_at.is_some_and(|ready_at| now >= ready_at + STABLE_UPTIME) {
            self.state.failures = 0;
            self.state.previous = None;
        }
    }

    fn stop(&mut self, is_interrupt: bool) {
        self.stops += 1;
        if self.stops == 1 {
            systemd::stopping();
            self.cancel_reloads();
            // Close the supervisor's copies, so that connections are refused as soon as the worker closes a listener.
            // The worker has its own copy of the data directory's lock.
            self.state.store.kept.clear();
        } else {
            self.kill_at.get_or_insert(self.now + IMMEDIATE_STOP_TIMEOUT);
        }
        match &mut self.state.worker {
            Some(worker) if worker.stage == Stage::Checking => worker.kill("the supervisor is stopping".to_owned()),
            Some(worker) => worker.send_order(&Order::Stop { is_interrupt }),
            None => {}
        }
    }

    /// Starts a worker with the current binary and configuration.
    pub(super) fn start_worker(&mut self, is_candidate: bool) {
        match self.state.service.spawn(&self.state.current, is_candidate) {
            Ok(worker) => self.state.worker = Some(worker),
            Err(error) => {
                let reason = format!("could not run {}: {error}", self.state.current.program.path.display());
                if self.state.service.launch.is_replacement {
                    return self.on_failure(detected_cause(reason));
                }
                logging::print_error(&reason);
                self.exit = Some(Kind::Failed.exit_status());
            }
        }
    }

    /// Tells a worker that has passed its check to open its data and sockets.
    pub(super) fn release_worker(&mut self) {
        if let Some(log) = &self.state.current.log {
            logging::follow(log);
        }
        self.publish();
        let Some(worker) = &mut self.state.worker else { return };
        worker.stage = Stage::Starting;
        worker.last_seen_at = self.now;
        let (index, descriptors) = self.state.store.lend();
        worker.send(&Order::Start(index), &descriptors);
    }

    /// Sends the report to the worker and a summary to systemd, where the package's script reads it.
    pub(super) fn publish(&mut self) {
        let State { current, worker: Some(worker), report, .. } = &mut self.state else { return };
        report.worker = worker.id();
        report.program.clone_from(&current.program.path);
        report.release.clone_from(&current.release);
        report.why.clone_from(&current.why);
        worker.send_order(&Order::Report(report.clone()));
        let reload = match report.reloads.last().map(|reload| reload.outcome) {
            None | Some(Outcome::Done | Outcome::Refreshed) => "",
            Some(Outcome::UnderWay) => "; a reload is under way",
            Some(_) => "; the last reload has failed",
        };
        systemd::status(&format!("Worker {} runs release {}{reload}", worker.pid, current.release));
    }

    pub(super) fn send_order(&mut self, order: &Order) {
        if let Some(worker) = &mut self.state.worker {
            worker.send_order(order);
        }
    }

    fn read_notes(&mut self) {
        while let Some(worker) = &mut self.state.worker {
            match worker.channel.try_receive() {
                Received::Message(note, descriptors) => self.on_note(note, descriptors),
                Received::Unreadable(reason) => {
                    tracing::warn!("ignoring an unreadable message from the worker: {reason}");
                }
                Received::Nothing => return,
                Received::Closed => {
                    worker.is_channel_closed = true;
                    return;
                }
            }
        }
    }

    fn on_note(&mut self, note: Note, mut descriptors: Vec<OwnedFd>) {
        let State { current, worker: Some(worker), store, service, .. } = &mut self.state else { return };
        match note {
            Note::Log(settings) => {
                logging::follow(&settings);
                current.log = Some(settings);
            }
            Note::Checked { release } if self.stops == 0 => {
                current.release = release;
                self.release_worker();
            }
            Note::Ports(ports) => service.launch.ports = ports,
            Note::Ready(texts) => {
                worker.stage = Stage::Ready;
                worker.ready_at = Some(self.now);
                current.texts = texts;
                service.launch.is_replacement = true;
                self.on_ready();
            }
            Note::Announce if self.stops == 0 && self.reload.is_none() => systemd::ready(),
            Note::Pong => worker.last_seen_at = self.now,
            Note::Sync(count) => worker.send_order(&Order::Synced(count)),
            Note::Keep { id, key } if self.stops == 0 => {
                if let Some(descriptor) = descriptors.pop() {
                    store.kept.insert(id, (key, descriptor));
                }
            }
            Note::Close { id } => drop(store.kept.remove(&id)),
            Note::Deposit { kind } => {
                store.parcels.push((kind, descriptors));
                self.parcels_until = self.now + PARCELS_TIMEOUT;
            }
            Note::Taken { kind } => store.parcels.retain(|(known, _)| *known != kind),
            Note::Refreshed(texts) => {
                current.texts = texts;
                self.on_refreshed(Ok(true));
            }
            Note::Outdated => self.on_refreshed(Ok(false)),
            Note::Failed(cause) if self.reload.as_ref().is_some_and(Step::is_refreshing) => {
                self.on_refreshed(Err(cause));
            }
            Note::Failed(cause) => drop(worker.failure.get_or_insert(cause)),
            Note::Replace(request) => {
                self.enqueue(request, false);
                self.send_order(&Order::Confirm);
            }
            Note::Deferred { reason } => self.on_deferred(reason),
            Note::Leaving { kept, reset } => {
                worker.stage = Stage::Leaving;
                self.on_leaving(kept, reset);
            }
            Note::Stopping => worker.stage = Stage::Stopping,
            Note::Checked { .. } | Note::Announce | Note::Keep { .. } => {}
        }
    }

    fn on_exit(&mut self, status: WaitStatus) {
        // The worker's last notes report what it took over and what it deposited.
        self.read_notes();
        let Some(mut worker) = self.state.worker.take() else { return };
        let code = status.exit_status();
        let cause = worker.cause(status);
        if self.stops > 0 {
            // A starting worker may not have installed its signal handler yet.
            let was_interrupted = code.is_none() && matches!(worker.stage, Stage::Checking | Stage::Starting);
            self.exit = Some(if was_interrupted { 0 } else { exit_status(status) });
        } else if self.reload.as_ref().is_some_and(Step::is_trial) {
            self.on_failure(cause);
        } else if worker.stage == Stage::Leaving {
            self.follow_worker(Duration::ZERO);
        } else if worker.stage == Stage::Stopping {
            self.record_exit("the worker was stopped by a signal".to_owned(), PAUSE_AFTER_STOP);
            self.follow_worker(PAUSE_AFTER_STOP);
        } else if self.is_final(code) {
            self.cancel_reloads();
            self.exit = Some(exit_status(status));
        } else {
            self.on_failure(cause);
        }
    }

    /// Whether a restart would be pointless, because the node has left or was removed from the cluster, or because the
    /// first start failed.
    fn is_final(&self, code: Option<i32>) -> bool {
        let is_first = !self.state.service.launch.is_replacement;
        code.is_some_and(|code| is_first || code == 0 || code == i32::from(Kind::Refused.exit_status()))
    }

    /// Handles an unexpected worker exit.
    fn on_failure(&mut self, cause: Cause) {
        self.state.service.launch.is_replacement = true;
        self.state.failures += 1;
        if self.roll_back(&cause) {
            return self.follow_worker(Duration::ZERO);
        }
        let pause = clock::backoff(self.state.failures);
        self.record_exit(cause.reason, pause);
        self.follow_worker(pause);
    }

    fn record_exit(&mut self, reason: String, pause: Duration) {
        if self.state.current.log.is_some() {
            tracing::error!(pause_ms = pause.as_millis() as u64, "starting a new worker, because {reason}");
        } else {
            // No worker has reported its log settings yet.
            let program = self.state.current.program.path.display();
            logging::print_error(&format!("restarting {program}, because {reason}"));
        }
        let report = &mut self.state.report;
        let at_ms = format::now().0;
        report.restarts += 1;
        report.last_exit = Some(Exit { at_ms, reason });
        report.exits_ms.push(at_ms);
        report.exits_ms.drain(..report.exits_ms.len().saturating_sub(EXITS_MAX));
    }

    /// Replaces the worker that exited. It uses the candidate of a reload if there is one, and otherwise starts a new
    /// worker after `pause`.
    fn follow_worker(&mut self, pause: Duration) {
        self.start_at = Some(self.now + pause);
        self.on_no_worker();
    }

    /// Re-executes the supervisor with the worker's binary once the worker is ready and no reload is pending, so that
    /// the old binary does not stay in use.
    fn replace_itself(&mut self) {
        let is_ready = self.state.worker.as_ref().is_some_and(|worker| worker.stage == Stage::Ready);
        if is_ready && self.reload.is_none() && self.queue.is_empty() && std::mem::take(&mut self.is_outdated) {
            let Err(error) = self.state.execute(&self.state.current.program);
            tracing::warn!(
                %error,
                "the supervisor keeps its current binary, because it cannot execute the worker's binary"
            );
        }
    }
}
