//! How well a node is currently connected to its cluster. Commands use this to choose among the hosts of their context.

use serde::{Deserialize, Serialize};

/// A node's connection to the cluster, ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Contact {
    /// The node, or the control node that it queries, can reach a leader that has a quorum.
    Leader,
    /// A control node that cannot reach a leader. It has its last known state.
    NoLeader,
    /// Any other node that cannot reach a leader.
    CutOff,
    /// The node does not respond on its own host.
    Silent,
}
