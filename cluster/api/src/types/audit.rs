//! The JSON of the audit.

use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

/// The audit, newest first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Audit {
    /// When this was read.
    pub now: WallTime,
    /// Its last entries.
    pub lines: Vec<AuditEntry>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEntry {
    /// The entry of the log that made it.
    pub version: u64,
    pub at: WallTime,
    /// The node that proposed it.
    pub by: String,
    /// What was done.
    pub action: String,
}
