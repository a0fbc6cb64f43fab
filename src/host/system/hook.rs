//! Runs a program that the operator has named in this host's configuration.

use std::{
    io::Write as _,
    os::unix::process::CommandExt as _,
    path::Path,
    process::{Child, Command, Stdio},
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::time::sleep;

/// What the program gets of the node's own environment, which may hold secrets.
const INHERITED: [&str; 4] = ["PATH", "HOME", "LANG", "TZ"];

/// How often the program is polled for its exit. No thread blocks to wait for it.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// A program that does not outlive the wait for it.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        if matches!(self.0.try_wait(), Ok(None)) {
            // The children of a script could otherwise finish its work after the next run has done newer work.
            let _ = kill_process_group(Pid::from_child(&self.0), Signal::KILL);
            let _ = self.0.kill();
            let _ = self.0.wait();
        }
    }
}

/// Runs the program without arguments, and kills it if the future is dropped. What it writes to its standard error goes
/// to the node's log. `input` must fit into a pipe, so that writing to a program that does not read blocks nothing.
///
/// # Errors
/// Why it has not ended with status 0.
pub async fn run(program: &Path, variables: &[(&str, String)], input: &[u8]) -> Result<(), String> {
    let shown = program.display();
    let mut command = Command::new(program);
    command.env_clear().envs(INHERITED.iter().filter_map(|name| Some((name, std::env::var_os(name)?))));
    command.envs(variables.iter().cloned());
    let child = command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::null()).spawn();
    let mut running = Running(child.map_err(|error| format!("could not run {shown}: {error}"))?);
    if let Some(mut pipe) = running.0.stdin.take() {
        // A program that reads only its environment may close its input, so a failed write is no error.
        let _ = pipe.write_all(input);
    }
    loop {
        let ended = running.0.try_wait().map_err(|error| format!("could not wait for {shown}: {error}"))?;
        match ended {
            None => sleep(CHECK_INTERVAL).await,
            Some(ended) if ended.success() => return Ok(()),
            Some(ended) => return Err(format!("{shown} ended with {ended}; its own message is in the node's log")),
        }
    }
}
