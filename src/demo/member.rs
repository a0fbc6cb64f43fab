//! One node of the demo, with its files, ports and process.

use std::{
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
};

use postroad_host::output::errors::Failure;

use super::{child::Child, delay_proxy::DelayProxy};

/// The zone that is blocked from a server in one step, and the source address of its nodes.
pub(super) const BLOCKED_ZONE: &str = "south";
pub(super) const BLOCKED_SOURCE: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);
/// The zone of the other nodes.
pub(super) const OPEN_ZONE: &str = "north";

/// The role of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// A control node, with its local relay.
    Control,
    /// A remote relay.
    Relay,
    /// A plain node.
    Node,
}

impl Role {
    /// Its name in commands.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Control => "control",
            Self::Relay => "relay",
            Self::Node => "node",
        }
    }
}

/// One node.
#[derive(Debug)]
pub struct Member {
    pub name: &'static str,
    pub role: Role,
    /// The relay's port, or `None` on a plain node.
    pub port: Option<u16>,
    /// The proxy that delays its packets, if there is one.
    pub(super) delay: Option<DelayProxy>,
    /// Its data directory.
    pub data: PathBuf,
    pub log: PathBuf,
    /// The port of its console.
    pub console: u16,
    pub(super) config: PathBuf,
    pub(super) process: Option<Child>,
}

impl Member {
    /// The address at which others reach its relay.
    pub fn address(&self) -> String {
        match &self.delay {
            Some(delay) => delay.address.to_string(),
            None => self.listens().to_string(),
        }
    }

    pub(super) fn listens(&self) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.port.unwrap_or_default()).into()
    }

    /// Its process, while it runs.
    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Child::pid)
    }

    /// The text of its configuration.
    pub(super) fn configured(&self) -> Result<String, Failure> {
        fs::read_to_string(&self.config).map_err(|error| {
            Failure::failed("DEMO_DIRECTORY", format!("could not read {}: {error}", self.config.display()))
        })
    }

    pub(super) fn config_text(&self, domain: &str) -> String {
        let data = toml_edit::Value::from(self.data.display().to_string());
        let node = format!("[node]\ndata = {data}\nname = \"{}\"\n", self.name);
        let console = format!("\n[console]\nlisten = \"127.0.0.1:{}\"\n", self.console);
        if self.port.is_none() {
            return format!("{node}\n[listen]\noutbound = \"127.0.0.1:0\"\n{console}");
        }
        let (zone, source, runs) = match self.role {
            Role::Relay => (BLOCKED_ZONE, BLOCKED_SOURCE, "on"),
            Role::Control | Role::Node => (OPEN_ZONE, Ipv4Addr::LOCALHOST, "off"),
        };
        format!(
            "{node}\n[listen]\nrelay = \"{address}\"\noutbound = \"{source}:0\"\n\n\
             [relay]\nadvertised = \"{address}\"\n\n\
             [domain]\nhost = \"host-{domain}\"\npower = \"feed-{domain}\"\nnetwork = \"uplink-{domain}\"\n\
             zone = \"{zone}\"\n\n[workload]\nrun = \"{runs}\"\n{console}",
            address = self.address()
        )
    }
}
