//! JSON types for database balancers.

use std::collections::BTreeMap;

use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

use crate::status::balancer::BalancerRoleStatus;

/// A database balancer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Balancer {
    pub name: String,
    /// The `host:port` of each node in the database cluster, by ID.
    pub databases: BTreeMap<String, String>,
    /// The nodes that run the balancer. A node that is not a control node lists only itself.
    pub on: Vec<BalancerNode>,
    /// When the balancer was created. Only known on control nodes.
    pub made: Option<WallTime>,
    /// The log entry that created or last changed the balancer.
    pub changed: Option<u64>,
}

/// A node that runs a database balancer, according to its last report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BalancerNode {
    /// The node's name.
    pub node: String,
    /// Whether the balancer is running on the node. `None` if the node has not reported.
    pub runs: Option<bool>,
    /// Whether the node has the current list of database nodes.
    pub current: Option<bool>,
    /// The database node that this balancer considers the primary.
    pub primary: Option<String>,
    /// The error on the node, if there is one.
    pub error: Option<String>,
}

/// The response for `balancer show`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BalancerDetails {
    pub balancer: Balancer,
    /// The balancer's status on the responding node, if that node runs it.
    pub here: Option<BalancerRoleStatus>,
}

/// The request for `balancer add`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BalancerAdd {
    pub name: String,
    /// The `host:port` of each database node, by ID.
    pub to: BTreeMap<String, String>,
    /// The names of the nodes that run the balancer.
    pub on: Vec<String>,
}

/// The request for `balancer set`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BalancerSet {
    /// Database nodes to add, or whose address changes.
    pub to: BTreeMap<String, String>,
    /// Database nodes to remove.
    pub without: Vec<String>,
    /// Nodes that start running the balancer.
    pub on: Vec<String>,
    /// Nodes that stop running the balancer.
    pub off: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BalancerSetResult {
    /// The balancer after the change.
    pub balancer: Balancer,
    /// The balancer before the change.
    pub before: Balancer,
    /// Whether anything has changed.
    pub changed: bool,
}

/// Every database balancer that the node knows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BalancerList {
    pub balancers: Vec<Balancer>,
}
