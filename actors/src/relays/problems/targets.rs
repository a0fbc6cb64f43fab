//! Detects links whose connections reach the target node, but fail between that node and the target.

use std::time::Duration;

use postroad_cluster::{
    address::targets::NOT_ALLOWED, limits::REASON_BYTES_MAX, printable::cleaned, relays::target_health::TargetFailure,
};

use crate::{
    component::StatusInput,
    problem::{ProblemCollector, Severity, immediate},
    relays::status::Status,
};

pub(super) fn find(status: &Status, input: &StatusInput<'_>, collector: &mut ProblemCollector<'_>) {
    let mut add = |link: &str, address: &str, node: String, failure: &TargetFailure| {
        let which = match failure.connections {
            1 => "the last connection".to_owned(),
            count => format!("the last {count} connections"),
        };
        // Sanitize the reason, because it may come from another node.
        let reason = cleaned(&failure.reason, REASON_BYTES_MAX);
        let message = format!("{which} on link {link} could not reach the target {address} from {node}: {reason}");
        let advice = if failure.reason.contains(NOT_ALLOWED) {
            format!("If the target is intended, add it to link.allowed_targets on {node} and reload that node")
        } else {
            format!("Check that the target is running and reachable from {node}")
        };
        let hint = format!(
            "{advice}. This clears after the next successful connection on the link. If the target's address is wrong: \
             postroad link retarget {link} --to HOST:PORT"
        );
        let began = input.now.before(Duration::from_secs(failure.seconds.min(input.now.0 / 1_000)));
        let kind = immediate(Severity::Failing, "LINK_TARGET_UNREACHABLE").since(began);
        let subject = format!("link {link}");
        if input.has_fleet_view() {
            collector.add(kind, subject, message, hint);
        } else {
            collector.add_own(kind, subject, message, hint);
        }
    };
    for link in &status.links {
        if let (Some(failure), Some(address)) = (status.failing_targets.get(&link.id), &link.target_address) {
            add(&link.name, address, input.name(input.me), failure);
        }
    }
    let Some(agreed) = &input.agreed else { return };
    for (node, report) in input.reports.iter().filter(|(node, _)| **node != input.me) {
        for (link, failure) in &report.failing_targets {
            // Accept a node's report only for the routes that it currently serves.
            let link = agreed
                .links
                .get(link)
                .filter(|record| record.spec.target == *node && record.generation == failure.generation);
            if let Some(link) = link {
                add(link.name.as_str(), &link.spec.target_address, input.name(*node), failure);
            }
        }
    }
}
