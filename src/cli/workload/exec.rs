//! `postroad workload exec|run`: runs a command inside or alongside a replica, on any node.

mod stream;
mod terminal;

use std::{
    io::{self, IsTerminal, Write},
    time::Duration,
};

use clap::Args;
use postroad_actors::ports::engine::ExecOutput;
use postroad_api::types::{CommandStart, ExecResult, Task, Workload};
use postroad_client::{
    Client,
    plan::{jobs, present},
};
use postroad_cluster::{
    id::Name,
    printable::{plain_line, printable},
    refusal::Kind,
};
use postroad_host::output::{errors::Failure, result::Output};
use postroad_trust::SecretValue;
use rustix::io::ioctl_fionread;
use serde_json::json;

use crate::cli::{Context, read};

const NOT_STARTED: &str = "the command was not started";
const RAN_WITHOUT_INPUT: &str = "the command ran without it";

/// The arguments shared by `exec` and `run`.
#[derive(Debug, Args)]
pub(super) struct CommandOptions {
    /// The workload's name
    workload: Name,
    /// The node to run the command on [default: the first node with a healthy replica]
    #[arg(long, value_name = "NODE")]
    on: Option<String>,
    /// The Compose service to run the command in [default: the workload's --service]
    #[arg(long, value_name = "SERVICE")]
    service: Option<String>,
    /// Forward standard input to the command
    #[arg(short, long)]
    interactive: bool,
    /// Allocate a pseudo-terminal, unless standard output goes to a file or a pipe
    #[arg(short, long)]
    tty: bool,
    /// The program and its arguments, after --
    #[arg(required = true, last = true, value_name = "COMMAND")]
    command: Vec<String>,
}

#[derive(Debug, Args)]
pub(super) struct Exec {
    #[command(flatten)]
    options: CommandOptions,
    /// Without -i or -t, kill the command after this many seconds and exit with status 5
    #[arg(
        long,
        value_name = "SECONDS",
        default_value_t = 60,
        value_parser = clap::value_parser!(u32).range(1..=i64::from(Task::EXEC_SECONDS_MAX)),
        conflicts_with_all = ["interactive", "tty"]
    )]
    timeout: u32,
}

impl Exec {
    pub(super) fn run(&self, context: &Context) -> Result<Output, Failure> {
        if self.options.interactive || self.options.tty {
            return self.options.stream(context, false);
        }
        let client = context.client()?;
        let workload = read(&present::settled_workload(&client, &self.options.workload)?)?;
        let node = self.options.node(&workload)?;
        self.options.check_input(NOT_STARTED)?;
        // A job returns only the start of the output, as text. That is enough for a terminal, but not for a dump.
        let is_redirected = !context.global.json && !io::stdout().is_terminal();
        if is_redirected {
            let start = self.options.command_start(node.clone(), false);
            match stream::run_redirected(context, &start, Duration::from_secs(self.timeout.into())) {
                // The command has not started. The job below fails if it cannot return the output intact.
                Err(failure) if failure.code == "NODE_TOO_OLD" => {}
                status => return self.finish(Output::default(), &node, status?),
            }
        }
        let done = self.job(&client, &node, &workload)?;
        if !context.global.json {
            print(&done, is_redirected)?;
        }
        let truncation_note =
            (done.is_cut && !context.global.json).then(|| "to get the complete output, use -i".to_owned());
        self.finish(to_output(&node, &done).warn(truncation_note), &node, done.exit_code)
    }

    /// Adds the exit status and warnings for a command that ran without `-i` or `-t`.
    fn finish(&self, output: Output, node: &str, exit_code: Option<i32>) -> Result<Output, Failure> {
        self.options.check_input(RAN_WITHOUT_INPUT)?;
        let (exit, end) = match exit_code {
            Some(0) => (None, None),
            Some(status) => (Some(Kind::Failed), Some(format!("the command exited with status {status} on {node}"))),
            None => {
                let seconds = self.timeout;
                let end = format!("the command timed out after {seconds} s on {node}. For no time limit, use -i");
                (Some(Kind::TimedOut), Some(end))
            }
        };
        Ok(Output { exit, ..output }.warn(end))
    }

    fn job(&self, client: &Client, node: &str, workload: &Workload) -> Result<ExecOutput, Failure> {
        let CommandOptions { workload: name, service, command, .. } = &self.options;
        let service = service.clone();
        let command = command.clone();
        let task = Task::Exec { workload: name.clone(), service, command, timeout_seconds: self.timeout };
        let result: ExecResult = jobs::run(client, node, task).map_err(|failure| {
            if workload.spec.containers.is_some() || !is_unsupported_by_release_0_2(&failure) {
                return failure;
            }
            Failure::refused(
                "NODE_TOO_OLD",
                format!("{node} runs an older release, which supports exec only in containers"),
            )
            .hint("Upgrade that node. To see its release: postroad node list")
        })?;
        let stdout = decoded(&result.stdout_base64)?;
        let stderr = decoded(&result.stderr_base64)?;
        Ok(ExecOutput { exit_code: result.exit_code, stdout, stderr, is_cut: result.is_cut })
    }
}

/// Release 0.2.0 only runs commands in containers. If its node has an engine, the error has no specific code, so this
/// matches the message. No later release produces that message.
fn is_unsupported_by_release_0_2(failure: &Failure) -> bool {
    failure.code == "NO_ENGINE" || failure.message.contains(": no container of ")
}

