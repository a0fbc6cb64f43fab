//! Runs setup's two scripts on a host.

use std::{
    io::{self, Write as _},
    process::{Child, Command, Output, Stdio},
    thread,
};

use postroad_client::ssh::{Target, last_words};
use postroad_cluster::printable::{plain_line, plain_text};
use postroad_host::output::errors::Failure;

use super::{facts::Facts, program::Program, wanted::Seen};

/// How many hosts are worked on at a time. A jump host's sshd drops logins beyond ten at once.
const AT_ONCE: usize = 8;

pub(super) const AGAIN: &str = "Run the same command again: it goes on from here";

/// Writes a line for the operator while the command runs.
pub(super) fn say(text: &str) {
    // Nobody may be listening, and the work goes on.
    let _ = writeln!(io::stderr(), "{}", plain_text(text));
}

/// Does the same for each item, several at a time.
pub(super) fn each<I: Sync, T: Send>(items: &[I], work: impl Fn(&I) -> T + Sync) -> Vec<T> {
    let finish =
        |thread: thread::ScopedJoinHandle<T>| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    let mut results = Vec::new();
    let work = &work;
    for group in items.chunks(AT_ONCE) {
        thread::scope(|scope| {
            let threads: Vec<_> = group.iter().map(|item| scope.spawn(move || work(item))).collect();
            results.extend(threads.into_iter().map(finish));
        });
    }
    results
}

/// Opens the shared connection, for which ssh may ask about a host's key or a password.
pub(super) fn log_in(target: &Target) -> Result<(), Failure> {
    finish(target, spawn(target, target.command(&["true"])?)?, &[]).map(drop)
}

pub(super) fn look(target: &Target, program: &Program, is_named: bool) -> Result<Seen, Failure> {
    let words = ["sh", "-c", include_str!("look.sh"), "sh", program.loader.as_deref().unwrap_or_default()];
    let output = finish(target, spawn(target, target.root_command(&words)?)?, &[])?;
    let facts = Facts::parse(&String::from_utf8_lossy(&output.stdout));
    if facts.text("uid") != "0" {
        let message = format!("the login {target} cannot run commands as root: {}", last_words(&output.stderr));
        return Err(Failure::refused("HOST_NEEDS_ROOT", message).hint(
            "Log in as root, or let the user run sudo without a password, as later commands need too: put \
             \"USER ALL=(root) NOPASSWD: ALL\" into /etc/sudoers.d/postroad",
        ));
    }
    if !facts.has("end") {
        return Err(failed(target, "look at the host", &output.stderr));
    }
    Ok(Seen { target: target.clone(), dialled: target.host_name()?, is_named, facts })
}

/// The command for a step of `steps.sh`.
pub(super) fn command(target: &Target, step: &[&str]) -> Result<Command, Failure> {
    target.root_command(&[&["sh", "-c", include_str!("steps.sh"), "sh"], step].concat())
}

pub(super) fn begin(target: &Target, step: &[&str]) -> Result<Child, Failure> {
    spawn(target, command(target, step)?)
}

/// Runs a step of `steps.sh`. `what` follows "could not".
pub(super) fn run(target: &Target, what: &str, step: &[&str], input: &[u8]) -> Result<Facts, Failure> {
    let output = finish(target, begin(target, step)?, input).map_err(|failure| failure.hint(AGAIN))?;
    if !output.status.success() {
        return Err(failed(target, what, &output.stderr));
    }
    Ok(Facts::parse(&String::from_utf8_lossy(&output.stdout)))
}

pub(super) fn failed(target: &Target, what: &str, stderr: &[u8]) -> Failure {
    /// A package manager's reason and a node's last words fit.
    const LINES: usize = 12;
    let text = String::from_utf8_lossy(stderr);
    let lines: Vec<_> = text.lines().filter(|line| !line.trim().is_empty()).map(plain_line).collect();
    let reason = lines[lines.len().saturating_sub(LINES)..].join("\n  ");
    let reason = if reason.is_empty() { "the command was ended, and gave no reason" } else { &reason };
    Failure::failed("SETUP_FAILED", format!("could not {what} on {target}:\n  {reason}"))
        .hint("Remove the cause, and run the same command again: it goes on from here")
}

fn spawn(target: &Target, mut command: Command) -> Result<Child, Failure> {
    let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    child.map_err(|error| target.not_started(&error))
}

pub(super) fn finish(target: &Target, mut child: Child, input: &[u8]) -> Result<Output, Failure> {
    let stdin = child.stdin.take();
    let output = thread::scope(|scope| {
        // A command that stops reading says why.
        scope.spawn(|| stdin.map(|mut stdin| stdin.write_all(input)));
        child.wait_with_output().map_err(|error| target.not_started(&error))
    })?;
    target.lost(output.status, &output.stderr).map_or(Ok(output), Err)
}
