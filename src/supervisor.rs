//! The supervisor: the process that `postroad node` and `postroad balancer database` become. It runs the command again
//! as its worker, replaces that worker, and holds the sockets in between. `docs/design/handover.md` has the reasons.
//!
//! It has one thread and no runtime, and waits only in `poll`.
//!
//! - `life`: its loop; a worker's start, notes and end
//! - `reload`: the steps from one worker to the next
//! - `state`: what it knows, and how that crosses `execve`
//! - `worker`: one worker's process
//! - `program`: the file of a program, held open
//! - `clock`: time in which the supervisor has run

mod clock;
mod life;
mod program;
mod reload;
mod state;
mod worker;

use std::{convert::Infallible, env, ffi::OsString, io, path::PathBuf, process::ExitCode};

use postroad_host::{
    config::pinned,
    output::{errors::Failure, result::print},
    system::{disk::DataDirectory, handover::message::Launch, owner},
};
use postroad_services::release::choice;
use rustix::process::geteuid;

use self::{
    life::Supervisor,
    program::Program,
    state::{Setup, State},
};

/// A process that is to become a supervisor.
pub(crate) struct Plan {
    own: Program,
    was_root: bool,
    arguments: Vec<OsString>,
    environment: Vec<(String, String)>,
}

#[allow(clippy::needless_pass_by_value, reason = "it is passed to map_err")]
fn failed(error: io::Error) -> Failure {
    Failure::failed("NO_SUPERVISOR", format!("could not start the supervisor: {error}"))
        .hint("Check that /proc is mounted, and the limits on processes and open files")
}

impl Plan {
    /// For workers that run this process's own command. Call it before the configuration is read, and before the user
    /// changes.
    pub(crate) fn new() -> Result<Self, Failure> {
        pinned::begin(pinned::Texts::default());
        let own = Program::own().map_err(failed)?;
        let arguments = env::args_os().skip(1).collect();
        Ok(Self { own, was_root: geteuid().is_root(), arguments, environment: Vec::new() })
    }

    /// For workers that run another command, with further variables.
    pub(crate) fn running(self, arguments: Vec<OsString>, environment: Vec<(String, String)>) -> Self {
        Self { arguments, environment, ..self }
    }

    /// Becomes the supervisor. `data` is the directory of a node, where an update may have installed another program.
    pub(crate) fn supervise(self, data: Option<PathBuf>) -> Result<Infallible, Failure> {
        let Self { own, was_root, arguments, environment } = self;
        // The directory may hold the program to run, so the worker's own check of its owner would come too late.
        data.as_deref().map(DataDirectory::check).transpose()?;
        life::block_signals().map_err(failed)?;
        crate::boot::raise_open_files();
        if was_root && !geteuid().is_root() {
            owner::pass_on_capabilities().map_err(failed)?;
        }
        let choice = data.as_ref().map(|data| choice::for_start(data, &own.path));
        let mut current = Setup::new(own.try_clone().map_err(failed)?, choice, pinned::end());
        if let Some(installed) =
            current.choice.as_ref().map(|choice| &choice.program).filter(|installed| **installed != own.path)
        {
            match Program::open(installed) {
                Ok(program) => current.program = program,
                Err(error) => current.why = format!("{} cannot be opened: {error}", installed.display()),
            }
        }
        let launch = Launch { was_root, data, ..Launch::default() };
        let state = State::new(own.path.clone(), arguments, environment, launch, current);
        // Executing the program again frees the memory and the threads that this command has needed so far.
        state.execute(&own).map_err(failed)
    }
}

/// Runs the supervisor, if this process has just been executed as one.
pub(crate) fn resume() -> Option<ExitCode> {
    let supervisor = State::inherit()?.and_then(Supervisor::new);
    Some(match supervisor {
        Ok(supervisor) => supervisor.run().into(),
        Err(error) => print(&Err(failed(error)), false),
    })
}

/// Stops a worker from passing on the capabilities that it has inherited from its supervisor. Call it before starting
/// threads.
pub(crate) fn enter_worker(launch: &Launch) -> Result<(), Failure> {
    if launch.was_root && !geteuid().is_root() {
        owner::withhold_capabilities().map_err(failed)?;
    }
    Ok(())
}