impl CommandOptions {
    /// Runs the command and streams its input and output.
    pub(super) fn stream(&self, context: &Context, is_one_off: bool) -> Result<Output, Failure> {
        let client = context.client()?;
        let node = self.node(&read(&present::settled_workload(&client, &self.workload)?)?)?;
        self.check_input(NOT_STARTED)?;
        let (output, status) = stream::run(context, &self.command_start(node, is_one_off))?;
        self.check_input(RAN_WITHOUT_INPUT)?;
        let _ = context.exit.set(status.into());
        Ok(output)
    }

    /// Fails if standard input has data that is not forwarded, as in `psql < dump` without `-i`, which would otherwise
    /// succeed and load nothing. A pipe may fill only later, so this is checked both before and after the command.
    fn check_input(&self, effect: &str) -> Result<(), Failure> {
        let stdin = io::stdin();
        if self.interactive || stdin.is_terminal() || !ioctl_fionread(&stdin).is_ok_and(|bytes| bytes > 0) {
            return Ok(());
        }
        Err(Failure::usage(format!("standard input has data, which only -i forwards; {effect}"))
            .hint("Add -i to send it to the command. If it is not meant for the command, add </dev/null"))
    }

    fn command_start(&self, node: String, is_one_off: bool) -> CommandStart {
        CommandStart {
            node,
            workload: self.workload.clone(),
            is_one_off,
            service: self.service.clone(),
            command: self.command.clone(),
            has_input: self.interactive,
            // A terminal changes line endings and mixes in error messages, which would corrupt a dump.
            terminal: (self.tty && io::stdout().is_terminal()).then(terminal::size),
        }
    }

    /// Selects the replica's node. It validates first, so that the audit log has no commands that could not have run.
    fn node(&self, workload: &Workload) -> Result<String, Failure> {
        let name = &workload.name;
        let main = workload.spec.containers.as_ref().map(|containers| &containers.service);
        if let Some(service) = self.service.as_ref().or(main) {
            check_service(workload, service)?;
        }
        let replicas = workload.status.iter().flat_map(|status| &status.replicas);
        let candidates = replicas.filter(|replica| self.on.as_ref().is_none_or(|node| *node == replica.node));
        candidates.min_by_key(|replica| replica.obstacle.is_some()).map(|replica| replica.node.clone()).ok_or_else(
            || {
                let place = self.on.as_ref().map_or_default(|node| format!(" on {}", printable(node)));
                Failure::refused("REPLICA_ABSENT", format!("no replica of {name} is running{place}"))
                    .hint(format!("See where it runs: postroad workload show {name}"))
            },
        )
    }
}

/// Fails if the workload has no such service.
pub(super) fn check_service(workload: &Workload, service: &str) -> Result<(), Failure> {
    let without = |what: &str| {
        Failure::usage(format!("{} is {what}, and has no services", workload.name)).hint("Remove --service")
    };
    let containers = workload.spec.containers.as_ref().ok_or_else(|| without("a process"))?;
    if containers.images.contains_key(service) {
        return Ok(());
    }
    let services = containers.images.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
    if services.is_empty() {
        return Err(without("a single container"));
    }
    Err(Failure::usage(format!("{} has no such service; its services are {services}", workload.name))
        .hint("Pass one of them with --service. Services in a disabled profile are not part of the workload"))
}

/// Builds the `--json` result of a finished command.
fn to_output(node: &str, ExecOutput { exit_code, stdout, stderr, is_cut }: &ExecOutput) -> Output {
    let cut = is_cut.then(|| "the command's output was truncated, because it exceeded the size limit".to_owned());
    let data = json!({ "node": node, "exit_code": exit_code, "stdout": stdout, "stderr": stderr, "is_cut": is_cut });
    Output::new(data, "").warn(cut)
}

fn decoded(base64: &str) -> Result<String, Failure> {
    let bytes = SecretValue::from_base64(base64)
        .ok_or_else(|| Failure::failed("ANSWER_MALFORMED", "the command's output was received incomplete"))?;
    Ok(String::from_utf8_lossy(bytes.expose()).into_owned())
}

/// Prints a job's output. Fails if the output goes to a file or a pipe, and may not be what the command wrote.
fn print(done: &ExecOutput, is_redirected: bool) -> Result<(), Failure> {
    let written = write(io::stdout(), &done.stdout);
    // There is nowhere to report this error.
    let _ = write(io::stderr(), &done.stderr);
    match written {
        // The reader closed the pipe, as `head` does.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        Err(error) => Err(Failure::failed("EXEC_FAILED", format!("could not write the command's output: {error}"))),
        Ok(()) if is_redirected && (done.is_cut || done.stdout.contains(char::REPLACEMENT_CHARACTER)) => {
            let message = "the command ran, but its output is truncated or altered, because a node runs an older \
                           release that returns only 64 KiB of text";
            Err(Failure::failed("EXEC_FAILED", message)
                .hint("Upgrade the nodes. To see their releases: postroad node list"))
        }
        Ok(()) => Ok(()),
    }
}

/// Writes the text, sanitizing it only for a terminal.
fn write(mut stream: impl Write + IsTerminal, text: &str) -> io::Result<()> {
    let text = if stream.is_terminal() { for_terminal(text) } else { text.to_owned() };
    stream.write_all(text.as_bytes()).and_then(|()| stream.flush())
}

/// Strips terminal control sequences, but keeps newlines and tabs.
fn for_terminal(text: &str) -> String {
    text.lines().flat_map(|line| [plain_line(line), "\n".into()]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sanitizes_terminal_escapes_in_container_output() {
        assert_eq!(for_terminal("a\tb\r\n\u{1b}[2Jc"), "a\tb\n·[2Jc\n");
    }
}
