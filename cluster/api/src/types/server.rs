//! JSON types for health-checked servers and their routes.

use std::collections::{BTreeMap, BTreeSet};

use postroad_cluster::{
    failure_domain::FailureDomain,
    health::{route::RouteServer, server::ProbeSpec},
    id::Name,
};
use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

/// A server as configured by the operator.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ServerSpec {
    /// The `host:port` that clients connect to.
    pub address: Option<String>,
    /// How clients start a connection, and what response they expect.
    #[serde(rename = "knock")]
    pub probe: ProbeSpec,
    /// The node that runs on the server, if there is one.
    pub node: Option<String>,
    /// The `host:port` at which that node checks its own service.
    pub local: Option<String>,
    /// The failure domain and zone of a server without a node.
    pub domain: FailureDomain,
    /// The routes that it serves.
    pub routes: BTreeSet<Name>,
    /// Whether its node is a checker.
    pub checker: bool,
}

/// A server with its specification, creation time and version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Server {
    pub name: String,
    pub spec: ServerSpec,
    /// When it was added.
    pub made: WallTime,
    /// The version of its specification.
    pub changed: u64,
}

/// The request for `health server add`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ServerAdd {
    pub name: String,
    pub spec: ServerSpec,
}

/// The request for `health server set`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ServerSet {
    /// The complete new specification.
    pub spec: ServerSpec,
    /// The version on which the change is based. If a newer version exists, nothing is changed.
    pub changed: u64,
}

/// The servers that are given to the clients of a route, in order of preference.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServedRoute {
    /// The route's name.
    pub route: String,
    /// The servers. This list is never empty.
    pub servers: Vec<RouteServer>,
}

/// Every server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerList {
    pub servers: Vec<Server>,
}

/// Every route that has a server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteList {
    /// The servers of each route, in order of preference.
    pub routes: BTreeMap<String, Vec<RouteServer>>,
}
