//! The JSON of lists and single items. All but one type are those of [`postroad_api::types`].

pub use postroad_api::types::*;
use postroad_cluster::id::NodeId;
use postroad_trust::ControlKeys;
use serde::{Deserialize, Serialize};

/// The answer to [`Promote`]. It is defined here because it names keys, and the API's crate has no cryptography.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Promoted {
    /// The node's name.
    pub node: String,
    /// Its number.
    pub id: NodeId,
    /// Whether it was certified just now.
    pub certified: bool,
    /// Whether it got its vote just now.
    pub voted: bool,
    /// The keys that the authority has to certify first. Nothing was changed then.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to_certify: Option<ControlKeys>,
}
