//! Detects links whose consumer cannot open its listener.

use postroad_cluster::{address::listen_address, id::NodeId, limits::REASON_BYTES_MAX, printable::shortened};

use crate::{
    component::StatusInput,
    problem::{Kind, ProblemCollector, Severity, immediate},
    relays::status::Status,
};

const KIND: Kind = immediate(Severity::Degraded, "LINK_LISTEN_FAILED");

const HTTP_HINT: &str = "The node keeps retrying an address that is in use or absent. If [http] in its postroad.toml \
    is wrong or missing, fix it and reload: postroad node reload";

pub(super) fn find(status: &Status, input: &StatusInput<'_>, collector: &mut ProblemCollector<'_>) {
    for link in &status.links {
        let Some(reason) = &link.failure else { continue };
        let Some(listen) = &link.listen else { continue };
        if input.has_fleet_view() && !link.id.leads_to_replica() {
            add_to_fleet(collector, input, input.me, &link.name, listen, reason);
            continue;
        }
        let what = if link.id.leads_to_replica() { "workload" } else { "link" };
        let message = format!("{what} {} cannot listen on {listen}: {reason}", link.name);
        let hint =
            if listen_address(listen).is_ok() { "Free the address. The node retries automatically" } else { HTTP_HINT };
        collector.add_own(KIND, format!("link {}", link.name), message, hint);
    }
    let Some(agreed) = &input.agreed else { return };
    for (node, report) in input.reports.iter().filter(|(node, _)| **node != input.me) {
        for (link, failure) in &report.failing_listeners {
            // Accept a node's report only for its current listen address.
            let matches_address = |listen: &String| listen.split_whitespace().next() == Some(&failure.address);
            let link =
                agreed.links.get(link).filter(|record| record.spec.consumers.get(node).is_some_and(matches_address));
            if let Some(link) = link {
                add_to_fleet(collector, input, *node, link.name.as_str(), &failure.address, &failure.reason);
            }
        }
    }
}

/// Adds a problem for another node's listener. It has the same subject as when that node reports the problem itself, so
/// both produce a single alert.
fn add_to_fleet(
    collector: &mut ProblemCollector<'_>,
    input: &StatusInput<'_>,
    node: NodeId,
    link: &str,
    listen: &str,
    reason: &str,
) {
    let node = input.name(node);
    let reason = shortened(reason, REASON_BYTES_MAX);
    let message = format!("on {node}, link {link} cannot listen on {listen}: {reason}");
    let hint = if listen_address(listen).is_ok() {
        format!(
            "Free the address on {node}; the node retries automatically. To use another address instead: postroad link \
             set {link} --from {node}=ADDRESS:PORT"
        )
    } else {
        HTTP_HINT.to_owned()
    };
    collector.add(KIND, format!("link {link} on {node}"), message, hint);
}
