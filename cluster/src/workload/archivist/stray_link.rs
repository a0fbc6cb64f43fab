//! Describes a symbolic link whose target is not in any copy or backup.

use serde::{Deserialize, Serialize};

use crate::workload::data::DataRoot;

/// Something that copies and backups miss: the target of a symbolic link that points outside the data, the journal of a
/// single-file database, or *volatile* data, which a database keeps only across a clean shutdown.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StrayLink {
    pub root: DataRoot,
    /// The link's path within that root. It is empty for a journal. For volatile data, it names the kind.
    pub path: String,
    /// The link's target, or the suffix that the journal adds to the name of the database. It is empty only for
    /// volatile data.
    pub target: String,
}
