//! The overview as HTML: workloads and links first, then what is wrong, the nodes, the control plane and the relays.

use std::collections::BTreeMap;

use maud::{Markup, html};
use postroad_actors::{problem::Problem, workload::status::WorkloadStatus};
use postroad_core::time::WallTime;
use postroad_host::output::{errors::Failure, format};

use super::table::{body, section};
use crate::{
    console::{
        grid::{self, overview::severity_style},
        page::{Page, read},
    },
    model::{
        diagnosis,
        incidents::{Incident, incidents},
        links::Links,
        overview::Overview,
        query::Query,
    },
};

pub const PAGE: Page = Page {
    path: "/",
    name: "Overview",
    key: Some('o'),
    terminal_key: Some('1'),
    html: Some(|output, query| Ok(("Overview".to_owned(), render(&read(output)?, query)))),
    grids: Some(|output| Ok(grid::overview(&read(output)?))),
    ..Page::EMPTY
};

/// Alerts of one code that are shown unfolded. More of them have a common cause, which they would push off the screen.
const OF_ONE_CODE_SHOWN: usize = 3;

/// The workloads and the links that the overview shows, the worst first. Their own pages have all.
pub(crate) const ROWS_SHOWN: usize = 8;

/// What the fleet runs. It stands above the page, and has its own sources, since every frame loads the overview.
pub(crate) fn running(workloads: Result<&[WorkloadStatus], &Failure>, links: Result<&Links, &Failure>) -> Markup {
    let query = Query::default();
    let part = |title: &str, path: &str, found: Result<(usize, grid::Grid), &Failure>| {
        html! { section {
            h2 { a href=(path) { (title) } @if let Ok((total, _)) = &found { small { (total) } } }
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
    let summary =
        |all: &[WorkloadStatus]| (all.len(), grid::workload::summary(&grid::workload::worst_first(all, ROWS_SHOWN)));
    html! {
        (part("Workloads", "/workloads", workloads.map(summary)))
        (part("Links", "/links", links.map(|page| (page.excerpt.total, grid::traffic::links(page)))))
    }
}

fn render(overview: &Overview, query: &Query) -> Markup {
    let flows: Vec<_> =
        grid::overview::refusals(overview).into_iter().chain(grid::overview::stalls(overview)).collect();
    let incidents = incidents(&overview.problems);
    html! {
        @if !incidents.is_empty() { (alerts(&incidents, overview.now)) }
        (stats(overview, incidents.len()))
        (section(&grid::overview::nodes(&overview.cards), query))
        div.columns {
            @if let Some(view) = &overview.control { (section(&grid::control::summary(view, overview.now), query)) }
            (section(&grid::overview::relays(&overview.relays, &overview.cards).done(), query))
        }
        @for note in diagnosis::notes(overview) { p.remark.note { "Note: " (note) } }
        @if let Some(lanes) = grid::overview::lanes(&overview.cards) { (section(&lanes, query)) }
        @if !flows.is_empty() { div.columns { @for grid in &flows { (section(grid, query)) } } }
    }
}

/// How many nodes of one role may still fail, if that is known.
fn tolerated_losses(role: &str, count: Option<u64>) -> Markup {
    let count = count.map_or_else(|| "–".to_owned(), format::count);
    html! {
        div { dt { (role) } dd { (count) small { " may fail" } } }
    }
}

fn stats(overview: &Overview, alerts: usize) -> Markup {
    let relays = &overview.relays;
    let flows = overview.flows.fleet.unwrap_or(overview.flows.open);
    html! {
        dl.figures {
            (tolerated_losses("control nodes", overview.can_lose.controls))
            (tolerated_losses("relays", Some(overview.can_lose.relays)))
            div { dt { "relays ready" } dd { (relays.ready) small { " of " (relays.list.len()) } } }
            div { dt { a href="/links" { "links" } } dd { (format::count(overview.links as u64)) } }
            div { dt { "connections" } dd { (format::count(flows)) } }
            @if overview.health.servers > 0 {
                @let reached = overview.health.servers - overview.health.hidden.min(overview.health.servers);
                div { dt { a href="/health" { "servers reached" } } dd.(if overview.health.hidden > 0 { "bad" } else { "" }) { (reached) small { " of " (overview.health.servers) } } }
            }
            div { dt { "alerts" } dd.(if alerts == 0 { "" } else { severity_style(overview.severity).class() }) {
                (alerts)
            } }
        }
    }
}

fn alerts(problems: &[Incident<'_>], now: WallTime) -> Markup {
    let mut by_code = BTreeMap::<&str, Vec<&Incident<'_>>>::new();
    let mut shown = Vec::new();
    for problem in problems {
        let same = by_code.entry(&problem.cause.code).or_default();
        same.push(problem);
        if same.len() <= OF_ONE_CODE_SHOWN {
            shown.push(problem);
        }
    }
    by_code.retain(|_, same| same.len() > OF_ONE_CODE_SHOWN);
    html! {
        section.alerts aria-labelledby="alerts" {
            h2 #alerts { "Alerts" small { (problems.len()) } }
            ol { @for problem in shown { (alert(problem, now)) } }
            @for (code, same) in by_code {
                details.note data-keep=(code) {
                    summary { (same.len() - OF_ONE_CODE_SHOWN) " more with the code " (code) }
                    ol { @for problem in &same[OF_ONE_CODE_SHOWN..] { (alert(problem, now)) } }
                }
            }
        }
    }
}

fn alert(incident: &Incident<'_>, now: WallTime) -> Markup {
    let problem = incident.cause;
    let consequence = |problem: &Problem| html! { p { (problem.message) " " code { (problem.code) } } };
    html! {
        li.(severity_style(incident.severity()).class()) {
            p { b { (problem.subject) } span.muted { " for " (format::duration(now.since(problem.since))) } code { (problem.code) } }
            p { (problem.message) }
            p.next { (problem.hint) }
            @if !incident.consequences.is_empty() {
                details data-keep=(problem.subject) {
                    summary { (format::plural(incident.consequences.len() as u64, "consequence")) }
                    @for problem in &incident.consequences { (consequence(problem)) }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use postroad_actors::problem::Severity;

    use super::*;

    #[test]
    fn a_figure_says_how_many_nodes_may_fail() {
        let figure = tolerated_losses("relays", Some(1)).into_string();
        assert_eq!(figure, "<div><dt>relays</dt><dd>1<small> may fail</small></dd></div>");
    }

    #[test]
    fn a_flood_of_one_code_is_folded_and_hides_no_other() {
        let problem = |code: &str| Problem {
            severity: Severity::Failing,
            code: code.to_owned(),
            subject: String::new(),
            since: WallTime(0),
            message: String::new(),
            hint: String::new(),
            local: false,
        };
        let problems = [vec![problem("LINK_DOWN"); 100], vec![problem("CLOCK_WRONG")]].concat();
        let page = alerts(&incidents(&problems), WallTime(0)).into_string();
        let (open, folded) = page.split_once("<details").unwrap();
        assert_eq!((open.matches("<li").count(), folded.matches("<li").count()), (4, 97));
        assert!(open.contains("CLOCK_WRONG") && folded.contains("97 more with the code LINK_DOWN"), "{page}");
    }
}
