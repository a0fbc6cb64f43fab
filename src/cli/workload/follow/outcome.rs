//! How following a rollout has ended: the exit status, the JSON and the text (AV-36).

use std::collections::BTreeMap;

use postroad_actors::workload::status::{RolloutStatus, WorkloadState, WorkloadStatus};
use postroad_admin::api::types::Workload;
use postroad_cluster::{
    printable::{printable, some},
    refusal::Kind,
    workload::rollout::RolloutState,
};
use postroad_host::output::result::Output;
use serde_json::json;

use crate::cli::workload::text;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cli) enum Outcome {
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
    pub(in crate::cli) const fn as_str(self) -> &'static str {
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
    pub(in crate::cli) fn mark(self, mut output: Output) -> Output {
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

    /// The command's result. `written` is the last output of the failed replica.
    pub(super) fn report(
        self,
        answer: &Output,
        workload: &Workload,
        rollout: Option<&RolloutStatus>,
        written: Option<&str>,
    ) -> Output {
        let name = &workload.name;
        let course = rollout.map_or_else(|| "the cluster has accepted the change".to_owned(), RolloutStatus::summary);
        let mut lines = vec![printable(&format!("workload {name}: {course}")).into_owned()];
        lines.extend(written.into_iter().flat_map(text::failed_output));
        lines.extend(workload.status.as_ref().filter(|_| self != Self::Unknown).map(serving));
        lines.extend(self.next_step(workload, rollout));
        let mut output = self.mark(Output { human: lines.join("\n"), ..answer.clone() });
        output.data["rollout"] = json!(rollout);
        output.data["output"] = json!(written);
        output
    }

    fn next_step(self, workload: &Workload, rollout: Option<&RolloutStatus>) -> Option<String> {
        let name = &workload.name;
        let follow = format!("Follow it: postroad workload wait {name}");
        let look = format!("See its nodes and health check: postroad workload show {name}");
        let state = rollout.map(|rollout| rollout.state);
        Some(match self {
            Self::Done => return None,
            Self::Detached => format!("The rollout continues. {follow}"),
            Self::Interrupted => format!("The command was interrupted, and the rollout continues. {follow}"),
            Self::Deferred | Self::Stopped => {
                format!("The workload is stopped, and the rollout waits for its start: postroad workload start {name}")
            }
            Self::Superseded => format!("Another command has begun a later rollout. {follow}"),
            Self::Unknown => format!("The node no longer answers, so the rollout's result is unknown. {follow}"),
            Self::TimedOut if state.is_none_or(RolloutState::is_under_way) => {
                format!("The command has stopped waiting, and the rollout continues. {follow}")
            }
            Self::TimedOut => {
                let step = workload.status.as_ref().and_then(|status| text::next_step(name, status));
                step.unwrap_or(look)
            }
            Self::Failed => match rollout {
                Some(rollout) if rollout.state == RolloutState::RolledBack => format!(
                    "Check real traffic. The failure stays in the status until the next rollout, or until you accept \
                     revision {0}: postroad workload rollback {name} {0}",
                    rollout.target()
                ),
                Some(rollout) if rollout.state.is_under_way() => format!("The rollback continues. {follow}"),
                _ => format!("{look}\nSee the program's whole output: postroad workload logs {name}"),
            },
        })
    }
}

/// Which revisions serve on which nodes.
fn serving(status: &WorkloadStatus) -> String {
    let mut nodes = BTreeMap::<Option<u32>, Vec<&str>>::new();
    status.serving().for_each(|replica| nodes.entry(replica.revision).or_default().push(&replica.node));
    let places = nodes.into_iter().map(|(revision, nodes)| match revision {
        Some(revision) => format!("revision {revision} on {}", some(nodes)),
        None => format!("the outgoing revision on {}", some(nodes)),
    });
    let places = places.collect::<Vec<_>>().join("; ");
    let because = status.reason.as_ref().map(|reason| format!(": {}", printable(reason))).unwrap_or_default();
    match status.state {
        WorkloadState::Unknown => format!("It is unknown what serves now{because}"),
        _ if places.is_empty() => format!("No replica serves now{because}"),
        WorkloadState::Degraded => format!("Serving now: {places}\nThe workload is degraded{because}"),
        _ => format!("Serving now: {places} ({} of {} replicas)", status.serving().count(), status.wanted),
    }
}
