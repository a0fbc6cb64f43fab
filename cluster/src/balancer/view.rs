//! The types that describe a database balancer: its record in the cluster state, its view in a node's snapshot, and the
//! node's report.

use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{codec::Message, time::WallTime};
use serde::{Deserialize, Serialize};

use crate::id::{NodeId, Version};

/// The database nodes that a balancer routes to, and the nodes that run it. Ports, the monitoring account and all
/// settings that need a restart are in a local file on each node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BalancerSpec {
    /// The nodes of the database cluster: `host:port` by id (DB-43).
    pub databases: BTreeMap<String, String>,
    /// The Postroad nodes that run the balancer. Each runs an independent instance.
    pub on: BTreeSet<NodeId>,
}

/// A database balancer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BalancerRecord {
    /// The database nodes that it routes to, and the nodes that run it.
    pub spec: BalancerSpec,
    /// When it was created.
    pub made: WallTime,
    /// The entry that created or last changed it.
    pub changed: Version,
}

/// A database balancer as seen by a node that runs it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BalancerView {
    /// The entry that created or last changed it.
    pub changed: Version,
    /// The nodes of the database cluster: `host:port` by id.
    pub databases: BTreeMap<String, String>,
}

impl Message for BalancerView {
    const NAME: &'static str = "view of database balancers";
}

/// The state of a database balancer on a node that runs it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BalancerReport {
    /// The log entry that the node list comes from, or `None` if the balancer is not running.
    pub changed: Option<Version>,
    /// The database node that takes writes.
    pub primary: Option<String>,
    /// A one-sentence description of the current problem, at most [`super::limits::ERROR_CHARACTERS_MAX`] characters
    /// long.
    pub error: Option<String>,
}
