//! The Actors page: a sortable list of a node's actors, with its filters stored in the URL.

use maud::{Markup, html};
use postroad_host::output::format;

use super::{
    parts::{hidden_filters, pager},
    table,
};
use crate::{
    console::{
        grid,
        page::{Page, read},
    },
    model::{
        actors::{Actors, WINDOWS},
        query::Query,
    },
};

pub const PAGE: Page = Page {
    path: "/actors",
    name: "Actors",
    key: Some('a'),
    terminal_key: Some('2'),
    of_a_node: true,
    html: Some(|output, query| {
        let actors: Actors = read(output)?;
        Ok((format!("Actors of {}", actors.node), render(&actors, query)))
    }),
    grids: Some(|output| Ok(vec![grid::actors(&read(output)?)])),
    ..Page::EMPTY
};

const STATES: [(&str, &str); 5] = [
    ("", "all states"),
    ("busy", "busy"),
    ("waiting", "with waiting events"),
    ("restarted", "restarted"),
    ("down", "down"),
];

fn render(page: &Actors, query: &Query) -> Markup {
    html! {
        div.head {
            h1 { (page.node) small {
                @if page.found == page.total { (format::count(page.total as u64)) " actors" }
                @else { (format::count(page.found as u64)) " of " (format::count(page.total as u64)) " actors" }
            } }
            form.search role="search" {
                (hidden_filters(query, &["q", "kind", "status", "window", "from"]))
                input type="search" name="q" value=(query.get("q")) placeholder="Search paths and kinds" aria-label="Search" autocomplete="off";
                select name="kind" aria-label="Behavior" {
                    option value="" { "all behaviors" }
                    @for kind in &page.kinds { option value=(kind) selected[kind == query.get("kind")] { (kind) } }
                }
                select name="status" aria-label="State" {
                    @for (value, word) in STATES { option value=(value) selected[value == query.get("status")] { (word) } }
                }
                select name="window" aria-label="Window" {
                    @for window in WINDOWS { option value=(window) selected[window == page.window] { "last " (window) " s" } }
                }
                button { "Show" }
            }
        }
        @if page.rows.is_empty() {
            p.empty { "No actor matches. " a href=(query.only(&["node"]).address("/actors")) { "Show all" } }
        } @else {
            (table::body(&grid::actors(page), query))
            (pager(page.first, page.limit, page.found, query))
        }
        p.note { "Wait times, turns per second and busy percentages cover the last " (page.window) " s. Wait times are rounded to powers of two." }
    }
}
