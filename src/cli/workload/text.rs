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
    let Some(status) = &workload.status else { return format!("workload {name} is not known yet") };
    let because = status.reason.as_ref().map_or_else(String::new, |reason| format!(": {reason}"));
    match status.state {
        WorkloadState::Running => format!("workload {name} runs on {}{because}", nodes(status)),
        WorkloadState::Degraded => format!("workload {name} runs on {} only{because}", nodes(status)),
        WorkloadState::Down => format!("workload {name} does not run yet{because}"),
        WorkloadState::Stopping => format!("workload {name} is being stopped{because}"),
        WorkloadState::Stopped => format!("workload {name} has stopped; to start it: postroad workload start {name}"),
        WorkloadState::Unknown => format!("the state of workload {name} is unknown{because}"),
    }
}

/// Returns the next step for missing replicas.
pub(super) fn next_step(name: &Name, status: &WorkloadStatus) -> Option<String> {
    match status.state {
        _ if status.restart_error.is_some() => Some(format!(
            "The replicas that were not restarted keep running. See the program's output: postroad workload logs {name}"
        )),
        _ if status.has_no_node_left() => {
            let count = status.replicas.len();
            Some(format!(
                "Let more nodes run it, or ask for fewer replicas: postroad workload set {name} --replicas {count}"
            ))
        }
        WorkloadState::Degraded | WorkloadState::Down => {
            Some(format!("The cluster keeps trying; see the program's output: postroad workload logs {name}"))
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
        format!("on {node} the health check passes only by a redirect, so a broken version may pass it too"),
        format!("Name the URL that answers itself: postroad workload set {name} --health https://HOST/PATH"),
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
        "visitors reach its containers from 127.0.0.1, so they get whatever a program allows that address".to_owned(),
        format!(
            "Let its server trust X-Forwarded-Proto from any address, and then run: postroad workload set {name} \
             --loopback off"
        ),
    ))
}

/// Returns the options while an adoption or give-back waits for the original's node. Neither can be cancelled, and the
/// node cannot be removed before the workload.
pub(super) fn ways_out(status: &WorkloadStatus) -> Option<String> {
    let original = status
        .original
        .as_ref()
        .filter(|original| original.state != AdoptionState::Adopted && original.obstacle.is_some())?;
    Some(format!(
        "Bring {} and its engine back, and the rest follows by itself; or, if that host is gone for good, remove the \
         workload and add it anew with --image or --compose: postroad workload remove {} --force",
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
    let kept =
        format!("data is not rolled back: revision {target} finds whatever revision {failed} has written or migrated");
    if spec.containers.is_none() {
        return Some(kept);
    }
    match history.and_then(|history| DataChange::between(history, failed, target)) {
        Some(change) => Some(change.sentence().unwrap_or(kept)),
        None => Some(format!("{kept}, but only in the volumes and directories that both mount")),
    }
}

/// Formats a failed replica's last output, prefixed so that it cannot be mistaken for the command's own output.
pub(super) fn failed_output(output: &str) -> Vec<String> {
    if output.is_empty() {
        return vec!["No output was kept with the failure".to_owned()];
    }
    let lines = output.lines().map(|line| format!("  | {}", plain_line(line)));
    ["The last output before the failure:".to_owned()].into_iter().chain(lines).collect()
}

/// Lists the nodes whose replicas are serving.
pub(super) fn nodes(status: &WorkloadStatus) -> String {
    status.serving().map(|replica| replica.node.as_str()).collect::<Vec<_>>().join(", ")
}

/// Explains why a workload did not move to a node.
pub(super) fn why_not(workload: &Workload, to: &str) -> String {
    let candidates = workload.status.iter().flat_map(|status| &status.candidates);
    let known = candidates.into_iter().find(|candidate| candidate.node == to);
    let reason = known.and_then(|known| known.obstacle.clone().or_else(|| Some(known.failure.as_ref()?.1.clone())));
    match reason {
        Some(reason) => format!("It did not move to {to}: {reason}"),
        None => format!("It did not start on {to} in time"),
    }
}
