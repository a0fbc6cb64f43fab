//! The Topology page: the diagram, and the same data as tables.

use maud::{Markup, html};

use super::table::section;
use crate::{
    console::{
        chart::topology,
        grid,
        page::{Page, read},
    },
    model::{query::Query, topology::Topology},
};

pub const PAGE: Page = Page {
    path: "/topology",
    name: "Topology",
    key: Some('y'),
    terminal_key: Some('6'),
    html: Some(|output, query| Ok(("Topology".to_owned(), render(&read(output)?, query)))),
    grids: Some(|output| Ok(grid::topology::topology(&read(output)?))),
    ..Page::EMPTY
};

fn render(topology: &Topology, query: &Query) -> Markup {
    html! {
        section {
            div.scroll.picture { (topology::draw(topology)) }
            p.legend {
                span { span.key.up {} "session" } span { span.key.down {} "session down" }
                span { span.key.thread {} "circuit (width shows the number of flows)" }
                span { span.dot.good {} "ready" } span { span.dot.warn {} "draining" } span { span.dot.bad {} "unreachable" }
                span { span.dot.silent {} "node unreachable" }
            }
        }
        div.columns {
            (section(&grid::topology::circuits(&topology.threads, &topology.names()).class("traffic"), query))
            (section(&grid::topology::sessions(topology), query))
        }
    }
}
