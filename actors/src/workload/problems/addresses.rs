//! Detects outages that a workload's state does not show: its only host is gone, all nodes that serve its URL are down
//! or blocked, or an address keeps failing for its clients.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use postroad_cluster::{
    id::{Name, NodeId},
    printable::some,
    state::ClusterState,
    workload::{
        failing::{FailingAddress, FailureSymptom, REPORTED_MAX},
        ingress::{HttpAddress, HttpAddresses},
        record::WorkloadRecord,
    },
};

use super::describe_symptom;
use crate::{
    component::StatusInput,
    problem::{ProblemCollector, Severity, immediate},
    workload::status::{WorkloadState, WorkloadStatus},
};

const CODE: &str = "ADDRESS_FAILING";

/// How long an ingress must be unreachable to count as blocked. A new or rebooted host is reached within this time.
const BLOCKED_AFTER: Duration = Duration::from_secs(30);

/// The nodes on which an address of one workload or link is failing.
type Failures<'a> = Vec<(NodeId, &'a FailingAddress)>;

pub(in crate::workload) fn find(
    workloads: &[WorkloadStatus],
    input: &StatusInput<'_>,
    collector: &mut ProblemCollector<'_>,
) {
    if !input.has_fleet_view() {
        return;
    }
    let Some(state) = &input.agreed else { return };
    let mut workload_failures = BTreeMap::<&Name, Failures<'_>>::new();
    let mut link_failures = BTreeMap::<&Name, Failures<'_>>::new();
    for (node, report) in &input.reports {
        for failing in report.workloads.failing.iter().take(REPORTED_MAX) {
            if serves(state, *node, failing) {
                let all = if failing.is_link { &mut link_failures } else { &mut workload_failures };
                all.entry(&failing.name).or_default().push((*node, failing));
            }
        }
    }
    let blocked = input.blocked_host_names();
    for workload in workloads {
        let Some(record) = state.workloads.workloads.get(&workload.name) else { continue };
        match workload.state {
            WorkloadState::Unknown => lost_host(workload, record, input, collector),
            // A move or a restore stops the replica on purpose.
            WorkloadState::Degraded if workload.serving().next().is_none() => {}
            WorkloadState::Running | WorkloadState::Degraded => {
                if let Some((url, node)) = unserved_url(workload, record, input) {
                    lost_ingress(&workload.name, url, node, input, collector);
                } else if let Some(failures) = workload_failures.get(&workload.name) {
                    failing_workload(workload, record, failures, input, collector);
                } else if let Some((url, node)) = blocked_url(record, &blocked) {
                    blocked_ingress(&workload.name, &url, node, input, collector);
                }
            }
            WorkloadState::Down | WorkloadState::Stopping | WorkloadState::Stopped => {}
        }
    }
    for (link, failures) in link_failures {
        let subject = format!("link {link}");
        // `LINK_DOWN` and `LINK_TARGET_UNREACHABLE` already report a target that cannot be reached.
        if collector.find_mut("LINK_DOWN", &subject).is_none()
            && collector.find_mut("LINK_TARGET_UNREACHABLE", &subject).is_none()
        {
            let hint = format!("Check the program that the link leads to: postroad link show {link}");
            add(collector, input, Severity::Failing, &subject, &failures, hint);
        }
    }
}

/// Whether the node really serves the address that it reports. A compromised node could report any address.
fn serves(state: &ClusterState, node: NodeId, failing: &FailingAddress) -> bool {
    let consumers = if failing.is_link {
        state.links.values().find(|link| link.name == failing.name).map(|link| &link.spec.consumers)
    } else {
        state.workloads.workloads.get(&failing.name).map(|record| &record.spec.consumers)
    };
    let Some(text) = consumers.and_then(|consumers| consumers.get(&node)) else { return false };
    match (HttpAddresses::new(text), &failing.url) {
        (Some(addresses), Some(url)) => {
            addresses.parse_each().unwrap_or_default().iter().map(HttpAddress::url).any(|known| known == *url)
        }
        (None, None) => true,
        (Some(_), None) | (None, Some(_)) => false,
    }
}

/// Reports a workload whose only host is unreachable. Its state is unknown, because nothing stops its replica.
fn lost_host(
    workload: &WorkloadStatus,
    record: &WorkloadRecord,
    input: &StatusInput<'_>,
    collector: &mut ProblemCollector<'_>,
) {
    let listed = if let [node] = record.spec.on[..] { Some(node) } else { None };
    let Some(node) = listed.or(record.unleased).filter(|node| input.seems_down(*node)) else { return };
    let name = &workload.name;
    let host = input.name(node);
    let message = format!("workload {name} is down: no other node can reach {host}, which is its only host");
    let hint =
        format!("The workload returns with its host. On {host}, check whether the node is running: postroad status");
    collector.add(input.silence(node, Severity::Failing, "WORKLOAD_DOWN"), format!("workload {name}"), message, hint);
}

