//! Handles SIGTERM and SIGINT, which stop a process, and SIGHUP, which reloads its files.

use std::{convert::Infallible, fmt::Debug, sync::LazyLock};

use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    sync::watch,
};

use super::{parent_watch::parent_exited, systemd};
use crate::output::errors::Failure;

fn listen(kind: SignalKind) -> Result<Signal, Failure> {
    signal(kind).map_err(|error| Failure::failed("NO_SIGNALS", format!("could not install a signal handler: {error}")))
}

/// The signals that stop a process.
pub struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    pub fn new() -> Result<Self, Failure> {
        Ok(Self { terminate: listen(SignalKind::terminate())?, interrupt: listen(SignalKind::interrupt())? })
    }

    /// Waits for a stop signal and returns its name.
    pub async fn next(&mut self) -> &'static str {
        tokio::select! {
            biased;
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }
}

/// Announces each reload. It is global, because a signal is for the whole process.
static RELOADS: LazyLock<watch::Sender<()>> = LazyLock::new(|| watch::Sender::new(()));

/// Returns a receiver that is notified at each reload, for tasks that watch a file themselves.
pub fn reloads() -> watch::Receiver<()> {
    RELOADS.subscribe()
}

/// Wakes the tasks that watch a file, so that they read it again.
pub(super) fn announce_reload() {
    RELOADS.send_replace(());
}

/// The SIGHUP handler. Until it is created, SIGHUP kills the process.
pub struct ReloadSignal(Signal);

impl ReloadSignal {
    pub fn new() -> Result<Self, Failure> {
        listen(SignalKind::hangup()).map(Self)
    }

    /// Calls `reload` at each signal, and keeps systemd informed.
    pub async fn serve(&mut self, reload: impl Fn()) -> Infallible {
        loop {
            self.next().await;
            systemd::reloading();
            reload();
            announce_reload();
            systemd::ready();
        }
    }

    pub(super) async fn next(&mut self) {
        if self.0.recv().await.is_none() {
            std::future::pending::<()>().await;
        }
    }
}

/// The signals of a balancer that has neither a cluster nor a supervisor.
pub struct BalancerSignals {
    stop: Signals,
    reload: ReloadSignal,
}

impl BalancerSignals {
    pub fn new() -> Result<Self, Failure> {
        Ok(Self { stop: Signals::new()?, reload: ReloadSignal::new()? })
    }

    /// Waits for a stop signal. Meanwhile, calls `reload` on each SIGHUP and keeps systemd informed. Fails if `ended`
    /// completes first, which means that the balancer's actors have stopped.
    pub async fn until_stopped(mut self, reload: impl Fn(), ended: impl Future<Output: Debug>) -> Result<(), Failure> {
        systemd::ready();
        let watchdog = tokio::spawn(systemd::watchdog());
        let result = tokio::select! {
            biased;
            _ = self.stop.next() => Ok(()),
            () = parent_exited() => Ok(()),
            exit = ended => Err(format!("the balancer stopped unexpectedly: {exit:?}")),
            never = self.reload.serve(reload) => match never {},
        };
        systemd::stopping();
        watchdog.abort();
        result.map_err(|message| {
            Failure::failed("BALANCER_FAILED", message).hint("Check the log for the cause, then restart the balancer")
        })
    }
}
