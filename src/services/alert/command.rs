//! Messages through a program of the operator's.

use std::{
    io::Write as _,
    process::{Child, Command, Stdio},
    time::Duration,
};

use postroad_actors::ports::alert::OutgoingAlert;
use postroad_cluster::alert::message::{DeliveryError, Integration, Severity};
use postroad_host::config::alert::Alert;
use tokio::time::sleep;

use super::{
    errors::{failed, not_configured},
    render,
};

/// What the program gets of the node's own environment, which may hold secrets.
const INHERITED: [&str; 4] = ["PATH", "HOME", "LANG", "TZ"];

/// How often the program is polled for its exit. No thread blocks to wait for it.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The longest text that is passed on: what a pipe holds, so that writing to a program that does not read blocks nothing.
const INPUT_BYTES_MAX: usize = 60 << 10;

/// A program that does not outlive its delivery.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        // One that has ended cannot be killed any more, and is only taken off the list of processes.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Runs the program. What it writes to its standard error goes to the node's log.
pub(super) async fn run(config: &Alert, outgoing: &OutgoingAlert) -> Result<(), DeliveryError> {
    let program = config.command.as_deref().ok_or_else(|| not_configured(Integration::Command))?;
    let shown = program.display();
    let mut outgoing = outgoing.clone();
    // Only a compromised node writes so much, so the longest problems are left out. The alert message still counts them.
    while render::json(&outgoing).to_string().len() > INPUT_BYTES_MAX && outgoing.message.items.len() > 1 {
        let lengths = outgoing.message.items.iter().map(|item| {
            item.problem.message.len() + item.problem.hint.len() + render::consequences(&item.problem).concat().len()
        });
        let longest = lengths.enumerate().max_by_key(|(_, length)| *length).map_or(0, |(at, _)| at);
        outgoing.message.items.remove(longest);
    }
    let json = render::json(&outgoing).to_string();
    if json.len() > INPUT_BYTES_MAX {
        return Err(DeliveryError { is_final: true, ..failed("the message is too long for a program's input") });
    }
    let mut command = Command::new(program);
    command.env_clear().envs(INHERITED.iter().filter_map(|name| Some((name, std::env::var_os(name)?))));
    command.envs([
        ("POSTROAD_EVENT", outgoing.message.kind.as_str().to_owned()),
        ("POSTROAD_SEVERITY", outgoing.message.severity().map_or("", Severity::as_str).to_owned()),
        ("POSTROAD_TITLE", render::title(&outgoing)),
        ("POSTROAD_TEXT", render::text(&outgoing)),
        ("POSTROAD_ID", outgoing.id.clone()),
    ]);
    let child = command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn();
    let mut running = Running(child.map_err(|error| failed(format!("could not run {shown}: {error}")))?);
    if let Some(mut input) = running.0.stdin.take() {
        // A program that reads only its environment may close its input, so a failed write is no error.
        let _ = input.write_all(json.as_bytes());
    }
    loop {
        let ended = running.0.try_wait().map_err(|error| failed(format!("could not wait for {shown}: {error}")))?;
        match ended {
            None => sleep(CHECK_INTERVAL).await,
            Some(ended) if ended.success() => return Ok(()),
            Some(ended) => {
                return Err(failed(format!("{shown} ended with {ended}; its own message is in the node's log")));
            }
        }
    }
}
