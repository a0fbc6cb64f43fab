//! Runs a hook: a program that the operator named in this host's configuration.

use std::{path::Path, process::Stdio};

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    process::{Child, ChildStderr, Command},
};

use super::logging;

/// The only variables that the program inherits, because the node's environment may contain secrets.
const INHERITED: [&str; 4] = ["PATH", "HOME", "LANG", "TZ"];

/// A longer line of error output is split, so that it cannot take unlimited memory.
const LINE_BYTES_MAX: u64 = 4_000;

/// A child process that is killed when dropped. The runtime reaps it later, because a process that is waiting for a
/// stalled disk does not exit.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(pid) = self.0.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
            // Kill the whole group, or a script's children could finish stale work after the next run has completed.
            let _ = kill_process_group(pid, Signal::KILL);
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
    // If the program wrote to the log's destination itself, a paused reader would block it.
    command.stderr(if logging::is_started() { Stdio::piped() } else { Stdio::inherit() });
    let child = command.process_group(0).kill_on_drop(true).stdin(Stdio::piped()).stdout(Stdio::null()).spawn();
    let mut running = Running(child.map_err(|error| format!("could not run {shown}: {error}"))?);
    if let Some(errors) = running.0.stderr.take() {
        tokio::spawn(copy_to_log(errors));
    }
    if let Some(mut pipe) = running.0.stdin.take() {
        // A program that reads only its environment may close its input, so a failed write is not an error.
        let _ = pipe.write_all(input).await;
    }
    let ended = running.0.wait().await.map_err(|error| format!("could not wait for {shown}: {error}"))?;
    if ended.success() {
        return Ok(());
    }
    Err(format!("{shown} failed with {ended}; see the node's log for its error output"))
}

async fn copy_to_log(errors: ChildStderr) {
    let mut errors = BufReader::new(errors);
    let mut line = Vec::new();
    while let Ok(1..) = (&mut errors).take(LINE_BYTES_MAX).read_until(b'\n', &mut line).await {
        logging::write_unformatted(&line);
        line.clear();
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, time::Duration};

    use tokio::time::{sleep, timeout};

    use super::*;

    #[tokio::test]
    async fn hung_program_is_killed_with_its_children_and_the_next_run_works() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("child");
        let shell = Path::new("/bin/sh");
        let variables = [("FILE", file.display().to_string())];
        let started = async {
            loop {
                match fs::read_to_string(&file) {
                    Ok(pid) if pid.ends_with('\n') => return pid,
                    _ => sleep(Duration::from_millis(5)).await,
                }
            }
        };
        let child = tokio::select! {
            biased;
            ended = run(shell, &variables, b"sleep 120 & echo $! > $FILE; wait") => panic!("{ended:?}"),
            child = started => child,
        };
        let stat = format!("/proc/{}/stat", child.trim());
        let killed = async {
            while fs::read_to_string(&stat).is_ok_and(|stat| !stat.contains(") Z ")) {
                sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(Duration::from_mins(1), killed).await.unwrap();

        assert!(run(&directory.path().join("missing"), &[], b"").await.is_err());
        assert!(run(shell, &[], b"exit 3").await.is_err());
        assert_eq!(run(shell, &[], b"exit 0").await, Ok(()));
    }
}
