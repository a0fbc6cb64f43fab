//! The timeline section of a workload's page.

use maud::{Markup, html};

use crate::{
    api::types::WorkloadHistory,
    console::{
        grid::timeline::{gap, placement, timeline},
        html::table::{body, parts},
    },
    model::query::Query,
};

/// How many events are shown before the rest is folded, so that the sections below stay within reach.
const RECENT_EVENTS: usize = 5;

pub(super) fn section(history: Option<&WorkloadHistory>, query: &Query) -> Markup {
    let Some(history) = history else {
        return html! { section #timeline { h2 { "Timeline" } p.empty { "The timeline could not be loaded." } } };
    };
    let (older, recent) = history.timeline.split_at(history.timeline.len().saturating_sub(RECENT_EVENTS));
    html! {
        section #timeline {
            h2 { "Timeline" small { "newest first" } }
            @for line in placement(history).into_iter().chain(gap(history)) { p { (parts(&line, query)) } }
            (body(&timeline(recent, history.now).class("traffic"), query))
            @if !older.is_empty() {
                details.note data-keep="timeline" {
                    summary { "Older events (" (older.len()) ")" }
                    (body(&timeline(older, history.now).class("traffic"), query))
                }
            }
        }
    }
}
