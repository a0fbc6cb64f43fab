//! A cluster of real nodes that grows while it runs, with all processes at the same priority. It needs its own network
//! namespace, in which every node has a separate loopback address so that the firewall can count what the node sends.
//! Alternatively, each node runs on its own distant host.

use std::{
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    process::Command,
    sync::atomic::{AtomicU16, Ordering},
    thread,
    time::{Duration, Instant},
};

use postroad::demo::fleet::write_private;
use postroad_test_support::{networks::Networks, paths, process::Process};
use serde_json::Value;
use tempfile::TempDir;

use crate::{tools::failure_text, wan};

const RELAY_PORT: u16 = 7_000;

/// The port of the first link. Each link has its own.
const LINK_PORT: u16 = 10_000;

/// How long a node may take to respond after it starts, and how long a new link may take to carry a connection.
const READY_WITHIN: Duration = Duration::from_mins(1);

/// A node, identified by the order in which it joined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Node(pub(crate) usize);

impl Node {
    /// The only control node, which is also a relay.
    pub(crate) const LEADER: Self = Self(0);

    pub(crate) fn address(self) -> Ipv4Addr {
        Ipv4Addr::new(127, 1, (self.0 / 250) as u8, (self.0 % 250) as u8 + 1)
    }

    fn name(self) -> String {
        format!("n{}", self.0)
    }
}

pub(crate) struct GrowingCluster {
    processes: Vec<Process>,
    fingerprint: String,
    links: AtomicU16,
    /// The hosts of distant nodes, one per node.
    distant: Option<Networks>,
    directory: TempDir,
}

impl GrowingCluster {
    /// Starts the control node.
    pub(crate) fn found(distant: Option<Networks>) -> Result<Self, String> {
        let directory = tempfile::tempdir().map_err(|error| format!("cannot create a temporary directory: {error}"))?;
        let mut cluster =
            Self { processes: Vec::new(), fingerprint: String::new(), links: AtomicU16::new(0), distant, directory };
        let [authority, passphrase] = ["authority", "passphrase"].map(|name| cluster.directory.path().join(name));
        write_private(&passphrase, "a cluster for one benchmark").map_err(|failure| failure_text(&failure))?;
        let first = Node::LEADER;
        cluster.configure(first, true)?;
        let mut init = cluster.command(first);
        init.args(["init", "bench", "--name", &first.name(), "--advertise", &cluster.relay_address(first)]);
        let created = answer(init.arg("--authority").arg(authority).arg("--passphrase-file").arg(passphrase))?;
        cluster.fingerprint = text(&created, "fingerprint")?;
        cluster.processes.push(cluster.start(first)?);
        until("the control node is the leader", || cluster.token("node").map(drop))?;
        Ok(cluster)
    }

    pub(crate) fn add_relay(&mut self) -> Result<Node, String> {
        self.add("relay")
    }

    pub(crate) fn add_node(&mut self) -> Result<Node, String> {
        self.add("node")
    }

    /// Adds a link to `target`, and returns the address at which `from` accepts its connections.
    pub(crate) fn link(&self, from: Node, to: Node, target: SocketAddr) -> Result<SocketAddr, String> {
        let number = self.links.fetch_add(1, Ordering::Relaxed) + 1;
        let listen = SocketAddr::from((from.address(), LINK_PORT + number));
        let from = format!("{}={listen}", from.name());
        let to = format!("{}={target}", to.name());
        let name = format!("l{number}");
        answer(self.command(Node::LEADER).args(["link", "add", &name, "--from", &from, "--to", &to]))?;
        Ok(listen)
    }

    pub(crate) fn pid(&self, node: Node) -> u32 {
        self.processes[node.0].pid()
    }

    pub(crate) fn pids(&self) -> Vec<u32> {
        self.processes.iter().map(Process::pid).collect()
    }

    /// The node's name and log, for failure messages.
    pub(crate) fn log(&self, node: Node) -> String {
        format!("the log of {}:\n{}", node.name(), self.processes[node.0].printed())
    }

    pub(crate) fn kill(&mut self, node: Node) {
        self.processes[node.0].kill();
    }

