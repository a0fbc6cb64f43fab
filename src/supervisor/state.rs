//! The supervisor's state, and how it is preserved when the supervisor re-executes itself with another binary.
//!
//! [`State::execute`] writes the state and all its file descriptors to a channel, and [`State::inherit`] reads them
//! after the exec. The new binary may be a different release, so new fields need a default and existing fields must not
//! be renamed.

use std::{
    convert::Infallible,
    env,
    ffi::OsString,
    io,
    os::{
        fd::{AsFd as _, AsRawFd as _, BorrowedFd, OwnedFd},
        unix::process::CommandExt as _,
    },
    path::PathBuf,
    time::Duration,
};

use postroad_host::{
    config::pinned::Texts,
    system::{
        handover::{
            channel::{Channel, Received},
            inherit,
            message::{Launch, LogSettings, Order, Report},
            store::{Index, Store},
        },
        logging,
    },
};
use postroad_services::release::choice::Choice;
use rustix::process::Pid;
use serde::{Deserialize, Serialize};

use super::{
    program::Program,
    worker::{Stage, Worker},
};

/// The environment variable that names the channel with the state, as `PID:DESCRIPTOR`. A process with another id has
/// inherited the variable by accident, and ignores it.
const VARIABLE: &str = "POSTROAD_SUPERVISOR";

/// A binary and the configuration that it runs with.
#[derive(Debug)]
pub(super) struct Setup {
    pub(super) program: Program,
    /// Why this binary was chosen, as a clause for `status`.
    pub(super) why: String,
    /// How a node's binary was chosen.
    pub(super) choice: Option<Choice>,
    /// The contents of the configuration files.
    pub(super) texts: Texts,
    /// The release that a worker running this binary reported.
    pub(super) release: String,
    /// The log settings that such a worker has reported.
    pub(super) log: Option<LogSettings>,
}

/// How workers are started, regardless of the binary.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Service {
    /// The path by which the supervisor was started.
    pub(super) host_program: PathBuf,
    arguments: Vec<OsString>,
    environment: Vec<(String, String)>,
    pub(super) launch: Launch,
}

/// Everything that the supervisor keeps when it re-executes itself.
#[derive(Debug)]
pub(super) struct State {
    pub(super) service: Service,
    pub(super) current: Setup,
    /// What ran before the last reload. It is kept for a rollback until the new worker has served for a while.
    pub(super) previous: Option<Setup>,
    pub(super) worker: Option<Worker>,
    /// The listeners, locks and connections that the supervisor holds for its workers.
    pub(super) store: Store,
    pub(super) report: Report,
    /// How many workers in a row have failed soon after their start.
    pub(super) failures: u32,
}

/// A [`State`] without its file descriptors, which are sent alongside it in the order of these fields.
#[derive(Serialize, Deserialize)]
struct Saved {
    service: Service,
    current: SavedSetup,
    previous: Option<SavedSetup>,
    /// The worker's process id. A state is saved only while its worker is ready, or while it has none.
    worker: Option<i32>,
    store: Index,
    report: Report,
    failures: u32,
}

#[derive(Serialize, Deserialize)]
struct SavedSetup {
    path: PathBuf,
    why: String,
    /// Plain JSON, so that a choice which another release cannot read does not make the whole state unreadable.
    choice: serde_json::Value,
    texts: Texts,
    release: String,
    log: Option<LogSettings>,
}

impl Setup {
    pub(super) fn new(program: Program, choice: Option<Choice>, texts: Texts) -> Self {
        let why = match &choice {
            Some(choice) => choice.reason.clone(),
            None => "it is the binary installed on the host".to_owned(),
        };
        Self { program, why, choice, texts, release: String::new(), log: None }
    }

    fn save(&self) -> SavedSetup {
        SavedSetup {
            path: self.program.path.clone(),
            why: self.why.clone(),
            choice: serde_json::to_value(&self.choice).unwrap_or_default(),
            texts: self.texts.clone(),
            release: self.release.clone(),
            log: self.log.clone(),
        }
    }

    /// Takes the next descriptor as the binary's file. Returns `None` if there is none.
    fn restore(saved: SavedSetup, descriptors: &mut impl Iterator<Item = OwnedFd>) -> Option<Self> {
        let SavedSetup { path, why, choice, texts, release, log } = saved;
        let program = Program::new(path, descriptors.next()?);
        let choice = serde_json::from_value(choice).unwrap_or_default();
        Some(Self { program, why, choice, texts, release, log })
    }
}

