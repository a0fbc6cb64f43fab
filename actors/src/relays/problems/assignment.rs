//! Detects problems with relay assignment: failed moves, nodes that depend on the control nodes' relays, and link ends
//! on protected hosts.

use std::collections::BTreeMap;

use postroad_cluster::id::NodeId;
use postroad_core::collect::Collect;

use crate::{
    component::StatusInput,
    problem::{ProblemCollector, Severity, immediate, persistent, some},
    relays::status::{RelayState, Status},
};

pub(super) fn find(status: &Status, input: &StatusInput<'_>, collector: &mut ProblemCollector<'_>) {
    failed_moves(status, input, collector);
    if input.has_fleet_view() {
        on_control_alone(status, input, collector);
        protected_ends(status, input, collector);
    }
}

// RP-17
fn failed_moves(status: &Status, input: &StatusInput<'_>, collector: &mut ProblemCollector<'_>) {
    let others = input.reports.iter().filter(|(node, _)| **node != input.me);
    let all = others.map(|(node, report)| (*node, &report.failed_moves)).chain([(input.me, &status.failed_moves)]);
    let mut pairs = BTreeMap::<NodeId, Vec<String>>::new();
    for (node, failed) in all {
        // A compromised node may name any number of relays.
        for (relay, peer) in status.relays.list.iter().filter_map(|relay| failed.get_key_value(&relay.id)) {
            pairs.entry(*relay).or_default().push(format!("between {} and {}", input.name(node), input.name(*peer)));
        }
    }
    for (relay, pairs) in pairs {
        let kind = immediate(Severity::Degraded, "REBALANCE_FAILED");
        let name = input.name(relay);
        let message =
            format!("connections could not move to relay {name}, because it forwards no traffic {}", some(pairs));
        let hint = "The connections stay on a working relay, and the move is retried after 5 min. Fix the relay or its \
            firewall. To retry immediately: postroad relay rebalance";
        if input.has_fleet_view() {
            collector.add(kind, format!("relay {name}"), message, hint);
        } else {
            collector.add_own(kind, format!("relay {name}"), message, hint);
        }
    }
}

// RP-15: this is a warning and raises no alert. RP-62: the text is kept stable.
fn on_control_alone(status: &Status, input: &StatusInput<'_>, collector: &mut ProblemCollector<'_>) {
    let ready =
        |local| status.relays.list.iter().filter(move |relay| relay.local == local && relay.state == RelayState::Ready);
    // If no ready relay exists outside the control nodes, the pool's own problems already cover it.
    if ready(false).next().is_none() {
        return;
    }
    let ends = status.ends.iter().flat_map(|link| link.consumers.iter().chain([&link.target]));
    for node in ends.collect_set() {
        let Some(report) = input.reports.get(node) else { continue };
        let reaches = |local| ready(local).any(|relay| report.relays.get(&relay.id).is_some_and(Result::is_ok));
        if reaches(true) && !reaches(false) {
            let name = input.name(*node);
            let message =
                format!("no relay off the control nodes is reachable from {name}, so the link depends on them");
            let hint = format!(
                "Check the outbound firewall rules on {name}, then test again: postroad relay test --from {name}"
            );
            collector.add(persistent(Severity::Ok, "LINK_DEPENDS_ON_CONTROL"), format!("node {name}"), message, hint);
        }
    }
}

// RP-47
fn protected_ends(status: &Status, input: &StatusInput<'_>, collector: &mut ProblemCollector<'_>) {
    for (node, _) in input.reports.iter().filter(|(_, report)| report.is_protected) {
        let links = status.ends.iter().filter(|link| link.target == *node || link.consumers.contains(node));
        let name = input.name(*node);
        let links = some(links.map(|link| &link.name));
        if !links.is_empty() {
            let message = format!("{name} is protected and does not serve its end of these links: {links}");
            let hint =
                format!("Move those link ends to another node, or ask the owner of {name} to unset relay.protected");
            collector.add(immediate(Severity::Degraded, "LINK_END_PROTECTED"), format!("node {name}"), message, hint);
        }
    }
}
