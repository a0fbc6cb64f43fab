//! The Health page: the reachability matrix, current problems and their causes, and a slider for the last two hours.

use maud::{Markup, html};
use postroad_actors::health::status::{ServerHealth, ServerState};
use postroad_api::page::health::describe_host;
use postroad_core::time::WallTime;
use postroad_host::output::format::{self, time_of_day};

use super::{operation::button, table::section};
use crate::{
    console::{
        chart::{matrix, past},
        grid,
        operate::catalog,
        page::{Page, read},
    },
    model::{
        health::{
            Mesh,
            matrix::{CellKind, Matrix, Row},
        },
        query::Query,
    },
};

pub const PAGE: Page = Page {
    path: "/health",
    name: "Health",
    key: Some('h'),
    terminal_key: Some('7'),
    asks: Some(("past", "1")),
    html: Some(|output, query| Ok(("Health".to_owned(), render(&read(output)?, query)))),
    grids: Some(|output| Ok(grid::health::health(&read(output)?))),
    ..Page::EMPTY
};

/// How many servers are described below the matrix. The page's JSON has the rest.
const DESCRIBED_MAX: usize = 100;

/// How many verdict changes are listed.
const EVENTS_SHOWN: usize = 40;

fn render(mesh: &Mesh, query: &Query) -> Markup {
    let snapshot = query.number("at").and_then(|at| mesh.moment(WallTime(at)));
    let then = snapshot.map(|snapshot| mesh.at(snapshot));
    let shown = then.as_ref().unwrap_or(mesh);
    if mesh.servers.is_empty() && shown.servers.is_empty() {
        return html! { p.empty { "No servers yet. Add one: " code { "postroad health server add NAME --address HOST:PORT" } } };
    }
    let matrix = Matrix::new(shown);
    html! {
        (slider(mesh, then.as_ref()))
        (figures(&matrix))
        (picture(&matrix, then.is_some()))
        div.columns {
            (problem_servers(&matrix, shown.now))
            div { (ignored_probers(&matrix)) (section(&grid::health::changes(shown, EVENTS_SHOWN), query)) }
        }
        @if then.is_none() { (checkers(&mesh.servers)) }
    }
}

/// The slider for stepping through the leader's health history.
fn slider(mesh: &Mesh, then: Option<&Mesh>) -> Markup {
    let Some(first) = mesh.past.first() else { return html! {} };
    let at = then.map(|then| then.now);
    let to = |at: WallTime| Query::default().with("at", &at.0.to_string()).address("/health");
    let before = mesh.past.iter().rfind(|moment| at.is_none_or(|at| moment.at < at));
    let after = at.and_then(|at| mesh.past.iter().find(|moment| moment.at > at));
    html! {
        section.time.of-servers aria-label="Time travel" {
            form action="/health" {
                @if let Some(moment) = before { a rel="prev" href=(to(moment.at)) title="Previous change" data-key="[" { "◂" } } @else { span.muted { "◂" } }
                div.track {
                    (past::draw(mesh, at))
                    input type="range" name="at" min=(first.at.0) max=(mesh.now.0) step="1000" value=(at.unwrap_or(mesh.now).0) aria-label="Time" data-time="now";
                }
                @if let Some(moment) = after { a rel="next" href=(to(moment.at)) title="Next change" data-key="]" { "▸" } } @else { span.muted { "▸" } }
                output {
                    @match at {
                        Some(at) => { (time_of_day(at)) span.muted { " " (format::relative_time(at, mesh.now)) } },
                        None => { "now" span.muted { ", history since " (time_of_day(first.at)) } },
                    }
                }
                noscript { button { "Show" } }
                @if at.is_some() { a href="/health" { "Back to now" } }
            }
        }
    }
}

fn figures(matrix: &Matrix<'_>) -> Markup {
    let count = |is: fn(&ServerHealth) -> bool| matrix.rows.iter().filter(|row| is(row.server)).count();
    let hidden = count(|server| server.state < ServerState::Marked);
    let marked = count(|server| server.state == ServerState::Marked);
    let doubted = matrix.doubted().count();
    let class = |figure: usize, class: &'static str| if figure > 0 { class } else { "" };
    html! {
        dl.figures.small {
            div { dt { "servers" } dd { (matrix.rows.len()) } }
            div { dt { "receiving no new connections" } dd.(class(hidden, "bad")) { (format::nonzero(hidden as u64)) } }
            div { dt { "marked: others are preferred" } dd.(class(marked, "warn")) { (format::nonzero(marked as u64)) } }
            div { dt { "probers" } dd { (matrix.columns.len()) } }
            div { dt { "ignored probers" } dd.(class(doubted, "warn")) { (format::nonzero(doubted as u64)) } }
        }
    }
}

