//! Detects paths through relays that drop full-size packets.

use std::collections::BTreeMap;

use postroad_cluster::{id::NodeId, report::NarrowPaths};

use crate::{
    component::StatusInput,
    problem::{Kind, ProblemCollector, Severity, persistent, some},
    relays::status::Status,
};

pub(super) const HINT: &str = "Raise the MTU of the paths between these nodes and the relays to 1280 or more";

/// Returns the narrow paths of this node's circuits.
pub(super) fn own_paths(status: &Status) -> NarrowPaths {
    let mut paths = NarrowPaths::default();
    for circuit in status.circuits.iter().filter(|circuit| circuit.connected) {
        let candidates = circuit.channels.iter().filter(|channel| channel.candidate);
        paths.add_circuit(circuit.peer, candidates.map(|channel| (channel.relay, channel.too_small)));
    }
    paths
}

/// Reports each relay once, with the nodes whose circuits are affected.
pub(super) fn find(status: &Status, input: &StatusInput<'_>, collector: &mut ProblemCollector<'_>) {
    let mut reporters = BTreeMap::<NodeId, Vec<(NodeId, &NarrowPaths)>>::new();
    // Accept only known relays, so that a single report cannot create any number of problems.
    let is_known = |relay: &&NodeId| status.relays.list.iter().any(|known| known.id == **relay);
    for (node, report) in &input.reports {
        for relay in report.narrow_paths.relays.iter().filter(is_known) {
            reporters.entry(*relay).or_default().push((*node, &report.narrow_paths));
        }
    }
    for (relay, nodes) in &reporters {
        let (kind, subject, message) = describe(input, *relay, nodes);
        collector.add(kind, subject, message, HINT);
    }
    // Only control nodes have the reports, and those include narrow paths only from format level 5.
    let own = own_paths(status);
    for relay in own.relays.iter().filter(|relay| !reporters.contains_key(*relay)) {
        let (kind, subject, message) = describe(input, *relay, &[(input.me, &own)]);
        collector.add_own(kind, subject, message, HINT);
    }
}

/// Returns the problem's kind, subject and message.
fn describe(input: &StatusInput<'_>, relay: NodeId, nodes: &[(NodeId, &NarrowPaths)]) -> (Kind, String, String) {
    let relay = input.name(relay);
    let names = some(nodes.iter().map(|(node, _)| input.name(*node)));
    let (kind, effect) = if nodes.iter().all(|(_, paths)| paths.blocked_peers.is_empty()) {
        (persistent(Severity::AtRisk, "PACKETS_TOO_LARGE"), "They use that relay only as a last resort")
    } else {
        (persistent(Severity::Degraded, "PACKETS_TOO_LARGE"), "Large transfers stall where no other relay works")
    };
    let message = format!("circuits of {names} lose full-size packets on the path through relay {relay}. {effect}");
    (kind, format!("relay {relay}"), message)
}
