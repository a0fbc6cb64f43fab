//! The JSON of database balancers.

use std::collections::BTreeMap;

use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

use crate::status::balancer::BalancerRoleStatus;

/// A database balancer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Balancer {
    pub name: String,
    /// The nodes of the database cluster: `host:port` by id.
    pub databases: BTreeMap<String, String>,
    /// Who runs it; on a node that is no control node, this one.
    pub on: Vec<BalancerNode>,
    /// When it was made; known on control nodes.
    pub made: Option<WallTime>,
    /// The entry of the log that made or changed it last.
    pub changed: Option<u64>,
}

/// A node that runs a database balancer, by its last report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BalancerNode {
    /// The node's name.
    pub node: String,
    /// Whether it runs there; nothing if that node has not reported.
    pub runs: Option<bool>,
    /// Whether it has the present list of database nodes.
    pub current: Option<bool>,
    /// The database node that takes writes, as it sees it.
    pub primary: Option<String>,
    /// What is wrong there.
    pub error: Option<String>,
}

/// What `balancer show` shows.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BalancerDetails {
    pub balancer: Balancer,
    /// Its state on the node that was asked, if that node runs it.
    pub here: Option<BalancerRoleStatus>,
}

/// What `balancer add` asks for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BalancerAdd {
    pub name: String,
    /// The database nodes: `host:port` by id.
    pub to: BTreeMap<String, String>,
    /// The nodes that run it, by name.
    pub on: Vec<String>,
}

/// What `balancer set` asks for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BalancerSet {
    /// Database nodes that are added or get another address.
    pub to: BTreeMap<String, String>,
    /// Database nodes that are taken out.
    pub without: Vec<String>,
    /// Nodes that run it from now on.
    pub on: Vec<String>,
    /// Nodes that no longer run it.
    pub off: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BalancerSetResult {
    /// The balancer as it is now.
    pub balancer: Balancer,
    /// As it was before.
    pub before: Balancer,
    /// Whether anything has changed.
    pub changed: bool,
}

/// Every database balancer that the node knows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BalancerList {
    pub balancers: Vec<Balancer>,
}
