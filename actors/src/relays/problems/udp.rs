//! Detects blocked UDP and which side blocks it, and a local relay that cannot accept TCP.

use std::collections::BTreeSet;

use postroad_cluster::{id::NodeId, report::FleetReport};
use postroad_core::collect::Collect;

use crate::{
    component::StatusInput,
    problem::{ProblemCollector, Severity, persistent, some},
    relays::status::Status,
};

const COST: &str = "TCP uses more CPU and stalls on every lost packet";

pub(super) fn find(status: &Status, input: &StatusInput<'_>, collector: &mut ProblemCollector<'_>) {
    let relays = status.relays.list.iter().filter(|relay| is_closed(relay.id, input));
    let mut closed = BTreeSet::new();
    for relay in relays {
        let name = &relay.name;
        let address = &relay.address;
        let message =
            format!("traffic to relay {name} has fallen back to TCP, because no other node can reach it over UDP");
        let hint = format!("Allow incoming UDP to {address} in the firewall on {name} and at its provider. {COST}");
        collector.add(persistent(Severity::AtRisk, "UDP_BLOCKED"), format!("relay {name}"), message, hint);
        closed.insert(relay.id);
    }
    let mut is_own_reported = false;
    for (node, report) in &input.reports {
        // A closed relay's firewall is already reported, and usually blocks that relay's own sessions too.
        if report.relays_over_tcp.is_empty() || closed.contains(node) {
            continue;
        }
        let reached = report.relays.iter().filter(|(_, reached)| reached.is_ok()).map(|(relay, _)| *relay);
        let others = reached.filter(|relay| relay != node && !closed.contains(relay));
        let sessions = others.map(|relay| (input.name(relay), report.relays_over_tcp.contains(&relay)));
        let name = input.name(*node);
        if let Some((message, hint)) = describe_fallback(&name, sessions) {
            // The subject extends that of the node's own problem, so both produce a single alert.
            collector.add(persistent(Severity::AtRisk, "UDP_BLOCKED"), format!("sessions on {name}"), message, hint);
            is_own_reported |= *node == input.me;
        }
    }
    let others = status
        .sessions
        .iter()
        .filter(|session| session.up && session.relay != input.me && !closed.contains(&session.relay));
    let sessions = others.map(|session| (session.name.clone(), session.over_tcp_seconds.is_some()));
    if !is_own_reported && let Some((message, hint)) = describe_fallback("this node", sessions) {
        collector.add_own(persistent(Severity::AtRisk, "UDP_BLOCKED"), "sessions", message, hint);
    }
    if let Some(reason) = status.relay_service.as_ref().and_then(|relay| relay.tcp_failure.as_ref()) {
        let message = format!("nodes on networks that block UDP cannot reach this relay: {reason}");
        let hint = "Free the TCP port of the relay's listen address. The node retries automatically";
        collector.add_own(persistent(Severity::AtRisk, "RELAY_TCP_CLOSED"), "relay service", message, hint);
    }
}

/// Whether all other nodes that reach a relay do so over TCP, and their own firewalls do not explain that.
fn is_closed(relay: NodeId, input: &StatusInput<'_>) -> bool {
    let reached = |from: NodeId, report: &FleetReport| -> BTreeSet<NodeId> {
        report.relays.iter().filter(|(to, reached)| **to != from && reached.is_ok()).map(|(to, _)| *to).collect_set()
    };
    let mut with_other_udp = 0;
    let mut with_no_other_relay = 0;
    for (from, report) in &input.reports {
        let reached = reached(*from, report);
        if !reached.contains(&relay) {
            continue;
        }
        if !report.relays_over_tcp.contains(&relay) {
            return false;
        }
        with_other_udp += usize::from(!reached.is_subset(&report.relays_over_tcp));
        with_no_other_relay += usize::from(reached.len() == 1);
    }
    with_other_udp > 0 || with_no_other_relay > 1
}

/// Returns a message and a hint if some of a node's sessions use TCP. `sessions` has the name of each relay, and
/// whether it is reached over TCP.
fn describe_fallback(node: &str, sessions: impl Iterator<Item = (String, bool)>) -> Option<(String, String)> {
    let (over_tcp, over_udp): (Vec<_>, Vec<_>) = sessions.partition(|(_, is_over_tcp)| *is_over_tcp);
    if over_tcp.is_empty() {
        return None;
    }
    let names = some(over_tcp.iter().map(|(name, _)| name));
    let hint = if over_udp.is_empty() {
        format!("Allow outgoing UDP from {node} to the relays' ports, and incoming UDP on {names}. {COST}")
    } else {
        format!("Allow incoming UDP in the firewall on {names}, because {node} reaches other relays over UDP. {COST}")
    };
    Some((format!("traffic from {node} to {names} has fallen back to TCP, because UDP gets no response"), hint))
}
