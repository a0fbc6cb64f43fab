//! Reports disks that are low on space, full, stalled or unavailable.

use std::collections::BTreeMap;

use postroad_api::format;
use postroad_cluster::{
    disks::{self, DiskRole, DiskUsage, Fullness},
    id::NodeId,
    limits::REASON_BYTES_MAX,
    printable::shortened,
    report::FleetReport,
};

use super::DisksStatus;
use crate::{
    component::StatusInput,
    problem::{Kind, ProblemCollector, Severity, immediate, some},
};

/// A problem of one node, without its subject.
struct Finding {
    kind: Kind,
    message: String,
    hint: String,
}

pub(super) fn find(status: &DisksStatus, input: &StatusInput<'_>, collector: &mut ProblemCollector<'_>) {
    let own_name = input.name(input.me);
    for Finding { kind, message, hint } in findings(&own_name, &status.usage, status.store_failure.as_deref()) {
        collector.add_own(kind, format!("node {own_name}"), message, hint);
    }
    if status.store_failure.is_some()
        && let Some(problem) = collector.find_mut("CONTROL_NO_LEADER", "control")
    {
        problem.hint = format!(
            "Fix the disk of {own_name} first. The other control nodes may still have a leader. To check, run on one \
             of them: postroad status"
        );
    }
    let Some(state) = &input.agreed else { return };
    for (node, report) in &input.reports {
        if *node == input.me || !state.nodes.contains_key(node) {
            continue;
        }
        let name = input.name(*node);
        let usage = disks::bounded(&report.disks);
        for Finding { kind, message, hint } in findings(&name, &usage, report.store_failure.as_deref()) {
            collector.add(kind, format!("node {name}"), message, hint);
        }
    }
}

fn findings(node: &str, usage: &[DiskUsage], store_failure: Option<&str>) -> impl Iterator<Item = Finding> + use<> {
    let unwritable = store_failure.map(|reason| unwritable(node, reason));
    [unwritable, low_space(node, usage), unavailable(node, usage)].into_iter().flatten()
}

fn unwritable(node: &str, reason: &str) -> Finding {
    let message = format!(
        "node {node} cannot write to its disk, so it cannot start replicas or cast new lease votes, and would restart \
         with outdated data: {}",
        shortened(reason, REASON_BYTES_MAX)
    );
    let hint = format!(
        "Check the disk that holds the data directory on {node}. If the disk is full or stalled, the node recovers \
         automatically once the disk does. After an I/O error, restart the node"
    );
    Finding { kind: immediate(Severity::Degraded, "STORE_UNWRITABLE"), message, hint }
}

/// Describes the fullest disks of a node.
fn low_space(node: &str, usage: &[DiskUsage]) -> Option<Finding> {
    let worst = usage.iter().map(DiskUsage::fullness).max().filter(|worst| *worst > Fullness::Ok)?;
    let affected: Vec<&DiskUsage> = usage.iter().filter(|disk| disk.fullness() == worst).collect();
    let causes: Vec<String> = affected.iter().copied().map(describe_shortage).collect();
    let causes = causes.join("; ");
    let users = users(&affected);
    let command = if affected.iter().any(|disk| disk.byte_fullness() == worst) { "df -h" } else { "df -i" };
    let hint = format!(
        "Free up space or enlarge the disk, but do not delete volumes or files in the node's data directory. To see \
         the usage, run on {node}: {command}"
    );
    if worst == Fullness::Full {
        let message = format!("{users} cannot write new data on {node}: {causes}");
        return Some(Finding { kind: immediate(Severity::Degraded, "DISK_SPACE_LOW"), message, hint });
    }
    let message = format!("{users} may soon run out of disk space on {node}: {causes}");
    Some(Finding { kind: immediate(Severity::AtRisk, "DISK_SPACE_LOW"), message, hint })
}

fn describe_shortage(disk: &DiskUsage) -> String {
    let path = &disk.path;
    if disk.byte_fullness() == disk.fullness() {
        format!("the disk of {path} is {}% full ({} free)", disk.used_percent(), format::bytes(disk.free_bytes))
    } else {
        format!("the disk of {path} has used {}% of its inodes", disk.inodes_used_percent())
    }
}

fn unavailable(node: &str, usage: &[DiskUsage]) -> Option<Finding> {
    let affected: Vec<&DiskUsage> = usage.iter().filter(|disk| disk.error.is_some()).collect();
    let first = affected.first()?;
    let paths = some(affected.iter().map(|disk| &disk.path));
    let message = format!("{} cannot access {paths} on {node}: {}", users(&affected), first.error.as_ref()?);
    let hint = format!("Check that the disk is attached and mounted. To see disk errors, run on {node}: journalctl -k");
    Some(Finding { kind: immediate(Severity::Degraded, "DISK_UNAVAILABLE"), message, hint })
}

/// Lists what depends on these disks, starting with the workloads.
fn users(disks: &[&DiskUsage]) -> String {
    let mut users: Vec<&str> = Vec::new();
    for workload in disks.iter().flat_map(|disk| &disk.workloads) {
        if !users.contains(&workload.as_str()) {
            users.push(workload.as_str());
        }
    }
    for (role, user) in [(DiskRole::Engine, "containers"), (DiskRole::Node, "the node")] {
        if disks.iter().any(|disk| disk.roles.contains(&role)) {
            users.push(user);
        }
    }
    if users.is_empty() { "workloads".to_owned() } else { some(users) }
}

/// Why a node could not write to its data directory when it sent this report.
pub(super) fn write_failure(report: &FleetReport) -> Option<String> {
    if let Some(reason) = &report.store_failure {
        return Some(shortened(reason, REASON_BYTES_MAX));
    }
    let is_full = |disk: &DiskUsage| disk.roles.contains(&DiskRole::Node) && disk.fullness() == Fullness::Full;
    report.disks.iter().any(is_full).then(|| "the disk of its data directory is full".to_owned())
}

/// Adds the cause to the problems of nodes that stopped responding while they could not write. Such a host needs disk
/// space, and must not be replaced.
pub(crate) fn explain_outages(
    failures: &BTreeMap<NodeId, String>,
    input: &StatusInput<'_>,
    collector: &mut ProblemCollector<'_>,
) {
    for (node, reason) in failures {
        let name = input.name(*node);
        let is_running = !input.is_silent(*node);
        if input.awaits_host(*node) {
            continue;
        }
        for (code, noun) in [("CONTROL_SILENT", "control"), ("NODE_SILENT", "node")] {
            let Some(problem) = collector.find_mut(code, &format!("{noun} {name}")) else { continue };
            if is_running {
                problem.message = format!("control node {name} is running, but cannot store changes: {reason}");
                problem.hint = format!(
                    "Check the disk that holds the data directory on {name}. For a stalled disk or an I/O error, read \
                     the kernel log: dmesg. For a full disk, check the usage: df -h"
                );
            } else {
                problem.message = format!("{}; it last reported a disk problem: {reason}", problem.message);
                problem.hint =
                    format!("First check the disk that holds the data directory on {name}. {}", problem.hint);
            }
        }
    }
}
