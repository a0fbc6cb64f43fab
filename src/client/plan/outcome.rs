//! The possible outcomes of waiting for a change, each with its exit status and JSON value (AV-36).

use postroad_api::Output;
use postroad_cluster::refusal::Kind;
use serde_json::json;

/// The outcome of waiting for a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Done,
    /// The command did not wait.
    Detached,
    /// The workload was already stopped, so the change takes effect when it next starts.
    Deferred,
    Failed,
    Superseded,
    /// Someone stopped the workload during the rollout.
    Stopped,
    /// The command lost contact with its node.
    Unknown,
    TimedOut,
    Interrupted,
}

impl Outcome {
    /// The value of `outcome` in the JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::Detached => "detached",
            Self::Deferred => "deferred",
            Self::Failed => "failed",
            Self::Superseded => "superseded",
            Self::Stopped => "stopped",
            Self::Unknown => "unknown",
            Self::TimedOut => "timed-out",
            Self::Interrupted => "interrupted",
        }
    }

    /// Sets this outcome and the matching exit status on the output.
    pub fn mark(self, mut output: Output) -> Output {
        output.exit = match self {
            Self::Done | Self::Detached | Self::Deferred => None,
            Self::Failed => Some(Kind::Failed),
            Self::Superseded | Self::Stopped => Some(Kind::Refused),
            Self::Unknown => Some(Kind::Unreachable),
            // An interrupted command exits through the signal instead.
            Self::TimedOut | Self::Interrupted => Some(Kind::TimedOut),
        };
        output.data["outcome"] = json!(self.as_str());
        output
    }
}
