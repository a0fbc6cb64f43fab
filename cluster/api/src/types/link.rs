//! JSON types for links.

use std::collections::BTreeMap;

use postroad_cluster::id::LinkId;
use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

/// A consumer of a link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Consumer {
    /// The node's name.
    pub node: String,
    /// The address on which the node listens.
    pub listen: String,
}

/// The target of a link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    /// The node's name.
    pub node: String,
    /// The `host:port` of the target, which that node resolves. `None` on nodes that do not need it.
    pub address: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    /// The link ID.
    pub id: LinkId,
    pub name: String,
    /// The generation of its route.
    pub generation: u64,
    /// The consumers. A node that is not a control node lists only itself.
    pub from: Vec<Consumer>,
    /// Where the link's connections are forwarded to.
    pub to: Target,
    /// How many relays receive its new connections.
    pub spread: u8,
    /// When the link was created. Only known on control nodes.
    pub made: Option<WallTime>,
    /// Whether an overloaded relay rejects this link's connections last. Only known on control nodes.
    #[serde(default)]
    pub reserved: Option<bool>,
}

/// The request for `link add`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LinkAdd {
    pub name: String,
    /// The address on which each node listens, by the node's name.
    pub from: BTreeMap<String, String>,
    /// The target node.
    pub to: String,
    /// The `host:port` of the target, which that node resolves.
    pub address: String,
    /// How many relays receive its new connections. The default is 2.
    #[serde(default)]
    pub spread: Option<u8>,
}

/// The request for `link set`. Unchanged fields are omitted, so that an older node still accepts a change of the
/// spread.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LinkSet {
    /// Nodes that start listening or change their listen address, each with its address.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub from: BTreeMap<String, String>,
    /// Nodes that lose their access.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub no_from: Vec<String>,
    /// The node that connects to the target.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// The `host:port` of the target, which that node resolves.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// How many relays receive its new connections.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub spread: Option<u8>,
    /// Whether an overloaded relay rejects this link's connections last.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reserved: Option<bool>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkSetResult {
    /// The link after the change.
    pub link: Link,
    /// The spread before the change.
    pub before: u8,
    /// The complete link before the change. Release 0.1.0 does not report it.
    #[serde(default)]
    pub previous: Option<Link>,
}

/// The request for `link retarget`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LinkRetarget {
    /// The `host:port` of the new target, which the link's target node resolves.
    pub address: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkRetargetResult {
    /// The link after the change.
    pub link: Link,
    /// The previous target.
    pub before: String,
    pub changed: bool,
}

/// The request for `link test`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LinkTest {
    /// `latency`, `throughput` or `relay-loss`.
    pub kind: String,
    /// The duration of the measurement, from 1 to 30 seconds.
    pub seconds: u32,
}

/// Every link that the node knows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkList {
    pub links: Vec<Link>,
}
