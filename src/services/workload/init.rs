//! The init role of a replica's first process: it starts the program, reaps orphans, and handles the node's requests.
//! It keeps running as the node's user, regardless of the program's user.

use std::{
    io::{self, BufReader},
    os::unix::net::UnixStream,
    process::Stdio,
};

use postroad_cluster::workload::settings::ProcessSignal;
use rustix::{
    event::{PollFd, PollFlags, poll},
    io::Errno,
    process::{Pid, Signal, WaitOptions, kill_process, wait},
};

use super::{
    check::Check,
    command::Command,
    connection::{receive_blocking, send_blocking},
    launch::Launch,
    message::{Action, Answer, FirstReport, ReplicaSpec, Request, StartError},
    process::{forbid_core_dumps, reap},
    signals::{BlockedSignals, system_signal},
};

/// The limit on concurrent checks. The node waits for each reply, so checks pile up only if the kernel cannot kill a
/// command.
const CHECKS_MAX: usize = 4;

struct Init<'a> {
    keeper: &'a UnixStream,
    program: Pid,
    launch: Launch,
    secret_lines: Vec<String>,
    signals: BlockedSignals,
    stop_signal: ProcessSignal,
    checks: Vec<Pid>,
}

/// Runs the replica until its program exits, and returns the program's exit status.
pub(super) fn run(replica: &ReplicaSpec, keeper: &UnixStream, requests: BufReader<&UnixStream>) -> io::Result<u8> {
    let started = Init::start(replica, keeper);
    send_blocking(keeper, &FirstReport::Started(started.as_ref().map(|_| ()).map_err(StartError::clone)))?;
    started.map_or(Ok(1), |init| init.serve(requests))
}

impl<'a> Init<'a> {
    fn start(replica: &ReplicaSpec, keeper: &'a UnixStream) -> Result<Self, StartError> {
        forbid_core_dumps()?;
        let stop_signal = replica.setup.settings.stop_signal.unwrap_or_default();
        let signals = BlockedSignals::new(&[Signal::CHILD, system_signal(stop_signal)])?;
        let mut launch = Launch::prepare(replica)?;
        let program = launch.spawn([Stdio::inherit(), Stdio::inherit()], None)?;
        let mut secret_lines = Vec::new();
        for secret in &replica.setup.secrets {
            let text = String::from_utf8_lossy(&secret.value);
            secret_lines.extend(text.lines().map(str::trim).filter(|line| !line.is_empty()).map(str::to_owned));
        }
        Ok(Self { keeper, program, launch, secret_lines, signals, stop_signal, checks: Vec::new() })
    }

    fn serve(mut self, mut requests: BufReader<&UnixStream>) -> io::Result<u8> {
        let mut is_stopping = false;
        loop {
            let mut status = None;
            reap(|pid, exit| {
                self.checks.retain(|check| *check != pid);
                status = status.or((pid == self.program).then_some(exit));
            });
            // Read pending signals after reaping. During a stop, the keeper signals this process before the program. If
            // the program exited because of the stop, the stop signal is therefore already pending here.
            let signals = self.signals.take();
            is_stopping |= signals.contains(&system_signal(self.stop_signal).as_raw());
            if let Some(status) = status {
                // If the program is a wrapper script, the stop signal terminates the script while the server is still
                // saving its data. Wait for the remaining processes, until the keeper kills them.
                while is_stopping && matches!(wait(WaitOptions::empty()), Ok(_) | Err(Errno::INTR)) {}
                return Ok(status);
            }
            // If any signal was consumed, reap again before blocking, because a child may have exited since the last
            // reap.
            if signals.is_empty() && (!requests.buffer().is_empty() || self.wait_for_request()?) {
                self.on(receive_blocking(&mut requests)?)?;
            }
        }
    }

    /// Waits for a request or a signal, and returns whether a request arrived.
    fn wait_for_request(&self) -> io::Result<bool> {
        let mut events = [PollFd::new(self.keeper, PollFlags::IN), PollFd::new(&self.signals, PollFlags::IN)];
        match poll(&mut events, None) {
            Ok(_) | Err(Errno::INTR) => Ok(!events[0].revents().is_empty()),
            Err(error) => Err(error.into()),
        }
    }

    fn on(&mut self, Request { request, action }: Request) -> io::Result<()> {
        let outcome = match action {
            Action::Reload(signal) => kill_process(self.program, system_signal(signal))
                .map_err(|error| format!("could not send {signal} to the program: {error}")),
            Action::Command { socket, words, terminal } => {
                let command = Command {
                    socket,
                    launch: self.launch.with_command(words),
                    terminal,
                    stop_signal: self.stop_signal,
                };
                command.spawn().map_err(|error| format!("could not start the command: {error}"))
            }
            Action::Check { .. } if self.checks.len() >= CHECKS_MAX => {
                Err("earlier health check commands are still running".to_owned())
            }
            Action::Check { command, timeout } => {
                let launch = self.launch.with_command(command);
                match (Check { request, launch, timeout, secret_lines: self.secret_lines.clone() }).spawn(self.keeper) {
                    Ok(check) => {
                        self.checks.push(check);
                        return Ok(());
                    }
                    Err(error) => Err(format!("could not start the command: {error}")),
                }
            }
        };
        send_blocking(self.keeper, &FirstReport::Answer(Answer::new(request, outcome)))
    }
}
