//! Runs a cluster of real `postroad` processes, each with its own data directory. The hosts either share the loopback
//! interface or each have their own network namespace.

use std::{
    fs,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::PathBuf,
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use rustix::{
    event::{PollFd, PollFlags, poll},
    process::{Pid, PidfdFlags, Signal, kill_process, pidfd_open},
};
use serde_json::Value;

use super::{
    networks::{Namespaces, Networks},
    own_user, paths,
    ports::free_ports,
    process::worker_of,
    skip::skip,
};

pub use crate::deprecated::in_hosts::*;

/// The timeout for every wait. It is long enough for a loaded machine.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(40);

/// The hosts of one cluster. Their processes are stopped on drop.
pub struct Hosts {
    directory: tempfile::TempDir,
    networks: Option<Namespaces>,
    /// The addresses that nodes use instead of their hosts' default addresses.
    pub ips: Vec<IpAddr>,
    /// The binary that is installed on each host.
    pub programs: Vec<PathBuf>,
    /// For each host, a wrapper that runs its arguments on that host. Used if a host is more than a network namespace.
    pub launchers: Vec<PathBuf>,
    pub ports: Vec<u16>,
    pub nodes: Vec<Option<Child>>,
}

#[derive(Debug)]
pub struct CommandOutput {
    pub exit: i32,
    pub json: Value,
    pub text: String,
}

impl CommandOutput {
    #[track_caller]
    pub fn done(self) -> Value {
        assert_eq!(self.exit, 0, "{} {}", self.json, self.text);
        self.json["data"].clone()
    }

    #[track_caller]
    pub fn failed(self, exit: i32, code: &str) -> String {
        let found = self.json["error"]["code"].as_str().unwrap_or_default().to_owned();
        assert_eq!((self.exit, found.as_str()), (exit, code), "{} {}", self.json, self.text);
        format!("{} {}", self.json["error"]["message"], self.json["error"]["hint"])
    }
}

/// A command that is still running.
pub struct RunningCommand {
    child: Child,
    errors: tempfile::NamedTempFile,
}

impl RunningCommand {
    /// What it has written to standard error so far.
    pub fn progress(&self) -> String {
        fs::read_to_string(self.errors.path()).unwrap()
    }

    pub fn end(self) -> CommandOutput {
        let output = self.child.wait_with_output().unwrap();
        let text = fs::read_to_string(self.errors.path()).unwrap() + &String::from_utf8_lossy(&output.stdout);
        let json = serde_json::from_slice(&output.stdout).unwrap_or(Value::Null);
        CommandOutput { exit: output.status.code().unwrap_or(-1), json, text }
    }
}

impl Hosts {
    pub fn new(count: usize) -> Self {
        let ports = free_ports(count);
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("passphrase"), "four random words\n").unwrap();
        fs::write(directory.path().join("postroad.toml"), "").unwrap();
        let programs = vec![paths::program().into(); count];
        let nodes = (0..count).map(|_| None).collect();
        Self { directory, networks: None, ips: Vec::new(), programs, launchers: Vec::new(), ports, nodes }
    }

    /// Creates hosts with one network namespace each. Returns `None` if this process may not create namespaces.
    pub fn in_namespaces(count: usize) -> Option<Self> {
        let mut hosts = Self::new(count);
        hosts.networks = Some(Networks::make(count)?);
        hosts.ports = vec![9_443; count];
        Some(hosts)
    }

    pub fn networks(&self) -> Networks {
        self.networks.as_ref().expect("the hosts should have separate networks").networks
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Writes a host's configuration file.
    pub fn configure(&self, host: usize, text: &str) {
        fs::write(self.path(&format!("postroad-{host}.toml")), text).unwrap();
    }

    pub fn address(&self, host: usize) -> String {
        SocketAddr::new(self.ip(host), self.ports[host]).to_string()
    }

    fn ip(&self, host: usize) -> IpAddr {
        let usual = if self.networks.is_some() { Networks::address(host) } else { Ipv4Addr::LOCALHOST };
        self.ips.get(host).copied().unwrap_or(usual.into())
    }

    /// Builds a `postroad` command for a host, without inheriting this machine's environment. A process workload that
    /// it adds runs as the test's own user.
    pub fn command(&self, host: usize, arguments: &[&str]) -> Command {
        if self.programs[host].as_os_str() == paths::program() {
            self.exact_command(host, &own_user::added_to(arguments))
        } else {
            self.exact_command(host, arguments)
        }
    }

    /// Like [`Self::command`], with only these arguments.
    pub fn exact_command(&self, host: usize, arguments: &[&str]) -> Command {
        let program = self.programs[host].to_str().unwrap();
        let mut command = match self.launchers.get(host) {
            Some(launcher) => {
                let mut command = Command::new(launcher);
                command.arg(program);
                command
            }
            None if self.networks.is_some() => self.networks().command(host, program),
            None => Command::new(program),
        };
        let own = self.path(&format!("postroad-{host}.toml"));
        let config = if own.exists() { own } else { self.path("postroad.toml") };
        command.env_clear().env("HOME", self.directory.path()).env("POSTROAD_CONFIG", config);
        command
            .env("POSTROAD_LISTEN_RELAY", self.address(host))
            .env("POSTROAD_LISTEN_OUTBOUND", SocketAddr::new(self.ip(host), 0).to_string());
        for part in ["HOST", "POWER", "NETWORK"] {
            command.env(format!("POSTROAD_DOMAIN_{part}"), format!("{}-{host}", part.to_lowercase()));
        }
        command.arg("--data").arg(self.path(&format!("data-{host}"))).args(arguments).stdin(Stdio::null());
        command
    }

    /// Runs a command on a host. Leading variable assignments apply only to this command, as in a shell.
    pub fn cli(&self, host: usize, line: &str) -> CommandOutput {
        let is_variable = |word: &&str| word.starts_with("POSTROAD_");
        let (variables, words): (Vec<&str>, Vec<&str>) = line.split_whitespace().partition(is_variable);
        let arguments: Vec<&str> = ["--json"].into_iter().chain(words).collect();
        let mut command = self.command(host, &arguments);
        command.envs(variables.iter().filter_map(|variable| variable.split_once('=')));
        let output = command.output().unwrap();
        let text = String::from_utf8_lossy(&[&output.stdout[..], &output.stderr[..]].concat()).into_owned();
        let json = serde_json::from_slice(&output.stdout).unwrap_or(Value::Null);
        CommandOutput { exit: output.status.code().unwrap_or(-1), json, text }
    }

    /// Starts a command on a host without waiting for it. The command must terminate, for example through `--timeout`.
    pub fn begin(&self, host: usize, line: &str) -> RunningCommand {
        let arguments: Vec<&str> = ["--json"].into_iter().chain(line.split_whitespace()).collect();
        let errors = tempfile::NamedTempFile::new().unwrap();
        let mut command = self.command(host, &arguments);
        let child = command.stdout(Stdio::piped()).stderr(errors.reopen().unwrap()).spawn().unwrap();
        RunningCommand { child, errors }
    }

    /// Repeats the command until it returns data that satisfies `wanted`. The status of a cluster that has a problem
    /// also counts as data.
    #[track_caller]
    pub fn until(&self, host: usize, line: &str, wanted: impl Fn(&Value) -> bool) -> Value {
        let started = Instant::now();
        let deadline = started + WAIT_TIMEOUT;
        loop {
            let output = self.cli(host, line);
            if !output.json["data"].is_null() && wanted(&output.json["data"]) {
                return output.json["data"].clone();
            }
            assert!(Instant::now() < deadline, "{line} on {host}: {} {}\n{}", output.json, output.text, self.log(host));
            // Back off, because each attempt starts a process and long waits would use much of the tests' CPU time.
            std::thread::sleep((started.elapsed() / 10).clamp(Duration::from_millis(100), Duration::from_millis(300)));
        }
    }

    pub fn log(&self, host: usize) -> String {
        fs::read_to_string(self.path(&format!("log-{host}"))).unwrap_or_default()
    }

    pub fn start(&mut self, host: usize) {
        let command = self.command(host, &["node"]);
        self.run(host, command);
    }

    /// Starts a node with its boot-time and monotonic clocks advanced by `off`, as if it had been stopped for that
    /// long. Returns false if this machine does not support time namespaces.
    pub fn start_after(&mut self, host: usize, off: Duration) -> bool {
        const UNSHARE: &str = "/usr/bin/unshare";
        let seconds = off.as_secs().to_string();
        let shift = ["--time", "--boottime", &seconds, "--monotonic", &seconds];
        let tried = Command::new(UNSHARE).args(shift).arg("true").output();
        if !tried.as_ref().is_ok_and(|output| output.status.success()) {
            skip(format!("cannot create a time namespace: {tried:?}"));
            return false;
        }
        let inner = self.command(host, &["node"]);
        let mut command = Command::new(UNSHARE);
        command.env_clear().args(shift).arg(inner.get_program()).args(inner.get_args());
        command.envs(inner.get_envs().filter_map(|(key, value)| Some((key, value?))));
        self.run(host, command);
        true
    }

    /// Starts a node with a custom command.
    pub fn run(&mut self, host: usize, mut command: Command) {
        let log = fs::OpenOptions::new().create(true).append(true).open(self.path(&format!("log-{host}"))).unwrap();
        let child = command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap();
        self.nodes[host] = Some(child);
        self.until(host, "status", |_| true);
    }

    pub fn supervisor(&self, host: usize) -> Pid {
        Pid::from_child(self.nodes[host].as_ref().unwrap())
    }

    /// The node's current worker process.
    #[track_caller]
    pub fn worker(&self, host: usize) -> Pid {
        let worker = worker_of(self.nodes[host].as_ref().unwrap().id());
        Pid::from_raw(
            worker.unwrap_or_else(|| panic!("cannot find the worker process: {}", self.log(host))).cast_signed(),
        )
        .unwrap()
    }

    /// Sends a signal to the supervisor, and waits until the supervisor and the worker have exited.
    pub fn signal(&mut self, host: usize, signal: Signal) -> Option<i32> {
        end(&mut self.nodes[host].take().unwrap(), signal)
    }

    /// Creates the cluster on host 0 and runs it.
    pub fn init_cluster(&mut self) {
        let authority = self.path("authority");
        let passphrase = self.path("passphrase");
        let line = format!(
            "init harbour --name ams-1 --advertise {} --authority {} --passphrase-file {}",
            self.address(0),
            authority.display(),
            passphrase.display()
        );
        let data = self.cli(0, &line).done();
        assert_eq!((data["cluster"].as_str(), data["node"].as_str()), (Some("harbour"), Some("ams-1")));
        assert_eq!(data["fingerprint"].as_str().map(str::len), Some(64));
        self.start(0);
    }

    /// Builds the `join` command from a token's JSON.
    pub fn join(token: &Value, name: &str) -> String {
        format!("join {} --name {name}", Self::invitation(token))
    }

    /// The arguments that `join` takes from a token.
    pub fn invitation(token: &Value) -> String {
        let text = |key: &str| token[key].as_str().unwrap().to_owned();
        let seeds: Vec<String> = token["seeds"]
            .as_array()
            .unwrap()
            .iter()
            .map(|seed| format!("--seed {}", seed.as_str().unwrap()))
            .collect();
        let seeds = seeds.join(" ");
        let fingerprint = text("fingerprint");
        let token = text("token");
        format!("{seeds} --fingerprint {fingerprint} --token {token}")
    }

    /// Joins a host in this role and starts it. Every role except a plain node advertises its address.
    pub fn join_as(&mut self, host: usize, name: &str, role: &str) {
        let advertise = if role == "node" { String::new() } else { format!("--advertise {}", self.address(host)) };
        self.cli(host, &format!("{} {advertise}", Self::join(&self.token(role), name))).done();
        self.start(host);
    }

    /// Joins a host as a control node, which is not promoted yet, and starts it.
    pub fn join_control(&mut self, host: usize, name: &str) {
        self.join_as(host, name, "control");
    }

    /// Promotes a control node to a voter, by running the command on its own host.
    pub fn promote(&self, host: usize, name: &str) -> CommandOutput {
        let authority = self.path("authority");
        let passphrase = self.path("passphrase");
        let authority = authority.display();
        let passphrase = passphrase.display();
        self.cli(host, &format!("control promote {name} --authority {authority} --passphrase-file {passphrase}"))
    }

    pub fn token(&self, role: &str) -> Value {
        self.until(0, &format!("token create --role {role}"), |_| true)
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        for child in self.nodes.iter_mut().flatten() {
            if matches!(child.try_wait(), Ok(None)) {
                end(child, Signal::KILL);
            }
        }
        // The logs are the only evidence of an intermittent failure.
        for host in (0..self.nodes.len()).filter(|_| std::thread::panicking()) {
            let log = self.log(host);
            let lines: Vec<&str> = log.lines().collect();
            eprintln!("-- the end of the log of host {host}\n{}", lines[lines.len().saturating_sub(30)..].join("\n"));
        }
    }
}

fn end(supervisor: &mut Child, signal: Signal) -> Option<i32> {
    // When a supervisor is killed, its worker keeps its sockets open slightly longer.
    let worker = worker_of(supervisor.id()).and_then(|pid| Pid::from_raw(pid.cast_signed()));
    let worker = worker.and_then(|pid| pidfd_open(pid, PidfdFlags::empty()).ok());
    kill_process(Pid::from_child(supervisor), signal).unwrap();
    let code = supervisor.wait().unwrap().code();
    if let Some(worker) = worker {
        let _ = poll(&mut [PollFd::new(&worker, PollFlags::IN)], WAIT_TIMEOUT.try_into().ok().as_ref());
    }
    code
}
