//! The demo's cluster: its directory, its nodes as child processes, and the commands that set them up.

use std::{
    fs::{self, DirBuilder, OpenOptions},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
    process::Command,
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};

use postroad_api::compat::tolerant;
use postroad_host::output::errors::Failure;
use serde_json::Value;
use tokio::time::sleep;

pub use super::member::Role;
use super::{
    child::{self, Child},
    delay_proxy::DelayProxy,
    member::Member,
    ports,
    status::NodeStatus,
    timeouts::WAIT_TIMEOUT,
};

/// A Unix socket path has at most 107 bytes. This limit leaves space for the node's directory and the socket's name.
const DIRECTORY_BYTES_MAX: usize = 80;
/// How long nodes may take to stop gracefully.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// The time between two checks of a node's status.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Lines of a log that a failure shows.
const LOG_LINES: usize = 12;

/// A planned node: its name, its role and, for those with a relay, its declared failure domain.
pub type Planned = (&'static str, Role, &'static str);

/// Every node of the demo.
const NODES: [Planned; 8] = [
    ("control-1", Role::Control, "1"),
    ("control-2", Role::Control, "2"),
    ("control-3", Role::Control, "3"),
    ("fra", Role::Relay, "fra"),
    ("ams", Role::Relay, "ams"),
    ("par", Role::Relay, "par"),
    ("web", Role::Node, ""),
    ("db", Role::Node, ""),
];

/// The cluster. When it is dropped, its processes are killed and reaped, and its directory is removed unless it is to
/// be kept.
#[derive(Debug)]
pub struct Fleet {
    /// The directory of all files.
    pub directory: PathBuf,
    /// The port on which the consumer listens for the link.
    pub link_port: u16,
    /// Whether the directory is kept.
    pub keep: bool,
    executable: PathBuf,
    members: Vec<Member>,
    steps: AtomicU64,
}

impl Fleet {
    /// Prepares the demo's cluster, whose nodes run this binary.
    ///
    /// # Errors
    /// Fails if the directory cannot be created or there are not enough free ports.
    pub fn make(keep: bool) -> Result<Self, Failure> {
        Self::of(this_program()?, &NODES, keep)
    }

    /// Creates the directory, finds ports, and writes each node's configuration, without starting any node.
    /// `executable` is the binary that the nodes run.
    ///
    /// # Errors
    /// Fails if the directory cannot be created or there are not enough free ports.
    pub fn of(executable: PathBuf, nodes: &[Planned], keep: bool) -> Result<Self, Failure> {
        let ports = ports::free(1 + 2 * nodes.len(), std::process::id()).map_err(|error| {
            Failure::failed("DEMO_NO_PORTS", format!("could not find ports for the nodes: {error}"))
                .hint("Stop the programs that use these ports, or run the demo where sockets on 127.0.0.1 are allowed")
        })?;
        let directory = make_directory()?;
        // From here on, a failure drops the fleet, which removes the directory.
        let mut fleet =
            Self { directory, link_port: 0, keep, executable, members: Vec::new(), steps: AtomicU64::new(0) };
        let mut ports = ports.into_iter();
        fleet.link_port = ports.next().unwrap_or_default();
        for &(name, role, domain) in nodes {
            let port = if role == Role::Node { None } else { ports.next() };
            let file = |extension: &str| fleet.directory.join(format!("{name}.{extension}"));
            let data = fleet.directory.join(name);
            let log = file("log");
            let config = file("toml");
            let console = ports.next().unwrap_or_default();
            let member = Member { name, role, port, delay: None, console, data, log, config, process: None };
            write_private(&member.config, &member.config_text(domain))?;
            fleet.members.push(member);
        }
        Ok(fleet)
    }

    /// Allows actions in every node's console, from its next start.
    ///
    /// # Errors
    /// If the configurations cannot be written.
    pub fn enable_console_actions(&self) -> Result<(), Failure> {
        // The console's section is the last one.
        self.append("act = \"on\"\n")
    }

    /// Adds lines to every node's configuration, for its next start.
    pub(super) fn append(&self, lines: &str) -> Result<(), Failure> {
        for member in &self.members {
            write_private(&member.config, &format!("{}{lines}", member.configured()?))?;
        }
        Ok(())
    }

