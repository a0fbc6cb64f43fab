//! The page that says what the leader does next with a workload, or what it waits for.

use serde::{Deserialize, Serialize};

/// What the leader's planner finds for a workload at the moment of the request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkloadPlan {
    pub workload: String,
    pub leader: String,
    pub decision: Decision,
    /// The concern that decides, unless the leader has nothing to do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub concern: Option<String>,
    /// The change or the reason for the wait, in words.
    pub reason: String,
    /// The other concerns whose work cannot go on yet, in their order of precedence.
    pub pending: Vec<PendingConcern>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Decision {
    Change,
    Wait,
    Nothing,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingConcern {
    pub concern: String,
    pub reason: String,
}
