//! Describes the memory and CPU capacity that a workload has on its hosts.

use postroad_api::{
    format::bytes,
    status::workload::{CandidateStatus, WorkloadStatus, verdict::Verdict},
    types::Obstacle,
};
use postroad_cluster::{
    printable::some,
    workload::view::{Amount, Capacity},
};

fn cores(amount: Amount) -> String {
    format!("{:.1}", amount.cpu_percent as f64 / 100.0)
}

pub(super) fn capacity(status: &WorkloadStatus, node: &str) -> Option<Capacity> {
    status.candidates.iter().find(|candidate| candidate.node == node)?.capacity
}

pub(super) fn free(host: Capacity) -> String {
    let [(memory, cpu), (all_memory, all_cpu)] =
        [host.free(), host.total].map(|resources| (bytes(resources.memory_bytes), cores(resources)));
    format!("{memory} of {all_memory} and {cpu} of {all_cpu} cores are available")
}

/// Describes a replica's resource needs, if it has a limit or has been measured.
pub(super) fn need(status: &WorkloadStatus) -> Option<String> {
    let need = status.need;
    let memory = (need.memory_bytes > 0).then(|| bytes(need.memory_bytes));
    let parts: Vec<_> =
        memory.into_iter().chain((need.cpu_percent > 0).then(|| format!("{} cores", cores(need)))).collect();
    (!parts.is_empty()).then(|| format!("a replica needs {}", parts.join(" and ")))
}

fn note(status: &WorkloadStatus, code: &str, message: String) -> Obstacle {
    let hint = format!(
        "Lower --memory or --cpu, or use a host with more capacity. To compare the hosts: postroad workload explain {}",
        status.name
    );
    Obstacle { code: code.to_owned(), message, hint }
}

/// Returns a note if a replica's own host has too little capacity.
pub(super) fn shortage(status: &WorkloadStatus) -> Option<Obstacle> {
    let runs = |candidate: &&CandidateStatus| {
        status.starting.contains(&candidate.node)
            || status.replicas.iter().any(|replica| replica.node == candidate.node)
    };
    let full = |candidate: &CandidateStatus| {
        candidate
            .capacity
            .filter(|host| !host.holds(status.need))
            .map(|host| format!("on {} {}", candidate.node, free(host)))
    };
    let need = need(status)?;
    let hosts = some(status.candidates.iter().filter(runs).filter_map(full));
    (!hosts.is_empty()).then(|| note(status, "AVAILABILITY_NO_ROOM", format!("{need}, but {hosts}")))
}

/// Checks whether the other hosts have capacity for a failover. Returns `None` if no node would take over.
pub(super) fn for_failover(status: &WorkloadStatus) -> Option<Result<String, Obstacle>> {
    let is_stuck = |verdict: &Verdict| verdict.hosts.iter().all(|forecast| forecast.successors.is_empty());
    if !status.is_wanted() || status.replicas.is_empty() || status.verdict.as_deref().is_some_and(is_stuck) {
        return None;
    }
    let next = status.next.as_ref()?;
    let Some(host) = capacity(status, next) else {
        return Some(Ok(format!("failover capacity is unknown, because {next} does not report its resources")));
    };
    let Some(need) = need(status) else {
        return Some(Ok(
            "failover capacity is unknown, because the workload has no --memory and its usage has not been measured"
                .to_owned(),
        ));
    };
    let figures = format!("{need}, and on {next} {}", free(host));
    if status.no_room_without.is_empty() {
        let is_busy = host.free().cpu_percent < status.need.cpu_percent;
        let remark = if is_busy { "; a busy CPU would only slow it down" } else { "" };
        return Some(Ok(format!("there is enough capacity for a failover: {figures}{remark}")));
    }
    let lost = some(&status.no_room_without);
    let contention_note = if host.holds(status.need) { ", but other replicas would move there too" } else { "" };
    let message = format!("there is not enough capacity for a failover from {lost}: {figures}{contention_note}");
    Some(Err(note(status, "AVAILABILITY_NO_SPARE_ROOM", message)))
}
