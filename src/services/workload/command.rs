//! Runs an operator's command inside a process replica.
//!
//! Like a [`check`](super::check), each command runs under a helper process. The helper connects to a socket of the
//! node and passes it the command's pipes or terminal, so no data goes through the keeper. When that connection closes,
//! the helper terminates the command.

use std::{
    io::{self, BufReader},
    os::{fd::OwnedFd, unix::net::UnixStream},
    process,
    thread::sleep,
    time::{Duration, Instant},
};

use postroad_actors::ports::command::{HANG_UP_GRACE, TerminalSize};
use postroad_cluster::workload::settings::ProcessSignal;
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    io::Errno,
    process::{Pid, Signal, getpid, kill_process_group, set_child_subreaper},
    pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt},
    termios::{Winsize, tcsetwinsize},
};
use serde::{Deserialize, Serialize};

use super::{
    connection::{receive_blocking, send_blocking},
    descriptors,
    launch::Launch,
    process::{KEEPER, OWN_PROGRAM, forbid_core_dumps, reap, signal_descendants},
    signals::{BlockedSignals, system_signal},
};

/// The argument after [`KEEPER`] that selects this helper.
pub(super) const PART: &str = "command";

/// How long to wait for the command's `exec`. After that, the command counts as running and can be terminated.
const EXECUTE_MAX: Duration = Duration::from_secs(5);

/// How often leftover processes are killed again until they are all gone.
const KILL_RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// A command to run. It does not implement `Debug` because it contains secrets.
#[derive(Serialize, Deserialize)]
pub(super) struct Command {
    /// The node's listening socket, relative to the keepers' working directory.
    pub(super) socket: String,
    pub(super) launch: Launch,
    pub(super) terminal: Option<TerminalSize>,
    pub(super) stop_signal: ProcessSignal,
}

/// A message from the helper to the node, sent after the file descriptors.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum CommandReport {
    Started(Result<(), String>),
    Exited(u8),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum CommandOrder {
    HangUp,
    Kill,
}

pub(super) const fn window(size: TerminalSize) -> Winsize {
    Winsize { ws_row: size.rows, ws_col: size.columns, ws_xpixel: 0, ws_ypixel: 0 }
}

/// Creates the node's ends and the command's standard streams. The node gets the PTY master, or one end of each pipe.
fn streams(terminal: Option<TerminalSize>) -> io::Result<(Vec<OwnedFd>, [OwnedFd; 3])> {
    let Some(size) = terminal else {
        let input = io::pipe()?;
        let output = io::pipe()?;
        let errors = io::pipe()?;
        let ends = vec![input.1.into(), output.0.into(), errors.0.into()];
        return Ok((ends, [input.0.into(), output.1.into(), errors.1.into()]));
    };
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
    let outside = openpt(flags)?;
    unlockpt(&outside)?;
    tcsetwinsize(&outside, window(size))?;
    let inside = ioctl_tiocgptpeer(&outside, flags)?;
    Ok((vec![outside], [inside.try_clone()?, inside.try_clone()?, inside]))
}

impl Command {
    /// Spawns the helper process. The caller must reap it.
    #[allow(clippy::zombie_processes, reason = "a replica's first process reaps all its children")]
    pub(super) fn spawn(&self) -> io::Result<()> {
        let (stream, theirs) = UnixStream::pair()?;
        process::Command::new(OWN_PROGRAM).args([KEEPER, PART]).stdin(OwnedFd::from(theirs)).spawn()?;
        send_blocking(&stream, self)
    }

    fn start(&mut self) -> Result<(Vec<OwnedFd>, Pid), String> {
        let (ends, streams) =
            streams(self.terminal).map_err(|error| format!("could not open the command's streams: {error}"))?;
        let command = self.launch.spawn_command(streams, EXECUTE_MAX).map_err(|error| error.to_string())?;
        Ok((ends, command))
    }

    /// Waits for the command's exit status. Background processes keep running, unless the command was told to stop.
    fn wait_for_exit(&self, command: Pid, node: &UnixStream, signals: &BlockedSignals) -> io::Result<u8> {
        let mut orders = BufReader::new(node);
        let mut has_node = true;
        let mut kill_at = None::<Instant>;
        let hang_up = |kill_at: &mut Option<Instant>| {
            // The command leads a process group, whose ID cannot be reused until the command is reaped.
            let _ = kill_process_group(command, Signal::HUP);
            kill_at.get_or_insert_with(|| Instant::now() + HANG_UP_GRACE);
        };
        loop {
            // When the replica is stopping, hang up on a command that has a terminal. An interactive shell ignores the
            // stop signal, and would delay the shutdown.
            if signals.take().contains(&system_signal(self.stop_signal).as_raw()) && self.terminal.is_some() {
                hang_up(&mut kill_at);
            }
            let mut status = None;
            reap(|pid, exit| status = status.or((pid == command).then_some(exit)));
            if let Some(status) = status {
                while kill_at.is_some() && !reap(|_, _| {}) {
                    signal_descendants(Signal::KILL);
                    sleep(KILL_RETRY_INTERVAL);
                }
                return Ok(status);
            }
            let left = kill_at.map(|at| at.saturating_duration_since(Instant::now()));
            if left.is_some_and(|left| left.is_zero()) {
                signal_descendants(Signal::KILL);
            }
            if orders.buffer().is_empty() {
                let left = left.and_then(|left| Timespec::try_from(left.max(KILL_RETRY_INTERVAL)).ok());
                let mut events = [PollFd::new(signals, PollFlags::IN), PollFd::new(node, PollFlags::IN)];
                match poll(&mut events[..=usize::from(has_node)], left.as_ref()) {
                    Ok(_) | Err(Errno::INTR) if events[1].revents().is_empty() => continue,
                    Ok(_) | Err(Errno::INTR) => {}
                    Err(error) => return Err(error.into()),
                }
            }
            match receive_blocking(&mut orders) {
                Ok(CommandOrder::Kill) => kill_at = Some(Instant::now()),
                received => {
                    has_node = received.is_ok();
                    hang_up(&mut kill_at);
                }
            }
        }
    }
}

/// The helper's entry point.
pub(super) fn run(parent: &UnixStream) -> io::Result<u8> {
    forbid_core_dumps()?;
    let mut command: Command = receive_blocking(&mut BufReader::new(parent))?;
    let node = UnixStream::connect(&command.socket)?;
    set_child_subreaper(Some(getpid()))?;
    let signals = BlockedSignals::new(&[Signal::CHILD, system_signal(command.stop_signal)])?;
    let (ends, started) = match command.start() {
        Ok((ends, pid)) => (ends, Ok(pid)),
        Err(error) => (Vec::new(), Err(error)),
    };
    // If the node has disconnected, the wait below detects it.
    let report = CommandReport::Started(started.clone().map(drop));
    let _ = descriptors::send(&node, &ends).and_then(|()| send_blocking(&node, &report));
    drop(ends);
    if let Ok(pid) = started {
        send_blocking(&node, &CommandReport::Exited(command.wait_for_exit(pid, &node, &signals)?))?;
    }
    Ok(0)
}
