//! Empty servers with sshd, systemd and Docker, and an operator's laptop. `datacenter.sh`, next to this file, creates
//! and removes them, and its opening comment describes them.

pub mod shop;

use std::{
    io::{BufRead as _, BufReader, Read as _, Write as _},
    process::{Child, Command, Stdio},
    sync::mpsc::{self, Receiver, RecvTimeoutError},
    thread::{self, sleep},
    time::{Duration, Instant},
};

use serde_json::Value;
use tempfile::TempDir;

use super::{debian, engines::engine::compose_tool, paths, programs, skip::skip};

pub use crate::deprecated::in_datacenter::*;

pub const LAPTOP: &str = "laptop";

const SERVERS: [&str; 7] = ["ams-1", "fra-1", "par-1", "lon-1", "waw-1", "mad-1", "osl-1"];

/// The timeout for a command or a wait. A rollout alone takes a minute, and four hosts share a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_mins(5);

const PASSPHRASE: &str = "four random words";

/// A project in `~/shop` with one service, which serves its `index.html`.
const SHOP: &str = r#"mkdir shop; cd shop
echo 'version 1' >index.html
printf 'FROM busybox\nCOPY index.html /www/\nSTOPSIGNAL SIGKILL\nCMD ["httpd", "-f", "-h", "/www"]\n' >Dockerfile
printf 'services:\n  web:\n    build: .\n    image: shop/web\n' >compose.yaml"#;

/// Extracts the `data` field from a command's `--json` output.
#[track_caller]
pub fn data(output: &str) -> Value {
    serde_json::from_str::<Value>(output).unwrap_or_else(|error| panic!("{error}: {output}"))["data"].take()
}

pub struct Datacenter {
    script: Child,
    directory: TempDir,
    servers: &'static [&'static str],
}

/// The result of a command.
#[derive(Debug)]
pub struct CommandResult {
    pub exit: Option<i32>,
    pub output: String,
    pub errors: String,
}

impl CommandResult {
    pub fn printed(&self) -> String {
        format!("{}\n{}", self.errors, self.output)
    }
}

impl Datacenter {
    /// Starts this many servers, and a laptop with the project `~/shop` and the file `~/passphrase`. Returns `None` if
    /// this machine does not support it.
    pub fn start(count: usize) -> Option<Self> {
        Self::start_with(count, None)
    }

    /// Like [`Self::start`], with servers that run Debian 13. They have needrestart, but no Docker yet.
    pub fn start_debian_13(count: usize) -> Option<Self> {
        programs::find(&["mmdebstrap", "dpkg-scanpackages"])?;
        Self::start_with(count, Some("trixie"))
    }

    fn start_with(count: usize, suite: Option<&str>) -> Option<Self> {
        programs::find(&["sshd", "ssh", "sudo", "ufw", "systemctl", "poweroff", "dbus-daemon", "dockerd", "busybox"])?;
        programs::find(&["pebble", "nginx", "curl", "openssl", "ip", "script", "strip"])?;
        compose_tool()?;
        if !rustix::process::geteuid().is_root() {
            skip("running hosts in namespaces needs root");
            return None;
        }
        // The hosts' disks are too large for an in-memory /tmp.
        let directory = tempfile::tempdir_in(paths::cache()).unwrap();
        let mut command = Command::new(paths::repository().join("tests/support/datacenter.sh"));
        command.arg("start").arg(directory.path().join("hosts")).args([paths::program(), &count.to_string()]);
        if let Some(suite) = suite {
            command.env("POSTROAD_SERVER_ROOT", debian::server_root(suite));
        }
        let mut script = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(script.stdout.take().unwrap()).read_line(&mut line).unwrap();
        let datacenter = Self { script, directory, servers: &SERVERS[..count] };
        assert_eq!(line, "up\n", "the datacenter did not start");
        datacenter.run(LAPTOP, &format!("(umask 077; echo {PASSPHRASE} >passphrase)\n{SHOP}"));
        Some(datacenter)
    }

