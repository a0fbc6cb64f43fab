//! HTML fragments shared by several pages: actor links, hidden inputs and a pager.

use maud::{Markup, html};
use postroad_host::output::format::count;

use crate::model::query::Query;

/// The URL of an actor's page.
pub(super) fn actor_address(path: &str, query: &Query) -> String {
    query.only(&["node"]).address(&format!("/actor/{path}"))
}

/// Renders the previous and next links for a page that shows `limit` of `found` rows, starting at the offset `first`.
pub(super) fn pager(first: usize, limit: usize, found: usize, query: &Query) -> Markup {
    let last = first.saturating_add(limit).min(found);
    let from = |first: usize| match query
        .with("from", &if first == 0 { String::new() } else { first.to_string() })
        .address("")
    {
        // An empty URL would keep the current query.
        address if address.is_empty() => "?".to_owned(),
        address => address,
    };
    html! {
        @if found > limit || first > 0 {
            p.pager {
                @if first > 0 { a href=(from(first.saturating_sub(limit))) rel="prev" data-key="[" { "◂ previous" } }
                span { (first.saturating_add(1)) "–" (last) " of " (count(found as u64)) }
                @if last < found { a href=(from(last)) rel="next" data-key="]" { "next ▸" } }
            }
        }
    }
}

/// Hidden inputs that preserve the query's other filters when a form is submitted.
pub(super) fn hidden_filters(query: &Query, without: &[&str]) -> Markup {
    html! {
        @for (key, value) in query.pairs().filter(|(key, _)| !without.contains(key)) {
            input type="hidden" name=(key) value=(value);
        }
    }
}
