//! Runs a health check command inside a replica.
//!
//! Each check runs under a helper process, which keeps the node's user and acts as a subreaper for the command. The
//! helper can therefore kill everything that the command started, including daemons, without touching the rest of the
//! replica.

use std::{
    io::{self, BufReader, PipeReader, Read as _},
    os::{fd::OwnedFd, unix::net::UnixStream},
    process::Command,
    thread::sleep,
    time::{Duration, Instant},
};

use postroad_cluster::printable::plain_words;
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    io::{Errno, ioctl_fionbio},
    process::{Pid, Signal, getpid, set_child_subreaper},
};
use serde::{Deserialize, Serialize};

use super::{
    connection::{receive_blocking, send_blocking},
    launch::Launch,
    message::{Answer, FirstReport},
    process::{KEEPER, OWN_PROGRAM, forbid_core_dumps, reap, signal_descendants},
    signals::BlockedSignals,
};

/// The argument after [`KEEPER`] that selects this helper.
pub(super) const PART: &str = "check";

/// How many trailing bytes of the command's output are kept to find its last line.
const TAIL_BYTES: usize = 4 << 10;

/// How much of the last line is reported. It must fit on one line of status output.
const LINE_CHARS_MAX: usize = 120;

/// How often leftover processes are killed again until they are all gone.
const KILL_RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// One run of a health check command. It does not implement `Debug` because it contains secrets.
#[derive(Serialize, Deserialize)]
pub(super) struct Check {
    /// The ID of the node's request.
    pub(super) request: u64,
    pub(super) launch: Launch,
    pub(super) timeout: Duration,
    /// The lines of the replica's secrets. Output that contains any of them is not reported.
    pub(super) secret_lines: Vec<String>,
}

impl Check {
    /// Spawns the helper process, which sends its result to the keeper. The caller must reap it.
    pub(super) fn spawn(&self, keeper: &UnixStream) -> io::Result<Pid> {
        let (stream, theirs) = UnixStream::pair()?;
        let stdin = OwnedFd::from(theirs);
        let stdout = OwnedFd::from(keeper.try_clone()?);
        let child = Command::new(OWN_PROGRAM).args([KEEPER, PART]).stdin(stdin).stdout(stdout).spawn()?;
        send_blocking(&stream, self)?;
        Ok(Pid::from_child(&child))
    }

    fn outcome(&mut self) -> Result<(), String> {
        let mut tail = Vec::new();
        let status = self.wait(&mut tail).map_err(|error| error.to_string())?;
        let failure = match status {
            Some(0) => return Ok(()),
            Some(status) => format!("the command exited with status {status}"),
            None => format!("the command did not finish within {} s", self.timeout.as_secs_f64()),
        };
        Err(last_line(&tail, &self.secret_lines).map_or_else(|| failure.clone(), |line| format!("{failure}: {line}")))
    }

    /// Runs the command and returns its exit status, or `None` if it timed out.
    fn wait(&mut self, tail: &mut Vec<u8>) -> io::Result<Option<u8>> {
        let deadline = Instant::now() + self.timeout;
        set_child_subreaper(Some(getpid()))?;
        let children = BlockedSignals::new(&[Signal::CHILD])?;
        let (output, written) = io::pipe()?;
        ioctl_fionbio(&output, true)?;
        // Keep our own write end open, so that `poll` never reports EOF on the pipe.
        let ends = [written.try_clone()?.into(), written.try_clone()?.into()];
        let command = self.launch.spawn(ends, Some(self.timeout)).map_err(io::Error::other)?;
        loop {
            children.take();
            let mut status = None;
            reap(|pid, exit| status = status.or((pid == command).then_some(exit)));
            read_tail(&output, tail);
            let left = deadline.saturating_duration_since(Instant::now());
            if status.is_some() || left.is_zero() {
                return Ok(status);
            }
            let left = Timespec::try_from(left).map_err(io::Error::other)?;
            let mut events = [PollFd::new(&children, PollFlags::IN), PollFd::new(&output, PollFlags::IN)];
            match poll(&mut events, Some(&left)) {
                Ok(_) | Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
}

/// Reads at most one pipe buffer, so that a command that writes continuously still times out.
fn read_tail(output: &PipeReader, tail: &mut Vec<u8>) {
    // An error only means that the pipe is empty.
    let _ = output.take(64 << 10).read_to_end(tail);
    tail.drain(..tail.len().saturating_sub(TAIL_BYTES));
}

fn last_line(tail: &[u8], secret_lines: &[String]) -> Option<String> {
    let text = String::from_utf8_lossy(tail);
    // Skip the first line of a truncated tail. It may start in the middle of a secret, which the check below would then
    // not recognize.
    let full = text.lines().skip(usize::from(tail.len() == TAIL_BYTES));
    let line = full.map(str::trim).filter(|line| !line.is_empty()).last()?;
    let plain = plain_words(line);
    if secret_lines.iter().any(|secret| line.contains(secret.as_str()) || plain.contains(secret.as_str())) {
        return Some("its output is not shown, because it contains a secret".to_owned());
    }
    Some(plain.chars().take(LINE_CHARS_MAX).collect())
}

/// The helper's entry point. It reports the result only after all of the command's processes are gone.
pub(super) fn run(parent: &UnixStream) -> io::Result<u8> {
    forbid_core_dumps()?;
    let mut check: Check = receive_blocking(&mut BufReader::new(parent))?;
    let outcome = check.outcome();
    while !reap(|_, _| {}) {
        signal_descendants(Signal::KILL);
        sleep(KILL_RETRY_INTERVAL);
    }
    send_blocking(io::stdout(), &FirstReport::Answer(Answer::new(check.request, outcome)))?;
    Ok(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_line_is_truncated_sanitized_and_redacted() {
        let line = |text: &str| last_line(text.as_bytes(), &["hush".to_owned()]);
        assert_eq!(line("hush\n\x1b[1mrefused\r\n\n").as_deref(), Some("refused"));
        assert_eq!(line(&"ü".repeat(500)), Some("ü".repeat(LINE_CHARS_MAX)));
        assert!(line("wrong password hush").is_some_and(|line| !line.contains("hush")));
        assert_eq!((line(" \n"), line(&"x".repeat(TAIL_BYTES))), (None, None));
    }
}
