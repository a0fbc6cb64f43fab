//! `postroad health route watch`: passes a route's servers to a program that has no Postroad integration.

use std::{
    fs::{self, File, Permissions},
    io::{self, Seek as _, Write as _},
    os::{
        fd::AsFd as _,
        unix::{fs::PermissionsExt as _, process::CommandExt as _},
    },
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread::sleep,
    time::{Duration, Instant},
};

use clap::Args;
use postroad_api::{endpoint, types::ServedRoute};
use postroad_client::Client;
use postroad_cluster::{health::route::RouteServer, id::Name, printable::printable, refusal::Kind};
use postroad_host::output::{errors::Failure, result::Output};
use rustix::{
    fs::{MemfdFlags, memfd_create},
    process::{Pid, Signal, kill_process_group},
};
use serde_json::json;

use crate::cli::{Context, read};

/// The long-poll timeout. This is the maximum that the API allows.
const WAIT: Duration = Duration::from_secs(30);

/// The delay before retrying an unreachable node, which may just be restarting.
const POLL_RETRY_DELAY: Duration = Duration::from_secs(2);

/// The timeout for the command. A reload that takes longer is considered hung.
const COMMAND_TIMEOUT: Duration = Duration::from_mins(1);

/// The initial backoff after writing the file or running the command fails. It doubles up to [`RETRY_DELAY_MAX`].
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// The maximum backoff, so that a fix is picked up reasonably soon.
const RETRY_DELAY_MAX: Duration = Duration::from_mins(5);

/// The placeholders that a template can use.
const FIELDS: [&str; 5] = ["{name}", "{address}", "{host}", "{port}", "{marked}"];

/// `watch`
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad health route watch web --file /etc/nginx/web.servers\n\n\
                        For nginx, include the file in an upstream block, and add these flags:\n\n  \
                        --template 'server {address};' --exec 'systemctl reload nginx'\n\n\
                        The command runs until you stop it, and prints a line for each change. While the node is \
                        unreachable, the last list stays in place. The list is never empty: if all servers in a \
                        route are unhealthy, it contains the healthiest ones.\n\n\
                        The --exec command receives the list on standard input, the addresses in $POSTROAD_SERVERS \
                        and the route in $POSTROAD_ROUTE. It also runs once at startup. If it fails or takes longer \
                        than a minute, it is retried after a delay.")]
pub(super) struct Watch {
    /// The route's name
    route: Name,
    /// Write the list to this file, replacing it atomically on each change
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Run this command with sh -c after each change, after the file is written
    #[arg(long, value_name = "COMMAND")]
    exec: Option<String>,
    /// The template for each server's line. Placeholders: {name}, {address}, {host}, {port} and {marked} (true if other
    /// servers are preferred, otherwise false)
    #[arg(long, value_name = "TEXT", default_value = "{address}", value_parser = template)]
    template: String,
    /// Write the file and run the command once, then exit
    #[arg(long)]
    once: bool,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum TemplateError {
    #[error("unknown placeholder {{{name}}}; available placeholders: {}", FIELDS.join(", "))]
    UnknownPlaceholder { name: String },
    #[error("the template needs at least one placeholder: {}", FIELDS.join(", "))]
    NoPlaceholder,
}

fn template(text: &str) -> Result<String, TemplateError> {
    let rest = FIELDS.iter().fold(text.to_owned(), |rest, field| rest.replace(field, ""));
    let word = rest.split('{').skip(1).filter_map(|rest| rest.split_once('}')).map(|(word, _)| word);
    let mut words = word.filter(|word| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_lowercase()));
    match words.next() {
        Some(word) => Err(TemplateError::UnknownPlaceholder { name: word.to_owned() }),
        None if rest == text => Err(TemplateError::NoPlaceholder),
        None => Ok(text.to_owned()),
    }
}

/// Renders the list with one line per server.
fn render(template: &str, servers: &[RouteServer]) -> String {
    let line = |server: &RouteServer| {
        let (host, port) = server.address.rsplit_once(':').unwrap_or((server.address.as_str(), ""));
        let values =
            [server.name.as_str(), server.address.as_str(), host, port, if server.marked { "true" } else { "false" }];
        let line =
            FIELDS.iter().zip(values).fold(template.to_owned(), |line, (field, value)| line.replace(field, value));
        line + "\n"
    };
    servers.iter().map(line).collect()
}

/// The state of a running watch.
#[derive(Default)]
struct WatchState {
    /// The tag of the last response.
    tag: String,
    /// The latest server list.
    newest: Option<ServedRoute>,
    /// The rendered list that was last delivered successfully.
    done: Option<String>,
    /// The time of the next retry after a failure, and the current backoff.
    retry: Option<(Instant, Duration)>,
    /// The last request error, kept so that it is only printed once.
    last_error: Option<String>,
    /// Whether the last response had stale verdicts, kept so that the warning is only printed once.
    is_stale: bool,
}

