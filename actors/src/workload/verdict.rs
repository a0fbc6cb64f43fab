//! Predicts which failures each workload survives: the loss of any one host, of a site, and of all control nodes.
//!
//! [`judge`] is a pure function, and the only place that decides this. `docs/design/survival.md` describes its rules,
//! and the simulation compares its predictions with what actually happens.
//!
//! - `facts`: its inputs from the replicated state and the reports
//! - `losses`: which nodes fail together
//! - `succession`: which nodes could replace a lost replica

pub(super) mod facts;
mod losses;
mod succession;

use std::collections::BTreeMap;

use postroad_api::status::workload::verdict::{Forecast, Outcome, Reason, Replacement, Verdict};
use postroad_cluster::workload::view::Amount;

use self::{
    facts::{Fleet, Succession, Workload},
    losses::{Loss, Losses},
    succession::{Decider, Successors},
};

/// The resources that each node would have to provide after one loss. All lost replicas need that capacity at the same
/// time.
type Arrivals<'a> = BTreeMap<&'a str, Amount>;

/// Returns the verdict for each workload, in the same order.
pub(super) fn judge(fleet: &Fleet, workloads: &[Workload]) -> Vec<Verdict> {
    let losses = Losses::new(fleet);
    let mut verdicts = Vec::new();
    for (workload, control_nodes) in workloads.iter().zip(forecast_all(fleet, workloads, &losses.control_nodes)) {
        let unserved = workload.urls.iter().filter(|(_, nodes)| nodes.is_empty());
        verdicts.push(Verdict {
            control_nodes,
            during_outage: replacement_during_outage(fleet, workload, &losses),
            unserved: unserved.map(|(url, _)| url.clone()).collect(),
            awaits_start: workload.awaits_start,
            ..Verdict::default()
        });
    }
    for host in losses.hosts.values() {
        for (verdict, forecast) in verdicts.iter_mut().zip(forecast_all(fleet, workloads, host)) {
            if changes_anything(&forecast) {
                verdict.hosts.push(forecast);
            }
        }
    }
    for site in &losses.sites {
        for (verdict, forecast) in verdicts.iter_mut().zip(forecast_all(fleet, workloads, site)) {
            if changes_anything(&forecast) {
                verdict.sites.push(forecast);
            }
        }
    }
    verdicts
}

fn changes_anything(forecast: &Forecast) -> bool {
    !forecast.replicas.is_empty() || forecast.outcome != Outcome::KeepsServing
}

/// Predicts the effect of one loss on each workload.
fn forecast_all(fleet: &Fleet, workloads: &[Workload], loss: &Loss<'_>) -> Vec<Forecast> {
    let mut arrivals = Arrivals::new();
    let mut forecasts = Vec::new();
    for workload in workloads {
        forecasts.push(forecast_one(fleet, workload, loss, &mut arrivals));
    }
    forecasts
}

fn forecast_one<'a>(fleet: &Fleet, workload: &'a Workload, loss: &Loss<'_>, arrivals: &mut Arrivals<'a>) -> Forecast {
    let mut forecast = Forecast {
        name: loss.name.to_owned(),
        replicas: workload.replicas.iter().filter(|node| loss.takes(node)).cloned().collect(),
        outcome: Outcome::KeepsServing,
        ..Forecast::default()
    };
    let mut abandoned = abandoned_replicas(fleet, workload, loss);
    let lost = forecast.replicas.len() + abandoned.len();
    if lost > 0 {
        replace_replicas(workload, lost, succession::line(fleet, workload, loss), arrivals, &mut forecast);
        if let Some(node) = abandoned.first() {
            forecast.reasons.insert(0, Reason::CutOff { node: (*node).to_owned() });
        }
    } else if let Some(reason) = end_of_lease(workload, loss) {
        forecast.outcome = Outcome::Stops;
        // If only the holder is short of voters, another candidate wins the lease.
        let line = succession::line(fleet, workload, loss);
        if line.decider == Decider::LeaseVoters {
            abandoned = loss.survivors(&workload.replicas);
            replace_replicas(workload, abandoned.len(), line, arrivals, &mut forecast);
        }
        forecast.reasons.insert(0, reason);
    }
    if forecast.outcome != Outcome::Stops
        && let Some(reason) = why_unreachable(fleet, workload, loss, &abandoned, &forecast.successors)
    {
        forecast.outcome = Outcome::Unreachable;
        forecast.reasons.insert(0, reason);
    }
    forecast
}

/// The replicas on healthy hosts that the leader would replace, because their nodes could no longer report to it.
fn abandoned_replicas<'a>(fleet: &Fleet, workload: &'a Workload, loss: &Loss<'_>) -> Vec<&'a str> {
    if fleet.missed.is_empty() || !matches!(workload.succession, Succession::ByPlacement { .. }) {
        return Vec::new();
    }
    let mut nodes = loss.survivors(&workload.replicas);
    nodes.retain(|node| loss.cuts_off_from_leader(fleet, node));
    nodes
}

/// Why the loss would end the lease, if it would. Even a replica on a healthy host stops when too few relays renew its
/// lease.
fn end_of_lease(workload: &Workload, loss: &Loss<'_>) -> Option<Reason> {
    let supporters = &workload.lease.as_ref()?.supporters;
    if !supporters.working.iter().any(|relay| loss.takes(relay)) {
        return None;
    }
    let left = loss.minority_left(supporters)?;
    Some(Reason::TooFewVoters { left, all: supporters.all })
}

