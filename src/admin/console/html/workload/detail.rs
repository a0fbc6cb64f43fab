//! The page for one workload. It shows what matters during an incident first: the workload's state, its alerts, and the
//! operation that would help. Charts and logs follow, and then its fault tolerance, restore points and revisions.

use std::collections::BTreeSet;

use maud::{Markup, html};
use postroad_api::status::workload::{WorkloadState, WorkloadStatus};
use postroad_cluster::{printable::some, workload::container::ContainerKind};
use postroad_core::{collect::Collect as _, time::WallTime};
use postroad_host::output::{errors::Failure, format};

use super::{
    buttons, progress,
    remedy::{self, Slowdown},
};
use crate::{
    api::types::{Workload, WorkloadHistory, WorkloadPage, WorkloadRevision},
    console::{
        chart,
        grid::{
            self, Cell,
            workload::placements::{self, actor},
        },
        html::{
            alerts, logs,
            operation::{button, primary_button},
            table::{body, parts},
        },
        operate::catalog,
    },
    model::{losses, overview::Overview, query::Query, survival, usage::Usage},
};

/// How many ingress actors are linked. In a large cluster, every node may serve a URL.
const INGRESSES_SHOWN: usize = 3;

/// Renders the full page.
pub(in crate::console) fn render(
    workload: &Workload,
    overview: Option<&Overview>,
    history: Result<&WorkloadHistory, &Failure>,
    usage: Result<&Usage, &Failure>,
    query: &Query,
) -> Markup {
    let name = workload.name.as_str();
    let now = time_of(history.ok());
    let leader = leader_of(overview);
    let nodes = choices("Placement", "on", nodes_with_output(workload), name, query);
    html! {
        (top(workload, overview, history.ok(), usage.ok(), query))
        section #charts {
            h2 { "Last hour" }
            (nodes)
            @match usage {
                Ok(usage) => { (chart::usage::charts(usage, &deploys(workload))) }
                Err(failure) => { (unknown(failure)) }
            }
        }
        section #logs {
            h2 { "Logs" }
            div { (nodes) (choices("Service", "service", services(workload), name, query)) }
            (logs::pane(name, query))
        }
        @if let Some(status) = &workload.status {
            section #survival {
                h2 { "Fault tolerance" }
                ul { @for line in survives(status) { li { (line) } } }
            }
            (copies(status, leader, now, query))
        }
        section #revisions {
            h2 { "Revisions" small { a href={ "/rollouts/" (name) } { "and their rollouts" } } }
            @match history {
                Ok(history) => { (body(&revisions(history), query)) }
                Err(failure) => { (unknown(failure)) }
            }
            (responsible_actors(planner(leader).into_iter().collect(), query))
        }
    }
}

/// Renders the sections above the charts.
pub(super) fn top(
    workload: &Workload,
    overview: Option<&Overview>,
    history: Option<&WorkloadHistory>,
    usage: Option<&Usage>,
    query: &Query,
) -> Markup {
    let name = workload.name.as_str();
    let Some(status) = &workload.status else {
        return html! { section #summary { h1 { (name) } p.muted { "Its state is not known yet." } } };
    };
    let now = time_of(history);
    let state = grid::workload::state(status.state);
    let operations = progress::operations(&workload.spec, status, now);
    let leader = leader_of(overview);
    let slowdown = usage.and_then(|usage| remedy::slowdown(status, &usage.points));
    html! {
        section #summary {
            div.head {
                h1 { (name) small { (status.kind.map_or("process", ContainerKind::as_str)) } }
                p.state {
                    (parts(&state.named(status.state.as_str()), query))
                    small { (status.serving().count()) " of " (format::plural(status.wanted.into(), "replica")) }
                }
                p.offered { (offered(workload, status, history, slowdown.is_some())) }
            }
            @if let Some(reason) = &status.reason { p.reason.(state.class()) { (reason) } }
            @if let Some(slowdown) = slowdown { (describe_slowdown(slowdown)) }
            (addresses(status))
        }
        @if let Some(overview) = overview { (related_alerts(workload, status, overview)) }
        // Keep this section even when empty. Otherwise live updates would move the sections below, and reset the log's
        // scroll position.
        section #progress hidden[operations.is_empty()] {
            @for block in &operations { div.now { (block) } }
            (responsible_actors(planner(leader).into_iter().collect(), query))
        }
        (super::timeline::section(history, query))
        section #placements {
            h2 { "Where it runs" }
            (body(&placements::placements(status, now), query))
            details.note data-keep="votes" {
                summary { "Eligible nodes, epochs and votes" }
                div.columns {
                    div { (body(&placements::candidates(status), query)) }
                    div { (body(&placements::votes(status), query)) }
                }
            }
            (responsible_actors(planner(leader).into_iter().chain(ingresses(status)).collect(), query))
        }
    }
}