impl Watch {
    pub(super) fn run(&self, context: &Context) -> Result<Output, Failure> {
        let client = context.client()?;
        let mut progress = WatchState::default();
        loop {
            let was_failing = progress.last_error.is_some();
            match self.poll(context, &client, &mut progress) {
                Ok(()) if was_failing => warn("the node is responding again"),
                Ok(()) => {}
                // Fail immediately on an unknown route. Later on, the route may briefly disappear, for example while a
                // server is replaced.
                Err(failure) if self.once || (progress.newest.is_none() && failure.kind == Kind::NotFound) => {
                    return Err(failure);
                }
                Err(failure) => {
                    if progress.last_error.as_ref() != Some(&failure.message) {
                        warn(&format!("{failure}. Keeping the last list and retrying"));
                    }
                    progress.last_error = Some(failure.message);
                    sleep(POLL_RETRY_DELAY);
                }
            }
            let Some(newest) = progress.newest.clone() else { continue };
            let text = render(&self.template, &newest.servers);
            let waits = progress.retry.is_some_and(|(at, _)| Instant::now() < at);
            if waits || progress.done.as_ref() == Some(&text) {
                continue;
            }
            match self.deliver(&newest, &text) {
                Ok(()) if self.once => return Ok(Output::new(json!(newest), format_servers(&newest))),
                Err(failure) if self.once => return Err(failure),
                Ok(()) => {
                    progress.done = Some(text);
                    progress.retry = None;
                    // Without a file or a command, printing is the only job, so exit when stdout is closed.
                    if print_servers(&newest, context.global.json).is_err()
                        && self.file.is_none()
                        && self.exec.is_none()
                    {
                        return Ok(Output::default());
                    }
                }
                Err(failure) => {
                    let pause = progress.retry.map_or(RETRY_DELAY, |(_, pause)| RETRY_DELAY_MAX.min(2 * pause));
                    warn(&format!("{failure}. Retrying in {} s", pause.as_secs()));
                    progress.retry = Some((Instant::now() + pause, pause));
                }
            }
        }
    }

    /// Waits until the list changes or the next retry is due.
    fn poll(&self, context: &Context, client: &Client, progress: &mut WatchState) -> Result<(), Failure> {
        let pause = progress.retry.map(|(at, _)| at.saturating_duration_since(Instant::now()));
        // Round up, so that the retry is due by the time the node responds.
        let wait = pause.map_or(WAIT, |pause| WAIT.min(pause + Duration::from_secs(1))).as_secs();
        let request = endpoint::ROUTE_SHOW.request(&self.route).query("wait", &wait.to_string());
        let response = context.block_on(client.fetch_changed(&request, &progress.tag))?;
        progress.last_error = None;
        let Some((output, tag)) = response else { return Ok(()) };
        let newest: ServedRoute = read(&output)?;
        progress.tag = tag;
        let is_stale = output.data["stale_seconds"].is_u64();
        if is_stale && !progress.is_stale {
            warn(&printable(&output.warnings.join("; ")));
        } else if progress.is_stale && !is_stale {
            warn("server health is up to date again");
        }
        progress.is_stale = is_stale;
        if newest.servers.is_empty() {
            // An empty route should not exist. Whatever the cause, clients keep their current list (MH-21).
            return Err(Failure::failed("ROUTE_EMPTY", format!("the node has no servers for route {}", self.route)));
        }
        if progress.newest.as_ref() != Some(&newest) {
            progress.newest = Some(newest);
            progress.retry = None;
        }
        Ok(())
    }

    /// Writes the file, then runs the command.
    fn deliver(&self, route: &ServedRoute, text: &str) -> Result<(), Failure> {
        if let Some(file) = &self.file {
            replace(file, text).map_err(|error| {
                Failure::failed("FILE_NOT_WRITTEN", format!("could not write {}: {error}", file.display()))
            })?;
        }
        self.exec.as_ref().map_or(Ok(()), |command| execute(command, route, text, COMMAND_TIMEOUT))
    }
}

fn warn(text: &str) {
    // Ignore the error if stderr is closed.
    let _ = writeln!(io::stderr(), "{text}");
}

/// Formats a route's servers as one line.
fn format_servers(route: &ServedRoute) -> String {
    let servers: Vec<String> =
        route.servers.iter().map(|server| format!("{} {}", server.name, server.address)).collect();
    let verdict = route.servers.iter().find_map(|server| server.verdict);
    let verdict = verdict
        .map_or_else(String::new, |verdict| format!(" ({}, but no other server is healthier)", verdict.as_str()));
    format!("{}: {}{verdict}", route.route, servers.join(", "))
}

fn print_servers(route: &ServedRoute, json: bool) -> io::Result<()> {
    let line = if json { json!(route).to_string() } else { format_servers(route) };
    writeln!(io::stdout(), "{line}")
}

