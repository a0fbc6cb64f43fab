//! One worker's process, as its supervisor sees it.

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

/// How long a worker may leave a full channel unread. It has a thread that does nothing else.
const SEND_TIMEOUT: Duration = Duration::from_secs(5);

/// How far a worker has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// It reads its configuration, and has changed nothing.
    Checking,
    /// It opens its data and its sockets.
    Starting,
    Ready,
    /// It stops in order, however long that takes.
    Stopping,
    /// It has handed over.
    Leaving,
}

#[derive(Debug)]
pub(super) struct Worker {
    pub(super) pid: Pid,
    pub(super) channel: Channel,
    /// Its end of the channel is closed, so there is nothing to wait for.
    pub(super) is_silent: bool,
    pub(super) stage: Stage,
    /// In the supervisor's time: when it became ready, and when it last answered a ping.
    pub(super) ready_at: Option<Duration>,
    pub(super) heard_at: Duration,
    /// What it has given as the reason for its exit, or why it was killed.
    pub(super) failure: Option<Cause>,
}

/// A cause that the supervisor has found itself.
pub(super) const fn because(reason: String) -> Cause {
    Cause { code: None, reason }
}

impl Worker {
    pub(super) const fn new(pid: Pid, channel: Channel, stage: Stage, now: Duration) -> Self {
        Self { pid, channel, is_silent: false, stage, ready_at: None, heard_at: now, failure: None }
    }

    /// `command` has no arguments yet; `finish` adds those that follow the worker's own.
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

    pub(super) fn tell(&mut self, order: &Order) {
        self.send(order, &[]);
    }

    /// A worker that has missed an order is of no use, so it is killed.
    pub(super) fn send(&mut self, order: &Order, descriptors: &[BorrowedFd<'_>]) {
        if self.is_silent {
            return;
        }
        match self.channel.send(order, descriptors) {
            // Its exit will tell why.
            Err(error) if matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset) => {}
            Err(error) => self.kill(format!("the worker could not be sent an order: {error}")),
            Ok(()) => {}
        }
    }

    pub(super) fn kill(&mut self, reason: String) {
        self.failure.get_or_insert(because(reason));
        // The number is not used again before the supervisor has waited for it.
        let _ = kill_process(self.pid, Signal::KILL);
    }

    /// Why it has ended.
    pub(super) fn cause(&mut self, status: WaitStatus) -> Cause {
        self.failure.take().unwrap_or_else(|| because(format!("the worker {}", ending(status))))
    }
}

/// How a process has ended, as the rest of a sentence about it, such as "exited with status 1".
pub(super) fn ending(status: WaitStatus) -> String {
    match (status.exit_status(), status.terminating_signal()) {
        (Some(status), _) => format!("exited with status {status}"),
        (None, signal) => {
            let name = signal.and_then(|number| nix::sys::signal::Signal::try_from(number).ok());
            format!("was killed by {}", name.map_or("a signal", |name| name.as_str()))
        }
    }
}
