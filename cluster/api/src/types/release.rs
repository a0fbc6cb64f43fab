//! The JSON types for uploading a release.

use postroad_cluster::id::Name;
use serde::{Deserialize, Serialize};

/// A part of an archive.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct UploadPart {
    /// The size of the whole archive.
    pub total: u64,
    pub offset: u64,
    pub bytes_base64: String,
}

impl UploadPart {
    /// The maximum size of a part, chosen so that it still fits in a request body after Base64 encoding.
    pub const BYTES_MAX: u64 = 90 << 10;
}

/// How much of an archive each control node has received.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveHolders {
    /// This includes the responding node.
    pub controls: Vec<ArchiveHolder>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveHolder {
    pub node: Name,
    pub bytes: u64,
    pub is_whole: bool,
    /// The error, if the node did not respond.
    pub error: Option<String>,
}

/// How much of an archive a node has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Held {
    pub bytes: u64,
    /// Whether the archive is complete and its hash is correct.
    pub is_whole: bool,
}