/// Replaces a file atomically, so that readers see either the old or the new list.
fn replace(path: &Path, text: &str) -> io::Result<()> {
    let mode = fs::metadata(path).map_or(0o644, |known| known.permissions().mode());
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".new");
    let mut file = File::create(&temporary)?;
    file.write_all(text.as_bytes())?;
    file.set_permissions(Permissions::from_mode(mode))?;
    file.sync_all()?;
    fs::rename(&temporary, path)
}

/// Runs the command and waits for it to exit. On timeout, kills its whole process group.
fn execute(command: &str, route: &ServedRoute, text: &str, timeout: Duration) -> Result<(), Failure> {
    let failed = |what: String| Failure::failed("COMMAND_FAILED", format!("the command {command:?} {what}"));
    let start = || -> io::Result<_> {
        // Use an in-memory file, because a pipe would have to be written while the command runs.
        let mut input = File::from(memfd_create("servers", MemfdFlags::CLOEXEC)?);
        input.write_all(text.as_bytes())?;
        input.rewind()?;
        let addresses: Vec<&str> = route.servers.iter().map(|server| server.address.as_str()).collect();
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", command]).stdin(input).process_group(0);
        // Redirect the command's output to stderr, so that stdout has exactly one line per change.
        shell.stdout(Stdio::from(io::stderr().as_fd().try_clone_to_owned()?));
        shell.env("POSTROAD_ROUTE", &route.route).env("POSTROAD_SERVERS", addresses.join(" ")).spawn()
    };
    let mut child = start().map_err(|error| failed(format!("could not be started: {error}")))?;
    let deadline = Instant::now() + timeout;
    loop {
        match child.try_wait() {
            Ok(Some(status)) if status.success() => return Ok(()),
            Ok(Some(status)) => return Err(failed(format!("failed ({status})"))),
            Ok(None) if Instant::now() < deadline => sleep(Duration::from_millis(20)),
            Ok(None) => break,
            Err(error) => return Err(failed(format!("could not be waited for: {error}"))),
        }
    }
    if let Some(group) = Pid::from_raw(child.id().cast_signed()) {
        // The process may have just exited.
        let _ = kill_process_group(group, Signal::KILL);
    }
    let _ = child.wait();
    Err(failed(format!("timed out after {} s and was killed", timeout.as_secs())))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(name: &str, address: &str, marked: bool) -> RouteServer {
        RouteServer {
            name: name.parse().unwrap(),
            address: address.to_owned(),
            marked,
            verdict: None,
            unreached: false,
            bad_addresses: Vec::new(),
        }
    }

    fn route() -> ServedRoute {
        let servers = vec![server("a", "10.0.0.1:443", false), server("b", "[2001:db8::7]:443", true)];
        ServedRoute { route: "web".to_owned(), servers }
    }

    #[test]
    fn renders_one_template_line_per_server() {
        for (template, expected) in [
            ("{address}", "10.0.0.1:443\n[2001:db8::7]:443\n"),
            ("server {address};", "server 10.0.0.1:443;\nserver [2001:db8::7]:443;\n"),
            ("{name} {host} {port} {marked}", "a 10.0.0.1 443 false\nb [2001:db8::7] 443 true\n"),
        ] {
            assert_eq!(render(template, &route().servers), expected);
        }
    }

    #[test]
    fn template_requires_known_placeholders() {
        for good in ["{address}", "{\"at\": \"{host}\"}", "server {name} {address} check"] {
            assert_eq!(template(good), Ok(good.to_owned()));
        }
        let misspelled = template("server {adress};").unwrap_err();
        assert_eq!(misspelled, TemplateError::UnknownPlaceholder { name: "adress".to_owned() });
        assert!(misspelled.to_string().starts_with("unknown placeholder {adress};"), "{misspelled}");
        assert_eq!(template("server"), Err(TemplateError::NoPlaceholder));
    }

    #[test]
    fn file_is_replaced_atomically_and_keeps_permissions() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("web.servers");
        replace(&file, "one\n").unwrap();
        fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
        replace(&file, "two\n").unwrap();
        assert_eq!(fs::read_to_string(&file).unwrap(), "two\n");
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }

    #[test]
    fn command_receives_server_list_and_failure_or_timeout_is_reported() {
        let directory = tempfile::tempdir().unwrap();
        let out = directory.path().join("out");
        let run = |command: &str, timeout| execute(command, &route(), "listed\n", timeout);
        let command = format!("(echo $POSTROAD_ROUTE $POSTROAD_SERVERS; cat) > {}", out.display());
        run(&command, COMMAND_TIMEOUT).unwrap();
        assert_eq!(fs::read_to_string(&out).unwrap(), "web 10.0.0.1:443 [2001:db8::7]:443\nlisted\n");
        assert!(run("exit 3", COMMAND_TIMEOUT).unwrap_err().message.contains("exit status: 3"));
        // The shell's child processes are killed too.
        let started = Instant::now();
        let late = run("sleep 60; true", Duration::from_millis(100)).unwrap_err();
        assert!(late.message.contains("killed") && started.elapsed() < Duration::from_secs(30), "{late}");
    }
}