fn picture(matrix: &Matrix<'_>, is_past: bool) -> Markup {
    html! {
        section {
            h2 { "Reachability" small { "a row for each server, a column for each prober" } }
            @if matrix.columns.is_empty() {
                p.empty { "Results per prober are unavailable, because the leader did not respond." }
            } @else {
                @let strips = matrix::strips(matrix);
                div.picture {
                    @if strips.len() < matrix.rows.len() { div.scroll { (matrix::draw(matrix)) } }
                    @if !strips.is_empty() { (healthy(matrix, &strips)) }
                }
                p.legend {
                    @for kind in CellKind::ALL { span { (matrix::sample(kind)) (kind.as_str()) } }
                    span { "empty: not probed" }
                }
                @if is_past { p.note { "The history keeps only failures. Everything else is shown as reached." } }
            }
        }
    }
}

/// The healthy servers of a large cluster, drawn as strips.
fn healthy(matrix: &Matrix<'_>, strips: &[(&Row<'_>, Markup)]) -> Markup {
    let zones: Vec<&str> = matrix.zones.iter().map(|zone| zone.name.unwrap_or("no zone")).collect();
    let healthy = matrix.rows.iter().filter(|row| !row.needs_attention()).count();
    html! {
        h3 { (healthy) " healthy servers" small { "each with its probers in " (zones.join(", ")) } }
        div.strips { @for (row, strip) in strips { span title=(row.describe()) { span { (row.server.name) } (strip) } } }
        @if strips.len() < healthy { p.note { (healthy - strips.len()) " more are not shown." } }
    }
}

/// The servers that need attention, each with the cause and what would resolve it (MH-24).
fn problem_servers(matrix: &Matrix<'_>, now: WallTime) -> Markup {
    let rows: Vec<&Row<'_>> = matrix.rows.iter().filter(|row| row.needs_attention()).collect();
    html! {
        section.alerts {
            h2 { "Problems" small { (rows.len()) " of " (matrix.rows.len()) " servers" } }
            @if rows.is_empty() { p.empty { "All servers are reachable." } }
            @else { ol { @for row in rows.iter().take(DESCRIBED_MAX) { (server(row, now)) } } }
            @if rows.len() > DESCRIBED_MAX { p.note { (rows.len() - DESCRIBED_MAX) " more; see this page's JSON for the rest." } }
        }
    }
}

fn server(row: &Row<'_>, now: WallTime) -> Markup {
    let server = row.server;
    let class = if server.state < ServerState::Marked { "bad" } else { "warn" };
    html! {
        li.(class) id={ "server-" (server.name) } {
            p {
                b { (server.name) } " "
                @if server.state != ServerState::Ok { (server.state.as_str()) }
                @if let Some(since) = server.since.filter(|_| server.state != ServerState::Ok) { span.muted { " for " (format::duration(now.since(since))) } }
                @if let Some(zone) = &server.zone { span.tag { (zone) } }
                @for route in &server.routes { span.tag { "route " (route) } }
            }
            @if let Some(cause) = row.cause() { p { (cause) } }
            @if server.no_data { p { "No data: its node is unreachable. The host is powered off or cut off from the network." } }
            @if let Some((figures, badge)) = server.host.as_ref().map(describe_host) {
                p.muted { (figures) @if let Some(badge) = badge { span.tag { (badge) } } }
            }
            @if let Some(clears) = &server.clears { p.next { (clears) } }
            @if let Some(evidence) = server.evidence.as_ref().filter(|_| server.failures_now().is_some()) {
                details.muted data-keep=(server.name) { summary { "Votes at the last state change" } (evidence) }
            }
        }
    }
}

/// The checkers, and the servers that could become checkers. Only servers with a node are eligible.
fn checkers(servers: &[ServerHealth]) -> Markup {
    let with_node = servers.iter().filter(|server| server.node.is_some());
    let (marked, others): (Vec<&ServerHealth>, Vec<&ServerHealth>) = with_node.partition(|server| server.checker);
    html! {
        section id="checkers" {
            h2 { "Checkers" small { "a server that no checker can reach is considered blocked" } }
            @if marked.is_empty() { p.muted { "No server is a checker." } }
            @for server in &marked {
                p {
                    b { (server.name) } " "
                    // A server without an address can only be a checker.
                    @if server.address.is_some() { (button("Unmark", &catalog::UNMARK_CHECKER, &server.name)) }
                }
            }
            @if !others.is_empty() {
                details data-keep="checkers" {
                    summary { "Mark a server as a checker" }
                    p { @for server in &others { (button(&server.name, &catalog::MARK_CHECKER, &server.name)) } }
                }
            }
        }
    }
}

