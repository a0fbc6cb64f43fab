//! The Overview page: the alerts, a diagram of the cluster, its workloads and links, and the nodes and their roles.

pub(super) mod fleet;
pub(super) mod picture;

use maud::{Markup, html};
use postroad_actors::workload::status::WorkloadStatus;
use postroad_host::output::{errors::Failure, format};

use super::{
    alerts,
    control::step_down,
    operation::button,
    table::{body, section, section_with_buttons},
};
use crate::{
    console::{
        grid::{self, overview::severity_style},
        operate::catalog,
        page::{Page, read},
    },
    model::{diagnosis, incidents::incidents, links::Links, overview::Overview, query::Query},
};

pub const PAGE: Page = Page {
    path: "/",
    name: "Overview",
    key: Some('o'),
    terminal_key: Some('1'),
    html: Some(|output, query| {
        let overview: Overview = read(output)?;
        Ok(("Overview".to_owned(), html! { (all_alerts(&overview, &[])) (render(&overview, query)) }))
    }),
    grids: Some(|output| Ok(grid::overview(&read(output)?))),
    ..Page::EMPTY
};

/// How many workloads and links the overview shows, worst first. Their own pages show all of them.
const ROWS_SHOWN: usize = 8;

/// Renders the full page. Workloads and links are fetched separately, because every page's frame loads the overview.
pub(crate) fn full_page(
    overview: &Overview,
    workloads: Result<&[WorkloadStatus], &Failure>,
    links: Result<&Links, &Failure>,
    query: &Query,
) -> Markup {
    let carried = links.map_or_default(|page| page.links.as_slice());
    let arranged = fleet::arrange(overview, workloads.unwrap_or_default(), carried);
    html! {
        (all_alerts(overview, workloads.unwrap_or_default()))
        (picture::draw(&arranged))
        (running(overview, workloads, links))
        (render(overview, query))
    }
}

fn all_alerts(overview: &Overview, workloads: &[WorkloadStatus]) -> Markup {
    alerts::render(&incidents(&overview.problems), overview, workloads)
}

fn running(
    overview: &Overview,
    workloads: Result<&[WorkloadStatus], &Failure>,
    links: Result<&Links, &Failure>,
) -> Markup {
    let query = Query::default();
    let part = |title: &str, path: &str, add: Markup, found: Result<(usize, grid::Grid), &Failure>| {
        html! { section id={ "overview-" (title.to_lowercase()) } {
            div.offers {
                h2 { a href=(path) { (title) } @if let Ok((total, _)) = &found { small { (total) } } }
                p { (add) }
            }
            @match &found {
                Ok((total, grid)) => {
                    (body(grid, &query))
                    @if *total > grid.rows.len() {
                        p.remark.note { a href=(path) { (total - grid.rows.len()) " more" } }
                    }
                }
                Err(failure) => p.empty { "Unknown: " (failure.message) },
            }
        } }
    };
    let summary = |all: &[WorkloadStatus]| {
        let shown = grid::workload::worst_first(all, ROWS_SHOWN);
        (all.len(), grid::workload::summary_with_problems(&shown, &overview.problems))
    };
    let first_links = |page: &Links| {
        let mut table = grid::traffic::links(page);
        table.rows.truncate(ROWS_SHOWN);
        (page.excerpt.total, table)
    };
    html! {
        (part("Workloads", "/workloads", Markup::default(), workloads.map(summary)))
        (part("Links", "/links", button("Add a link", &catalog::ADD_LINK, ""), links.map(first_links)))
    }
}

fn render(overview: &Overview, query: &Query) -> Markup {
    let flows: Vec<_> =
        grid::overview::refusals(overview).into_iter().chain(grid::overview::stalls(overview)).collect();
    let incidents = incidents(&overview.problems);
    let relay_buttons = html! {
        (button("Add a relay", &catalog::ADD_RELAY, ""))
        @if overview.relays.ready > 1 { (button("Rebalance", &catalog::REBALANCE, "")) }
    };
    html! {
        (stats(overview, incidents.len()))
        div id="overview-nodes" { (section(&grid::overview::nodes(&overview.cards), query)) }
        (section_with_buttons("overview-relays", &grid::overview::relays_with_buttons(overview), &relay_buttons, query))
        @if let Some(view) = &overview.control {
            @let members = grid::control::summary(view, overview.now);
            (section_with_buttons("overview-control", &members, &step_down(view), query))
        }
        div id="overview-notes" { @for note in diagnosis::notes(overview) { p.remark.note { "Note: " (note) } } }
        @if let Some(lanes) = grid::overview::lanes(&overview.cards) {
            div id="overview-lanes" { (section(&lanes, query)) }
        }
        @if !flows.is_empty() { div.columns id="overview-flows" { @for grid in &flows { (section(grid, query)) } } }
    }
}

/// How many more nodes of a role may fail, if that is known.
fn tolerated_losses(role: &str, count: Option<u64>) -> Markup {
    let note = if count == Some(0) { " spare: no redundancy left" } else { " spare" };
    let count = count.map_or_else(|| "–".to_owned(), format::count);
    html! {
        div { dt { (role) } dd { (count) small { (note) } } }
    }
}

fn stats(overview: &Overview, alerts: usize) -> Markup {
    let relays = &overview.relays;
    let flows = overview.flows.fleet.unwrap_or(overview.flows.open);
    html! {
        dl.figures id="overview-figures" {
            (tolerated_losses("control nodes", overview.can_lose.controls))
            (tolerated_losses("relays", Some(overview.can_lose.relays)))
            div { dt { "relays ready" } dd { (relays.ready) small { " of " (relays.list.len()) } } }
            div { dt { a href="/links" { "links" } } dd { (format::count(overview.links as u64)) } }
            div { dt { "connections" } dd { (format::count(flows)) } }
            @if overview.health.servers > 0 {
                @let reached = overview.health.servers - overview.health.hidden.min(overview.health.servers);
                div { dt { a href="/health" { "servers reachable" } } dd.(if overview.health.hidden > 0 { "bad" } else { "" }) { (reached) small { " of " (overview.health.servers) } } }
            }
            div { dt { "alerts" } dd.(if alerts == 0 { "" } else { severity_style(overview.severity).class() }) {
                (alerts)
            } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn running_workload_that_fails_for_its_clients_is_marked() {
        let mut overview = crate::model::diagnosis::tests::fleet();
        let workloads = [fleet::tests::workload(&serde_json::json!({ "state": "running" }))];
        let page = |overview: &Overview| running(overview, Ok(&workloads), Err(&Failure::usage(""))).into_string();
        assert!(!page(&overview).contains("failing for clients"));
        let problem = serde_json::json!({
            "severity": "failing", "code": "ADDRESS_FAILING", "subject": "workload shop", "message": "", "hint": "",
            "since": 0, "local": false,
        });
        overview.problems.push(serde_json::from_value(problem).unwrap());
        assert!(page(&overview).contains("failing for clients"));
    }

    #[test]
    fn shows_how_many_nodes_may_fail() {
        let figure = tolerated_losses("relays", Some(1)).into_string();
        assert_eq!(figure, "<div><dt>relays</dt><dd>1<small> spare</small></dd></div>");
        assert!(tolerated_losses("relays", Some(0)).into_string().contains("no redundancy left"));
    }
}
