//! Detects links that are down. A node that has every node's report checks the whole fleet, and any other node checks
//! its own links.

use std::collections::BTreeMap;

use postroad_cluster::{id::NodeId, limits::REPORT_CIRCUITS_MAX, report::FleetReport};

use super::packet_size;
use crate::{
    component::StatusInput,
    problem::{ProblemCollector, Severity, immediate, persistent, some},
    relays::status::{Circuit, LinkEnds, Status},
};

const CODE: &str = "LINK_DOWN";

const BOTH_ENDS: &str =
    "On both nodes, check that the node is running and that they can reach a common relay: postroad status";

/// Why no traffic passes between a consumer and the target of a link.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Cause {
    /// The given node has stopped reporting.
    Unreachable(NodeId),
    /// There is no working circuit between the two nodes. Includes the reason if it is known.
    NoPath(Option<String>),
    /// A circuit exists, but no relay currently carries it.
    NoRelay,
    /// The path through every relay drops full-size packets.
    LowMtu,
}

pub(super) fn find(status: &Status, input: &StatusInput<'_>, collector: &mut ProblemCollector<'_>) {
    let mut circuits = BTreeMap::<NodeId, Vec<&Circuit>>::new();
    for circuit in status.circuits.iter().filter(|circuit| circuit.connected) {
        circuits.entry(circuit.peer).or_default().push(circuit);
    }
    let own_paths = packet_size::own_paths(status);
    for link in &status.ends {
        let cause = |consumer: &NodeId| {
            let cause = if input.has_fleet_view() {
                cause_by_reports(input, *consumer, link.target)
            } else {
                let peer = if *consumer == input.me { link.target } else { *consumer };
                if own_paths.blocked_peers.contains(&peer) {
                    Some(Cause::LowMtu)
                } else {
                    cause_by_circuits(status, peer, circuits.get(&peer).map_or(&[], Vec::as_slice))
                }
            };
            Some((*consumer, cause?))
        };
        let down: Vec<(NodeId, Cause)> = link.consumers.iter().filter_map(cause).collect();
        report(collector, input, link, &down);
    }
}

fn cause_by_circuits(status: &Status, peer: NodeId, circuits: &[&Circuit]) -> Option<Cause> {
    if circuits.is_empty() {
        return Some(Cause::NoPath(status.circuit_errors.get(&peer).cloned()));
    }
    circuits.iter().all(|circuit| circuit.stranded || circuit.relay.is_none()).then_some(Cause::NoRelay)
}

/// Both ends report their circuits, so one end's report is enough to show that a link works.
fn cause_by_reports(input: &StatusInput<'_>, consumer: NodeId, target: NodeId) -> Option<Cause> {
    let is_blocked = |from: NodeId, to: NodeId| {
        input.reports.get(&from).is_some_and(|report| report.narrow_paths.blocked_peers.contains(&to))
    };
    if is_blocked(consumer, target) || is_blocked(target, consumer) {
        return Some(Cause::LowMtu);
    }
    let report = |from: NodeId, to: NodeId| carries(input.reports.get(&from)?, to);
    match (report(consumer, target), report(target, consumer)) {
        (Some(true), _) | (_, Some(true)) => None,
        _ if input.is_silent(target) => Some(Cause::Unreachable(target)),
        _ if input.is_silent(consumer) => Some(Cause::Unreachable(consumer)),
        // An ingress on the target's node needs no circuit.
        (Some(false), Some(false)) if consumer != target => Some(Cause::NoPath(None)),
        _ => None,
    }
}

/// Whether a report shows a working circuit to this peer, or `None` if the report may have been truncated.
fn carries(report: &FleetReport, peer: NodeId) -> Option<bool> {
    let carries = report.circuits.iter().any(|circuit| circuit.peer == peer && circuit.relay.is_some());
    (carries || report.circuits.len() < REPORT_CIRCUITS_MAX).then_some(carries)
}