    /// Delays every packet to and from the relays, so that a round trip between two nodes takes this long. Call it
    /// before starting any node.
    ///
    /// # Errors
    /// Fails if no ports are available or the configurations cannot be written.
    pub fn delay(&mut self, round_trip: Duration) -> Result<(), Failure> {
        for member in self.members.iter_mut().filter(|member| member.port.is_some()) {
            // A packet passes a proxy twice in each direction.
            let delay = DelayProxy::start(member.listens(), round_trip / 4);
            member.delay = Some(delay.map_err(|error| {
                Failure::failed(
                    "DEMO_NO_PORTS",
                    format!("could not find a port for the proxy of {}: {error}", member.name),
                )
            })?);
        }
        for member in self.members.iter().filter(|member| member.port.is_some()) {
            let text = member.configured()?;
            let advertised = |address: &str| format!("advertised = \"{address}\"");
            let text = text.replace(&advertised(&member.listens().to_string()), &advertised(&member.address()));
            write_private(&member.config, &text)?;
        }
        Ok(())
    }

    /// The binary that the nodes run.
    pub(super) fn executable(&self) -> &Path {
        &self.executable
    }

    /// Every node.
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// The nodes of a role.
    pub fn names(&self, role: Role) -> Vec<&'static str> {
        self.members.iter().filter(|member| member.role == role).map(|member| member.name).collect()
    }

    /// The node of this name.
    ///
    /// # Errors
    /// If there is none.
    pub fn member(&self, name: &str) -> Result<&Member, Failure> {
        self.members.iter().find(|member| member.name == name).ok_or_else(|| unknown(name))
    }

    fn member_mut(&mut self, name: &str) -> Result<&mut Member, Failure> {
        self.members.iter_mut().find(|member| member.name == name).ok_or_else(|| unknown(name))
    }

    fn command(&self, member: &Member) -> Command {
        let mut command = Command::new(&self.executable);
        command.arg("--config").arg(&member.config).arg("--data").arg(&member.data);
        command
    }

    /// Starts a node, or starts it again.
    ///
    /// # Errors
    /// If the process cannot be started.
    pub fn start(&mut self, name: &str) -> Result<(), Failure> {
        let member = self.member(name)?;
        let mut command = self.command(member);
        command.arg("node");
        let started = Child::start(&mut command, &member.log, &member.log).map_err(|error| {
            Failure::failed("DEMO_NOT_STARTED", format!("could not start the node {name}: {error}"))
        })?;
        self.member_mut(name)?.process = Some(started);
        Ok(())
    }

    /// Kills a node with SIGKILL, and returns its process ID.
    ///
    /// # Errors
    /// Fails if the node does not exist or is not running.
    pub fn kill(&mut self, name: &str) -> Result<u32, Failure> {
        let mut process = self.member_mut(name)?.process.take().ok_or_else(|| unknown(name))?;
        process.kill();
        Ok(process.pid())
    }

    /// Prepares a command for a node. It can run concurrently with other commands.
    ///
    /// # Errors
    /// Fails if the node does not exist.
    pub fn step(&self, name: &str, arguments: &[&str], secret: Option<&str>) -> Result<Step, Failure> {
        let member = self.member(name)?;
        let mut command = self.command(member);
        command.arg("--json").args(arguments);
        if let Some(token) = secret {
            command.env("POSTROAD_JOIN_TOKEN", token);
        }
        let number = self.steps.fetch_add(1, Ordering::Relaxed);
        let place = self.directory.join(format!("step-{number}"));
        let words = arguments.iter().take_while(|word| !word.starts_with("--")).copied().collect::<Vec<_>>().join(" ");
        Ok(Step { name: member.name, words, command, place, log: member.log.clone() })
    }

    /// Fetches a node's status.
    ///
    /// # Errors
    /// Fails if the node does not respond.
    pub async fn status(&self, name: &str) -> Result<NodeStatus, Failure> {
        let data = self.step(name, &["status"], None)?.run().await?;
        tolerant::known(&data).map_err(|error| {
            Failure::failed("DEMO_STATUS_UNKNOWN", format!("the status of {name} has an unknown format: {error}"))
        })
    }

    /// Waits until a node's status satisfies `wanted`.
    ///
    /// # Errors
    /// Fails immediately if any node exits, and otherwise after `limit`. The error includes the end of the node's log.
    pub async fn wait_until(
        &mut self,
        name: &str,
        what: &str,
        limit: Duration,
        mut wanted: impl FnMut(&NodeStatus) -> bool,
    ) -> Result<NodeStatus, Failure> {
        let until = Instant::now() + limit;
        loop {
            self.check_alive()?;
            let status_result = self.status(name).await;
            if let Ok(seen) = &status_result
                && wanted(seen)
            {
                return status_result;
            }
            if Instant::now() > until {
                let response =
                    status_result.err().map_or_default(|failure| format!("; last error: {}", failure.message));
                let message = format!("timed out after {} s waiting until {what}{response}", limit.as_secs());
                return Err(self.with_log(Failure::failed("DEMO_WAITED", message), name));
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Returns the nodes that exited without being stopped by the demo.
    pub fn ended(&mut self) -> Vec<(&'static str, String)> {
        let mut ended = Vec::new();
        for member in &mut self.members {
            if let Some(status) = member.process.as_mut().and_then(Child::ended) {
                member.process = None;
                ended.push((member.name, status.to_string()));
            }
        }
        ended
    }

    /// Checks that no node has exited unexpectedly.
    ///
    /// # Errors
    /// The error includes the end of that node's log.
    pub fn check_alive(&mut self) -> Result<(), Failure> {
        match self.ended().first() {
            None => Ok(()),
            Some((name, status)) => {
                let message = format!("node {name} exited unexpectedly ({status})");
                Err(self.with_log(Failure::failed("DEMO_NODE_ENDED", message), name))
            }
        }
    }

    /// Adds the path and last lines of a node's log to a failure, and marks the directory to be kept.
    pub fn with_log(&mut self, failure: Failure, name: &str) -> Failure {
        self.keep = true;
        let Ok(member) = self.member(name) else { return failure };
        let lines = child::tail(&member.log, LOG_LINES);
        let lines = if lines.is_empty() { "    (empty)".to_owned() } else { indent(&lines) };
        failure.hint(format!("Last lines of {}:\n{lines}", member.log.display()))
    }

    /// Stops every node with SIGTERM, followed by SIGKILL after a timeout.
    pub async fn stop(&mut self) {
        for process in self.members.iter_mut().filter_map(|member| member.process.as_mut()) {
            process.terminate();
        }
        let until = Instant::now() + STOP_TIMEOUT;
        for member in &mut self.members {
            if let Some(mut process) = member.process.take() {
                process.end_within(until.saturating_duration_since(Instant::now())).await;
            }
        }
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        // Kill the processes first, so that none writes to the directory while it is being removed.
        self.members.clear();
        if !self.keep {
            // What cannot be removed is left among the system's temporary files.
            let _ = fs::remove_dir_all(&self.directory);
        }
    }
}

/// A command for a node.
#[derive(Debug)]
pub struct Step {
    name: &'static str,
    words: String,
    command: Command,
    place: PathBuf,
    log: PathBuf,
}

impl Step {
    /// Runs the command and returns the data from its JSON output.
    ///
    /// # Errors
    /// Fails if the command fails or times out.
    pub async fn run(self) -> Result<Value, Failure> {
        let what = format!("`postroad {}` on {}", self.words, self.name);
        let failed = |said: String| {
            let hint = format!("See the node's log: {}", self.log.display());
            Failure::failed("DEMO_STEP_FAILED", format!("{what} {said}")).hint(hint)
        };
        let result = child::run(self.command, self.place, WAIT_TIMEOUT).await;
        let response = result.map_err(|error| failed(format!("could not be run: {error}")))?;
        let Some(status) = response.status else {
            return Err(failed(format!("timed out after {} s", WAIT_TIMEOUT.as_secs())));
        };
        let envelope: Value = serde_json::from_str(&response.stdout).unwrap_or_default();
        // `status` exits with an error if the fleet has a problem, but still returns data.
        if envelope.get("data").is_some() {
            return Ok(envelope["data"].clone());
        }
        let error = &envelope["error"];
        let description = match (error["message"].as_str(), error["code"].as_str()) {
            (Some(message), Some(code)) => format!("failed: {message} ({code})"),
            _ => format!("exited with {status} and no result: {}{}", response.stdout, response.stderr),
        };
        Err(failed(description))
    }
}

/// Returns the path of this binary.
pub(super) fn this_program() -> Result<PathBuf, Failure> {
    std::env::current_exe()
        .map_err(|error| Failure::failed("DEMO_NO_PROGRAM", format!("could not locate this binary: {error}")))
}

/// Writes a file that only this user can read.
///
/// # Errors
/// If it cannot be written.
pub fn write_private(path: &Path, text: &str) -> Result<(), Failure> {
    let file = OpenOptions::new().create(true).write(true).truncate(true).mode(0o600).open(path);
    file.and_then(|mut file| file.write_all(text.as_bytes()))
        .map_err(|error| Failure::failed("DEMO_DIRECTORY", format!("could not write {}: {error}", path.display())))
}

fn unknown(name: &str) -> Failure {
    Failure::failed("DEMO_NODE_UNKNOWN", format!("the demo has no running node named {name}"))
}

fn indent(text: &str) -> String {
    text.lines().map(|line| format!("    {line}")).collect::<Vec<_>>().join("\n")
}

/// Creates a private directory with a short path.
fn make_directory() -> Result<PathBuf, Failure> {
    let usual = std::env::temp_dir();
    let base = if usual.as_os_str().len() > DIRECTORY_BYTES_MAX - 24 { PathBuf::from("/tmp") } else { usual };
    let mut last = None;
    for attempt in 0..100 {
        let directory = base.join(format!("postroad-demo-{}", std::process::id() + attempt));
        match DirBuilder::new().mode(0o700).create(&directory) {
            Ok(()) => return Ok(directory),
            // It exists already, perhaps from an earlier run.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => last = Some(error),
            Err(error) => {
                last = Some(error);
                break;
            }
        }
    }
    let why = last.map_or_default(|error| error.to_string());
    Err(Failure::failed("DEMO_DIRECTORY", format!("could not create a directory in {}: {why}", base.display()))
        .hint("Set TMPDIR to a writable directory"))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use postroad_host::config::{self, Sources};

    #[test]
    fn directory_is_private_has_valid_configs_and_is_removed_on_drop() {
        let fleet = Fleet::make(false).unwrap();
        let directory = fleet.directory.clone();
        assert_eq!(fs::metadata(&directory).unwrap().permissions().mode() & 0o777, 0o700);
        assert_eq!(fleet.names(Role::Control).len(), 3);
        let mut ports = vec![fleet.link_port];
        for member in fleet.members() {
            let sources = Sources { file: Some(member.config.clone()), ..Sources::default() };
            let loaded = config::load(&sources).unwrap().config;
            assert_eq!(loaded.node.data, member.data);
            assert!(loaded.api.socket.as_os_str().len() < 108);
            // Without its own `domain.host`, a second relay behind the same address would be rejected.
            assert_eq!(loaded.domain.host.is_some(), member.role != Role::Node);
            ports.extend(member.port);
        }
        ports.sort_unstable();
        ports.dedup();
        assert_eq!(ports.len(), 7, "two nodes share a port");
        drop(fleet);
        assert!(!directory.exists());
    }

    #[test]
    fn failure_points_to_the_log_and_keeps_it() {
        let mut fleet = Fleet::make(false).unwrap();
        let log = fleet.member("fra").unwrap().log.clone();
        fs::write(&log, "one\ntwo\n").unwrap();
        let failure = fleet.with_log(Failure::failed("X", "it failed"), "fra");
        let hint = failure.hint.unwrap();
        assert!(hint.contains("fra.log") && hint.ends_with("    one\n    two"), "{hint}");
        let directory = fleet.directory.clone();
        drop(fleet);
        assert!(directory.exists());
        fs::remove_dir_all(directory).unwrap();
    }
}
