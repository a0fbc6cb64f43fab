//! Describes a symbolic link whose target is not in any copy or backup.

use serde::{Deserialize, Serialize};

use crate::workload::data::DataRoot;

/// A symbolic link in the data that points to files outside the data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StrayLink {
    pub root: DataRoot,
    /// The link's path within that root.
    pub path: String,
    pub target: String,
}