/// The probers whose votes are ignored, and the servers that are marked only because of them (MH-12).
fn ignored_probers(matrix: &Matrix<'_>) -> Markup {
    let doubted: Vec<_> = matrix.doubted().collect();
    let marked = matrix.rows.iter().filter(|row| row.is_doubtful).count();
    html! {
        @if !doubted.is_empty() { section.alerts {
            h2 { "Probers whose votes are ignored" small { (doubted.len()) } }
            ol { @for (name, doubt) in doubted { li.warn id={ "prober-" (name) } { p { b { (name) } ", " (doubt) } } } }
            @if marked > 0 { p.note { (marked) " servers are marked only because of them." } }
        } }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use postroad_api::status::health::HostReport;
    use postroad_cluster::health::view::HostFigures;

    use super::*;
    use crate::{
        console::html::{Frame, page},
        model::health::samples::{NOW, faulty, mesh},
    };

    /// Renders the page. If `POSTROAD_PAGES` is set to a directory, also writes the page there for manual inspection.
    fn shown(name: &str, mesh: &Mesh, query: &str) -> String {
        let query = Query::parse(query);
        let frame = Frame::new(None, "fra-1", "/health", &query);
        let page = page(&frame, "Health", &render(mesh, &query)).into_string();
        if let Some(directory) = std::env::var_os("POSTROAD_PAGES") {
            let file = std::path::Path::new(&directory).join(name).with_extension("html");
            std::fs::write(file, page.replace("\"/style.css\"", "\"style.css\"")).unwrap();
        }
        page
    }

    // MH-24
    #[test]
    fn each_fault_shows_cause_age_and_recovery_condition() {
        let mut mesh = faulty(12, 3);
        let figures = HostFigures { load_percent: 340, ..HostFigures::default() };
        let dead = mesh.servers.iter_mut().find(|server| server.name == "fra-2").unwrap();
        dead.host = Some(HostReport { figures, age_ms: 720_000, stale: true });
        let text = shown("small", &mesh, "");
        for part in [
            "id=\"server-fra-2\"",
            "10 of 10 independent probers do not reach it",
            "4 of 4 independent probers in one zone do not reach it",
            "powered off or cut off from the network",
            " probers currently fails (fra-4): connect: no answer within 5000 ms",
            "it ends once probers reach it 2 times in a row",
            "too few to judge do not reach it: fra-4",
            "id=\"prober-nyc-3\"",
            " for 12 min",
            "load 3.40 per core",
            "<span class=\"tag\">stale: 12 min old</span>",
        ] {
            assert!(text.contains(part), "{part} is not in\n{text}");
        }
        // The console's content security policy forbids inline styles.
        assert!(!text.contains(" style="), "{text}");
    }

    #[test]
    fn only_a_server_with_a_node_can_be_marked_as_a_checker() {
        let mut servers = faulty(5, 1).servers;
        servers.truncate(3);
        for server in &mut servers {
            server.node = Some(server.name.clone());
            server.address = Some("192.0.2.1:443".to_owned());
            server.checker = false;
        }
        servers[0].checker = true;
        servers[2].node = None;
        let text = checkers(&servers).into_string();
        assert_eq!(text.matches("/do/").count(), 2, "{text}");
        assert!(text.contains(&format!("/do/server/no-checker?of={}", servers[0].name)), "{text}");
        assert!(text.contains(&format!("/do/server/checker?of={}", servers[1].name)), "{text}");
    }

    #[test]
    fn slider_shows_earlier_state() {
        let mesh = faulty(12, 3);
        let at = NOW.before(Duration::from_mins(65));
        let text = shown("past", &mesh, &format!("at={}", at.0));
        assert!(text.contains("id=\"server-sgp-4\"") && !text.contains("id=\"server-fra-2\""), "{text}");
        assert!(text.contains("Back to now") && text.contains("1 h 5 min ago"), "{text}");
        assert!(text.contains(&format!("href=\"/health?at={}\"", at.0 - 30_000)), "{text}");
    }

    #[test]
    fn renders_page_for_any_fleet_size() {
        let one = shown("one", &mesh(&["a-1 o"]), "");
        assert!(one.contains("All servers are reachable"), "{one}");
        for (name, servers, zones) in [("five", 5, 1), ("thirty", 30, 3), ("large", 200, 4)] {
            let text = shown(name, &faulty(servers, zones), "");
            assert!(text.contains("class=\"matrix"), "{text}");
        }
        let none = Mesh { servers: Vec::new(), past: Vec::new(), ..mesh(&["a-1 o"]) };
        assert!(shown("none", &none, "").contains("No servers yet"));
        let unknown = &mut mesh(&["a-1 x", "a-2 o"]);
        unknown.servers.iter_mut().for_each(|server| server.probers.clear());
        assert!(shown("unjudged", unknown, "").contains("the leader did not respond"));
    }
}
