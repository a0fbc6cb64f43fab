//! The Trace page: a timeline of one request across nodes, and a table of all its steps.

use maud::{Markup, html};

use super::table;
use crate::{
    console::{
        chart::timeline,
        grid,
        page::{Page, read},
    },
    model::{query::Query, trace::Trace},
};

pub const PAGE: Page = Page {
    path: "/trace/ID",
    html: Some(|output, query| {
        let trace = read::<Trace>(output)?.bounded();
        Ok((format!("Trace {}", trace.id), render(&trace, query)))
    }),
    grids: Some(|output| Ok(vec![grid::trace(&read::<Trace>(output)?.bounded())])),
    ..Page::EMPTY
};

fn render(page: &Trace, query: &Query) -> Markup {
    html! {
        div.head {
            h1 { "Trace " code { (page.id) } small { (page.describe()) } }
            form role="search" action="/trace" {
                input type="search" name="id" placeholder="Another trace" aria-label="Trace" autocomplete="off";
                button { "Follow" }
            }
        }
        @if page.steps.is_empty() {
            p.empty {
                "No messages found for this trace. Nodes keep only recent traces, and lose them when they restart."
            }
        } @else {
            section {
                div.scroll.picture { (timeline::draw(page)) }
                p.legend {
                    span { span.key.wait {} "waiting in a mailbox" } span { span.key.turn {} "being handled" }
                    span { span.key.leads {} "causes" } span { span.key.gap {} "idle" }
                    @if !page.silent.is_empty() { span { span.key.unheard {} "unreachable node" } }
                }
            }
        }
        @for gap in grid::trace::gaps(page) { p.warning { (gap) } }
        @if !page.steps.is_empty() { (table::section(&grid::trace(page), query)) }
    }
}
