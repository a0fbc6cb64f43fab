//! Signal helpers for replicas: maps a workload's configured signals to system signals, and lets the first process wait
//! for signals.

use std::{
    io,
    os::fd::{AsFd, BorrowedFd},
};

use nix::sys::{
    signal::SigSet,
    signalfd::{SfdFlags, SignalFd},
};
use postroad_cluster::workload::settings::ProcessSignal;
use rustix::process::Signal;
use tokio::{
    runtime,
    signal::unix::{SignalKind, signal},
};

pub(super) const fn system_signal(signal: ProcessSignal) -> Signal {
    match signal {
        ProcessSignal::Term => Signal::TERM,
        ProcessSignal::Int => Signal::INT,
        ProcessSignal::Quit => Signal::QUIT,
        ProcessSignal::Hup => Signal::HUP,
        ProcessSignal::Usr1 => Signal::USR1,
        ProcessSignal::Usr2 => Signal::USR2,
        ProcessSignal::Winch => Signal::WINCH,
    }
}

/// Ensures that programs executed by this process get the default action for these signals. It installs handlers,
/// because `exec` preserves an ignored signal but resets a handler.
pub(super) fn stop_ignoring(signals: &[Signal]) -> io::Result<()> {
    let runtime = runtime::Builder::new_current_thread().enable_io().build()?;
    let _entered = runtime.enter();
    signals.iter().try_for_each(|ignored| signal(SignalKind::from_raw(ignored.as_raw())).map(drop))
}

/// A set of blocked signals that are read from a signalfd. Children inherit the signal mask until they call
/// [`unblock_all`].
pub(super) struct BlockedSignals(SignalFd);

impl BlockedSignals {
    pub(super) fn new(signals: &[Signal]) -> io::Result<Self> {
        let mut set = SigSet::empty();
        for signal in signals {
            set.add(nix::sys::signal::Signal::try_from(signal.as_raw())?);
        }
        set.thread_block()?;
        Ok(Self(SignalFd::with_flags(&set, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)?))
    }

    /// Consumes the pending signals, and returns their numbers.
    pub(super) fn take(&self) -> Vec<i32> {
        std::iter::from_fn(|| self.0.read_signal().ok().flatten()).map(|info| info.ssi_signo.cast_signed()).collect()
    }
}

impl AsFd for BlockedSignals {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

pub(super) fn unblock_all() -> io::Result<()> {
    Ok(SigSet::empty().thread_set_mask()?)
}
