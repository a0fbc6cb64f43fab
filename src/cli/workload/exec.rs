//! `postroad workload exec`: runs a command inside a replica's container, wherever that runs.

use std::io::{self, IsTerminal, Write};

use clap::Args;
use postroad_api::types::{ExecResult, Task, Workload};
use postroad_client::plan::{jobs, present};
use postroad_cluster::{id::Name, printable::printable, refusal::Kind};
use postroad_host::output::{errors::Failure, result::Output};
use postroad_trust::SecretValue;
use serde_json::json;

use crate::cli::Context;

#[derive(Debug, Args)]
pub(super) struct Exec {
    /// The workload's name
    workload: Name,
    /// The node whose replica runs the command [default: the first node with a healthy replica]
    #[arg(long, value_name = "NODE")]
    on: Option<String>,
    /// The service of a Compose project in which it runs [default: the workload's --service]
    #[arg(long, value_name = "SERVICE")]
    service: Option<String>,
    /// Kill the command after this many seconds, with exit status 5
    #[arg(
        long,
        value_name = "SECONDS",
        default_value_t = 60,
        value_parser = clap::value_parser!(u32).range(1..=i64::from(Task::EXEC_SECONDS_MAX))
    )]
    timeout: u32,
    /// The program and its arguments, after --
    #[arg(required = true, last = true, value_name = "COMMAND")]
    command: Vec<String>,
}

impl Exec {
    pub(super) fn run(&self, context: &Context) -> Result<Output, Failure> {
        let client = context.client()?;
        let (workload, _) = present::workload(&client, &self.workload)?;
        let node = self.node(&workload)?;
        let task = Task::Exec {
            workload: self.workload.clone(),
            service: self.service.clone(),
            command: self.command.clone(),
            timeout_seconds: self.timeout,
        };
        let ExecResult { exit_code, stdout_base64, stderr_base64, is_cut } = jobs::run(&client, &node, task)?;
        let (stdout, stderr) = (decoded(&stdout_base64)?, decoded(&stderr_base64)?);
        if !context.global.json {
            // Whoever reads the output may have read enough, as `head` does.
            let _ = write(io::stdout(), &stdout);
            let _ = write(io::stderr(), &stderr);
        }
        let (exit, end) = match exit_code {
            Some(0) => (None, None),
            Some(status) => (Some(Kind::Failed), Some(format!("the command exited with status {status} on {node}"))),
            None => (Some(Kind::TimedOut), Some(format!("the command was killed after {} s on {node}", self.timeout))),
        };
        let cut = is_cut.then(|| "the command wrote more than is kept, so its output is incomplete".to_owned());
        let data =
            json!({ "node": node, "exit_code": exit_code, "stdout": stdout, "stderr": stderr, "is_cut": is_cut });
        Ok(Output { exit, ..Output::new(data, "") }.warn(cut).warn(end))
    }

    /// The node of the replica that is meant. The audit is to name no command that could not have run.
    fn node(&self, workload: &Workload) -> Result<String, Failure> {
        let name = &workload.name;
        let Some(containers) = &workload.spec.containers else {
            return Err(Failure::usage(format!("{name} is a process, and exec runs commands only in containers"))
                .hint("Run the command on the replica's host"));
        };
        if !containers.images.contains_key(self.service.as_ref().unwrap_or(&containers.service)) {
            let services = containers.images.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
            return Err(if services.is_empty() {
                Failure::usage(format!("{name} is a single container, and has no services")).hint("Leave --service out")
            } else {
                Failure::usage(format!("the services of {name} are {services}")).hint("Name one of them with --service")
            });
        }
        let replicas = workload.status.iter().flat_map(|status| &status.replicas);
        let wanted = replicas.filter(|replica| self.on.as_ref().is_none_or(|node| *node == replica.node));
        wanted.min_by_key(|replica| replica.obstacle.is_some()).map(|replica| replica.node.clone()).ok_or_else(|| {
            let place = self.on.as_ref().map(|node| format!(" on {}", printable(node))).unwrap_or_default();
            Failure::refused("REPLICA_ABSENT", format!("no replica of {name} runs{place}"))
                .hint(format!("See where it runs: postroad workload show {name}"))
        })
    }
}

fn decoded(base64: &str) -> Result<String, Failure> {
    let bytes = SecretValue::from_base64(base64)
        .ok_or_else(|| Failure::failed("ANSWER_MALFORMED", "the command's output has not arrived whole"))?;
    Ok(String::from_utf8_lossy(bytes.expose()).into_owned())
}

/// A pipe or a file gets the text as it is.
fn write(mut stream: impl Write + IsTerminal, text: &str) -> io::Result<()> {
    let text = if stream.is_terminal() { for_terminal(text) } else { text.to_owned() };
    stream.write_all(text.as_bytes()).and_then(|()| stream.flush())
}

/// The text with its lines and tabs, and without what would control a terminal.
fn for_terminal(text: &str) -> String {
    text.lines()
        .flat_map(|line| [line.split('\t').map(printable).collect::<Vec<_>>().join("\t"), "\n".to_owned()])
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_does_not_control_the_terminal() {
        assert_eq!(for_terminal("a\tb\r\n\u{1b}[2Jc"), "a\tb\n·[2Jc\n");
    }
}
