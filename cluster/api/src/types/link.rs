//! The JSON of links.

use std::collections::BTreeMap;

use postroad_cluster::id::LinkId;
use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

/// A consumer of a link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Consumer {
    /// The node's name.
    pub node: String,
    /// Where it listens.
    pub listen: String,
}

/// The end of a link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    /// The node's name.
    pub node: String,
    /// `host:port` as that node resolves it; nothing on a node that does not need it.
    pub address: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    /// Its number.
    pub id: LinkId,
    pub name: String,
    /// The generation of its route.
    pub generation: u64,
    /// Who listens; on a node that is no control node, this one.
    pub from: Vec<Consumer>,
    /// Its target.
    pub to: Target,
    /// How many relays receive its new connections.
    pub spread: u8,
    /// When it was made; known on control nodes.
    pub made: Option<WallTime>,
    /// Whether an overloaded relay refuses it last; known on control nodes.
    #[serde(default)]
    pub reserved: Option<bool>,
}

/// What `link add` asks for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LinkAdd {
    pub name: String,
    /// The address on which each node listens, by the node's name.
    pub from: BTreeMap<String, String>,
    /// The node at the end.
    pub to: String,
    /// `host:port` of the target, as that node resolves it.
    pub address: String,
    /// How many relays receive its new connections; 2 by default.
    #[serde(default)]
    pub spread: Option<u8>,
}

/// What `link set` asks for. What stays is not sent, so that an older node takes a change of the spread.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LinkSet {
    /// Nodes that begin to listen or listen elsewhere, each with its address.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub from: BTreeMap<String, String>,
    /// Nodes that lose their access.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub no_from: Vec<String>,
    /// The node that connects to the target.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// `host:port` of the target, as that node resolves it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// How many relays receive its new connections.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub spread: Option<u8>,
    /// Whether an overloaded relay refuses it last.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reserved: Option<bool>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkSetResult {
    /// The link as it is now.
    pub link: Link,
    /// The spread before.
    pub before: u8,
    /// The whole link before; release 0.1.0 does not say.
    #[serde(default)]
    pub previous: Option<Link>,
}

/// What `link retarget` asks for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LinkRetarget {
    /// `host:port` of the new target, as the link's target node resolves it.
    pub address: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkRetargetResult {
    /// The link as it is now.
    pub link: Link,
    /// The target before.
    pub before: String,
    pub changed: bool,
}

/// What `link test` asks for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LinkTest {
    /// `latency`, `throughput` or `relay-loss`.
    pub kind: String,
    /// How long it is measured: 1 to 30.
    pub seconds: u32,
}

/// Every link that the node knows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkList {
    pub links: Vec<Link>,
}
