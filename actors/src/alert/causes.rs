//! Finds the problems that a lost node or relay could explain. The notifier confirms each match by comparing start
//! times.

use std::collections::BTreeMap;

use postroad_cluster::{
    alert::{message::Problem, notifier::Causes},
    id::{Name, NodeId, Role},
    state::ClusterState,
};
use postroad_core::collect::Collect;

/// The possible root cause of a problem.
enum Source {
    /// The loss of one of these nodes.
    Nodes(Vec<NodeId>),
    /// The loss of this node, or of its relay alone.
    Relay(NodeId),
    AnyRelay,
    /// The loss of one of these nodes, or of the last relay.
    Path(Vec<NodeId>),
}

/// The problems that report a lost node or relay. A problem that only one node reports never counts as a loss, because
/// that node could then hide other problems as its consequences.
struct Outages<'a> {
    nodes: BTreeMap<NodeId, &'a Problem>,
    relays: BTreeMap<NodeId, &'a Problem>,
    has_no_relay: bool,
}

pub(super) fn find(problems: &[Problem], state: &ClusterState) -> Causes {
    let ids: BTreeMap<&str, NodeId> = state.nodes.iter().map(|(id, node)| (node.name.as_str(), *id)).collect_map();
    let fleet_problems = || problems.iter().filter(|problem| problem.reporter().is_none());
    let lost = |codes: &[&str]| {
        let found = fleet_problems().filter(|problem| codes.contains(&problem.code.as_str()));
        found.filter_map(|problem| Some((*ids.get(name(problem))?, problem))).collect_map()
    };
    let nodes = lost(&["NODE_SILENT", "CONTROL_SILENT"]);
    let mut relays = lost(&["RELAY_UNREACHABLE"]);
    let has_relay = |id: &NodeId| state.nodes.get(id).is_some_and(|node| node.roles.contains(&Role::Relay));
    for (id, problem) in &nodes {
        if has_relay(id) || relays.contains_key(id) {
            relays.insert(*id, *problem);
        }
    }
    let outages =
        Outages { nodes, relays, has_no_relay: fleet_problems().any(|problem| problem.code == "RELAYS_NONE") };
    let explained = |problem: &Problem| {
        let cause = outages.cause(source(problem, &ids, state)?);
        Some((problem.key(), cause.map(Problem::key)))
    };
    problems.iter().filter_map(explained).collect_map()
}

/// Maps each stale copy to the loss of its standby, which a drain usually leaves on the drained node. Only maintenance
/// uses this. After an unplanned loss, a stale copy gets its own alert.
pub(super) fn find_stale_copies<'a>(problems: &[Problem], standby_of: impl Fn(&str) -> Option<&'a Name>) -> Causes {
    let fleet_problems = || problems.iter().filter(|problem| problem.reporter().is_none());
    let explained = |problem: &Problem| {
        let standby = standby_of(name(problem))?;
        let mut losses = fleet_problems().filter(|loss| matches!(loss.code.as_str(), "NODE_SILENT" | "CONTROL_SILENT"));
        let loss = losses.find(|loss| name(loss) == standby.as_str())?;
        Some((problem.key(), Some(loss.key())))
    };
    fleet_problems().filter(|problem| problem.code == "WORKLOAD_COPY_STALE").filter_map(explained).collect_map()
}

pub(super) fn standby<'a>(state: &'a ClusterState, workload: &str) -> Option<&'a Name> {
    let record = state.workloads.workloads.get(&workload.parse::<Name>().ok()?)?;
    let standby = record.ownership.as_ref()?.standby?;
    Some(&state.nodes.get(&standby)?.name)
}

/// The name in a subject such as `relay fra-1` or `link sql on web-1`.
fn name(problem: &Problem) -> &str {
    problem.subject.split(' ').nth(1).unwrap_or_default()
}

