//! Builds the final text and JSON of a command that followed a rollout (AV-36).

use std::collections::BTreeMap;

use postroad_api::{
    Output,
    status::workload::{RolloutStatus, WorkloadState, WorkloadStatus},
    types::{Workload, WorkloadHistory},
};
use postroad_client::plan::{outcome::Outcome, rollout::View};
use postroad_cluster::{
    printable::{printable, some},
    workload::rollout::{FailureKind, RolloutState},
};
use serde_json::json;

use crate::cli::workload::text;

/// Builds the command's result. `written` is the failed replica's last output. `history` is set if the workload's
/// containers were rolled back.
pub(super) fn report(
    outcome: Outcome,
    view: &View,
    written: Option<&str>,
    history: Option<&WorkloadHistory>,
) -> Output {
    let View { answer: response, workload, .. } = view;
    let rollout = view.rollout.as_ref();
    let name = &workload.name;
    let course = rollout.map_or_else(|| "the cluster accepted the change".to_owned(), RolloutStatus::summary);
    let mut lines = vec![printable(&format!("workload {name}: {course}")).into_owned()];
    lines.extend(written.into_iter().flat_map(text::failed_output));
    if let Some(error) = rollout.and_then(|rollout| rollout.error.as_ref())
        && let Some(node) = &error.node
        && outcome == Outcome::Failed
        && error.kind != FailureKind::Unprepared
    {
        lines.push(format!("For the full output on that node: postroad workload logs {name} --on {node}"));
    }
    lines.extend(workload.status.as_ref().filter(|_| outcome != Outcome::Unknown).map(serving));
    lines.extend(next_step(outcome, workload, rollout));
    let mut output = outcome.mark(Output { human: lines.join("\n"), ..response.clone() });
    output.data["rollout"] = json!(rollout);
    output.data["output"] = json!(written);
    output.warn(rollout.and_then(|rollout| text::data_after_rollback(&workload.spec, rollout, history)))
}

fn next_step(outcome: Outcome, workload: &Workload, rollout: Option<&RolloutStatus>) -> Option<String> {
    let name = &workload.name;
    let follow = format!("To follow it: postroad workload wait {name}");
    let inspect_hint = format!("Check its nodes and health check: postroad workload show {name}");
    let state = rollout.map(|rollout| rollout.state);
    Some(match outcome {
        Outcome::Done => return None,
        Outcome::Detached => format!("The rollout continues. {follow}"),
        Outcome::Interrupted => format!("The command was interrupted, but the rollout continues. {follow}"),
        Outcome::Deferred | Outcome::Stopped => {
            format!(
                "The workload is stopped, so the rollout will run when you start it: postroad workload start {name}"
            )
        }
        Outcome::Superseded => format!("Another command started a newer rollout. {follow}"),
        Outcome::Unknown => format!("The rollout's result is unknown, because the node stopped responding. {follow}"),
        Outcome::TimedOut if state.is_none_or(RolloutState::is_under_way) => {
            format!("The command timed out, but the rollout continues. {follow}")
        }
        Outcome::TimedOut => {
            let step = workload.status.as_ref().and_then(|status| text::next_step(name, status));
            step.unwrap_or(inspect_hint)
        }
        Outcome::Failed => match rollout {
            Some(rollout) if rollout.state == RolloutState::RolledBack => format!(
                "Check that real traffic is being served. The status shows the failure until the next rollout, or \
                 until you accept revision {0}: postroad workload rollback {name} {0}",
                rollout.target()
            ),
            Some(rollout) if rollout.state.is_under_way() => format!("The rollback continues. {follow}"),
            _ => format!("{inspect_hint}\nFor the program's full output: postroad workload logs {name}"),
        },
    })
}

/// Describes which revisions are serving on which nodes.
fn serving(status: &WorkloadStatus) -> String {
    let mut nodes = BTreeMap::<Option<u32>, Vec<&str>>::new();
    for replica in status.serving() {
        nodes.entry(replica.revision).or_default().push(&replica.node);
    }
    let places = nodes.into_iter().map(|(revision, nodes)| match revision {
        Some(revision) => format!("revision {revision} on {}", some(nodes)),
        None => format!("the outgoing revision on {}", some(nodes)),
    });
    let places = places.collect::<Vec<_>>().join("; ");
    let because = status.reason.as_ref().map_or_default(|reason| format!(": {}", printable(reason)));
    match status.state {
        WorkloadState::Unknown => format!("It is unknown which replicas are serving{because}"),
        _ if places.is_empty() => format!("No replica is serving{because}"),
        WorkloadState::Degraded => format!("Serving now: {places}\nThe workload is degraded{because}"),
        _ => format!("Serving now: {places} ({} of {} replicas)", status.serving().count(), status.wanted),
    }
}