    /// The node that joins next.
    pub(crate) const fn next(&self) -> Node {
        Node(self.processes.len())
    }

    /// Takes ownership of the process of the next node, which has already joined.
    pub(crate) fn adopt(&mut self, process: Process) -> Node {
        let node = self.next();
        self.processes.push(process);
        node
    }

    fn add(&mut self, role: &str) -> Result<Node, String> {
        Ok(self.adopt(self.join(self.next(), role)?))
    }

    /// Joins a node with its own token, and starts it.
    pub(crate) fn join(&self, node: Node, role: &str) -> Result<Process, String> {
        self.configure(node, role == "relay")?;
        let mut join = self.command(node);
        join.args(["join", "--name", &node.name(), "--seed", &self.relay_address(Node::LEADER)]);
        answer(join.args(["--fingerprint", &self.fingerprint]).env("POSTROAD_JOIN_TOKEN", self.token(role)?))?;
        self.start(node)
    }

    fn address(&self, node: Node) -> Ipv4Addr {
        if self.distant.is_some() { wan::address(node.0) } else { node.address() }
    }

    fn relay_address(&self, node: Node) -> String {
        format!("{}:{RELAY_PORT}", self.address(node))
    }

    fn token(&self, role: &str) -> Result<String, String> {
        text(&answer(self.command(Node::LEADER).args(["token", "create", "--role", role]))?, "token")
    }

    fn configure(&self, node: Node, is_relay: bool) -> Result<(), String> {
        let name = node.name();
        let relay = self.relay_address(node);
        let outbound = format!("listen.outbound = \"{}:0\"", self.address(node));
        let mut lines = vec![format!("node.name = \"{name}\""), outbound];
        lines.push(format!("console.listen = \"{}:9440\"", node.address()));
        if is_relay {
            lines.extend(["listen.relay", "relay.advertised"].map(|key| format!("{key} = \"{relay}\"")));
            lines.extend(["host", "power", "network"].map(|kind| format!("domain.{kind} = \"{kind}-{name}\"")));
        }
        write_private(&self.file(node, "toml"), &lines.join("\n")).map_err(|failure| failure_text(&failure))
    }

    fn start(&self, node: Node) -> Result<Process, String> {
        Process::start(&node.name(), self.command(node).arg("node"), &self.file(node, "log"))
    }

    fn command(&self, node: Node) -> Command {
        let mut command = self
            .distant
            .map_or_else(|| Command::new(paths::program()), |hosts| hosts.command(node.0, paths::program()));
        command.arg("--config").arg(self.file(node, "toml")).arg("--data").arg(self.file(node, "data"));
        command
    }

    fn file(&self, node: Node, extension: &str) -> PathBuf {
        self.directory.path().join(node.name()).with_extension(extension)
    }
}

impl Drop for GrowingCluster {
    fn drop(&mut self) {
        // Hundreds of sequential graceful stops would take minutes.
        self.processes.iter_mut().for_each(Process::kill);
    }
}

/// Repeats `attempt` until it succeeds.
pub(crate) fn until<T>(what: &str, mut attempt: impl FnMut() -> Result<T, String>) -> Result<T, String> {
    let limit = Instant::now() + READY_WITHIN;
    loop {
        match attempt() {
            Err(reason) if Instant::now() > limit => return Err(format!("timed out waiting until {what}: {reason}")),
            Err(_) => thread::sleep(Duration::from_millis(10)),
            done => return done,
        }
    }
}

/// Runs a command, and returns the `data` field of its JSON output.
fn answer(command: &mut Command) -> Result<Value, String> {
    let output = command.arg("--json").output().map_err(|error| format!("cannot run postroad: {error}"))?;
    let mut envelope: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    envelope.get_mut("data").map(Value::take).ok_or_else(|| {
        let words: Vec<_> = command.get_args().skip(4).collect();
        format!("postroad {words:?} failed: {envelope} {}", String::from_utf8_lossy(&output.stderr))
    })
}

fn text(response: &Value, key: &str) -> Result<String, String> {
    response[key].as_str().map(str::to_owned).ok_or_else(|| format!("the response has no {key}"))
}
