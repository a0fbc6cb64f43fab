//! The summary, which replaces every page for a browser that has no credential.

use maud::{Markup, html};
use postroad_actors::problem::Severity;
use postroad_host::output::{errors::Failure, format::duration};

use super::table::section;
use crate::{
    console::grid::{Cell, Grid, State, overview::severity_style, traffic, workload},
    model::{query::Query, summary::Summary},
};

/// Renders the summary. `sign_in` is the path that asks for a token, if this console has tokens.
pub(in crate::console) fn render(summary: Result<&Summary, &Failure>, sign_in: Option<&str>) -> Markup {
    html! {
        div.public {
            @if let Ok(summary) = summary {
                p.sentence.(severity_style(summary.severity).class()) role="status" {
                    b { (summary.cluster) }
                    span { (summary.severity.as_str()) }
                }
            }
            p.signed-out {
                "You are not signed in, so this page shows only names and states. To see everything, open the address \
                 that " code { "postroad console --web" } " prints"
                @if let Some(path) = sign_in { ", or " a href=(path) target="_self" { "sign in with a token" } }
                "."
            }
            @match summary {
                Ok(summary) => { @for grid in grids(summary) { (section(&grid, &Query::default())) } }
                Err(failure) => { (super::failure(failure)) }
            }
        }
    }
}

fn grids(summary: &Summary) -> [Grid; 4] {
    let alerts = Grid::new("Alerts")
        .empty("No alerts.")
        .of(&summary.problems)
        .column("alert", |problem| problem.code.clone())
        .column("severity", |problem| severity(problem.severity))
        .column("affects", |problem| problem.subject.clone().unwrap_or_default())
        .column("for", |problem| duration(summary.now.since(problem.since)));
    let hosts = Grid::new("Hosts")
        .of(&summary.cards)
        .column("host", |node| node.name.clone())
        .column(
            "state",
            |node| if node.reachable { severity(node.severity) } else { State::Silent.named("unreachable") },
        )
        .column("roles", |node| node.roles.iter().map(|role| role.as_str()).collect::<Vec<_>>().join(", "));
    let workloads = Grid::new("Workloads")
        .empty(if summary.workloads.is_some() { "No workloads." } else { "No control node responded." })
        .of(summary.workloads.iter().flatten())
        .column("workload", |row| row.name.to_string())
        .column("state", |row| workload::state(row.state).named(row.state.as_str()))
        .column("hosts", |row| row.nodes.join(", "));
    let omitted = summary.link_states.as_ref().map_or(0, |shown| summary.links.saturating_sub(shown.len()));
    let links = Grid::new("Links")
        .empty(if summary.link_states.is_some() { "No links." } else { "The nodes did not respond." })
        .lines((omitted > 0).then(|| format!("{omitted} more are not shown.").into()))
        .of(summary.link_states.iter().flatten())
        .column("link", |link| link.name.clone())
        .column("state", |link| traffic::state(link.state).named(link.state.as_str()));
    [alerts.done(), hosts.done(), workloads.done(), links.done()]
}

fn severity(severity: Severity) -> Cell {
    let state = match severity {
        Severity::Ok => State::Good,
        Severity::AtRisk => State::Warn,
        Severity::Degraded | Severity::Failing => State::Bad,
    };
    state.named(severity.as_str())
}
