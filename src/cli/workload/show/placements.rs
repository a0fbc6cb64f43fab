//! The part of `workload show` about replicas, their services and the candidate nodes.

use postroad_api::{
    status::workload::{ReplicaStatus, WorkloadStatus},
    types::WorkloadSpec,
};
use postroad_cluster::workload::{report::ServiceReport, view::ReplicaUsage};
use postroad_host::output::{
    format::{bytes, now, relative_time},
    result::Style,
};

use crate::cli::workload::text::nodes;

pub(super) fn describe(
    spec: &WorkloadSpec,
    status: &WorkloadStatus,
    verbose: bool,
    style: Style,
    line: &mut impl FnMut(&str, String),
) {
    for replica in &status.replicas {
        line("replica", describe_replica(replica, verbose, style));
        for service in &replica.services {
            line("  service", describe_service(service, style));
        }
    }
    if spec.policy.failback_delay_seconds.is_some()
        && let Some(primary) = spec.on.first()
    {
        let is_on_backup = status.serving().count() > 0 && status.serving().all(|replica| replica.node != *primary);
        line("primary", if is_on_backup { format!("{primary}; on backup {}", nodes(status)) } else { primary.clone() });
    }
    describe_nodes(status, style, line);
}

fn describe_replica(replica: &ReplicaStatus, verbose: bool, style: Style) -> String {
    let epoch = if verbose { format!(", epoch {}", replica.epoch) } else { String::new() };
    let mut parts = vec![format!("on {} since {}{epoch}", replica.node, relative_time(replica.since, now()))];
    if let Some(revision) = replica.revision {
        parts.push(format!("revision {revision}"));
    }
    if let Some(obstacle) = &replica.obstacle {
        parts.push(obstacle.clone());
    } else if let Some(why) = &replica.failed_check {
        parts.push(format!("its latest health check failed: {why}"));
    }
    if replica.is_check_redirected {
        parts.push(style.warning("its health check only passes because of a redirect"));
    }
    if replica.is_old {
        parts.push("it still runs the workload's previous definition".to_owned());
    }
    parts.extend(replica.next_slot.clone());
    parts.extend(usage(&replica.usage));
    parts.join("; ")
}

/// Formats a replica's resource usage, if its host measures it.
fn usage(usage: &ReplicaUsage) -> Option<String> {
    let memory = usage.memory_bytes.map(|memory| format!("{} of memory", bytes(memory)));
    let cpu = usage.cpu_percent.map(|percent| format!("{percent} % of a core"));
    let starts = (usage.starts > 1).then(|| format!("started {} times on that node", usage.starts));
    let parts: Vec<String> = [memory, cpu, starts].into_iter().flatten().collect();
    (!parts.is_empty()).then(|| parts.join(", "))
}

fn describe_service(service: &ServiceReport, style: Style) -> String {
    let state = if service.has_trouble { style.warning(&service.state) } else { service.state.clone() };
    let original = if service.is_original { "; it is the original" } else { "" };
    let restarts = if service.restarts > 0 { format!("; restarts: {}", service.restarts) } else { String::new() };
    format!("{} {state}{original}{restarts}", service.name)
}

fn describe_nodes(status: &WorkloadStatus, style: Style, line: &mut impl FnMut(&str, String)) {
    for (node, why) in &status.unlinked {
        line("unlinked", style.warning(format!("{node}: {why}")));
    }
    for kill in &status.killed {
        line("killed", style.warning(format!("on {} {}: {}", kill.node, relative_time(kill.at, now()), kill.reason)));
    }
    for (node, why) in &status.unreached {
        line("unreached", format!("{node}: {why}"));
    }
    for candidate in &status.candidates {
        let obstacle = candidate.obstacle.as_deref().unwrap_or("can run it");
        let failed = match &candidate.failure {
            Some((at, why)) => format!("; {}: {why}", relative_time(*at, now())),
            None => String::new(),
        };
        let engine = candidate.engine.as_ref().map_or_else(String::new, |engine| format!(" ({engine})"));
        line("node", format!("{}{engine}: {obstacle}{failed}", candidate.node));
    }
}