/// Reports one problem per link, even if its consumers are down for different reasons.
fn report(collector: &mut ProblemCollector<'_>, input: &StatusInput<'_>, link: &LinkEnds, down: &[(NodeId, Cause)]) {
    let Some((_, first)) = down.first() else { return };
    let is_total = down.len() == link.consumers.len();
    let severity = if is_total { Severity::Failing } else { Severity::Degraded };
    let only = if is_total {
        String::new()
    } else {
        format!(" from {}", some(down.iter().map(|(consumer, _)| input.name(*consumer))))
    };
    let mut causes: Vec<String> =
        down.iter().map(|(consumer, cause)| describe(input, cause, *consumer, link.target)).collect();
    causes.dedup();
    let message = format!("link {} is down{only}: {}", link.name, some(causes));
    let (kind, hint) = match first {
        Cause::Unreachable(node) => (
            input.silence(*node, severity, CODE),
            format!("On {}, check whether the node is running: postroad status", input.name(*node)),
        ),
        Cause::NoPath(_) => (persistent(severity, CODE), BOTH_ENDS.to_owned()),
        Cause::NoRelay => (immediate(severity, CODE), BOTH_ENDS.to_owned()),
        Cause::LowMtu => (persistent(severity, CODE), packet_size::HINT.to_owned()),
    };
    let subject = format!("link {}", link.name);
    if input.has_fleet_view() {
        collector.add(kind, subject, message, hint);
    } else {
        collector.add_own(kind, subject, message, hint);
    }
}

fn describe(input: &StatusInput<'_>, cause: &Cause, consumer: NodeId, target: NodeId) -> String {
    let from = input.name(consumer);
    let to = input.name(target);
    match cause {
        Cause::Unreachable(node) => format!("{} is not reporting to the control nodes", input.name(*node)),
        Cause::NoPath(None) => format!("there is no circuit between {from} and {to}"),
        Cause::NoPath(Some(reason)) => format!("there is no circuit between {from} and {to} ({reason})"),
        Cause::NoRelay => format!("no relay is available for the circuit between {from} and {to}"),
        Cause::LowMtu => format!("every path between {from} and {to} drops full-size packets"),
    }
}

#[cfg(test)]
mod tests {
    use postroad_cluster::{
        id::CircuitId,
        report::{CircuitReport, FleetReport},
    };

    use super::*;
    use crate::problem::ProblemAges;

    fn report_of(circuits: &[(u64, Option<u64>)]) -> FleetReport {
        let circuit = |(peer, relay): &(u64, Option<u64>)| CircuitReport {
            peer: NodeId(*peer),
            circuit: CircuitId(1),
            relay: relay.map(NodeId),
            flows: 0,
        };
        FleetReport { circuits: circuits.iter().map(circuit).collect(), ..FleetReport::default() }
    }

    #[test]
    fn link_is_down_only_if_neither_end_reports_a_working_circuit() {
        let seen = ProblemAges::default();
        let cause = |reports: &[(u64, FleetReport)]| {
            let reports = reports.iter().map(|(node, report)| (NodeId(*node), report.clone())).collect();
            cause_by_reports(&StatusInput::from_reports(reports, &seen), NodeId(3), NodeId(4))
        };
        let carried = report_of(&[(4, Some(1))]);
        let stranded = report_of(&[(4, None)]);
        let none = report_of(&[]);
        assert_eq!(cause(&[(3, carried.clone()), (4, none.clone())]), None);
        assert_eq!(cause(&[(3, stranded.clone()), (4, none.clone())]), Some(Cause::NoPath(None)));
        assert_eq!(cause(&[(3, stranded)]), Some(Cause::Unreachable(NodeId(4))));
        assert_eq!(cause(&[(4, none.clone())]), Some(Cause::Unreachable(NodeId(3))));
        assert_eq!(cause(&[(3, carried)]), None, "the target only lost the control nodes");
        let many = report_of(&[(9, Some(1)); REPORT_CIRCUITS_MAX]);
        assert_eq!(cause(&[(3, many), (4, none)]), None, "the report may be truncated");
    }
}