/// The node that runs the planner.
fn leader_of(overview: Option<&Overview>) -> Option<&str> {
    overview?.cards.iter().find(|card| card.leads).map(|card| card.name.as_str())
}

/// The workload's buttons. The operation that would help comes first and stands out.
fn offered(workload: &Workload, status: &WorkloadStatus, history: Option<&WorkloadHistory>, is_slow: bool) -> Markup {
    let name = workload.name.as_str();
    let helpful = match remedy::choose(status) {
        Some((_, operation)) => Some(operation.id),
        None if status.state == WorkloadState::Stopped => Some(catalog::START.id),
        None => is_slow.then_some(catalog::ROLL_BACK.id),
    };
    let available = buttons::available_operations(workload, status, history).into_iter();
    let (primary, others): (Vec<_>, Vec<_>) = available.partition(|(_, operation)| Some(operation.id) == helpful);
    html! {
        @for (label, operation) in &primary { (primary_button(label, operation, name)) }
        @for (label, operation) in &others { (button(label, operation, name)) }
    }
}

fn describe_slowdown(slowdown: Slowdown) -> Markup {
    html! {
        p.reason.warn {
            "p95 latency rose from " (chart::usage::latency(slowdown.before_ms)) " to "
            (chart::usage::latency(slowdown.after_ms)) " after revision " (slowdown.revision) " was deployed at "
            (format::time_of_day(slowdown.deployed)) "."
        }
    }
}

/// The alerts about the workload, and about the hosts that run it, have run it, or are listed for it.
fn related_alerts(workload: &Workload, status: &WorkloadStatus, overview: &Overview) -> Markup {
    let mut hosts = nodes_with_output(workload);
    hosts.extend(status.unreached.iter().map(|(node, _)| node.as_str()));
    let incidents = alerts::select(overview, |problem| {
        alerts::is_about_workload(problem, status.name.as_str())
            || (alerts::is_host(problem) && hosts.contains(problem.name()))
    });
    // The buttons are already next to the workload's name.
    alerts::render(&incidents, overview, &[])
}

/// The current time. Prefers the cluster's clock, because the console may run on another machine.
fn time_of(history: Option<&WorkloadHistory>) -> WallTime {
    history.map_or_else(format::now, |history| history.now)
}

fn unknown(failure: &Failure) -> Markup {
    html! { p.empty { "Unknown: " (failure.message) } }
}

fn planner(leader: Option<&str>) -> Option<Cell> {
    leader.map(|leader| actor_on("planner", "planner", leader))
}

fn actor_on(kind: &str, path: &str, node: &str) -> Cell {
    actor(&format!("{kind} on {node}"), path, node)
}

/// The footer of a section, which links to the actors responsible for it.
fn responsible_actors(actors: Vec<Cell>, query: &Query) -> Markup {
    let all = actors.into_iter().reduce(|all, actor| all.and(", ").and(actor));
    html! { @if let Some(all) = &all { p.note.deciders { "Actors: " (parts(all, query)) } } }
}

/// Whether an address can be rendered as a link. Only HTTP and HTTPS are allowed, as the text comes from another node.
fn is_link(address: &str) -> bool {
    (address.starts_with("http://") || address.starts_with("https://")) && !address.contains('*')
}

fn ingresses(status: &WorkloadStatus) -> impl Iterator<Item = Cell> {
    let urls = status.addresses.iter().filter(|(address, _)| address.contains("://"));
    let nodes: BTreeSet<&String> = urls.flat_map(|(_, nodes)| nodes).collect_set();
    nodes.into_iter().take(INGRESSES_SHOWN).map(|node| actor_on("ingress", "ingress", node))
}

fn addresses(status: &WorkloadStatus) -> Markup {
    html! {
        ul.addresses {
            @for (address, nodes) in &status.addresses {
                li {
                    @if is_link(address) { a href=(address) rel="noreferrer" { (address) } } @else { (address) }
                    @if !nodes.is_empty() { small { " on " (some(nodes)) } }
                }
            }
            @if status.addresses.is_empty() { li.muted { "This workload has no address." } }
            @for (node, why) in &status.closed { li.warn { "Not on " (node) " now: " (why) } }
        }
    }
}

fn survives(status: &WorkloadStatus) -> Vec<String> {
    let lines = losses::lines(status);
    if !lines.is_empty() {
        return lines;
    }
    let why = match status.state {
        WorkloadState::Unknown => survival::UNKNOWN,
        _ => "The forecast is available once the workload is running.",
    };
    vec![why.to_owned()]
}

