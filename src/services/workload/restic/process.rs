//! Runs restic once, with bounds on its time and its output. It ends with its caller, and with the worker.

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
    causes::{self, Ended, Outcome},
    progress,
};

/// How long a call may take that moves a few small files. New releases of restic would retry for a quarter of an hour.
const BRIEF_TIME_MAX: Duration = Duration::from_mins(1);

/// How long an upload, a prune or a download may take. That is enough for 1 TB at 100 Mbit/s, and the next backup is
/// due by then. The next upload goes on from where one was ended.
const LONG_TIME_MAX: Duration = Duration::from_hours(24);

/// How long such a call may move no data. Copies wait during a standby's upload, and restic itself may wait forever.
const STALL_TIME_MAX: Duration = Duration::from_mins(2);

/// How long restic has to remove its lock after SIGINT. That takes one request.
const END_TIME_MAX: Duration = Duration::from_secs(10);

/// How many requests may fail where somebody waits for the cause. restic makes them within about ten seconds.
const RETRIES_MAX: u32 = 4;

/// A longer line is read in parts. The list of snapshots is one line, in which each takes about 1 KiB.
const OUTPUT_LINE_BYTES_MAX: u64 = 16 << 20;
const ERROR_LINE_BYTES_MAX: u64 = 16 << 10;

/// How many lines of errors are kept: the first few, in which a check reports the cause, and the last.
const ERROR_LINES_MAX: usize = 64;
const FIRST_ERROR_LINES: usize = 16;

/// How far a call in the background yields the processor. The kernel derives its priority for the disks from that.
const NICENESS: i32 = 10;

/// The right to use a scratch directory, which ends with its last holder.
pub(in crate::workload) type Turn = Arc<OwnedMutexGuard<()>>;

/// What kind of work a call is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::workload) enum Pace {
    /// It takes about a second. With a low priority it could miss its bound on a busy host.
    Brief,
    /// It may take hours, and yields to the workloads.
    Background,
    /// It may take hours, and an operator or the next copy waits for it.
    Awaited,
}

/// Ends its process when it is dropped.
struct Running {
    child: Option<Child>,
    turn: Option<Turn>,
}

impl Drop for Running {
    fn drop(&mut self) {
        let Some(mut child) = self.child.take().filter(|child| child.id().is_some()) else { return };
        // Without a runtime, the child is killed as it is dropped.
        let Ok(runtime) = Handle::try_current() else { return };
        let turn = self.turn.take();
        runtime.spawn(async move {
            end(&mut child).await;
            drop(turn);
        });
    }
}

/// Gives each line of the output to `on_line`. It fails only if the program cannot be started.
pub(super) async fn run(
    mut command: Command,
    input: &[u8],
    pace: Pace,
    turn: Option<Turn>,
    mut on_line: impl FnMut(&[u8]) + Send,
) -> io::Result<Ended> {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    tie_to_worker(&mut command, pace);
    let mut running = Running { child: None, turn };
    let child = running.child.insert(command.spawn()?);
    let pid = child.id();
    if let Some(pid) = pid {
        // restic needs much memory for a large repository, and would inherit the node's protection from the OOM killer.
        let _ = fs::write(format!("/proc/{pid}/oom_score_adj"), "500");
    }
    let (time_max, late) = match pace {
        Pace::Brief => (BRIEF_TIME_MAX, Outcome::Unanswered(BRIEF_TIME_MAX)),
        Pace::Background | Pace::Awaited => (LONG_TIME_MAX, Outcome::Unfinished(LONG_TIME_MAX)),
    };
    let mut errors = VecDeque::new();
    let printed = AtomicU64::new(0);
    let count_line = |line: &[u8]| {
        printed.fetch_add(line.len() as u64, Ordering::Relaxed);
        on_line(line);
    };
    let stalled = async {
        match pid {
            Some(pid) if pace != Pace::Brief => progress::stalled(pid, &printed, STALL_TIME_MAX).await,
            _ => std::future::pending().await,
        }
    };
    let outcome = tokio::select! {
        biased;
        outcome = timeout(time_max, converse(child, input, pace, count_line, &mut errors)) => outcome.unwrap_or(late),
        () = stalled => Outcome::Stalled(STALL_TIME_MAX),
    };
    end(child).await;
    Ok(Ended { outcome, errors: errors.into() })
}

