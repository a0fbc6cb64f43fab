//! Runs restic once, with limits on its run time and output. The process is stopped if its caller is dropped or the
//! worker exits.

use std::{
    collections::VecDeque,
    fs, io,
    process::Stdio,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use rustix::{
    io::Errno,
    process::{Pid, Signal, getpid, getppid, kill_process, nice, set_parent_process_death_signal},
};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, BufReader, copy, sink},
    process::{Child, Command},
    runtime::Handle,
    sync::OwnedMutexGuard,
    time::timeout,
};

use super::{
    causes::{self, Outcome, RunResult},
    progress,
};

/// The timeout for a call that transfers a few small files. Without it, newer versions of restic would retry for 15
/// minutes.
const BRIEF_TIME_MAX: Duration = Duration::from_mins(1);

/// The timeout for an upload, a prune or a download. This is enough for 1 TB at 100 Mbit/s, and the next backup is due
/// by then. The next upload resumes where an aborted one stopped.
const LONG_TIME_MAX: Duration = Duration::from_hours(24);

/// How long such a call may go without moving data. restic itself may wait forever, and a standby cannot receive new
/// copies while it is uploading.
const STALL_TIME_MAX: Duration = Duration::from_mins(2);

/// How long restic gets to remove its lock after SIGINT, which takes one request.
const END_TIME_MAX: Duration = Duration::from_secs(10);

/// The number of failed requests after which restic is aborted if somebody is waiting for the error. restic reaches
/// this number in about ten seconds.
const RETRIES_MAX: u32 = 4;

/// Longer lines are read in parts. The snapshot list is a single line, with about 1 KiB per snapshot.
const OUTPUT_LINE_BYTES_MAX: u64 = 16 << 20;
const ERROR_LINE_BYTES_MAX: u64 = 16 << 10;

/// The number of error lines to keep. These are the first few, where a check reports the cause, and the most recent
/// ones.
const ERROR_LINES_MAX: usize = 64;
const FIRST_ERROR_LINES: usize = 16;

/// The nice value of background calls. The kernel also derives their I/O priority from it.
const NICENESS: i32 = 10;

/// The lock on a scratch directory, which is released when the last clone is dropped.
pub(in crate::workload) type ScratchLock = Arc<OwnedMutexGuard<()>>;

/// The kind of work that a call does, which determines its timeout and priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::workload) enum WorkKind {
    /// Takes about a second. It runs at normal priority, because it could otherwise time out on a busy host.
    Brief,
    /// May take hours, and runs at a lower priority than the workloads.
    Background,
    /// May take hours, and an operator or the next copy is waiting for it.
    Awaited,
}

/// A guard that stops the process when dropped.
struct Running {
    child: Option<Child>,
    scratch_lock: Option<ScratchLock>,
}

impl Drop for Running {
    fn drop(&mut self) {
        let Some(mut child) = self.child.take().filter(|child| child.id().is_some()) else { return };
        // Without a runtime, dropping the child kills it.
        let Ok(runtime) = Handle::try_current() else { return };
        let scratch_lock = self.scratch_lock.take();
        runtime.spawn(async move {
            end(&mut child).await;
            drop(scratch_lock);
        });
    }
}

/// Runs the command, and passes each line of its output to `on_line`. Fails only if the program cannot be started.
pub(super) async fn run(
    mut command: Command,
    input: &[u8],
    work_kind: WorkKind,
    scratch_lock: Option<ScratchLock>,
    mut on_line: impl FnMut(&[u8]) + Send,
) -> io::Result<RunResult> {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    tie_to_worker(&mut command, work_kind);
    let mut running = Running { child: None, scratch_lock };
    let child = running.child.insert(command.spawn()?);
    let pid = child.id();
    if let Some(pid) = pid {
        // restic uses a lot of memory for a large repository, and must not inherit the node's protection from the OOM
        // killer.
        let _ = fs::write(format!("/proc/{pid}/oom_score_adj"), "500");
    }
    let (time_max, late) = match work_kind {
        WorkKind::Brief => (BRIEF_TIME_MAX, Outcome::Unresponsive(BRIEF_TIME_MAX)),
        WorkKind::Background | WorkKind::Awaited => (LONG_TIME_MAX, Outcome::Unfinished(LONG_TIME_MAX)),
    };
    let mut errors = VecDeque::new();
    let printed = AtomicU64::new(0);
    let count_line = |line: &[u8]| {
        printed.fetch_add(line.len() as u64, Ordering::Relaxed);
        on_line(line);
    };
    let stalled = async {
        match pid {
            Some(pid) if work_kind != WorkKind::Brief => progress::stalled(pid, &printed, STALL_TIME_MAX).await,
            _ => std::future::pending().await,
        }
    };
    let outcome = tokio::select! {
        biased;
        outcome = timeout(time_max, communicate(child, input, work_kind, count_line, &mut errors)) => {
            outcome.unwrap_or(late)
        }
        () = stalled => Outcome::Stalled(STALL_TIME_MAX),
    };
    end(child).await;
    Ok(RunResult { outcome, errors: errors.into() })
}

/// Makes the kernel kill restic when the thread that started it exits. A runtime's threads live as long as the worker.
fn tie_to_worker(command: &mut Command, work_kind: WorkKind) {
    let worker = getpid();
    let prepare = move || -> io::Result<()> {
        set_parent_process_death_signal(Some(Signal::KILL))?;
        if getppid() != Some(worker) {
            return Err(Errno::SRCH.into());
        }
        if work_kind == WorkKind::Background {
            let _ = nice(NICENESS);
        }
        Ok(())
    };
    // SAFETY: the closure runs between fork and exec, where it must not allocate or take a lock. It only makes system
    // calls, and its errors are plain numbers.
    #[allow(unsafe_code, reason = "no safe API sets a child's parent-death signal")]
    let _ = unsafe { command.pre_exec(prepare) };
}

