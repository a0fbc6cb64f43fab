//! The Explain page: how each circuit ranks the relays, and what it would do if a relay failed.

use maud::{Markup, html};

use super::{parts::hidden_filters, table::section};
use crate::{
    console::{
        grid,
        page::{Page, read},
    },
    model::{explain::Explanation, query::Query},
};

pub const PAGE: Page = Page {
    path: "/explain",
    name: "Explain",
    key: Some('w'),
    terminal_key: Some('5'),
    html: Some(|output, query| Ok(("Explain".to_owned(), render(&read(output)?, query)))),
    grids: Some(|output| Ok(grid::explain(&read(output)?))),
    ..Page::EMPTY
};

fn render(why: &Explanation, query: &Query) -> Markup {
    html! {
        div.head {
            h1 { "Explain" small { @match &why.about { Some(about) => (about), None => "all circuits and their relays" } } }
            form.search {
                (hidden_filters(query, &["link", "relay"]))
                select name="link" aria-label="Link" {
                    option value="" { "all links" }
                    @for link in &why.links { option value=(link) selected[link == query.get("link")] { (link) } }
                }
                select name="relay" aria-label="Relay" {
                    option value="" { "all relays" }
                    @for relay in &why.relays { option value=(relay) selected[relay == query.get("relay")] { (relay) } }
                }
                button { "Show" }
            }
        }
        @if let Some(relay) = &why.relay { p.now { (relay) } }
        @if !why.assignment.is_empty() { (section(&grid::explain::assignment(why), query)) }
        @if !why.relay_loss.is_empty() { (section(&grid::explain::relay_loss(why, query.get("relay")), query)) }
        @if let Some(moves) = grid::timeline::rebalances(why) { (section(&moves.class("traffic"), query)) }
        @if why.circuits.is_empty() {
            p.empty { "No circuit matches. Two nodes have a circuit only while they share a link." }
        }
        div.columns {
            @for circuit in &why.circuits { (section(&grid::explain::circuit(circuit), query)) }
        }
        @if !why.silent.is_empty() { p.warning { "No response from " (why.silent.join(", ")) ", so some circuits may be missing." } }
    }
}
