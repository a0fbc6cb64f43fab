//! Finds what limits a workload's availability: obstacles in its status, and notes on its settings.

use postroad_api::{
    status::workload::{WorkloadState, WorkloadStatus, verdict::Reason},
    types::{Obstacle, Workload},
};
use postroad_cluster::{printable::some, workload::WorkloadKind};

use super::{losses, promises::has_no_failover, report::finding};

pub(super) fn findings(workload: &Workload, status: &WorkloadStatus) -> Vec<Obstacle> {
    let name = &workload.name;
    let mut found = Vec::new();
    let mut add = |code, message: String, hint: String| found.push(finding(code, message, hint));
    let details_hint = || format!("For details: postroad workload show {name}");
    if !matches!(status.state, WorkloadState::Running | WorkloadState::Stopped) {
        let reason = status.reason.clone().unwrap_or_default();
        add("AVAILABILITY_NOT_REACHED", format!("it is {}: {reason}", status.state.as_str()), details_hint());
    }
    for candidate in &status.candidates {
        if let Some(obstacle) = &candidate.obstacle {
            add("AVAILABILITY_NODE_UNFIT", format!("{} cannot run it: {obstacle}", candidate.node), details_hint());
        }
    }
    for voter in &status.voters {
        if let Some(obstacle) = &voter.obstacle {
            add(
                "AVAILABILITY_FEW_RELAYS",
                format!("relay {} cannot vote on it: {obstacle}", voter.relay),
                details_hint(),
            );
        }
    }
    if losses::has_no_spare(workload, status) {
        let hint = if status.candidates.iter().any(|candidate| candidate.is_preparing) {
            format!("Wait until another node has the images: postroad workload show {name}")
        } else if workload.spec.on.is_empty() && workload.spec.containers.is_some() {
            "Enable containers on another host: set run = \"on\" and engine under [workload] in its postroad.toml"
                .to_owned()
        } else if workload.spec.on.is_empty() {
            "Enable workloads on another host: set run = \"on\" under [workload] in its postroad.toml".to_owned()
        } else {
            format!(
                "Allow another node: postroad workload set {name} --on NODE. If it must stay on its host, disable \
                 failover instead: postroad workload disable {name}"
            )
        };
        add("AVAILABILITY_NO_SPARE", "no other node can currently run it".to_owned(), hint);
    }
    for (node, left) in &status.single_points {
        let missing = status.voters.iter().find(|voter| voter.obstacle.is_some());
        let hint = if status.unreached.is_empty()
            && let Some(voter) = missing
        {
            format!("Find out why {} is not voting: postroad workload show {name}", voter.relay)
        } else if status.unreached.is_empty() {
            "Failover requires three separate hosts. Bring back any that are down, or add one: postroad node add TARGET"
                .to_owned()
        } else if loses_control_quorum(status, node) {
            "Bring back the control nodes that are down: postroad control list".to_owned()
        } else {
            format!("Bring back {}: postroad status", some(status.unreached.iter().map(|(node, _)| node)))
        };
        add("AVAILABILITY_SINGLE_POINT", format!("it cannot survive losing the host of {node}: {left}"), hint);
    }
    if let Some(original) = &status.original
        && let Some(problem) = &original.problem
    {
        let message = format!("its original {} on {}: {problem}", original.name, original.node);
        add("AVAILABILITY_ORIGINAL", message, details_hint());
    }
    let is_untied = workload.spec.containers.as_ref().is_some_and(|containers| containers.is_untied);
    for replica in &status.replicas {
        if let Some(gap) = &replica.gap {
            let hint = if is_untied {
                format!("Have the kernel kill the containers with their keeper: postroad workload set {name} --tie on")
            } else if workload.spec.containers.is_some() {
                "Run its node as root, on a host with only cgroup v2 and with kernel.yama.ptrace_scope below 3"
                    .to_owned()
            } else {
                "Run its node as root, on a host with cgroup v2".to_owned()
            };
            add("AVAILABILITY_WEAK_HOST", format!("on {}, {gap}", replica.node), hint);
        }
    }
    found
}

/// Returns whether losing this node's host breaks the quorum of the control nodes rather than of the voting relays.
fn loses_control_quorum(status: &WorkloadStatus, node: &str) -> bool {
    let forecasts = status.verdict.iter().flat_map(|verdict| &verdict.hosts);
    let mut node_forecasts =
        forecasts.filter(|forecast| forecast.name == node || forecast.replicas.iter().any(|on| on == node));
    node_forecasts.any(|forecast| {
        let lost_majority = forecast.reasons.iter().find(|reason| reason.is_lost_majority());
        matches!(lost_majority, Some(Reason::TooFewControlNodes { .. }))
    })
}

/// Returns notes on where a container workload is less available than its kind allows.
pub(super) fn notes(workload: &Workload) -> Vec<Obstacle> {
    let name = &workload.name;
    let spec = &workload.spec;
    let Some(containers) = &spec.containers else { return Vec::new() };
    let kind = WorkloadKind::new(spec.kind());
    let could_overlap = match kind {
        WorkloadKind::Deployment | WorkloadKind::Compose => true,
        WorkloadKind::Process | WorkloadKind::Container => false,
    };
    let mut notes = Vec::new();
    // A workload with data cannot have a second replica, and only a deployment can run two on the same node.
    let is_free = containers.anchor().is_none();
    let update = if kind.has_services() { "each update of a service that cannot overlap" } else { "each update" };
    if is_free
        && spec.policy.mode().needs_lease()
        && could_overlap
        && !(kind.has_services() && has_no_failover(workload))
    {
        let message = format!("{update} causes brief downtime, because strict mode stops the old replica first");
        let hint = format!("If replicas can safely overlap: postroad workload set {name} --mode available");
        notes.push(finding("AVAILABILITY_UPDATE_GAP", message, hint));
    } else if is_free && kind.has_services() && has_no_failover(workload) {
        let message = format!("{update} causes brief downtime, because no other node may run the new version");
        let hint = "If a service can safely run twice, set deploy.update_config.order: start-first for it";
        notes.push(finding("AVAILABILITY_UPDATE_GAP", message, hint));
    }
    if containers.is_untied {
        let message = "two replicas can run if a node and its keeper both die, because its containers keep running \
            when the keeper is killed";
        let hint = format!("Unless you need to attach a debugger, run: postroad workload set {name} --tie on");
        notes.push(finding("AVAILABILITY_UNTIED", message.to_owned(), hint));
    }
    let candidates = workload.status.iter().flat_map(|status| &status.candidates);
    let podman: Vec<_> =
        candidates.filter(|host| host.engine.as_ref().is_some_and(|engine| engine.starts_with("Podman"))).collect();
    if !podman.is_empty() {
        let nodes = some(podman.iter().map(|candidate| &candidate.node));
        let message =
            format!("the engine on {nodes} is Podman, which only runs a container's own health check under systemd");
        let hint = format!("Add a Postroad health check: postroad workload set {name} --port 80 --health /healthz");
        notes.push(finding("AVAILABILITY_PODMAN", message, hint));
    }
    notes
}