/// A URL whose nodes are all down, and the last of them to fail. TCP ports are ignored, because their clients run on
/// the same host and fail with it.
fn unserved_url<'a>(
    workload: &'a WorkloadStatus,
    record: &WorkloadRecord,
    input: &StatusInput<'_>,
) -> Option<(&'a str, NodeId)> {
    let down: Vec<NodeId> = record.spec.consumers.keys().copied().filter(|node| input.seems_down(*node)).collect();
    if down.is_empty() {
        return None;
    }
    for (url, names) in workload.addresses.iter().filter(|(address, _)| address.contains("://")) {
        let lost: Vec<NodeId> = down.iter().copied().filter(|node| names.contains(&input.name(*node))).collect();
        if lost.len() >= names.len() {
            return Some((url, lost.into_iter().max_by_key(|node| input.heard.get(node))?));
        }
    }
    None
}

fn lost_ingress(name: &Name, url: &str, node: NodeId, input: &StatusInput<'_>, collector: &mut ProblemCollector<'_>) {
    let host = input.name(node);
    let message = format!("workload {name} is down at {url}: {host} is unreachable, and no other node serves that URL");
    let hint = format!(
        "Bring {host} back online, or serve the URL from another node and point DNS there: postroad workload set \
         {name} --from NODE={url}"
    );
    collector.add(input.silence(node, Severity::Failing, CODE), format!("workload {name}"), message, hint);
}

/// A URL with one of the `blocked` host names, and a node that serves it.
fn blocked_url(record: &WorkloadRecord, blocked: &BTreeSet<String>) -> Option<(String, NodeId)> {
    if blocked.is_empty() {
        return None;
    }
    record.spec.consumers.iter().find_map(|(node, text)| {
        let addresses = HttpAddresses::new(text)?.parse_each().ok()?;
        let is_blocked = |address: &&HttpAddress| address.host.as_deref().is_some_and(|host| blocked.contains(host));
        Some((addresses.iter().find(is_blocked)?.url(), *node))
    })
}

fn blocked_ingress(
    name: &Name,
    url: &str,
    node: NodeId,
    input: &StatusInput<'_>,
    collector: &mut ProblemCollector<'_>,
) {
    let host = input.name(node);
    let message = format!(
        "workload {name} is down at {url}: other nodes cannot reach the ingress of {host}, and no reachable node \
         serves that URL"
    );
    let hint = input.firewall_hint(node).unwrap_or_else(|| {
        format!(
            "Check the firewall of {host}, or serve the URL from another node and point DNS there: postroad workload \
             set {name} --from NODE={url}"
        )
    });
    let kind = immediate(Severity::Failing, CODE).after(BLOCKED_AFTER);
    collector.add(kind, format!("workload {name}"), message, hint);
}

fn failing_workload(
    workload: &WorkloadStatus,
    record: &WorkloadRecord,
    failures: &Failures<'_>,
    input: &StatusInput<'_>,
    collector: &mut ProblemCollector<'_>,
) {
    let name = &workload.name;
    // `WORKLOAD_CLOSED` already reports these nodes, and gives the cause.
    let is_closed = |node: NodeId| workload.closed.iter().any(|(closed, _)| *closed == input.name(node));
    let failures: Failures<'_> = failures.iter().copied().filter(|(node, _)| !is_closed(*node)).collect();
    let Some((first, _)) = failures.first() else { return };
    let is_path = failures.iter().all(|(_, failing)| failing.symptom == FailureSymptom::Unreached);
    let is_unaffected = |consumer: &NodeId| failures.iter().all(|(node, _)| node != consumer);
    let is_partial = is_path && record.spec.consumers.keys().any(is_unaffected);
    let severity = if is_partial { Severity::Degraded } else { Severity::Failing };
    let hint = if is_path {
        format!(
            "Check that the replica listens on the address's port. On {}, check the relay connections: postroad status",
            input.name(*first)
        )
    } else {
        format!("Check the program's output: postroad workload logs {name}")
    };
    add(collector, input, severity, &format!("workload {name}"), &failures, hint);
}

fn add(
    collector: &mut ProblemCollector<'_>,
    input: &StatusInput<'_>,
    severity: Severity,
    subject: &str,
    failures: &Failures<'_>,
    hint: String,
) {
    let Some((_, oldest)) = failures.iter().max_by_key(|(_, failing)| failing.seconds) else { return };
    let same = failures.iter().filter(|(_, failing)| failing.url == oldest.url);
    let nodes = some(same.map(|(node, _)| input.name(*node)));
    let symptom = describe_symptom(oldest);
    let message = match &oldest.url {
        Some(url) => format!("{subject} is failing for clients at {url}: {symptom} (seen at the ingress on {nodes})"),
        None => format!("{subject} is failing for clients that connect to its port on {nodes}: {symptom}"),
    };
    let began = input.now.before(Duration::from_secs(oldest.seconds.min(input.now.0 / 1_000)));
    collector.add(immediate(severity, CODE).since(began), subject, message, hint);
}