/// Has the kernel kill restic when the thread ends that starts it. The threads of a runtime last as long as the worker.
fn tie_to_worker(command: &mut Command, pace: Pace) {
    let worker = getpid();
    let prepare = move || -> io::Result<()> {
        set_parent_process_death_signal(Some(Signal::KILL))?;
        if getppid() != Some(worker) {
            return Err(Errno::SRCH.into());
        }
        if pace == Pace::Background {
            let _ = nice(NICENESS);
        }
        Ok(())
    };
    // SAFETY: the closure runs between fork and exec, where it may neither allocate nor take a lock. It only makes
    // system calls, and its errors are plain numbers.
    #[allow(unsafe_code, reason = "no safe call sets a child's signal for the death of its parent")]
    let _ = unsafe { command.pre_exec(prepare) };
}

async fn next_line(reader: &mut BufReader<impl AsyncRead + Unpin>, bytes_max: u64) -> Option<Vec<u8>> {
    let mut line = Vec::new();
    let length = reader.take(bytes_max).read_until(b'\n', &mut line).await.ok()?;
    (length > 0).then_some(line)
}

/// The pipes stay with the child, so that none is closed when this is cancelled.
async fn converse(
    child: &mut Child,
    input: &[u8],
    pace: Pace,
    mut on_line: impl FnMut(&[u8]) + Send,
    errors: &mut VecDeque<String>,
) -> Outcome {
    let Child { stdin, stdout: Some(stdout), stderr: Some(stderr), .. } = &mut *child else { return Outcome::Killed };
    let write = async {
        if let Some(pipe) = stdin.as_mut() {
            // If restic ends without reading, it says why.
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
            // Hours of work are worth restic's own patience, once it has opened the repository.
            if causes::is_retry(&line) && (pace == Pace::Brief || causes::is_about_opening(&line)) {
                retries += 1;
            }
            let is_hopeless = retries >= RETRIES_MAX || causes::is_retry_in_vain(&line);
            if errors.len() == ERROR_LINES_MAX {
                errors.remove(FIRST_ERROR_LINES);
            }
            errors.push_back(line);
            if is_hopeless {
                return Err(Outcome::GivenUp);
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

/// Interrupts restic if it still runs, and kills it if that does not end it.
async fn end(child: &mut Child) {
    let Some(pid) = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)) else { return };
    // restic would take the end of its input for the end of the file, and store half of that.
    let _input = child.stdin.take();
    let _ = kill_process(pid, Signal::INT);
    // A pipe that is closed or full would stop restic before it has removed its lock.
    let output = discard(child.stdout.take());
    let errors = discard(child.stderr.take());
    let _ = timeout(END_TIME_MAX, async { tokio::join!(output, errors, child.wait()) }).await;
    if child.id().is_some() {
        let _ = child.start_kill();
        // A process that waits for a network share may never end.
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
    async fn a_run_gets_its_input_and_keeps_its_last_errors() {
        let mut output = Vec::new();
        let command = shell("cat; seq 100 >&2; exit 3");
        let keep = |line: &[u8]| output.push(line.to_vec());
        let ended = run(command, b"one\ntwo", Pace::Background, None, keep).await.unwrap();
        assert_eq!(output, [b"one\n".to_vec(), b"two".to_vec()]);
        assert_eq!(ended.outcome, Outcome::INCOMPLETE);
        assert_eq!(ended.errors.len(), ERROR_LINES_MAX);
        assert_eq!(ended.errors.last().unwrap(), "100\n");
    }

    #[tokio::test]
    async fn a_request_that_is_denied_is_not_waited_for() {
        let denied =
            "Save(<lock/974e4dc1f5>) returned error, retrying after 552.330144ms: client.PutObject: Access Denied.";
        let command = shell(&format!("echo '{denied}' >&2; exec sleep 600"));
        let ended = run(command, &[], Pace::Background, None, |_: &[u8]| ()).await.unwrap();
        assert_eq!(ended.outcome, Outcome::GivenUp);
    }

    #[tokio::test]
    async fn a_dropped_run_is_interrupted_and_keeps_its_turn_until_it_has_ended() {
        let directory = tempfile::tempdir().unwrap();
        let mut command =
            shell("trap 'echo bye >&2; touch unlocked; exit' INT; echo ready; while :; do sleep 0.1; done");
        command.current_dir(directory.path());
        let scratch = Arc::new(Mutex::new(()));
        let turn = Arc::new(Arc::clone(&scratch).lock_owned().await);
        // A shell cannot trap a signal that was ignored when it started, and a handler is not inherited.
        let _handler = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::interrupt()).unwrap();
        let ready = Notify::new();
        tokio::select! {
            biased;
            () = ready.notified() => {}
            ended = run(command, &[], Pace::Brief, Some(turn), |_: &[u8]| ready.notify_one()) => panic!("{ended:?}"),
        }
        let _turn = scratch.lock().await;
        assert!(directory.path().join("unlocked").exists());
    }
}
