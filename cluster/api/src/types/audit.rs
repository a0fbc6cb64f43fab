//! JSON types for the audit log.

use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

/// The audit log, newest entry first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Audit {
    /// When the audit log was read.
    pub now: WallTime,
    /// The most recent entries.
    pub lines: Vec<AuditEntry>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEntry {
    /// The index of the log entry that made the change.
    pub version: u64,
    pub at: WallTime,
    /// The node that proposed the change.
    pub by: String,
    /// What was done.
    pub action: String,
}
