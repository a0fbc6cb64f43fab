//! The page that shows the leader's next step for a workload, or what the leader is waiting for.

use serde::{Deserialize, Serialize};

/// The leader's plan for a workload at the time of the request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkloadPlan {
    pub workload: String,
    pub leader: String,
    pub decision: Decision,
    /// The planner concern that made the decision. `None` if the leader has nothing to do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub concern: Option<String>,
    /// A description of the change, or of the reason for waiting.
    pub reason: String,
    /// The other concerns whose work cannot continue yet, in order of precedence.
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
