//! Shared messages about a workload's state and the recommended next steps.

use postroad_api::{
    status::workload::{RolloutStatus, WorkloadState, WorkloadStatus},
    types::{Workload, WorkloadHistory, WorkloadSpec},
};
use postroad_cluster::{id::Name, printable::plain_line, workload::container::original::AdoptionState};

use super::other_data::DataChange;

/// Describes the state and its reason in one sentence.
pub(super) fn state(workload: &Workload) -> String {
    let name = &workload.name;
    let Some(status) = &workload.status else { return format!("workload {name} has no status yet") };
    let because = status.reason.as_ref().map_or_else(String::new, |reason| format!(": {reason}"));
    match status.state {
        WorkloadState::Running => format!("workload {name} is running on {}{because}", nodes(status)),
        WorkloadState::Degraded => format!("workload {name} is running only on {}{because}", nodes(status)),
        WorkloadState::Down => format!("workload {name} is not running yet{because}"),
        WorkloadState::Stopping => format!("workload {name} is stopping{because}"),
        WorkloadState::Stopped => format!("workload {name} is stopped. To start it: postroad workload start {name}"),
        WorkloadState::Unknown => format!("the state of workload {name} is unknown{because}"),
    }
}

/// Returns the next step for missing replicas.
pub(super) fn next_step(name: &Name, status: &WorkloadStatus) -> Option<String> {
    match status.state {
        _ if status.restart_error.is_some() => Some(format!(
            "The replicas that were not restarted keep running. Check the logs: postroad workload logs {name}"
        )),
        _ if status.has_no_node_left() => {
            let count = status.replicas.len();
            Some(format!(
                "Allow more nodes to run it, or reduce the number of replicas: postroad workload set {name} --replicas \
                 {count}"
            ))
        }
        WorkloadState::Degraded | WorkloadState::Down => {
            let hint = status.unexecutable_program_hint();
            let hint = hint.unwrap_or_else(|| format!("Check the logs: postroad workload logs {name}"));
            Some(format!("The cluster keeps trying. {hint}"))
        }
        _ => None,
    }
}

/// Returns a warning and a hint if the health check gets a redirect.
pub(super) fn redirected_check(workload: &Workload) -> Option<(String, String)> {
    let mut replicas = workload.status.iter().flat_map(|status| &status.replicas);
    let name = &workload.name;
    let node = &replicas.find(|replica| replica.is_check_redirected)?.node;
    Some((
        format!("a broken version may pass the health check: on {node}, the check only passes because of a redirect"),
        format!("Use a URL that does not redirect: postroad workload set {name} --health https://HOST/PATH"),
    ))
}

/// Returns a warning and a hint if clients appear to connect from 127.0.0.1 and the operator did not choose that.
pub(super) fn loopback_warning(workload: &Workload) -> Option<(String, String)> {
    let spec = &workload.spec;
    if workload.status.as_ref()?.loopback != Some(true) || spec.loopback.is_some() || spec.port.is_none() {
        return None;
    }
    let name = &workload.name;
    Some((
        "clients appear to its containers as 127.0.0.1, so they get any access that a program grants to that address"
            .to_owned(),
        format!(
            "Configure its server to trust X-Forwarded-Proto from any address, then run: postroad workload set {name} \
             --loopback off"
        ),
    ))
}

/// Returns the operator's options while an adoption or a release is waiting for the node of the adopted containers.
/// Neither operation can be cancelled, and the node cannot be removed before the workload.
pub(super) fn recovery_options(status: &WorkloadStatus) -> Option<String> {
    let original = status
        .original
        .as_ref()
        .filter(|original| original.state != AdoptionState::Adopted && original.obstacle.is_some())?;
    Some(format!(
        "Bring back {} and its engine, and the operation resumes automatically. If that host is permanently lost, \
         remove the workload and its settings, then add it again with --image or --compose. To remove it: postroad \
         workload remove {} --force",
        original.node, status.name
    ))
}

/// Returns whether a workload's replicas can leave data behind for their successors.
const fn keeps_data(spec: &WorkloadSpec) -> bool {
    spec.containers.is_some() || !spec.data.directories.is_empty()
}

/// Describes what a manual or automatic rollback means for the data. For containers, the history is needed to tell
/// whether both revisions have the same mounts.
pub(super) fn data_after_rollback(
    spec: &WorkloadSpec,
    rollout: &RolloutStatus,
    history: Option<&WorkloadHistory>,
) -> Option<String> {
    if rollout.rollback_began.is_none() || !keeps_data(spec) {
        return None;
    }
    let failed = rollout.revision;
    let target = rollout.target();
    let kept = format!("data is not rolled back: revision {target} sees whatever revision {failed} wrote or migrated");
    if spec.containers.is_none() {
        return Some(kept);
    }
    match history.and_then(|history| DataChange::between(history, failed, target)) {
        Some(change) => Some(change.sentence().unwrap_or(kept)),
        None => Some(format!("{kept}, but only in the volumes and directories that both revisions mount")),
    }
}

/// Formats a failed replica's last output, prefixed so that it cannot be mistaken for the command's own output.
pub(super) fn failed_output(output: &str) -> Vec<String> {
    if output.is_empty() {
        return vec!["No output was recorded for the failure".to_owned()];
    }
    let lines = output.lines().map(|line| format!("  | {}", plain_line(line)));
    ["Last output before the failure:".to_owned()].into_iter().chain(lines).collect()
}

/// Lists the nodes whose replicas are serving.
pub(super) fn nodes(status: &WorkloadStatus) -> String {
    status.serving().map(|replica| replica.node.as_str()).collect::<Vec<_>>().join(", ")
}

/// Explains why a workload did not move to a node.
pub(super) fn rejection_reason(workload: &Workload, to: &str) -> String {
    let candidates = workload.status.iter().flat_map(|status| &status.candidates);
    let known = candidates.into_iter().find(|candidate| candidate.node == to);
    let reason = known.and_then(|known| known.obstacle.clone().or_else(|| Some(known.failure.as_ref()?.1.clone())));
    match reason {
        Some(reason) => format!("It did not move to {to}: {reason}"),
        None => format!("Timed out waiting for it to start on {to}"),
    }
}
