//! The JSON of nodes, and of changes to the whole cluster.

use postroad_cluster::{
    command::IssuerRecord,
    failure_domain::FailureDomain,
    id::{NodeId, Role},
};
use postroad_core::{level::Level, time::WallTime};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// Its number.
    pub id: NodeId,
    pub name: String,
    pub roles: Vec<Role>,
    /// Where others reach it.
    pub advertised: Option<String>,
    pub domain: FailureDomain,
    pub joined: WallTime,
    /// Whether it has reported lately; nothing where the leader was not reached, which knows it.
    #[serde(default)]
    pub alive: Option<bool>,
    /// How long ago it reported last, in milliseconds; nothing if it did not since the present leader leads.
    #[serde(default)]
    pub heard_ms: Option<u64>,
    /// Whether it is drained of workloads.
    #[serde(default)]
    pub drained: bool,
    /// The release that it runs, or ran last; nothing where no control node has heard it.
    #[serde(default)]
    pub release: Option<String>,
    /// The highest format level that this release reads.
    #[serde(default)]
    pub level: Option<Level>,
    /// Links that it consumes.
    pub consumes: Vec<String>,
    /// Links that it serves.
    pub serves: Vec<String>,
}

/// What `control promote` asks for.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Promote {
    /// The node to promote; the one that is asked.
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

/// The result of resetting a time that had run ahead.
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

/// What `node reload` asks for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReloadRequest {
    #[serde(default)]
    pub force: bool,
}

/// Takes the change of a node's role a step further. It is repeated until nothing is waited for.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RoleChange {
    pub role: Role,
    /// The address at which other nodes reach it, unless it keeps the one that it has.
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
