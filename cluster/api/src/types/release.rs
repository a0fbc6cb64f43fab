//! The JSON of the upload of a release.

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
    /// The most bytes of a part. In Base64 they still fit the body of a request.
    pub const BYTES_MAX: u64 = 90 << 10;
}

/// How far the control nodes are with an archive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveHolders {
    /// The node that answers is among them.
    pub controls: Vec<ArchiveHolder>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveHolder {
    pub node: Name,
    pub bytes: u64,
    pub is_whole: bool,
    /// Why it has not answered.
    pub error: Option<String>,
}

/// How much of an archive a node has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Held {
    pub bytes: u64,
    /// Whether that is all of it, and the hash is right.
    pub is_whole: bool,
}
