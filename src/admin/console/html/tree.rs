//! The Tree page: a node's supervision tree with one row per actor. A collapsed branch shows the worst status inside
//! it.

use maud::{Markup, html};
use postroad_host::output::format;

use super::{parts::hidden_filters, table};
use crate::{
    console::{
        grid,
        page::{Page, read},
    },
    model::{query::Query, tree::Tree},
};

pub const PAGE: Page = Page {
    path: "/tree",
    name: "Tree",
    key: Some('t'),
    terminal_key: Some('3'),
    of_a_node: true,
    html: Some(|output, query| {
        let tree: Tree = read(output)?;
        Ok((format!("Tree of {}", tree.node), render(&tree, query)))
    }),
    grids: Some(|output| Ok(vec![grid::actors::tree(&read(output)?, &Query::default(), format::now())])),
    ..Page::EMPTY
};

fn render(tree: &Tree, query: &Query) -> Markup {
    html! {
        div.head {
            h1 { (tree.node) small { (format::count(tree.total as u64)) " actors" } }
            form.search role="search" {
                (hidden_filters(query, &["q"]))
                input type="search" name="q" value=(query.get("q")) placeholder="Search paths and kinds" aria-label="Search" autocomplete="off";
                @if let Some(found) = tree.found { span.muted { (format::count(found as u64)) " found" } }
            }
            p.actions {
                a href=(query.with("open", &expand_all_query(tree)).with("q", "").address("/tree")) {
                    "Expand one level"
                }
                a href=(query.with("open", "").with("q", "").address("/tree")) { "Reset view" }
            }
        }
        @if tree.branches.is_empty() {
            p.empty { "No actor matches. " a href=(query.with("q", "").address("/tree")) { "Show all" } }
        } @else {
            (table::body(&grid::actors::tree(tree, query, format::now()), query))
        }
    }
}

/// The paths of all visible branches that have children, as the query value that expands them.
fn expand_all_query(tree: &Tree) -> String {
    let with_children = tree.branches.iter().filter(|branch| branch.children > 0).take(200);
    with_children.map(|branch| branch.path.as_str()).collect::<Vec<_>>().join(",")
}
