//! Turns signals and the supervisor's orders into instructions for a worker: stop, reload its files, or hand over.

use std::{future::pending, pin::Pin};

use rustix::process::{Signal, getppid, kill_process};

use super::{
    link::link,
    message::{Note, Order},
    worker,
};
use crate::{
    config::pinned::{self, Texts},
    output::errors::Failure,
    system::{
        parent_watch::parent_exited,
        signals::{ReloadSignal, Signals, announce_reload},
        systemd,
    },
};

/// The worker's next action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Instruction {
    /// Stop. The string is the cause, for the log.
    Stop(&'static str),
    /// Hand over. The worker must then call [`worker::leave`] or [`worker::defer`].
    HandOver { force: bool },
}

/// A service's reloadable configuration files.
pub trait Refresh {
    /// The parsed contents of the files.
    type Read;

    /// Reads the files again. Also returns the names of the changed keys that only a new worker can apply.
    ///
    /// # Errors
    /// Fails if the files are invalid.
    fn read(&self) -> Result<(Self::Read, Vec<String>), Failure>;

    /// Applies the other keys.
    fn apply(&self, read: Self::Read);
}

/// All sources of instructions for a worker. Once this is created, stop and reload signals no longer kill the process.
pub struct Orders {
    stop: StopRequests,
    hangup: ReloadSignal,
}

/// Counts stop requests. A terminal and systemd signal both the worker and the supervisor, so the worker's own signals
/// are counted separately from those that the supervisor forwards.
struct StopRequests {
    signals: Signals,
    own: u32,
    forwarded: u32,
    parent_exited: Pin<Box<dyn Future<Output = ()> + Send>>,
}

impl StopRequests {
    /// Waits for the next signal to either process.
    async fn signal(signals: &mut Signals, own: &mut u32, forwarded: &mut u32) -> &'static str {
        let seen = *forwarded;
        let order = async {
            let Some(link) = link() else { return pending().await };
            link.stops.subscribe().wait_for(|stops| stops.0 > seen).await.is_ok_and(|stops| stops.1)
        };
        tokio::select! {
            biased;
            name = signals.next() => {
                *own += 1;
                name
            }
            is_interrupt = order => {
                *forwarded += 1;
                if is_interrupt { "SIGINT" } else { "SIGTERM" }
            }
        }
    }

    async fn first(&mut self) -> &'static str {
        let (cause, is_signal) = tokio::select! {
            biased;
            name = Self::signal(&mut self.signals, &mut self.own, &mut self.forwarded) => (name, true),
            () = &mut self.parent_exited => ("the exit of its parent process", false),
        };
        if let Some(link) = link() {
            if is_signal {
                link.notify(&Note::Stopping);
            }
            link.close_unused(link.set_settled(true));
        }
        cause
    }
}

impl Orders {
    /// Installs the signal handlers. Must be called within a tokio runtime.
    pub fn new() -> Result<Self, Failure> {
        let stop =
            StopRequests { signals: Signals::new()?, own: 0, forwarded: 0, parent_exited: Box::pin(parent_exited()) };
        Ok(Self { stop, hangup: ReloadSignal::new()? })
    }

    /// Waits for the next instruction, and meanwhile handles in-place reloads. Must not be called after a stop.
    pub async fn next(&mut self, files: &impl Refresh) -> Instruction {
        loop {
            let task = async {
                let Some(link) = link() else { return pending().await };
                link.task_receiver.lock().await.recv().await
            };
            tokio::select! {
                biased;
                cause = self.stop.first() => return Instruction::Stop(cause),
                task = task => match task {
                    Some(Order::HandOver { force }) => {
                        worker::keep_listeners();
                        return Instruction::HandOver { force };
                    }
                    _ => refresh(files),
                },
                () = self.hangup.next() => on_hangup(files),
            }
        }
    }

    /// Waits only for a stop request, and returns its cause. Must not be called after a stop.
    pub async fn stop(&mut self) -> &'static str {
        self.stop.first().await
    }

    /// After a stop request, waits until either process receives a second signal, and returns the signal's name.
    pub async fn stop_at_once(&mut self) -> &'static str {
        let StopRequests { signals, own, forwarded, .. } = &mut self.stop;
        loop {
            let name = StopRequests::signal(signals, own, forwarded).await;
            if *own > 1 || *forwarded > 1 {
                return name;
            }
        }
    }
}

fn on_hangup(files: &impl Refresh) {
    if let Some(supervisor) = getppid()
        && link().is_some()
    {
        // Forward the signal, because the supervisor records every reload and also checks for a new binary.
        _ = kill_process(supervisor, Signal::HUP);
    } else {
        systemd::reloading();
        refresh(files);
        systemd::ready();
    }
}

/// With a supervisor, either every change is applied here, or none is and a new worker applies them all.
fn refresh(files: &impl Refresh) {
    pinned::begin(Texts::default());
    let read = files.read();
    let texts = pinned::end();
    match (read, link()) {
        (Err(failure), _) => {
            tracing::warn!(code = %failure.code, "configuration reload failed, keeping the current configuration: \
                {failure}");
            worker::fail(&failure);
        }
        (Ok((_, keys)), Some(link)) if !keys.is_empty() => {
            tracing::info!("changed keys require a new worker: {}", keys.join(", "));
            link.notify(&Note::Outdated);
        }
        (Ok((read, keys)), link) => {
            files.apply(read);
            if !keys.is_empty() {
                tracing::warn!("changed keys require a restart: {}", keys.join(", "));
            }
            if let Some(link) = link {
                link.notify(&Note::Refreshed(texts));
            }
        }
    }
    announce_reload();
}
