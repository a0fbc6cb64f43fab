//! The state of a database balancer, of its ports and of its database nodes.

use std::net::SocketAddr;

use postroad_cluster::{
    balancer::{
        database::{report::NodeReport, settings::Port},
        limits::ERROR_CHARACTERS_MAX,
        view::BalancerReport,
    },
    id::Version,
};
use serde::{Deserialize, Serialize};

/// The state of a balancer that is assigned to this node or configured on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BalancerState {
    /// Assigned to this node and configured on this host. It has no `status` until it has started.
    Running,
    /// Assigned to this node, but not configured on this host.
    NotConfigured,
    /// Configured on this host, but not assigned to this node.
    NotListed,
}

/// A balancer as its node shows it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BalancerRoleStatus {
    pub name: String,
    /// Its state.
    pub standing: BalancerState,
    /// The log entry that last changed it.
    pub changed: Option<u64>,
    /// What is wrong, in a sentence.
    pub error: Option<String>,
    /// Its full status, while it runs.
    pub status: Option<BalancerStatus>,
}

impl BalancerRoleStatus {
    /// The same as reported to control nodes; `None` for one that is not assigned to this node.
    #[must_use]
    pub fn report(&self) -> Option<BalancerReport> {
        let short = |text: &String| text.chars().take(ERROR_CHARACTERS_MAX).collect();
        (self.standing != BalancerState::NotListed).then(|| BalancerReport {
            changed: self.changed.map(Version),
            primary: self.status.as_ref().and_then(|status| status.primary.clone()),
            error: self.error.as_ref().map(short),
        })
    }
}

/// The state of a balancer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BalancerStatus {
    /// The version of the program.
    pub version: String,
    /// Milliseconds since it started.
    pub uptime_ms: u64,
    /// The generation of the present choice of a primary.
    pub generation: u64,
    /// The node that takes writes.
    pub primary: Option<String>,
    pub epoch: Option<u64>,
    /// Why there is no primary.
    pub no_primary: Option<String>,
    /// Nodes that are primaries in the same epoch, so that none is chosen.
    pub ambiguous: Vec<String>,
    /// Write connections that are still open to a former primary.
    pub old_write_connections: u64,
    /// The maximum of open connections.
    pub connections_max: u64,
    pub ports: Vec<PortStatus>,
    /// The nodes by id.
    pub nodes: Vec<NodeStatus>,
}

impl BalancerStatus {
    /// Connections that were refused on both ports.
    pub fn refused(&self) -> u64 {
        self.ports.iter().map(|port| port.totals.refused).sum()
    }
}

/// One port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortStatus {
    pub port: Port,
    /// The address where it listens, or will.
    pub address: SocketAddr,
    /// Why it does not listen, if so.
    #[serde(default)]
    pub failure: Option<String>,
    /// Its counters.
    #[serde(flatten)]
    pub totals: Totals,
}

/// One node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// What its probes found.
    #[serde(flatten)]
    pub report: NodeReport,
    /// This balancer's open connections to it.
    #[serde(flatten)]
    pub open: Counts,
    /// The load by which reads are routed: open connections, plus active ones times their weight.
    pub score: u64,
}

/// The counters of a port.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Totals {
    /// Connections that were routed to a node.
    pub passed: u64,
    /// Connections that were refused, since there was no node for them.
    pub refused: u64,
}

/// Open connections to one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    /// Through the write port.
    pub rw: u64,
    /// Through the read port.
    pub ro: u64,
}
