//! JSON types that commands use to choose hosts for a workload and to send images to them.

use std::net::SocketAddr;

use postroad_cluster::{
    id::NodeId,
    workload::{container::PinnedImage, data::DataRoot, view::Capacity},
};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostPage {
    pub hosts: Vec<Host>,
    /// Whether an ACME CA has ever been chosen, even if ACME is now disabled.
    pub has_authority: bool,
    /// Where the data of a removed workload remains. Only set if the query specifies that workload with
    /// `workload=NAME`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_owner: Option<LastOwner>,
}

/// The node that has the data of a removed workload. A new workload with the same name and some of the same data
/// continues on this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastOwner {
    pub node: String,
    pub roots: Vec<DataRoot>,
}

/// A node and the resources that it offers to workloads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Host {
    pub id: NodeId,
    pub node: String,
    /// The address at which other nodes reach it.
    pub advertised: Option<String>,
    /// Whether it is alive, runs workloads and is not drained.
    pub takes_workloads: bool,
    pub capacity: Option<Capacity>,
    /// `None` if the node did not respond, or if the query does not contain `ingress=asked`.
    pub ingress: Option<IngressSetup>,
}

/// A summary of the `[http]` section of a node's configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IngressSetup {
    /// The addresses on which the node accepts requests. A node without listeners is not an ingress.
    pub listeners: Vec<SocketAddr>,
    /// Whether the node accepts TLS but has no certificate files.
    pub needs_acme: bool,
}

/// A request to send an image to a host. The connection is upgraded in the same way as for a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ImagePush {
    pub node: String,
    pub image: PinnedImage,
}
