//! Finds the problems of media relays and balancers that `status` reports.

use postroad_cluster::{
    id::Name,
    media::{
        placement::{Findings, RelayState},
        table::Table,
        view::BalancerReport,
    },
    printable::some,
};

use crate::{
    component::StatusInput,
    problem::{Kind, ProblemCollector, Severity, immediate, persistent},
};

const STATUS_HINT: &str = "Check the media relays and balancers: postroad media status";

/// Reports the problems of the entire fleet if this node knows them, and otherwise those of its own balancer.
pub(super) fn find(own: Option<&BalancerReport>, input: &StatusInput<'_>, collector: &mut ProblemCollector<'_>) {
    let agreed = if input.has_fleet_view() { input.agreed.as_ref() } else { None };
    let Some((published, table)) = agreed.and_then(|state| state.media.current()) else {
        let name = input.name(input.me);
        if let Some((kind, message, hint)) = own.and_then(|report| balancer_problems(&name, report)) {
            collector.add_own(kind, format!("media balancer on {name}"), message, hint);
        }
        return;
    };
    if !table.balancers.is_empty() {
        relay_problems(table, &published.findings, collector);
    }
    // A node that has an open port but is not in the table rejects all clients.
    let has_port = |node| input.reports.get(node).is_some_and(|report| report.media.balancer.is_some());
    for (node, name) in input.names.iter().filter(|(node, name)| table.balancers.contains(name) || has_port(*node)) {
        let subject = format!("media balancer on {name}");
        let Some(mut report) = input.reports.get(node).and_then(|report| report.media.balancer.clone()) else {
            let limit = table.max_age_seconds;
            let message = format!(
                "media balancer {name} is not reporting; if it is still running, it rejects new requests after {limit} \
                 s"
            );
            collector.add(persistent(Severity::Degraded, "MEDIA_BALANCER_SILENT"), subject, message, STATUS_HINT);
            continue;
        };
        report.clean();
        if let Some((kind, message, hint)) = balancer_problems(name.as_str(), &report) {
            collector.add(kind, subject, message, hint);
        }
    }
}

fn relay_problems(table: &Table, findings: &Findings, collector: &mut ProblemCollector<'_>) {
    let severity = if findings.active(table).is_empty() { Severity::Failing } else { Severity::AtRisk };
    for (relay, _) in table.relays.iter().filter(|(_, spec)| !spec.drain) {
        let subject = format!("media relay {relay}");
        if let Some(health) = findings.health.get(relay).filter(|health| health.state == RelayState::Down) {
            let message = format!("{subject} is down: {}", health.reason);
            collector.add(immediate(severity, "MEDIA_RELAY_DOWN"), subject, message, STATUS_HINT);
        } else if let Some(balancers) = findings.lost_by.get(relay) {
            let message = format!("{subject} is up, but not for {}", some(balancers.iter().map(Name::as_str)));
            collector.add(persistent(Severity::Degraded, "MEDIA_RELAY_LOST"), subject, message, STATUS_HINT);
        }
    }
}

fn balancer_problems(name: &str, report: &BalancerReport) -> Option<(Kind, String, &'static str)> {
    if let Some(reason) = &report.refused_snapshot {
        let message = format!("media balancer {name} rejected a snapshot: {reason}");
        return Some((persistent(Severity::Degraded, "MEDIA_SNAPSHOT_REFUSED"), message, STATUS_HINT));
    }
    let message = format!("media balancer {name} is rejecting new requests: {}", report.unavailable.as_ref()?);
    // After a start, a balancer briefly waits for its first confirmation.
    let kind = if report.age_ms.is_some() { immediate } else { persistent };
    let hint =
        if report.version.is_some() { STATUS_HINT } else { "Add it to the media table: postroad media publish FILE" };
    Some((kind(Severity::Degraded, "MEDIA_BALANCER_REFUSES"), message, hint))
}
