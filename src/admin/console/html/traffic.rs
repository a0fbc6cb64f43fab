//! The Links, Addresses and Balancers pages. Each has a heading with filters, its tables, and a pager.

use maud::{Markup, html};
use postroad_host::output::format;

use super::{
    operation::button,
    parts::{hidden_filters, pager},
    table,
};
use crate::{
    console::{
        grid::traffic,
        operate::catalog,
        page::{Page, read},
    },
    model::{
        addresses::Addresses,
        answers::{Condition, Excerpt},
        balancers::Balancers,
        links::Links,
        query::Query,
    },
};

pub const LINKS: Page = Page {
    path: "/links",
    name: "Links",
    key: Some('i'),
    terminal_key: Some('i'),
    has_filter: true,
    html: Some(|output, query| Ok(("Links".to_owned(), links(&read(output)?, query)))),
    grids: Some(|output| Ok(vec![traffic::links(&read(output)?)])),
    ..Page::EMPTY
};

pub const ADDRESSES: Page = Page {
    path: "/addresses",
    name: "Addresses",
    key: Some('d'),
    terminal_key: Some('d'),
    has_filter: true,
    html: Some(|output, query| Ok(("Addresses".to_owned(), addresses(&read(output)?, query)))),
    grids: Some(|output| Ok(vec![traffic::addresses(&read(output)?)])),
    ..Page::EMPTY
};

pub const BALANCERS: Page = Page {
    path: "/balancers",
    name: "Balancers",
    key: Some('b'),
    terminal_key: Some('b'),
    has_filter: true,
    html: Some(|output, query| Ok(("Balancers".to_owned(), balancers(&read(output)?, query)))),
    grids: Some(|output| {
        let page: Balancers = read(output)?;
        Ok([traffic::balancers(&page)].into_iter().chain(traffic::backends(&page)).collect())
    }),
    ..Page::EMPTY
};

fn links(page: &Links, query: &Query) -> Markup {
    // A cause that affects only one link is shown in that link's row.
    let shared: Vec<_> = page.causes.iter().filter(|cause| cause.links > 1).collect();
    let Excerpt { first, limit, found, .. } = page.excerpt;
    let add = button("Add a link", &catalog::ADD_LINK, "");
    html! {
        (head("Links", &page.excerpt, "Name, node, address, relay", Some(add), query))
        @if !shared.is_empty() {
            section.alerts aria-label="Common causes" { ol { @for cause in shared {
                li.(if cause.state == Condition::Failing { "bad" } else { "warn" }) {
                    p { b { (format::count(cause.links as u64)) " links: " } (cause.why) }
                    p.next { (cause.names) }
                }
            } } }
        }
        (table::body(&traffic::links(page), query))
        (pager(first, limit, found, query))
    }
}

fn addresses(page: &Addresses, query: &Query) -> Markup {
    let Excerpt { first, limit, found, .. } = page.excerpt;
    html! {
        (head("Addresses", &page.excerpt, "Address, node, workload, link", None, query))
        (table::body(&traffic::addresses(page), query))
        (pager(first, limit, found, query))
    }
}

fn balancers(page: &Balancers, query: &Query) -> Markup {
    let Excerpt { first, limit, found, .. } = page.excerpt;
    html! {
        (head("Balancers", &page.excerpt, "Name, node, backend", None, query))
        section { (table::body(&traffic::balancers(page), query)) (pager(first, limit, found, query)) }
        @if let Some(backends) = traffic::backends(page) { (table::section(&backends, query)) }
    }
}

fn head(title: &str, excerpt: &Excerpt, placeholder: &str, add: Option<Markup>, query: &Query) -> Markup {
    html! {
        div.head {
            h1 { (title) small { (traffic::summary(excerpt)) } }
            @if let Some(add) = add { (add) }
            @if excerpt.total > 0 {
                form.search role="search" {
                    (hidden_filters(query, &["q", "state", "from"]))
                    input type="search" name="q" value=(query.get("q")) placeholder=(placeholder) aria-label="Filter" autocomplete="off";
                    select name="state" aria-label="State" {
                        option value="" { "all states" }
                        @for state in Condition::ALL.map(Condition::as_str) {
                            option value=(state) selected[state == query.get("state")] { (state) }
                        }
                    }
                    button { "Show" }
                }
            }
        }
    }
}