/// Restores the ready worker with this process id, taking the next descriptor as its channel. Returns `None` if there
/// is no descriptor.
fn restore_worker(pid: i32, descriptors: &mut impl Iterator<Item = OwnedFd>) -> Option<Worker> {
    let pid = Pid::from_raw(pid)?;
    let channel = Channel::new(descriptors.next()?);
    // The supervisor's clock restarts at zero after the exec.
    let mut worker = Worker::new(pid, channel, Stage::Ready, Duration::ZERO);
    worker.ready_at = Some(Duration::ZERO);
    Some(worker)
}

impl Service {
    /// Starts a worker, which then checks its configuration.
    pub(super) fn spawn(&self, setup: &Setup, is_candidate: bool) -> io::Result<Worker> {
        let mut worker = Worker::spawn(setup.program.command(), &setup.program.path, |command| {
            command.args(&self.arguments).env_remove(VARIABLE).envs(self.environment.iter().cloned());
        })?;
        worker.send_order(&Order::Launch(Launch { is_candidate, ..self.launch.clone() }, setup.texts.clone()));
        Ok(worker)
    }
}

impl State {
    pub(super) fn new(
        host_program: PathBuf,
        arguments: Vec<OsString>,
        environment: Vec<(String, String)>,
        launch: Launch,
        current: Setup,
    ) -> Self {
        let service = Service { host_program, arguments, environment, launch };
        let report = Report { supervisor: std::process::id(), ..Report::default() };
        Self { service, current, previous: None, worker: None, store: Store::default(), report, failures: 0 }
    }

    /// Replaces this process image with `program`. The process keeps its id, children and command line. This function
    /// returns only on error, in which case nothing has changed.
    pub(super) fn execute(&self, program: &Program) -> io::Result<Infallible> {
        let (saved, descriptors) = self.save();
        let (sender, receiver) = Channel::pair()?;
        // Nothing reads the channel before the exec, so sending to a full channel must fail instead of blocking.
        rustix::io::ioctl_fionbio(&sender, true)?;
        sender.send(&saved, &descriptors)?;
        inherit::pass_on(&receiver)?;
        let mut command = program.command();
        let mut command_line = env::args_os();
        command.arg0(command_line.next().unwrap_or_default());
        command.args(command_line);
        command.env(VARIABLE, format!("{}:{}", std::process::id(), receiver.as_raw_fd()));
        logging::flush();
        Err(command.exec())
    }

    /// Splits the state into plain data and descriptors. [`State::restore`] takes the descriptors in the same order.
    fn save(&self) -> (Saved, Vec<BorrowedFd<'_>>) {
        let (store, stored_descriptors) = self.store.lend();
        let saved = Saved {
            service: self.service.clone(),
            current: self.current.save(),
            previous: self.previous.as_ref().map(Setup::save),
            worker: self.worker.as_ref().map(|worker| worker.pid.as_raw_nonzero().get()),
            store,
            report: self.report.clone(),
            failures: self.failures,
        };
        let mut descriptors = vec![self.current.program.as_fd()];
        if let Some(previous) = &self.previous {
            descriptors.push(previous.program.as_fd());
        }
        if let Some(worker) = &self.worker {
            descriptors.push(worker.channel.as_fd());
        }
        descriptors.extend(stored_descriptors);
        (saved, descriptors)
    }

    /// Returns the state that this process had before the exec, or `None` if it was not a supervisor.
    pub(super) fn inherit() -> Option<io::Result<Self>> {
        let variable = env::var(VARIABLE).ok()?;
        let (pid, descriptor) = variable.split_once(':')?;
        let own_pid = std::process::id().to_string();
        if pid != own_pid {
            return None;
        }
        Some(Self::receive(descriptor))
    }

    /// Reads the state from the channel whose descriptor has this number.
    fn receive(descriptor: &str) -> io::Result<Self> {
        let channel = inherit::channel(descriptor)?;
        match channel.try_receive() {
            Received::Message(saved, descriptors) => {
                Self::restore(saved, descriptors).ok_or_else(|| io::Error::other("part of its state is missing"))
            }
            Received::Unreadable(reason) => Err(io::Error::other(format!("its state is unreadable: {reason}"))),
            Received::Nothing | Received::Closed => Err(io::Error::other("its state is missing")),
        }
    }

    /// Reverses [`State::save`]. Returns `None` if the descriptor of the current binary is missing.
    fn restore(saved: Saved, descriptors: Vec<OwnedFd>) -> Option<Self> {
        let Saved { service, current, previous, worker, store, report, failures } = saved;
        let mut descriptors = descriptors.into_iter();
        let current = Setup::restore(current, &mut descriptors)?;
        let previous = previous.and_then(|setup| Setup::restore(setup, &mut descriptors));
        let worker = worker.and_then(|pid| restore_worker(pid, &mut descriptors));
        let store = Store::assemble(store, &mut descriptors);
        Some(Self { service, current, previous, worker, store, report, failures })
    }
}
