//! The supervisor's handle to one worker process: its channel, its lifecycle stage and the cause of its exit.

use std::{
    io,
    os::{
        fd::{AsRawFd as _, BorrowedFd},
        unix::process::CommandExt as _,
    },
    process::Command,
    time::Duration,
};

use postroad_host::system::handover::{
    channel::Channel,
    inherit,
    message::{Cause, Order, WORKER},
};
use rustix::process::{Pid, Signal, WaitStatus, kill_process};

/// How long a send to a full channel may block. The worker has a dedicated thread that reads the channel.
const SEND_TIMEOUT: Duration = Duration::from_secs(5);

/// A worker's lifecycle stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// It is reading its configuration and has changed nothing yet.
    Checking,
    /// It is opening its data and sockets.
    Starting,
    Ready,
    /// It is shutting down gracefully, with no time limit.
    Stopping,
    /// It has handed over.
    Leaving,
}

#[derive(Debug)]
pub(super) struct Worker {
    pub(super) pid: Pid,
    pub(super) channel: Channel,
    /// The worker has closed its end of the channel, so there is nothing to wait for.
    pub(super) is_channel_closed: bool,
    pub(super) stage: Stage,
    /// When the worker became ready and when it last replied to a ping, on the supervisor's clock.
    pub(super) ready_at: Option<Duration>,
    pub(super) last_seen_at: Duration,
    /// The exit reason that the worker reported, or the reason why it was killed.
    pub(super) failure: Option<Cause>,
}

/// Creates a cause that the supervisor detected itself.
pub(super) const fn detected_cause(reason: String) -> Cause {
    Cause { code: None, reason }
}

impl Worker {
    pub(super) const fn new(pid: Pid, channel: Channel, stage: Stage, now: Duration) -> Self {
        Self { pid, channel, is_channel_closed: false, stage, ready_at: None, last_seen_at: now, failure: None }
    }

    /// Spawns a worker. `command` has no arguments yet, and `finish` adds the arguments that follow the worker's own.
    #[allow(clippy::zombie_processes, reason = "the supervisor waits for all of its children at once")]
    pub(super) fn spawn(
        mut command: Command,
        name: &std::path::Path,
        finish: impl FnOnce(&mut Command),
    ) -> io::Result<Self> {
        let (channel, theirs) = Channel::pair()?;
        channel.limit_sending(SEND_TIMEOUT)?;
        inherit::pass_on(&theirs)?;
        finish(command.arg0(name).arg(WORKER).arg(theirs.as_raw_fd().to_string()));
        Ok(Self::new(Pid::from_child(&command.spawn()?), channel, Stage::Checking, Duration::ZERO))
    }

    pub(super) const fn id(&self) -> u32 {
        self.pid.as_raw_nonzero().get().cast_unsigned()
    }

    pub(super) fn send_order(&mut self, order: &Order) {
        self.send(order, &[]);
    }

    /// Sends an order. If that fails, the worker is killed, because a worker that missed an order cannot be used.
    pub(super) fn send(&mut self, order: &Order, descriptors: &[BorrowedFd<'_>]) {
        if self.is_channel_closed {
            return;
        }
        match self.channel.send(order, descriptors) {
            // The worker is exiting, and its exit will show why.
            Err(error) if matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset) => {}
            Err(error) => self.kill(format!("a command could not be sent to the worker: {error}")),
            Ok(()) => {}
        }
    }

    pub(super) fn kill(&mut self, reason: String) {
        self.failure.get_or_insert(detected_cause(reason));
        // The process id cannot be reused until the supervisor has reaped the process.
        let _ = kill_process(self.pid, Signal::KILL);
    }

    /// Returns the reason why the worker exited.
    pub(super) fn cause(&mut self, status: WaitStatus) -> Cause {
        self.failure.take().unwrap_or_else(|| detected_cause(format!("the worker {}", describe_exit(status))))
    }
}

/// Describes how a process ended as a predicate, such as "exited with status 1".
pub(super) fn describe_exit(status: WaitStatus) -> String {
    match (status.exit_status(), status.terminating_signal()) {
        (Some(status), _) => format!("exited with status {status}"),
        (None, signal) => {
            let name = signal.and_then(|number| nix::sys::signal::Signal::try_from(number).ok());
            format!("was killed by {}", name.map_or("a signal", |name| name.as_str()))
        }
    }
}
