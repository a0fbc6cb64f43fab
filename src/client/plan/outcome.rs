//! How the wait for a change has ended, with the exit status and the word in the JSON (AV-36).

use postroad_api::Output;
use postroad_cluster::refusal::Kind;
use serde_json::json;

/// How the wait for a change has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Done,
    /// The command did not wait.
    Detached,
    /// The workload was stopped before the change, which takes effect at its next start.
    Deferred,
    Failed,
    Superseded,
    /// Somebody stopped the workload during the rollout.
    Stopped,
    /// The command has lost its node.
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

    /// Gives an answer this outcome and its exit status.
    pub fn mark(self, mut output: Output) -> Output {
        output.exit = match self {
            Self::Done | Self::Detached | Self::Deferred => None,
            Self::Failed => Some(Kind::Failed),
            Self::Superseded | Self::Stopped => Some(Kind::Refused),
            Self::Unknown => Some(Kind::Unreachable),
            // An interrupted command ends by the signal instead.
            Self::TimedOut | Self::Interrupted => Some(Kind::TimedOut),
        };
        output.data["outcome"] = json!(self.as_str());
        output
    }
}
