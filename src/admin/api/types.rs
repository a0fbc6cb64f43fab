//! The API's JSON types. All but two are re-exported from [`postroad_api::types`].

pub use postroad_api::types::*;
use postroad_cluster::id::{NodeId, Role};
use postroad_trust::ControlKeys;
use serde::{Deserialize, Serialize};

/// The response to [`Promote`]. It is defined here because it contains keys, and the API crate has no cryptography.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Promoted {
    /// The node's name.
    pub node: String,
    /// The node's ID.
    pub id: NodeId,
    /// Whether this request certified the node.
    pub certified: bool,
    /// Whether this request made the node a voter.
    pub voted: bool,
    /// The keys that the authority must certify first. If this is set, nothing was changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to_certify: Option<ControlKeys>,
}

/// The response to [`RoleChange`].
#[doc(hidden)]
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RoleProgress {
    pub node: String,
    pub id: NodeId,
    pub role: Role,
    /// What the change is waiting for, or `None` if it is complete.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<String>,
    /// The keys that the authority has to certify first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to_certify: Option<ControlKeys>,
}
