//! JSON types for nodes and for cluster-wide changes.

use postroad_cluster::{
    command::IssuerRecord,
    failure_domain::FailureDomain,
    id::{NodeId, Role},
};
use postroad_core::{level::Level, time::WallTime};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// The node ID.
    pub id: NodeId,
    pub name: String,
    pub roles: Vec<Role>,
    /// The address at which other nodes reach it.
    pub advertised: Option<String>,
    pub domain: FailureDomain,
    pub joined: WallTime,
    /// Whether it has reported recently. Only the leader knows this, so it is `None` if the leader was unreachable.
    #[serde(default)]
    pub alive: Option<bool>,
    /// The time since its last report, in milliseconds. `None` if it has not reported to the current leader.
    #[serde(default)]
    pub heard_ms: Option<u64>,
    /// Whether the node is drained, which moves its workloads to other nodes.
    #[serde(default)]
    pub drained: bool,
    /// The release that it runs or last ran. `None` if it has not reported to any control node.
    #[serde(default)]
    pub release: Option<String>,
    /// The highest format level that its release supports.
    #[serde(default)]
    pub level: Option<Level>,
    /// Links that it consumes.
    pub consumes: Vec<String>,
    /// Links that it serves.
    pub serves: Vec<String>,
}

/// The request for `control promote`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Promote {
    /// The node to promote, which is also the node that receives the request.
    pub name: String,
    /// The authority's certificate for the node's keys, once they are known.
    pub certificate: Option<IssuerRecord>,
}

/// Every node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeList {
    pub nodes: Vec<Node>,
    /// The cluster's format level.
    #[serde(default)]
    pub level: Level,
}

/// The cluster's format level before and after `node raise-level`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LevelRaised {
    pub before: Level,
    pub level: Level,
}

/// The result of `node reset-time`, which resets a recorded time that is in the future.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeReset {
    /// How far it was ahead, in milliseconds.
    pub ahead_ms: u64,
    /// Whether the cluster's time was reset too.
    pub cluster: bool,
}

/// The names of the leader before and after `control step-down`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SteppedDown {
    pub before: Option<String>,
    pub leader: Option<String>,
}

/// The request for `node reload`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReloadRequest {
    #[serde(default)]
    pub force: bool,
}

/// Advances a node's role change by one step. The request is repeated until there is nothing left to wait for.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RoleChange {
    pub role: Role,
    /// The address at which other nodes reach the node. `None` keeps the current address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub advertise: Option<String>,
    /// The authority's certificate for the keys of a new control node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate: Option<IssuerRecord>,
}

impl RoleChange {
    #[must_use]
    pub const fn new(role: Role, advertise: Option<String>) -> Self {
        Self { role, advertise, certificate: None }
    }
}