    pub fn servers(&self) -> &'static [&'static str] {
        self.servers
    }

    fn command(&self, words: &[&str]) -> Command {
        let mut command = Command::new(self.directory.path().join("hosts/ctl"));
        command.env_clear().args(words).stdin(Stdio::null());
        command
    }

    /// Runs a command of `datacenter.sh`, such as `off fra-1`.
    #[track_caller]
    pub fn control(&self, words: &[&str]) -> String {
        let output = self.command(words).output().unwrap();
        assert!(output.status.success(), "{words:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    /// Runs a shell script on `[USER@]HOST` without a terminal. The script stops at the first failing line.
    pub fn attempt(&self, at: &str, script: &str) -> CommandResult {
        let limit = WAIT_TIMEOUT.as_secs().to_string();
        let output = self.command(&["on", at, "timeout", &limit, "bash", "-ec", script]).output().unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        CommandResult { exit: output.status.code(), output: text(&output.stdout), errors: text(&output.stderr) }
    }

    /// Runs a script that must succeed, and returns its output.
    #[track_caller]
    pub fn run(&self, at: &str, script: &str) -> String {
        let ended = self.attempt(at, script);
        assert!(ended.exit == Some(0), "{at}: {script}: exit {:?}\n{}\n{}", ended.exit, ended.printed(), self.logs());
        ended.output
    }

    /// Repeats a script until it succeeds and its output satisfies `is_wanted`.
    #[track_caller]
    pub fn until(&self, at: &str, script: &str, is_wanted: impl Fn(&str) -> bool) -> String {
        let began = Instant::now();
        loop {
            let ended = self.attempt(at, script);
            if ended.exit == Some(0) && is_wanted(&ended.output) {
                return ended.output;
            }
            assert!(
                began.elapsed() < WAIT_TIMEOUT,
                "{at}: timed out waiting for {script}\n{}\n{}",
                ended.printed(),
                self.logs()
            );
            sleep(Duration::from_millis(500));
        }
    }

    /// Repeats a `postroad` command until its JSON data satisfies `is_wanted`.
    #[track_caller]
    pub fn until_json(&self, at: &str, words: &str, is_wanted: impl Fn(&Value) -> bool) -> Value {
        data(&self.until(at, &format!("postroad --json {words}"), |output| is_wanted(&data(output))))
    }

    /// Waits until the cluster has exactly these nodes, and each is alive, a control node and a relay.
    #[track_caller]
    pub fn until_complete(&self, at: &str, names: &[&str]) {
        let has_role =
            |node: &Value, role: &str| node["roles"].as_array().is_some_and(|all| all.contains(&role.into()));
        let is_ready = |node: &Value| node["alive"] == true && has_role(node, "control") && has_role(node, "relay");
        self.until_json(at, "node list", |list| {
            let nodes = list["nodes"].as_array().unwrap();
            nodes.len() == names.len()
                && names.iter().all(|name| nodes.iter().any(|node| node["name"] == *name && is_ready(node)))
        });
    }

    /// The server on which a workload runs.
    #[track_caller]
    pub fn server_of(&self, workload: &str) -> &'static str {
        let shown = self
            .until_json(LAPTOP, &format!("workload show {workload}"), |shown| shown["status"]["state"] == "running");
        self.servers
            .iter()
            .find(|name| shown["status"]["copies"][0]["node"] == **name)
            .expect("the workload should run on a server")
    }

    /// Lists each file that a host has written since it was created, with its size and time. Excludes logs and engines.
    pub fn written(&self, host: &str) -> Vec<String> {
        let mut command = Command::new("find");
        command.current_dir(self.directory.path().join("hosts").join(host).join("upper"));
        // A CI machine may add its proxy's CA certificate to any root file system that runs on it, at any time.
        command.args([".", "-name", "ca-certificates.crt", "-o", "-path", "./var/log", "-prune"]);
        command.args(["-o", "-type", "d", "-printf", "%p\n"]);
        let output = command.args(["-o", "-printf", "%p %s %T@\n"]).output().unwrap();
        let mut files: Vec<String> = String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect();
        assert!(files.iter().any(|file| file.starts_with("./etc/hostname ")), "{output:?}");
        files.sort();
        files
    }

    /// Copies a local file to the laptop's home directory.
    pub fn copy_to_laptop(&self, file: &std::path::Path, name: &str) {
        let mut command = self.command(&["on", LAPTOP, "sh", "-c", "cat >\"$0\"", name]);
        assert!(command.stdin(std::fs::File::open(file).unwrap()).status().unwrap().success());
    }

    /// Returns the tail of each node's log.
    pub fn logs(&self) -> String {
        let log = |host: &&str| {
            format!("== {host}\n{}", self.attempt(host, "journalctl --unit postroad --lines 25 --output cat").printed())
        };
        self.servers.iter().map(log).collect::<Vec<_>>().join("\n")
    }

    /// Starts a shell script in a terminal on the laptop.
    pub fn terminal(&self, script: &str) -> Terminal {
        let script = format!("set -e; stty cols 100 rows 50; export NO_COLOR=1\n{script}");
        let mut command = self.command(&["on", LAPTOP, "script", "-qfec", &script, "/dev/null"]);
        let mut shell = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut output = shell.stdout.take().unwrap();
        let (sender, printed) = mpsc::channel();
        thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(count @ 1..) = output.read(&mut buffer) {
                let _ = sender.send(buffer[..count].to_vec());
            }
        });
        Terminal { shell, printed, screen: Vec::new(), answered: 0 }
    }
}