async fn next_line(reader: &mut BufReader<impl AsyncRead + Unpin>, bytes_max: u64) -> Option<Vec<u8>> {
    let mut line = Vec::new();
    let length = reader.take(bytes_max).read_until(b'\n', &mut line).await.ok()?;
    (length > 0).then_some(line)
}

/// Writes the input, reads the output, and waits for the process to exit. The pipes remain owned by `child`, so that
/// cancelling this does not close them.
async fn communicate(
    child: &mut Child,
    input: &[u8],
    work_kind: WorkKind,
    mut on_line: impl FnMut(&[u8]) + Send,
    errors: &mut VecDeque<String>,
) -> Outcome {
    let Child { stdin, stdout: Some(stdout), stderr: Some(stderr), .. } = &mut *child else { return Outcome::Killed };
    let write = async {
        if let Some(pipe) = stdin.as_mut() {
            // Ignore write errors. If restic exits without reading its input, it reports the reason itself.
            let _ = pipe.write_all(input).await;
        }
        *stdin = None;
        Ok::<(), Outcome>(())
    };
    let read = async {
        let mut reader = BufReader::new(stdout);
        while let Some(line) = next_line(&mut reader, OUTPUT_LINE_BYTES_MAX).await {
            on_line(&line);
        }
        Ok::<(), Outcome>(())
    };
    let watch = async {
        let mut reader = BufReader::new(stderr);
        let mut retries = 0;
        while let Some(line) = next_line(&mut reader, ERROR_LINE_BYTES_MAX).await {
            let line = String::from_utf8_lossy(&line).into_owned();
            // Once a long call has opened the repository, let restic retry as often as it wants, because hours of work
            // may be at stake.
            if causes::is_retry(&line) && (work_kind == WorkKind::Brief || causes::is_open_error(&line)) {
                retries += 1;
            }
            let should_abort = retries >= RETRIES_MAX || causes::is_futile_retry(&line);
            if errors.len() == ERROR_LINES_MAX {
                errors.remove(FIRST_ERROR_LINES);
            }
            errors.push_back(line);
            if should_abort {
                return Err(Outcome::Aborted);
            }
        }
        Ok(())
    };
    if let Err(outcome) = tokio::try_join!(write, read, watch) {
        return outcome;
    }
    child.wait().await.ok().and_then(|status| status.code()).map_or(Outcome::Killed, Outcome::Exited)
}

async fn discard(pipe: Option<impl AsyncRead + Unpin>) {
    if let Some(mut pipe) = pipe {
        let _ = copy(&mut pipe, &mut sink()).await;
    }
}

/// Interrupts restic if it is still running, and kills it if it does not exit.
async fn end(child: &mut Child) {
    let Some(pid) = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)) else { return };
    // Keep stdin open. restic would treat its closing as the end of the file, and store a truncated file.
    let _input = child.stdin.take();
    let _ = kill_process(pid, Signal::INT);
    // Keep draining the pipes, because a closed or full pipe would stop restic before it has removed its lock.
    let output = discard(child.stdout.take());
    let errors = discard(child.stderr.take());
    let _ = timeout(END_TIME_MAX, async { tokio::join!(output, errors, child.wait()) }).await;
    if child.id().is_some() {
        let _ = child.start_kill();
        // A process that is blocked on a network share may never exit.
        let _ = timeout(END_TIME_MAX, child.wait()).await;
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::{Mutex, Notify};

    use super::*;

    fn shell(script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        command
    }

    #[tokio::test]
    async fn run_passes_stdin_and_keeps_last_stderr_lines() {
        let mut output = Vec::new();
        let command = shell("cat; seq 100 >&2; exit 3");
        let keep = |line: &[u8]| output.push(line.to_vec());
        let ended = run(command, b"one\ntwo", WorkKind::Background, None, keep).await.unwrap();
        assert_eq!(output, [b"one\n".to_vec(), b"two".to_vec()]);
        assert_eq!(ended.outcome, Outcome::INCOMPLETE);
        assert_eq!(ended.errors.len(), ERROR_LINES_MAX);
        assert_eq!(ended.errors.last().unwrap(), "100\n");
    }

    #[tokio::test]
    async fn aborts_instead_of_retrying_when_access_is_denied() {
        let denied =
            "Save(<lock/974e4dc1f5>) returned error, retrying after 552.330144ms: client.PutObject: Access Denied.";
        let command = shell(&format!("echo '{denied}' >&2; exec sleep 600"));
        let ended = run(command, &[], WorkKind::Background, None, |_: &[u8]| ()).await.unwrap();
        assert_eq!(ended.outcome, Outcome::Aborted);
    }

    #[tokio::test]
    async fn dropped_run_is_interrupted_and_holds_its_lock_until_exit() {
        let directory = tempfile::tempdir().unwrap();
        let mut command =
            shell("trap 'echo bye >&2; touch unlocked; exit' INT; echo ready; while :; do sleep 0.1; done");
        command.current_dir(directory.path());
        let scratch = Arc::new(Mutex::new(()));
        let scratch_lock = Arc::new(Arc::clone(&scratch).lock_owned().await);
        // A shell cannot trap a signal that was ignored when it started, and a handler is not inherited.
        let _handler = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::interrupt()).unwrap();
        let ready = Notify::new();
        tokio::select! {
            biased;
            () = ready.notified() => {}
            ended = run(command, &[], WorkKind::Brief, Some(scratch_lock), |_: &[u8]| ready.notify_one()) => {
                panic!("{ended:?}")
            }
        }
        let _lock = scratch.lock().await;
        assert!(directory.path().join("unlocked").exists());
    }
}
