//! Messages of the directory protocol (`postroad-directory/LEVEL`), which lets nodes find a control node at an address
//! that they do not know.
//!
//! In that situation relays are the only peers that nodes can dial. The same is true of a control node that was
//! restored from a backup.

use postroad_core::codec::Message;
use serde::{Deserialize, Serialize};

use crate::id::NodeId;

/// Asks a relay for the address of a control node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryRequest {
    /// The caller's own address, if it is a control node that the relay may not know.
    pub advertised: Option<String>,
}

impl Message for DirectoryRequest {
    const NAME: &'static str = "directory request";
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryResponse {
    /// A control node that the relay is connected to, and its address. The caller verifies both by dialing it.
    pub control: Option<(NodeId, String)>,
}

impl Message for DirectoryResponse {
    const NAME: &'static str = "directory response";
}
