//! A symbolic link whose target is in no copy and no backup.

use serde::{Deserialize, Serialize};

use crate::workload::data::DataRoot;

/// A symbolic link in the data that leads to files outside it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StrayLink {
    pub root: DataRoot,
    /// Its path in that root.
    pub path: String,
    pub target: String,
}
