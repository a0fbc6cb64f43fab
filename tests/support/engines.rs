//! A test environment for containers: hosts on one switch, each with a container engine and a node.
//!
//! Each host has its own network, `/run` and cgroups, and no route to the outside. Environments therefore share
//! nothing, and no test can pull from an external registry. With `POSTROAD_KEEP_BED=MINUTES`, an environment stays up
//! after its test so that you can experiment with it.

pub mod engine;
pub mod image;
pub mod newer;

use std::{
    env,
    fmt::Write as _,
    fs,
    io::Write as _,
    thread::{self, sleep},
    time::{Duration, Instant},
};

use serde_json::Value;

use self::{
    engine::{Engine, Product, Setup},
    image::Image,
};
use super::{
    hosts::{Hosts, WAIT_TIMEOUT},
    programs,
    workloads::NAMES,
};

pub use crate::deprecated::in_engines::*;

/// A set of hosts. Everything that runs on them is stopped when this is dropped, or when the test is killed.
pub struct EngineEnv {
    /// Declared before `hosts`, because the engines use its networks and its directory until they are dropped.
    engines: Vec<Engine>,
    pub hosts: Hosts,
}

impl EngineEnv {
    /// Boots hosts that each run Docker but no node yet. Returns `None` if this machine does not support it.
    pub fn new(count: usize) -> Option<Self> {
        Self::with(&vec![Setup::default(); count])
    }

    /// Like [`Self::new`], with a separate setup for each host.
    pub fn with(setups: &[Setup]) -> Option<Self> {
        programs::find(&["busybox", "containerd", "docker", "dockerd", "findmnt", "iptables", "runc", "unshare"])?;
        if setups.iter().any(|setup| setup.product == Product::Podman) {
            programs::find(&["podman"])?;
        }
        let mut hosts = Hosts::in_namespaces(setups.len())?;
        let mut engines = Vec::new();
        for (host, setup) in setups.iter().enumerate() {
            engines.push(Engine::new(&hosts, host, newer::apply_environment(setup.clone(), host)));
        }
        hosts.launchers = engines.iter().map(|engine| engine.path("enter")).collect();
        let env = Self { engines, hosts };
        env.each(Engine::boot);
        for host in 0..setups.len() {
            env.configure(host, "");
            env.engine(host).install_postroad(&env.hosts);
        }
        Some(env)
    }

    /// Three hosts with Docker, on which a cluster runs; see [`Self::start_fleet`].
    pub fn fleet() -> Option<Self> {
        let mut env = Self::new(NAMES.len())?;
        env.start_fleet();
        Some(env)
    }

    /// Starts a node on each host, and waits until all are alive. Host 0 is the control node, all are relays, and
    /// [`node_name`] has their names.
    pub fn start_fleet(&mut self) {
        self.hosts.init_cluster();
        for host in 1..self.engines.len() {
            self.hosts.join_as(host, &node_name(host), "relay");
        }
        let alive =
            |list: &Value| list["nodes"].as_array().unwrap().iter().filter(|node| node["alive"] == true).count();
        self.hosts.until(0, "node list", |list| alive(list) == self.engines.len());
    }

    /// Configures the host's node to run workloads on the host's engine, effective from its next start. `more` is
    /// appended to the `[workload]` table and may start other tables.
    pub fn configure(&self, host: usize, more: &str) {
        let engine = self.engine(host);
        let mut text = "[workload]\nrun = \"on\"\n".to_owned();
        if engine.product() != Product::None {
            writeln!(text, "engine = \"{}\"", engine.socket().display()).unwrap();
        }
        if engine.path("bin/docker-compose").exists() {
            writeln!(text, "compose = \"{}\"", engine.path("bin/docker-compose").display()).unwrap();
        }
        self.hosts.configure(host, &(text + more));
    }

    pub fn engine(&self, host: usize) -> &Engine {
        &self.engines[host]
    }

    /// The host of the node with this name.
    #[track_caller]
    pub fn host_of(&self, node: &str) -> usize {
        (0..self.engines.len()).find(|host| node_name(*host) == node).unwrap_or_else(|| panic!("unknown host {node:?}"))
    }

