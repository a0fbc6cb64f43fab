//! The Trace page: a timeline of one request across nodes, and a table of all its steps.

use maud::{Markup, html};

use super::table;
use crate::{
    console::{
        chart::timeline,
        grid::{
            self,
            trace::{NO_STEPS, RETENTION},
        },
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
                input type="search" name="id" placeholder="Trace ID" aria-label="Trace" autocomplete="off";
                button { "Follow" }
            }
        }
        @if page.steps.is_empty() {
            p.empty { (NO_STEPS) " " (RETENTION) }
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
        @if !page.steps.is_empty() { (table::section(&grid::trace(page), query)) p.note { (RETENTION) } }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use postroad_core::{time::WallTime, trace::TraceId};
    use postroad_host::output::result::Style;

    use super::*;
    use crate::model::trace::trace;

    #[test]
    fn trace_without_steps_explains_how_steps_are_lost() {
        let page = trace(TraceId::sampled(1), WallTime(1_000), Vec::new(), Vec::new(), &BTreeMap::new());
        for shown in [render(&page, &Query::default()).into_string(), grid::trace(&page).text(Style::default())] {
            assert!(shown.contains(NO_STEPS) && shown.contains(RETENTION), "{shown}");
        }
    }
}
