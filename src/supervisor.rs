//! The supervisor process, which `postroad node` and `postroad balancer database` turn into. It runs the same command
//! again as its worker, replaces the worker when needed, and holds the sockets in between. `docs/design/handover.md`
//! explains the design.
//!
//! The supervisor has no async runtime, and blocks only in `poll`. It has a single thread until it logs something, and
//! the second thread only writes the log.
//!
//! - `life`: the main loop, which starts workers and handles their messages and exits
//! - `reload`: the steps that replace one worker with the next
//! - `state`: the supervisor's state, and how it is preserved across `execve`
//! - `worker`: a handle to one worker process
//! - `program`: an open handle to a binary
//! - `clock`: a clock that counts only the time during which the supervisor was running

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
    system::{disk::DataDirectory, handover::message::Launch, logging, owner},
};
use postroad_services::release::choice;
use rustix::process::geteuid;

use self::{
    life::Supervisor,
    program::Program,
    state::{Setup, State},
};

/// The settings for turning this process into a supervisor.
pub(crate) struct Plan {
    own: Program,
    was_root: bool,
    arguments: Vec<OsString>,
    environment: Vec<(String, String)>,
}

#[allow(clippy::needless_pass_by_value, reason = "it is passed to map_err")]
fn failed(error: io::Error) -> Failure {
    Failure::failed("NO_SUPERVISOR", format!("could not start the supervisor: {error}"))
        .hint("Check that /proc is mounted, and check the limits on processes and open files")
}

impl Plan {
    /// Creates a plan whose workers run this process's own command. Call it before reading the configuration and before
    /// switching users.
    pub(crate) fn new() -> Result<Self, Failure> {
        pinned::begin(pinned::Texts::default());
        let own = Program::own().map_err(failed)?;
        let arguments = env::args_os().skip(1).collect();
        Ok(Self { own, was_root: geteuid().is_root(), arguments, environment: Vec::new() })
    }

    /// Makes the workers run a different command, with additional environment variables.
    pub(crate) fn running(self, arguments: Vec<OsString>, environment: Vec<(String, String)>) -> Self {
        Self { arguments, environment, ..self }
    }

    /// Turns this process into the supervisor. `data` is a node's data directory, in which an update may have installed
    /// another binary.
    pub(crate) fn supervise(self, data: Option<PathBuf>) -> Result<Infallible, Failure> {
        let Self { own, was_root, arguments, environment } = self;
        // Check the directory's owner now. It may contain the binary to run, so the worker's own check would be too
        // late.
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
        // Re-execute the binary to free the memory and threads that this command has used so far.
        state.execute(&own).map_err(failed)
    }
}

/// Runs the supervisor if this process was just re-executed as one.
pub(crate) fn resume() -> Option<ExitCode> {
    let supervisor = State::inherit()?.and_then(Supervisor::new);
    Some(match supervisor {
        Ok(supervisor) => {
            let status = supervisor.run();
            logging::flush();
            status.into()
        }
        Err(error) => print(&Err(failed(error)), false),
    })
}

/// Prevents a worker from passing on the capabilities that it inherited from its supervisor. Call it before starting
/// any threads.
pub(crate) fn enter_worker(launch: &Launch) -> Result<(), Failure> {
    if launch.was_root && !geteuid().is_root() {
        owner::withhold_capabilities().map_err(failed)?;
    }
    Ok(())
}