/// Returns `None` if no loss can explain the problem. A route without a server is a separate problem (MH-27).
fn source(problem: &Problem, ids: &BTreeMap<&str, NodeId>, state: &ClusterState) -> Option<Source> {
    let node = |name: &str| ids.get(name).copied();
    let named = || name(problem).parse::<Name>().ok();
    Some(match problem.code.as_str() {
        "RELAY_UNREACHABLE" => Source::Nodes(vec![node(name(problem))?]),
        "MEDIA_BALANCER_SILENT" => Source::Nodes(vec![node(problem.reporter()?)?]),
        "SESSION_DOWN" | "RELAY_STALE" | "RELAY_REVOCATION_PENDING" => Source::Relay(node(name(problem))?),
        "RELAYS_NONE"
        | "RELAYS_ONE"
        | "RELAYS_NOT_INDEPENDENT"
        | "RELAYS_ON_CONTROL"
        | "CIRCUIT_NO_SPARE"
        | "WORKLOAD_FEW_VOTERS" => Source::AnyRelay,
        "SESSIONS_NONE" | "LINK_UNREGISTERED" => Source::Path(Vec::new()),
        "LINK_DOWN" => {
            let link = &state.links.values().find(|link| link.name.as_str() == name(problem))?.spec;
            Source::Path(link.consumers.keys().copied().chain([link.target]).collect())
        }
        "WORKLOAD_DOWN" | "WORKLOAD_FEW_COPIES" | "WORKLOAD_NO_SPARE" | "WORKLOAD_UNFENCED" => {
            let workload = state.workloads.workloads.get(&named()?)?;
            Source::Path(workload.targets().chain(workload.spec.on.iter().copied()).collect())
        }
        "ADDRESS_FAILING" if problem.subject.starts_with("workload ") => {
            Source::Nodes(state.workloads.workloads.get(&named()?)?.spec.consumers.keys().copied().collect())
        }
        "SERVER_UNREACHABLE" | "SERVER_BLOCKED" | "SERVER_MARKED" => {
            Source::Nodes(vec![state.health.servers.get(&named()?)?.spec.node?])
        }
        _ => return None,
    })
}

impl<'a> Outages<'a> {
    /// The loss that caused a problem with this source. If several match, the most recent one is chosen.
    fn cause(&self, source: Source) -> Option<&'a Problem> {
        let last_of = |nodes: Vec<NodeId>| {
            nodes.iter().filter_map(|node| self.nodes.get(node).copied()).max_by_key(|problem| problem.since)
        };
        let last_relay = self.relays.values().copied().max_by_key(|problem| problem.since);
        match source {
            Source::Nodes(nodes) => last_of(nodes),
            Source::Relay(node) => self.relays.get(&node).copied(),
            Source::AnyRelay => last_relay,
            Source::Path(nodes) => last_of(nodes).or(last_relay.filter(|_| self.has_no_relay)),
        }
    }
}

#[cfg(test)]
mod tests {
    use core::time::Duration;

    use postroad_cluster::alert::{
        maintenance::withhold,
        message::{Consequences, Severity},
    };
    use postroad_core::time::WallTime;

    use super::*;

    fn at(minute: u64) -> WallTime {
        WallTime(0).after(Duration::from_mins(minute))
    }

    fn problem(code: &str, subject: &str, minute: u64) -> Problem {
        Problem {
            code: code.to_owned(),
            subject: subject.to_owned(),
            severity: Severity::AtRisk,
            since: at(minute),
            message: String::new(),
            hint: String::new(),
            consequences: Consequences::default(),
        }
    }

    #[test]
    fn stale_copy_is_withheld_only_while_its_standby_is_in_maintenance() {
        let drained: Name = "fra-1".parse().unwrap();
        // fra-1 goes offline at minute 10.
        for (standby, stale_since, now, is_sent) in
            [("fra-1", 25, 26, false), ("fra-1", 25, 41, true), ("fra-1", 5, 26, true), ("par-1", 25, 26, true)]
        {
            let standby: Name = standby.parse().unwrap();
            let stale = problem("WORKLOAD_COPY_STALE", "workload shop", stale_since);
            let mut problems = vec![problem("CONTROL_SILENT", "control fra-1", 10), stale.clone()];
            let causes = find_stale_copies(&problems, |_| Some(&standby));
            withhold(&mut problems, &causes, [&drained].into_iter(), at(now));
            assert_eq!(problems.contains(&stale), is_sent, "{standby}, stale at {stale_since}, now {now}");
        }
    }
}