/// The nodes that run the workload or may have run it before. The cause of a failover is in a former node's log.
fn nodes_with_output(workload: &Workload) -> BTreeSet<&str> {
    let mut nodes: Vec<&String> = workload.spec.on.iter().collect();
    if let Some(status) = &workload.status {
        let failed = status.candidates.iter().filter(|candidate| candidate.failure.is_some());
        nodes.extend(failed.map(|candidate| &candidate.node));
        nodes.extend(status.replicas.iter().map(|replica| &replica.node));
        nodes.extend(status.killed.iter().map(|kill| &kill.node));
        nodes.extend(&status.ran_last);
    }
    nodes.into_iter().map(String::as_str).collect_set()
}

fn services(workload: &Workload) -> BTreeSet<&str> {
    let project = workload.spec.containers.iter().filter(|containers| containers.kind == ContainerKind::Compose);
    project.flat_map(|project| project.images.keys()).map(String::as_str).collect_set()
}

/// A row of links that each set the query parameter `key`. It is omitted if there is nothing to choose from.
fn choices<'a>(label: &str, key: &str, mut values: BTreeSet<&'a str>, workload: &str, query: &'a Query) -> Markup {
    let chosen = query.get(key);
    if !chosen.is_empty() {
        values.insert(chosen);
    } else if values.len() < 2 {
        return Markup::default();
    }
    let path = format!("/workloads/{workload}");
    html! {
        nav.choices aria-label=(label) {
            span { (label) }
            @for value in std::iter::once("").chain(values) {
                a href=(query.with(key, value).address(&path)) aria-current=[(value == chosen).then_some("true")] {
                    @if value.is_empty() { "all" } @else { (value) }
                }
            }
        }
    }
}

fn copies(status: &WorkloadStatus, leader: Option<&str>, now: WallTime, query: &Query) -> Markup {
    if !status.has_data && status.backup.is_none() {
        return Markup::default();
    }
    let columns = ["owner", "standby", "copy age", "size", "last pause", "sending"];
    let page = WorkloadPage { now, workloads: vec![status.clone()] };
    let standby = grid::data::data(&page).map(|grid| grid.select(&columns));
    html! {
        section #copies {
            h2 { "Copies and backups" }
            @if let Some(standby) = &standby {
                (body(standby, query))
                h3 { "Restore points" }
            }
            (body(&grid::backups::restore_points(status, now), query))
            p { (deletions(status, query)) }
            (responsible_actors(actors_of_data(status, leader), query))
        }
    }
}

/// The buttons that delete the data that a promotion or a restore set aside.
fn deletions(status: &WorkloadStatus, query: &Query) -> Markup {
    let name = status.name.as_str();
    let mut buttons = Cell::default();
    for replaced in status.data.iter().flat_map(|data| &data.replaced) {
        let label = format!("Discard the old data on {}", replaced.node);
        buttons = buttons.and(grid::button_with(&label, &catalog::DISCARD_DATA, name, &[("discard", &replaced.node)]));
    }
    if status.kept_copies.iter().any(|copy| copy.kind.is_held()) {
        buttons = buttons.and(grid::button("Delete the held copies", &catalog::RELEASE_COPIES, name));
    }
    parts(&buttons, query)
}

fn actors_of_data(status: &WorkloadStatus, leader: Option<&str>) -> Vec<Cell> {
    let name = &status.name;
    let mut actors = Vec::new();
    if let Some(data) = &status.data {
        for node in std::iter::once(&data.owner).chain(&data.standby) {
            actors.push(actor_on("custodian", &format!("custodians/{name}"), node));
        }
    }
    if let Some(backup) = &status.backup {
        if let Some(host) = &backup.host {
            actors.push(actor_on("archivist", &format!("archivists/{name}"), host));
        }
        if let Some(leader) = leader {
            actors.push(actor_on("backups", "backups", leader));
        }
    }
    actors
}

fn revisions(history: &WorkloadHistory) -> grid::Grid {
    let change = |revision: &WorkloadRevision| grid::rollout::describe_revision(history, revision);
    grid::rollout::revisions(history, "runs", change).class("traffic")
}

/// When each revision started to replace another, in either a rollout or a rollback.
pub(super) fn deploys(workload: &Workload) -> Vec<(WallTime, u32)> {
    let mut deploys = Vec::new();
    for rollout in &workload.rollouts {
        if !rollout.is_manual_rollback {
            deploys.push((rollout.began, rollout.revision));
        }
        if let Some(began) = rollout.rollback_began {
            deploys.push((began, rollout.target()));
        }
    }
    deploys
}