/// Completes a forecast in which replicas are lost.
fn replace_replicas<'a>(
    workload: &'a Workload,
    lost: usize,
    line: Successors<'a>,
    arrivals: &mut Arrivals<'a>,
    forecast: &mut Forecast,
) {
    let Successors { mut nodes, decider, reasons } = line;
    forecast.reasons = reasons;

    let mut has_capacity = true;
    while forecast.successors.len() < lost && !nodes.is_empty() {
        let node = nodes.remove(next_placement(workload, &nodes, decider, arrivals));
        has_capacity &= has_capacity_on(workload, node, arrivals);
        let arrived = arrivals.entry(node).or_default();
        *arrived = arrived.plus(workload.need);
        forecast.successors.push(node.to_owned());
    }
    let replaced = forecast.successors.len();
    if replaced < lost && forecast.reasons.is_empty() {
        forecast.reasons.push(if decider == Decider::SpareVoters { Reason::NoSpare } else { Reason::NoOtherNode });
    }
    if !has_capacity {
        forecast.reasons.push(Reason::NoRoom);
    }
    if replaced > 0 {
        forecast.after_seconds = decider.delay_seconds(workload);
    }

    let has_survivor = lost < workload.replicas.len();
    forecast.outcome = match decider {
        _ if has_survivor && replaced == lost => Outcome::KeepsServing,
        _ if has_survivor => Outcome::FewerReplicas,
        _ if replaced == 0 => Outcome::Stops,
        Decider::Operator => Outcome::Stops,
        Decider::Promotion => Outcome::Promoted,
        Decider::LeaseVoters | Decider::Leader { .. } | Decider::SpareVoters => Outcome::TakenOver,
    };
}

/// The index in `nodes` of the next node to get a replica. Only a leader can skip a node that is full.
fn next_placement(workload: &Workload, nodes: &[&str], decider: Decider, arrivals: &Arrivals<'_>) -> usize {
    if !matches!(decider, Decider::Leader { prefers_capacity: true }) {
        return 0;
    }
    nodes.iter().position(|node| has_capacity_on(workload, node, arrivals)).unwrap_or(0)
}

/// A host that reports no capacity figures is assumed to have enough.
fn has_capacity_on(workload: &Workload, node: &str, arrivals: &Arrivals<'_>) -> bool {
    let Some(capacity) = workload.capacities.get(node) else { return true };
    let arrived = arrivals.get(node).copied().unwrap_or_default();
    capacity.after(arrived).holds(workload.need)
}

/// Why clients could not reach the replicas that are running after a loss. The clients of a plain port are programs on
/// the same host, so they are lost with it.
fn why_unreachable(
    fleet: &Fleet,
    workload: &Workload,
    loss: &Loss<'_>,
    abandoned: &[&str],
    successors: &[String],
) -> Option<Reason> {
    for (url, nodes) in &workload.urls {
        if loss.takes_all(nodes) {
            return Some(Reason::NoIngress { url: url.clone() });
        }
    }
    if fleet.relays.is_empty() || fleet.missed.is_empty() && !loss.takes_all(&fleet.relays) {
        return None;
    }
    let relays = loss.survivors(&fleet.relays);
    let before = loss.survivors(&workload.replicas);
    let mut after: Vec<&str> = before.iter().copied().filter(|node| !abandoned.contains(node)).collect();
    after.extend(successors.iter().map(String::as_str));
    for consumer in loss.survivors(&workload.consumers) {
        // A consumer learns of a new replica from the voters of the lease, or else from the leader.
        let is_uninformed = match &workload.lease {
            Some(lease) => !successors.is_empty() && loss.cuts_off_from_quorum(fleet, consumer, &lease.voters),
            None => loss.cuts_off_from_leader(fleet, consumer),
        };
        let known = match (is_uninformed, &workload.lease) {
            (false, _) => after.as_slice(),
            (true, None) => before.as_slice(),
            (true, Some(_)) => &[],
        };
        let has_path = |replica: &&str| {
            *replica == consumer
                || relays.iter().any(|relay| fleet.reaches(consumer, relay) && fleet.reaches(replica, relay))
        };
        if known.iter().any(has_path) {
            continue;
        }
        if relays.is_empty() {
            return Some(Reason::NoRelay);
        }
        let reaches_all = relays.iter().all(|relay| fleet.reaches(consumer, relay));
        let node = known.first().copied().filter(|_| reaches_all).unwrap_or(consumer);
        return Some(Reason::CutOff { node: node.to_owned() });
    }
    None
}

/// The nodes that could replace a replica while the control nodes are down, whichever replica is lost then.
fn replacement_during_outage(fleet: &Fleet, workload: &Workload, losses: &Losses<'_>) -> Replacement {
    let mut line = succession::line(fleet, workload, &losses.control_nodes);
    for replica in losses.control_nodes.survivors(&workload.replicas) {
        if line.nodes.is_empty() {
            break;
        }
        let both = losses.control_nodes_and(fleet.host_name(replica));
        let further = succession::line(fleet, workload, &both);
        if further.nodes.is_empty() {
            line = further;
        }
    }
    Replacement { nodes: line.nodes.into_iter().map(str::to_owned).collect(), reasons: line.reasons }
}

#[cfg(test)]
mod tests;