    /// Runs `work` for all hosts concurrently.
    pub fn each(&self, work: impl Fn(&Engine) + Sync) {
        thread::scope(|scope| {
            for engine in &self.engines {
                scope.spawn(|| work(engine));
            }
        });
    }

    /// Loads an image into every engine.
    pub fn load(&self, image: &Image) {
        self.each(|engine| {
            if engine.product() != Product::None {
                engine.load(image);
            }
        });
    }

    /// Unplugs or reconnects the host's network cable.
    pub fn plug(&self, host: usize, is_plugged: bool) {
        self.hosts.networks().plug(host, is_plugged);
    }

    /// Simulates a power loss. The host becomes unreachable, and its node, keepers, engine and containers are killed.
    /// Its disk is preserved.
    pub fn power_off(&mut self, host: usize) {
        self.plug(host, false);
        self.engine(host).power_off();
        if let Some(mut node) = self.hosts.nodes[host].take() {
            node.wait().unwrap();
        }
    }

    /// Boots the host with an empty `/run`, and starts its engine. Call `hosts.start(host)` to start its node.
    pub fn power_on(&self, host: usize) {
        self.engine(host).boot();
        self.plug(host, true);
    }

    /// Simulates a power loss, and then restarts the engine followed by the node.
    pub fn reboot(&mut self, host: usize) {
        self.power_off(host);
        self.power_on(host);
        self.hosts.start(host);
    }

    /// Waits for a condition. On failure, it prints the last log lines of all nodes and engines.
    #[track_caller]
    pub fn eventually(&self, what: &str, mut holds: impl FnMut() -> bool) {
        let deadline = Instant::now() + 2 * WAIT_TIMEOUT;
        while !holds() {
            assert!(Instant::now() < deadline, "timed out waiting until {what}\n{}", self.logs());
            sleep(Duration::from_millis(50));
        }
    }

    /// The last log lines of all nodes and engines.
    pub fn logs(&self) -> String {
        let host_logs = |host| {
            let node = last_lines(&self.hosts.log(host), 30);
            let engine = last_lines(&self.engine(host).log(), 8);
            format!("== node of host {host}\n{node}\n== engine of host {host}\n{engine}\n")
        };
        (0..self.engines.len()).map(host_logs).collect()
    }

    /// Prints how to enter the hosts, and waits until the developer is done or `time` has passed.
    fn keep(&self, time: Duration) {
        let marker = self.hosts.path("keep");
        fs::write(&marker, "").unwrap();
        let mut text =
            "\nThe test bed stays up. A shell on a host has postroad, docker and docker-compose:\n".to_owned();
        for (host, engine) in self.engines.iter().enumerate() {
            let enter = engine.path("enter");
            let name = node_name(host);
            let address = self.hosts.address(host);
            let log = self.hosts.path(&format!("log-{host}"));
            writeln!(text, "  {} bash    # {name}, {address}, log in {}", enter.display(), log.display()).unwrap();
        }
        writeln!(
            text,
            "It shuts down in {} minutes. To shut it down sooner, run: rm {}",
            time.as_secs() / 60,
            marker.display()
        )
        .unwrap();
        // The test harness captures `eprintln!`, so write to stderr directly.
        std::io::stderr().write_all(text.as_bytes()).unwrap();
        let began = Instant::now();
        while marker.exists() && began.elapsed() < time {
            sleep(Duration::from_millis(500));
        }
    }
}

impl Drop for EngineEnv {
    fn drop(&mut self) {
        if let Ok(minutes) = env::var("POSTROAD_KEEP_BED") {
            match minutes.parse::<u32>() {
                Ok(minutes) => self.keep(Duration::from_mins(minutes.into())),
                Err(_) => super::skip::note(format!("POSTROAD_KEEP_BED={minutes} is not a number of minutes")),
            }
        }
    }
}

/// The name of a host's node: `ams-1`, `fra-1`, `par-1`, then `host-3` and so on.
pub fn node_name(host: usize) -> String {
    NAMES.get(host).map_or_else(|| format!("host-{host}"), |name| (*name).to_owned())
}

fn last_lines(text: &str, count: usize) -> String {
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(count)..].join("\n")
}
