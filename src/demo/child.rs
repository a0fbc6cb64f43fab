//! A child process with a log file. It exits along with this process, and is killed and reaped when dropped.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Read, Seek, SeekFrom},
    os::unix::{fs::OpenOptionsExt, process::CommandExt},
    path::{Path, PathBuf},
    process::{Child as Process, ChildStdin, Command, ExitStatus, Stdio},
    time::{Duration, Instant},
};

use postroad_host::system::parent_watch;
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::sleep;

/// How often a child is polled while waiting for it to exit.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);
/// The longest part of a log that is shown or parsed, in bytes.
const TAIL_BYTES: u64 = 16 << 10;
/// The maximum size of a command's output, in bytes.
const RESPONSE_BYTES_MAX: u64 = 4 << 20;

/// A child process.
#[derive(Debug)]
pub struct Child {
    process: Process,
    /// The write end of the child's standard input, which closes when this process exits for any reason.
    stdin: Option<ChildStdin>,
}

impl Child {
    /// Starts `command` in its own process group, so that Ctrl-C reaches only this process. Its output is appended to
    /// the files `stdout` and `stderr`.
    ///
    /// # Errors
    /// Fails if a file cannot be opened or the process cannot be spawned.
    pub fn start(command: &mut Command, stdout: &Path, stderr: &Path) -> io::Result<Self> {
        // The user's own Postroad settings must not apply to the demo's nodes.
        let ours = std::env::vars_os().map(|(name, _)| name);
        for name in ours.filter(|name| name.to_string_lossy().starts_with("POSTROAD_")) {
            if command.get_envs().all(|(given, value)| given != name || value.is_none()) {
                command.env_remove(name);
            }
        }
        command.env_remove("STATE_DIRECTORY").env(parent_watch::VARIABLE, "1").process_group(0);
        command.stdin(Stdio::piped()).stdout(append(stdout)?).stderr(append(stderr)?);
        let mut process = command.spawn()?;
        Ok(Self { stdin: process.stdin.take(), process })
    }

    /// Its process id.
    pub fn pid(&self) -> u32 {
        self.process.id()
    }

    /// Reaps the process and returns its exit status, if it has exited.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        self.process.try_wait().ok().flatten()
    }

    /// Kills the process with SIGKILL and reaps it. Does nothing if it has already exited.
    pub fn kill(&mut self) {
        self.stdin = None;
        let _ = self.process.kill();
        let _ = self.process.wait();
    }

    /// Sends SIGTERM to the process.
    pub fn terminate(&mut self) {
        if self.ended().is_none()
            && let Some(pid) = Pid::from_raw(self.pid().cast_signed())
        {
            // It may have just exited.
            let _ = kill_process(pid, Signal::TERM);
        }
    }

    /// Waits for the process to exit, up to a timeout.
    pub async fn end_within(&mut self, limit: Duration) -> Option<ExitStatus> {
        let until = Instant::now() + limit;
        loop {
            match self.ended() {
                None if Instant::now() < until => sleep(CHECK_INTERVAL).await,
                ended => return ended,
            }
        }
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Returns the PID of a supervisor's worker. During a reload, this is the older of the two workers.
pub fn worker_of(supervisor: u32) -> Option<u32> {
    let children = fs::read_to_string(format!("/proc/{supervisor}/task/{supervisor}/children")).ok()?;
    let is_worker = |pid: &u32| fs::read(format!("/proc/{pid}/comm")).is_ok_and(|name| name == b"postroad-worker\n");
    children.split_whitespace().filter_map(|pid| pid.parse().ok()).find(is_worker)
}

fn append(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).mode(0o600).open(path)
}

/// The result of a command.
#[derive(Clone, Debug)]
pub struct Answer {
    /// The exit status, or `None` if the command timed out and was killed.
    pub status: Option<ExitStatus>,
    /// Its standard output.
    pub stdout: String,
    /// The end of its standard error.
    pub stderr: String,
}

/// Runs a command to completion, up to a timeout. Its output goes to temporary files that are named after `place`.
///
/// # Errors
/// Fails if the command cannot be spawned or its output files cannot be used.
pub async fn run(mut command: Command, place: PathBuf, limit: Duration) -> io::Result<Answer> {
    let out = place.with_extension("out");
    let err = place.with_extension("err");
    let mut child = Child::start(&mut command, &out, &err)?;
    let status = child.end_within(limit).await;
    drop(child);
    let mut stdout = String::new();
    File::open(&out)?.take(RESPONSE_BYTES_MAX).read_to_string(&mut stdout)?;
    let stderr = tail(&err, 20);
    for path in [out, err] {
        fs::remove_file(path)?;
    }
    Ok(Answer { status, stdout, stderr })
}

/// The last lines of a file; empty if it cannot be read.
pub fn tail(path: &Path, lines: usize) -> String {
    let read = || {
        let mut file = File::open(path)?;
        let length = file.metadata()?.len();
        file.seek(SeekFrom::Start(length.saturating_sub(TAIL_BYTES)))?;
        let mut end = Vec::new();
        file.take(TAIL_BYTES).read_to_end(&mut end)?;
        io::Result::Ok(String::from_utf8_lossy(&end).into_owned())
    };
    let text = read().unwrap_or_default();
    let all: Vec<&str> = text.lines().collect();
    all[all.len().saturating_sub(lines)..].join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str) -> Command {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", script]);
        command
    }

    #[tokio::test]
    async fn run_captures_exit_status_stdout_and_stderr() {
        let directory = tempfile::tempdir().unwrap();
        let place = directory.path().join("step");
        let output = run(shell("echo yes; echo no >&2; exit 3"), place, Duration::from_secs(30)).await.unwrap();
        assert_eq!(output.status.and_then(|status| status.code()), Some(3));
        assert_eq!((output.stdout.as_str(), output.stderr.as_str()), ("yes\n", "no"));
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0, "temporary files were left behind");
    }

    #[tokio::test]
    async fn child_is_killed_on_timeout_and_exits_with_its_parent() {
        let directory = tempfile::tempdir().unwrap();
        let log = directory.path().join("log");
        let place = directory.path().join("step");
        let output = run(shell("exec sleep 600"), place, Duration::from_millis(50)).await.unwrap();
        assert_eq!(output.status, None);
        let mut child = Child::start(&mut shell("cat; echo let go"), &log, &log).unwrap();
        assert_eq!(child.ended(), None);
        child.stdin = None;
        assert!(child.end_within(Duration::from_secs(30)).await.is_some_and(|status| status.success()));
        assert_eq!(tail(&log, 5), "let go");
    }

    #[test]
    fn tail_returns_the_last_lines() {
        let directory = tempfile::tempdir().unwrap();
        let log = directory.path().join("log");
        assert_eq!(tail(&log, 3), "", "a missing file should give empty output");
        fs::write(&log, "a\nb\nc\nd\n").unwrap();
        assert_eq!(tail(&log, 2), "c\nd");
        assert_eq!(tail(&log, 9), "a\nb\nc\nd");
    }
}
