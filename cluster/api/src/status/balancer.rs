//! The status of a database balancer, its ports and its database nodes.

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

/// A balancer as reported by the node that hosts it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BalancerRoleStatus {
    pub name: String,
    /// The balancer's current state.
    pub standing: BalancerState,
    /// The log entry that last changed it.
    pub changed: Option<u64>,
    /// A one-sentence description of the error, if there is one.
    pub error: Option<String>,
    /// Its full status, while it runs.
    pub status: Option<BalancerStatus>,
}

impl BalancerRoleStatus {
    /// Converts the status to a report for the control nodes. Returns `None` if the balancer is not assigned to this
    /// node.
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
    /// The version of the binary.
    pub version: String,
    /// Milliseconds since it started.
    pub uptime_ms: u64,
    /// The generation of the current choice of primary.
    pub generation: u64,
    /// The node that accepts writes.
    pub primary: Option<String>,
    pub epoch: Option<u64>,
    /// Why there is no primary.
    pub no_primary: Option<String>,
    /// Nodes that are all primaries in the same epoch, which prevents any of them from being chosen.
    pub ambiguous: Vec<String>,
    /// Write connections that are still open to a former primary.
    pub old_write_connections: u64,
    /// The maximum number of open connections.
    pub connections_max: u64,
    pub ports: Vec<PortStatus>,
    /// The nodes by id.
    pub nodes: Vec<NodeStatus>,
}

impl BalancerStatus {
    /// Returns the total number of rejected connections on both ports.
    pub fn refused(&self) -> u64 {
        self.ports.iter().map(|port| port.totals.refused).sum()
    }
}

/// The status of one port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortStatus {
    pub port: Port,
    /// The address on which the port listens or will listen.
    pub address: SocketAddr,
    /// Why the port is not listening, if it is not.
    #[serde(default)]
    pub failure: Option<String>,
    /// The listener's counters.
    #[serde(flatten)]
    pub totals: Totals,
}

/// The status of one database node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// The results of its probes.
    #[serde(flatten)]
    pub report: NodeReport,
    /// This balancer's open connections to it.
    #[serde(flatten)]
    pub open: Counts,
    /// The load score that is used to route reads: the open connections plus the weighted active connections.
    pub score: u64,
}

/// The counters of a port.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Totals {
    /// Connections that were routed to a node.
    pub passed: u64,
    /// Connections that were rejected because no node was available.
    pub refused: u64,
}

/// Open connections to one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    /// Connections through the write port.
    pub rw: u64,
    /// Connections through the read port.
    pub ro: u64,
}
