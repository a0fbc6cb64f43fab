//! Detects blocked UDP and which side blocks it, and a local relay that cannot accept TCP.

use std::collections::BTreeSet;

use postroad_cluster::{id::NodeId, report::FleetReport};
use postroad_core::collect::Collect;

use crate::{
    component::StatusInput,
    problem::{ProblemCollector, Severity, persistent, some},
    relays::status::{Session, Status},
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
    let others = status
        .sessions
        .iter()
        .filter(|session| session.up && session.relay != input.me && !closed.contains(&session.relay));
    own(&others.collect::<Vec<_>>(), collector);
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

/// Reports the problems that this node can infer from its own sessions.
fn own(sessions: &[&Session], collector: &mut ProblemCollector<'_>) {
    let over_tcp: Vec<&str> = sessions
        .iter()
        .filter(|session| session.over_tcp_seconds.is_some())
        .map(|session| session.name.as_str())
        .collect();
    if over_tcp.is_empty() {
        return;
    }
    let names = some(&over_tcp);
    let hint = if over_tcp.len() < sessions.len() {
        format!("Allow incoming UDP in the firewall on {names}. This node can reach other relays over UDP. {COST}")
    } else {
        format!("Allow outgoing UDP to the relays' ports, and incoming UDP on {names}. {COST}")
    };
    let message = format!("traffic to {names} has fallen back to TCP, because UDP gets no response");
    collector.add_own(persistent(Severity::AtRisk, "UDP_BLOCKED"), "sessions", message, hint);
}
