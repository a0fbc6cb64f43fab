//! Describes a symbolic link whose target is not in any copy or backup.

use serde::{Deserialize, Serialize};

use crate::workload::data::DataRoot;

/// A symbolic link in the data that points to files outside the data, or the journal of a single-file database.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StrayLink {
    pub root: DataRoot,
    /// The link's path within that root. It is empty for a journal.
    pub path: String,
    /// The link's target, or the suffix that the journal adds to the name of the database.
    pub target: String,
}
