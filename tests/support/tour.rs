//! A small cluster that uses a little of every feature, driven by the steps in `tests/contract/tour.txt`. The nodes and
//! the CLI may come from different releases.

pub mod http;
pub mod script;

use std::{
    collections::BTreeMap,
    fs::{self, File, Permissions},
    io::{Read as _, Write as _},
    net::TcpStream,
    os::unix::{fs::PermissionsExt as _, net::UnixStream},
    path::PathBuf,
    process::{Child, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use data_encoding::BASE64;
use serde_json::{Value, json};

use self::{
    http::{Exchange, Log},
    script::Step,
};
use super::{
    mysql_node::{CUSTOM, MysqlNode},
    own_user, paths,
    ports::free_address,
};

pub use crate::deprecated::in_tour::*;

/// The timeout for every wait. It is long enough for a loaded machine.
pub const WAIT_TIMEOUT: Duration = Duration::from_mins(1);

const PAUSE: Duration = Duration::from_millis(200);

/// Every name in the cluster contains a digit, which distinguishes it from a field name.
const NODES: [&str; 6] = ["ams-1", "ams-2", "fra-1", "par-1", "lon-1", "web-1"];

/// The versions of the earlier releases, starting with the second. The first release also reports 0.1.0.
const VERSIONS: [&str; 5] = ["0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0"];

/// The number of the release that is being developed.
const THIS_RELEASE: usize = VERSIONS.len() + 2;

/// A build of `postroad`.
#[derive(Clone)]
pub struct Program {
    pub path: PathBuf,
    /// The number of its release, starting at 1.
    pub release: usize,
}

impl Program {
    pub fn own() -> Self {
        Self { path: paths::program().into(), release: THIS_RELEASE }
    }

    pub fn at(path: PathBuf) -> Self {
        let help = Command::new(&path).args(["workload", "--help"]).output();
        if !help.unwrap_or_else(|error| panic!("{}: {error}", path.display())).status.success() {
            return Self { path, release: 1 };
        }
        let printed = String::from_utf8(Command::new(&path).arg("--version").output().unwrap().stdout).unwrap();
        // The version may be followed by a commit, as in `postroad 0.5.0+af87fb2`.
        let version = printed.trim().split([' ', '+']).nth(1).unwrap();
        let release = VERSIONS.iter().position(|known| *known == version).map_or(THIS_RELEASE, |index| index + 2);
        Self { path, release }
    }

    /// Whether it is the first release, which has no workloads, health servers, alerts or media.
    pub fn is_first(&self) -> bool {
        self.release == 1
    }

    /// Builds a command with these arguments, without inheriting this machine's environment.
    pub fn command(&self, words: &[&str]) -> Command {
        let mut words = words.to_vec();
        match words.first_mut() {
            Some(noun @ &mut "balancer") if self.is_first() => *noun = "balance",
            Some(noun @ &mut "explain") if self.is_first() => *noun = "why",
            _ => {}
        }
        let mut command = Command::new(&self.path);
        command.env_clear().args(words).stdin(Stdio::null());
        command
    }
}

/// The result of a step.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The exit status of a command.
    pub exit: Option<i32>,
    /// The output or response, if it is JSON.
    pub json: Value,
    pub text: String,
    /// The requests that the step sent to the node's API.
    pub exchanges: Vec<Exchange>,
}

/// The running cluster. Its processes are stopped on drop.
pub struct Tour {
    directory: tempfile::TempDir,
    node_program: Program,
    command_program: Program,
    processes: BTreeMap<String, Child>,
    /// The values of the `{name}` placeholders in steps.
    values: BTreeMap<String, String>,
    api: Log,
    webhook: Log,
    flows: Vec<TcpStream>,
    _databases: [MysqlNode; 2],
}

impl Tour {
    /// Writes the cluster's files and starts the fake external servers. Does not start any node.
    pub fn new(node_program: Program, command_program: Program) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let databases = [MysqlNode::start("db-1", "PRIMARY", "db-2"), MysqlNode::start("db-2", "SECONDARY", "")];
        let api = Log::default();
        let webhook = Log::default();
        let servers = [webhook.clone(), Log::default()].map(http::web_server);
        let [web, other_web] = servers.each_ref().map(|server| server.local_addr().unwrap());
        http::share_listeners(&directory.path().join("ports.sock"), servers);
        let mut values = BTreeMap::from([
            ("dir".to_owned(), directory.path().display().to_string()),
            ("web".to_owned(), web.to_string()),
            ("web-port".to_owned(), web.port().to_string()),
            ("other-web-port".to_owned(), other_web.port().to_string()),
            ("db-1".to_owned(), databases[0].address.to_string()),
            ("db-2".to_owned(), databases[1].address.to_string()),
        ]);
        let others = ["link", "dead-link", "closed", "strict", "ingress", "rw", "ro", "admin", "media", "media-admin"];
        for name in NODES.into_iter().chain(others).chain(["media-relay"]) {
            values.insert(name.to_owned(), free_address().to_string());
        }
        for node in NODES {
            values.insert(format!("{node}-console"), free_address().to_string());
            let file = |end: &str| directory.path().join(format!("{node}{end}"));
            http::proxy(&file(".sock"), file("/api.sock"), api.clone());
        }
        let processes = BTreeMap::new();
        let flows = Vec::new();
        let tour = Self {
            directory,
            node_program,
            command_program,
            processes,
            values,
            api,
            webhook,
            flows,
            _databases: databases,
        };
        tour.write_files();
        tour
    }

    fn write_files(&self) {
        let write = |name: &str, text: &str| {
            fs::write(self.path(name), self.fill(text)).unwrap();
            fs::set_permissions(self.path(name), Permissions::from_mode(0o600)).unwrap();
        };
        let certified_key = rcgen::generate_simple_self_signed(["example.org".to_owned()]).unwrap();
        let pem = |label: &str, bytes: &[u8]| {
            format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", BASE64.encode(bytes))
        };
        write("tls.pem", &pem("CERTIFICATE", certified_key.cert.der()));
        write("tls.key", &pem("PRIVATE KEY", &certified_key.signing_key.serialize_der()));
        write("passphrase", "four random words\n");
        write("invalid.toml", "[node]\nname = 1\n");
        // A replica must hold its own port, but all hosts share one network, so each replica borrows the web servers'
        // sockets. It exits when the cluster's files are removed.
        write(
            "copy.sh",
            "python3 -c 'import signal, socket; lender = socket.socket(socket.AF_UNIX); \
             lender.connect(\"{dir}/ports.sock\"); socket.recv_fds(lender, 1, 2); signal.pause()' &\n\
             echo started; while [ -d {dir} ]; do sleep 1; done\n",
        );
        let workload = "[workload]\nname = 'file-1'\nrun = '/bin/sh {dir}/copy.sh'\non = 'par-1'\n";
        write("workload.toml", &[workload, if self.needs_user() { own_user::key() } else { "" }].concat());
        let fingerprint = data_encoding::HEXLOWER.encode(&postroad_trust::sha256(&[certified_key.cert.der()]));
        let table = format!(
            "balancers = ['web-1']\n[relays.moq-1]\naddress = '{{media-relay}}'\nfingerprint = '{fingerprint}'\n\
             server_name = 'example.org'\npublic_address = '{{media-relay}}'\n"
        );
        write("table.toml", &table);
        write("pinned.toml", &format!("{table}[pins]\n'live-1' = 'moq-1'\n[prefix_pins]\n'past-1' = 'moq-1'\n"));
        write("alone.toml", "[relays.moq-2]\naddress = '{closed}'\n");
        let balancer = format!(
            "[proxy]\nrw = '{{rw}}'\nro = '{{ro}}'\nadmin = '{{admin}}'\nengine = 'custom'\n\
             [monitor]\nuser = 'monitor'\npassword = 'watching'\ntls = 'disabled'\n\
             [routing]\nproxy_protocol = true\nmax_lag_seconds = 0\n{CUSTOM}"
        );
        write("orders.toml", &balancer);
        write("proxy.toml", &format!("{balancer}[nodes]\ndb-1 = '{{db-1}}'\n"));
        for node in NODES {
            let mut config = format!(
                "[listen]\nrelay = '{{{node}}}'\noutbound = '127.0.0.1:0'\n[console]\nserve = 'on'\nlisten = '{{{node}-console}}'\n\
                 [domain]\nhost = '{node}'\npower = '{node}'\nnetwork = '{node}'\nzone = 'zone-1'\n"
            );
            config += match node {
                "web-1" => "[balancers]\norders-1 = 'orders.toml'\n",
                _ => "",
            };
            config += match node {
                _ if self.node_program.is_first() || self.command_program.is_first() => "",
                "ams-1" => "[alert]\nwebhook = 'http://{web}/hook'\nbegins_after_seconds = 1\n",
                // A replica on one of two control nodes is a single point of failure, which the status shows.
                "ams-2" => "[alert]\nwebhook = 'http://{web}/hook'\nbegins_after_seconds = 1\n[workload]\nrun = 'on'\n",
                "web-1" => {
                    "[http]\nlisten = '{ingress}'\n\
                     [media]\nlisten = '{media}'\ncertificate = '{dir}/tls.pem'\nkey = '{dir}/tls.key'\n"
                }
                _ => "[workload]\nrun = 'on'\n",
            };
            write(&format!("{node}.toml"), &config);
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Substitutes the value of each `{name}` placeholder.
    pub fn fill(&self, text: &str) -> String {
        self.values.iter().fold(text.to_owned(), |text, (name, value)| text.replace(&format!("{{{name}}}"), value))
    }

    /// The steps of a section that both binaries support.
    pub fn steps(&self, section: &str) -> Vec<Step> {
        let oldest = self.node_program.release.min(self.command_program.release);
        let is_unsupported =
            |step: &Step| step.first_release > oldest || (step.is_lost_in_second && self.node_program.release == 2);
        script::section(section).into_iter().filter(|step| !is_unsupported(step)).collect()
    }

    /// Runs the steps of a section. The requests of a background command are recorded with the steps that run
    /// meanwhile.
    pub fn take_all(&mut self, section: &str) -> Vec<(Step, Outcome)> {
        let mut taken = Vec::new();
        let mut aside = Vec::new();
        for step in self.steps(section) {
            if step.is_aside {
                let mut command = self.request(&step);
                aside.push((step, thread::spawn(move || outcome_of(&mut command))));
            } else if step.line == "wait" {
                for (step, command) in aside.drain(..) {
                    let mut outcome = command.join().unwrap();
                    assert!(step.is_met_by(&outcome), "{}: {}", step.line, outcome.text);
                    outcome.exchanges = std::mem::take(&mut self.api.lock().unwrap());
                    taken.push((step, outcome));
                }
            } else {
                let outcome = self.take(&step);
                taken.push((step, outcome));
            }
        }
        assert!(aside.is_empty(), "[{section}] does not wait for its commands");
        taken
    }

    /// Runs a step, retrying if it waits for a condition. Fails unless the result is what the script expects.
    pub fn take(&mut self, step: &Step) -> Outcome {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            let outcome = self.attempt(step);
            if step.is_met_by(&outcome) {
                for (name, pointer) in &step.keeps {
                    let value = outcome.json.pointer(pointer).unwrap_or_else(|| panic!("{pointer}: {}", outcome.text));
                    self.values.insert(name.clone(), value.as_str().map_or_else(|| value.to_string(), str::to_owned));
                }
                return outcome;
            }
            if step.until.is_none() || Instant::now() > deadline {
                let log = fs::read_to_string(self.path(&format!("{}.log", step.node))).unwrap_or_default();
                let last: Vec<&str> = log.lines().rev().take(20).collect();
                panic!(
                    "{}: {}\n{}\nThe log of {0}, newest first:\n{}",
                    step.node,
                    step.line,
                    outcome.text,
                    last.join("\n")
                );
            }
            thread::sleep(PAUSE);
        }
    }

    /// Runs a step once, without checking the result.
    pub fn attempt(&mut self, step: &Step) -> Outcome {
        let words = shlex::split(&self.fill(&step.line)).unwrap();
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let from_text = |text: String| Outcome {
            json: serde_json::from_str(&text).unwrap_or_default(),
            text,
            ..Outcome::default()
        };
        let mut outcome = match words[..] {
            ["start", ref words @ ..] => {
                let log = File::create(self.path(&format!("{}.log", step.node))).unwrap();
                let mut command = self.command(&self.node_program, &step.node, words);
                let child = command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap();
                self.processes.insert(step.node.clone(), child);
                Outcome::default()
            }
            ["kill"] => {
                end(&mut self.processes.remove(&step.node).unwrap());
                Outcome::default()
            }
            ["flow", address] => from_text(self.open_flow(address).is_ok().to_string()),
            ["fetch", address, path] => {
                let result = TcpStream::connect(address).and_then(|tcp| http::ask(tcp, "example.org", "GET", path, ""));
                from_text(result.map_or_else(|error| error.to_string(), |response| response.body))
            }
            ["metrics", address] => {
                let result = TcpStream::connect(address).and_then(|tcp| http::ask(tcp, address, "GET", "/metrics", ""));
                from_text(result.unwrap().body)
            }
            ["webhook"] => {
                let posts = self.webhook.lock().unwrap();
                from_text(posts.iter().map(|post| post.request.clone()).collect::<Value>().to_string())
            }
            [method @ ("GET" | "POST"), path, ref body @ ..] => {
                let socket = UnixStream::connect(self.path(&format!("{}.sock", step.node))).unwrap();
                let result = http::ask(socket, "postroad", method, path, &body.concat());
                from_text(
                    result.map_or_else(
                        |error| json!({ "error": error.to_string() }).to_string(),
                        |response| response.body,
                    ),
                )
            }
            _ => outcome_of(&mut self.request(step)),
        };
        outcome.exchanges = std::mem::take(&mut self.api.lock().unwrap());
        outcome
    }

    /// Builds the command for a step. Commands that access the node's files or keys use the node's own binary.
    fn request(&self, step: &Step) -> Command {
        let words = shlex::split(&self.fill(&step.line)).unwrap();
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let is_local = matches!(words[..], ["init" | "join", ..] | ["control", "promote", ..]);
        let mut command =
            self.command(if is_local { &self.node_program } else { &self.command_program }, &step.node, &words);
        command.arg("--json").arg("--node").arg(self.path(&format!("{}.sock", step.node)));
        command
    }

    /// Whether the nodes reject a process workload that would run as root without naming that user.
    fn needs_user(&self) -> bool {
        self.node_program.release == THIS_RELEASE
    }

    fn command(&self, program: &Program, node: &str, words: &[&str]) -> Command {
        let words = if self.needs_user() { own_user::added_to(words) } else { words.to_vec() };
        let mut command = program.command(&words);
        command.env("HOME", self.directory.path()).arg("--data").arg(self.path(node));
        if NODES.contains(&node) {
            command.env("POSTROAD_CONFIG", self.path(&format!("{node}.toml")));
        }
        command
    }

    /// Opens a long-lived connection, and checks that a response arrives on it.
    fn open_flow(&mut self, address: &str) -> std::io::Result<()> {
        let mut tcp = TcpStream::connect(address)?;
        tcp.set_read_timeout(Some(WAIT_TIMEOUT))?;
        tcp.write_all(b"GET / HTTP/1.1\r\n\r\n")?;
        tcp.read_exact(&mut [0])?;
        self.flows.push(tcp);
        Ok(())
    }
}

fn outcome_of(command: &mut Command) -> Outcome {
    let output = command.output().unwrap();
    let json = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    Outcome { exit: output.status.code(), json, text, exchanges: Vec::new() }
}

fn end(process: &mut Child) {
    // The process may already have exited, as a node does when it leaves the cluster.
    let _ = process.kill();
    let _ = process.wait();
}

impl Drop for Tour {
    fn drop(&mut self) {
        self.processes.values_mut().for_each(end);
    }
}
