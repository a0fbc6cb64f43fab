//! The JSON of the servers that are checked, and of their routes.

use std::collections::{BTreeMap, BTreeSet};

use postroad_cluster::{
    failure_domain::FailureDomain,
    health::{route::RouteServer, server::ProbeSpec},
    id::Name,
};
use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

/// A server as its operator described it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ServerSpec {
    /// `host:port` as clients dial it.
    pub address: Option<String>,
    /// How clients begin, and what they expect.
    #[serde(rename = "knock")]
    pub probe: ProbeSpec,
    /// The node that runs there, if one does.
    pub node: Option<String>,
    /// `host:port` at which that node checks its own service.
    pub local: Option<String>,
    /// The failure domain and zone of a server without a node.
    pub domain: FailureDomain,
    /// The routes that it serves.
    pub routes: BTreeSet<Name>,
    /// Whether its node is a checker.
    pub checker: bool,
}

/// A server, and since when it is so.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Server {
    pub name: String,
    pub spec: ServerSpec,
    /// When it was added.
    pub made: WallTime,
    /// The version of its specification.
    pub changed: u64,
}

/// What `health server add` asks for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ServerAdd {
    pub name: String,
    pub spec: ServerSpec,
}

/// What `health server set` asks for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ServerSet {
    /// What it becomes, as a whole.
    pub spec: ServerSpec,
    /// The version that was changed: if there is a newer one, nothing is done.
    pub changed: u64,
}

/// The servers that clients get on a route, the preferred ones first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServedRoute {
    /// Its name.
    pub route: String,
    /// The servers; never none.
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
    /// The servers of each route, the preferred ones first.
    pub routes: BTreeMap<String, Vec<RouteServer>>,
}
