//! Runs a hook: a program that the operator named in this host's configuration.

use std::{
    io::Write as _,
    os::unix::process::CommandExt as _,
    path::Path,
    process::{Child, Command, Stdio},
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::time::sleep;

/// The only variables that the program inherits, because the node's environment may contain secrets.
const INHERITED: [&str; 4] = ["PATH", "HOME", "LANG", "TZ"];

/// How often the program is polled for its exit. No thread blocks to wait for it.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// A child process that is killed when dropped.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        if matches!(self.0.try_wait(), Ok(None)) {
            // Kill the whole group, or a script's children could finish stale work after the next run has completed.
            let _ = kill_process_group(Pid::from_child(&self.0), Signal::KILL);
            let _ = self.0.kill();
            let _ = self.0.wait();
        }
    }
}

/// Runs the program without arguments, and kills it if the future is dropped. Its standard error goes to the node's
/// log. `input` must fit in a pipe buffer, so that the write cannot block if the program does not read.
///
/// # Errors
/// Fails if the program cannot be run or does not exit with status 0.
pub async fn run(program: &Path, variables: &[(&str, String)], input: &[u8]) -> Result<(), String> {
    let shown = program.display();
    let mut command = Command::new(program);
    command.env_clear().envs(INHERITED.iter().filter_map(|name| Some((name, std::env::var_os(name)?))));
    command.envs(variables.iter().cloned());
    let child = command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::null()).spawn();
    let mut running = Running(child.map_err(|error| format!("could not run {shown}: {error}"))?);
    if let Some(mut pipe) = running.0.stdin.take() {
        // A program that reads only its environment may close its input, so a failed write is not an error.
        let _ = pipe.write_all(input);
    }
    loop {
        let ended = running.0.try_wait().map_err(|error| format!("could not wait for {shown}: {error}"))?;
        match ended {
            None => sleep(CHECK_INTERVAL).await,
            Some(ended) if ended.success() => return Ok(()),
            Some(ended) => return Err(format!("{shown} failed with {ended}; see the node's log for its error output")),
        }
    }
}
