//! JSON types with which a control node asks another node whether it could open new listeners.

use postroad_cluster::id::Name;
use serde::{Deserialize, Serialize};

/// The listeners that a change would open on a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NewListeners {
    /// The address of a link or a workload.
    Address(String),
    /// The ports in the node's own file for this database balancer.
    Balancer(Name),
}

/// An address on which a node could not listen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListenError {
    pub address: String,
    /// The operating system's error message.
    pub reason: String,
    /// Whether the host does not have the IP address.
    pub is_absent: bool,
}