impl Drop for Datacenter {
    fn drop(&mut self) {
        // This closes its standard input first.
        let _ = self.script.wait();
    }
}

/// A command with a simulated user, who confirms everything and accepts the default for any other prompt.
pub struct Terminal {
    shell: Child,
    printed: Receiver<Vec<u8>>,
    screen: Vec<u8>,
    /// The length of the screen output when the last prompt was answered.
    answered: usize,
}

impl Terminal {
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.screen).replace("\r\n", "\n")
    }

    pub fn press(&mut self, keys: &str) {
        // Mark the current prompt as answered.
        self.answered = self.screen.len();
        // The command may have exited.
        let _ = self.shell.stdin.as_mut().unwrap().write_all(keys.as_bytes());
    }

    /// Answers prompts until `find` matches the screen. Returns `None` if the command exits first.
    #[track_caller]
    pub fn watch<T>(&mut self, mut find: impl FnMut(&str) -> Option<T>) -> Option<T> {
        let began = Instant::now();
        loop {
            assert!(began.elapsed() < WAIT_TIMEOUT, "timed out waiting for the command to exit:\n{}", self.text());
            match self.printed.recv_timeout(Duration::from_millis(300)) {
                Ok(bytes) => self.screen.extend(bytes),
                Err(RecvTimeoutError::Timeout) => self.respond_to_prompts(),
                Err(RecvTimeoutError::Disconnected) => return None,
            }
            if let Some(found) = find(&self.text()) {
                return Some(found);
            }
        }
    }

    fn respond_to_prompts(&mut self) {
        let text = self.text();
        let question = text.rsplit('\n').next().unwrap_or_default();
        if question.to_lowercase().contains("passphrase") && question.ends_with(": ") {
            // Input that is typed too early is discarded, so repeat it as long as the prompt is shown.
            self.press(&format!("{PASSPHRASE}\n"));
        } else if question.ends_with(' ') && self.answered < self.screen.len() {
            let word = question.rsplit_once("Type ").and_then(|(_, rest)| rest.split(' ').next());
            self.press(&format!("{}\n", word.unwrap_or_default()));
        }
        self.answered = self.screen.len();
    }

    /// Answers prompts until the command exits. The output is everything that the screen has shown.
    #[track_caller]
    pub fn finish(mut self) -> CommandResult {
        self.watch(|_| None::<()>);
        CommandResult { exit: self.shell.wait().unwrap().code(), output: self.text(), errors: String::new() }
    }
}
