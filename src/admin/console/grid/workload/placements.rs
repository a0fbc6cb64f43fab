//! The tables for one workload's nodes: where its replicas run, and the underlying epochs and votes.

use postroad_api::status::workload::{ReplicaStatus, WorkloadStatus};
use postroad_core::time::WallTime;
use postroad_host::output::format::{bytes, plural, relative_time};

use crate::{
    console::grid::{Cell, CellStyle, Grid, Layout, State, Target, cell},
    model::query::Query,
};

/// A link to an actor on a node. `path` is relative to the node's root supervisor.
pub(in crate::console) fn actor(label: &str, path: &str, node: &str) -> Cell {
    cell(label).to(Target::Page(format!("/actor/node/{path}"), Query::default().with("node", node)))
}

pub(in crate::console) fn placements(status: &WorkloadStatus, now: WallTime) -> Grid {
    let placements = status.placements();
    let rows = placements.iter().map(|(node, progress)| {
        let replica = status.replicas.iter().find(|replica| replica.node == *node);
        (node, progress, replica)
    });
    let mut columns = Grid::default()
        .class("traffic")
        .empty("No replicas are running.")
        .lines(problems(status, now))
        .of(rows)
        .column("node", |(node, _, replica)| state(replica).named(cell(node).to(Target::Node(node.clone()))))
        .column("replica", |(_, progress, replica)| describe(progress, replica));
    if status.replicas.iter().any(|replica| !replica.services.is_empty()) {
        columns = columns.column("services", |(.., replica)| replica.map(services));
    }
    columns
        .column("started", |(.., replica)| replica.map(|replica| relative_time(replica.since, now)))
        .column("CPU", |(.., replica)| {
            replica.and_then(|replica| replica.usage.cpu_percent).map(|percent| format!("{percent} % of a core"))
        })
        .column("memory", |(.., replica)| replica.and_then(|replica| replica.usage.memory_bytes).map(bytes))
        .column("actors", |(.., replica)| replica.map(|replica| actors(status, &replica.node)))
        .rows(|(node, ..), row| row.key = Some(format!("node {node}")))
        .done()
}

fn state(replica: Option<&ReplicaStatus>) -> State {
    match replica {
        None => State::Quiet,
        Some(replica) if replica.is_stopping() => State::Quiet,
        Some(replica) if replica.obstacle.is_some() || replica.failed_check.is_some() => State::Warn,
        Some(_) => State::Good,
    }
}

/// A replica's progress. If the replica is not healthy yet, this adds the reason, which the progress text omits.
fn describe(progress: &str, replica: Option<&ReplicaStatus>) -> Cell {
    let mut lines = vec![cell(progress)];
    if let Some(replica) = replica
        && let Some(obstacle) = &replica.obstacle
        && !replica.is_stopping()
    {
        lines.push(cell(obstacle).style(CellStyle::Warn));
    }
    Cell::list(lines).layout(Layout::Wrap)
}

fn services(replica: &ReplicaStatus) -> Cell {
    let mut lines = Vec::new();
    for service in &replica.services {
        let mut line = cell(format!("{} {}", service.name, service.state));
        if service.restarts > 0 {
            line = line.and(format!(", {}", plural(service.restarts.into(), "restart")));
        }
        lines.push(line.style_if(service.has_trouble, CellStyle::Warn));
    }
    Cell::list(lines).layout(Layout::Wrap)
}

/// Links to the actor that runs a replica and to the actor that checks its health.
fn actors(status: &WorkloadStatus, node: &str) -> Cell {
    let name = &status.name;
    let runner = if status.voters.is_empty() { "placement" } else { "claimant" };
    let checker = actor("checker", &format!("checkers/{name}"), node);
    actor(runner, &format!("{runner}s/{name}"), node).and(", ").and(checker)
}

fn problems(status: &WorkloadStatus, now: WallTime) -> Vec<Cell> {
    let mut lines = Vec::new();
    for candidate in &status.candidates {
        if let Some((at, why)) = &candidate.failure {
            lines.push(format!("On {}, {}: {why}", candidate.node, relative_time(*at, now)));
        }
    }
    for kill in &status.killed {
        lines.push(format!("Killed on {} {}: {}", kill.node, relative_time(kill.at, now), kill.reason));
    }
    for (node, why) in &status.unlinked {
        lines.push(format!("On {node}: {why}"));
    }
    if let Some(original) = &status.original
        && let Some(problem) = &original.problem
    {
        lines.push(format!("Its original {} on {}: {problem}", original.name, original.node));
    }
    lines.into_iter().map(|line| cell(line).style(CellStyle::Warn)).collect()
}

/// The nodes that may run the workload, each with the epoch of its replica.
pub(in crate::console) fn candidates(status: &WorkloadStatus) -> Grid {
    Grid::default()
        .of(&status.candidates)
        .column("node", |candidate| &candidate.node)
        .column("state", |candidate| cell(candidate.obstacle.as_deref().unwrap_or("eligible")).layout(Layout::Wrap))
        .column(">epoch", |candidate| {
            let replica = status.replicas.iter().find(|replica| replica.node == candidate.node);
            replica.map(|replica| replica.epoch.to_string())
        })
        .done()
}

pub(in crate::console) fn votes(status: &WorkloadStatus) -> Grid {
    let path = format!("voters/{}", status.name);
    Grid::default()
        .of(&status.voters)
        .column("relay", |voter| actor(&voter.relay, &path, &voter.relay))
        .column("vote", |voter| cell(voter.vote()).layout(Layout::Wrap))
        .done()
}
