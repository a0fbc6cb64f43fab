//! The layout shared by all pages: the navigation bar, the cluster's state, and the node selector.

use maud::{DOCTYPE, Markup, html};
use postroad_actors::problem::Severity;
use postroad_host::output::errors::Failure;

use super::{PAGES, page_at};
use crate::{
    console::{grid::overview::severity_style, page::Page},
    model::{
        overview::{NodeCard, Overview},
        query::Query,
    },
};

/// The navigation tabs, each with the paths of its pages. A tab opens its first page.
const TABS: &[(&str, &[&str])] = &[
    ("Overview", &["/", "/hosts/NAME"]),
    ("Workloads", &["/workloads", "/workloads/NAME", "/rollouts/NAME"]),
    ("Links", &["/links"]),
    ("Addresses", &["/addresses"]),
    ("Balancers", &["/balancers", "/media"]),
    ("Health", &["/health"]),
    ("Cluster", &["/topology", "/control", "/explain", "/updates", "/act"]),
    ("Actors", &["/actors", "/tree", "/actor/PATH", "/trace/ID"]),
];

/// The pages that have a keyboard shortcut, with that shortcut.
fn bar_pages() -> impl Iterator<Item = (&'static Page, char)> {
    PAGES.iter().filter_map(|page| Some((page, page.key?)))
}

/// The data for the layout around a page.
#[derive(Clone, Debug, Default)]
pub struct Frame {
    pub cluster: String,
    /// The node that serves the page.
    pub serves: String,
    /// The cluster's severity and its one-sentence summary.
    pub severity: Option<(Severity, String)>,
    /// The cluster's nodes.
    pub cards: Vec<NodeCard>,
    /// The page's path.
    pub path: String,
    /// The page's filters.
    pub query: Query,
    /// Warnings, such as an unreachable node or a stale page.
    pub warnings: Vec<String>,
    /// Whether live updates are disabled, because the page shows the result of a form.
    pub still: bool,
}

impl Frame {
    /// Creates the frame for a page, using the overview if it is available.
    pub fn new(overview: Option<&Overview>, serves: &str, path: &str, query: &Query) -> Self {
        Self {
            cluster: overview.map_or_default(|overview| overview.cluster.clone()),
            serves: serves.to_owned(),
            severity: overview.map(|overview| (overview.severity, overview.sentence.clone())),
            cards: overview.map_or_default(|overview| overview.cards.clone()),
            path: path.to_owned(),
            query: query.clone(),
            warnings: Vec::new(),
            still: false,
        }
    }

    /// The selected node.
    pub fn node(&self) -> &str {
        let asked = self.query.get("node");
        if asked.is_empty() { &self.serves } else { asked }
    }

    /// The paths of the pages under this page's tab.
    fn tab(&self) -> &'static [&'static str] {
        let path = page_at(&self.path).map_or("", |page| page.path);
        TABS.iter().map(|(_, paths)| *paths).find(|paths| paths.contains(&path)).unwrap_or_default()
    }

    /// The URL of a page. It keeps the selected node if the page is about one node.
    fn address(&self, page: &Page) -> String {
        if page.of_a_node { self.query.only(&["node"]) } else { Query::default() }.address(page.path)
    }

    fn is_node_page(&self) -> bool {
        page_at(&self.path).is_some_and(|page| page.of_a_node)
    }
}

/// Renders a complete HTML document around `main`.
pub fn page(frame: &Frame, title: &str, main: &Markup) -> Markup {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                title { (title) " · " (frame.cluster) }
                link rel="stylesheet" href="/style.css";
                link rel="icon" href="/icon.svg" type="image/svg+xml";
                script src="/script.js" defer {}
                script src="/operate.js" type="module" {}
                // Do not auto-refresh a form while someone is filling it in.
                @if !frame.still && frame.path != "/act" { noscript { meta http-equiv="refresh" content="5"; } }
            }
            body data-path=(frame.path) data-still[frame.still] {
                a.skip href="#main" { "Skip to content" }
                (bar(frame))
                div #live { (inner(frame, main)) }
                (keys())
                dialog #operation aria-labelledby="operation-title" {}
            }
        }
    }
}

/// The part of a page that is updated live: the summary, the warnings and the content.
pub fn inner(frame: &Frame, main: &Markup) -> Markup {
    html! {
        @if let Some((health, sentence)) = &frame.severity {
            p.sentence.(severity_style(*health).class()) role="status" {
                b { (frame.cluster) }
                span { (sentence) }
                @if *health > Severity::Ok && frame.path != "/" { a href="/" { "All alerts" } }
            }
        }
        @for warning in &frame.warnings {
            p.warning { (warning) }
        }
        (siblings(frame))
        @if frame.is_node_page() && !frame.cards.is_empty() { (nodes(frame)) }
        main #main tabindex="-1" { (main) }
    }
}

fn bar(frame: &Frame) -> Markup {
    html! {
        header {
            a.mark href="/" title="Postroad" {
                svg viewBox="0 0 24 24" width="20" height="20" aria-hidden="true" {
                    path class="way" d="M3 17 C8 17 8 7 12 7 S16 17 21 17" {}
                    circle class="end" cx="3.5" cy="17" r="2.5" {}
                    circle class="relay" cx="12" cy="7" r="3" {}
                    circle class="end" cx="20.5" cy="17" r="2.5" {}
                }
                span { "postroad" }
            }
            nav aria-label="Pages" {
                @for (name, paths) in TABS {
                    @if let Some(page) = page_at(paths[0]) {
                        a href=(frame.address(page)) aria-current=[(frame.tab() == *paths).then_some("page")] { (name) }
                    }
                }
                // The script implements keyboard shortcuts by following these hidden links.
                @for (page, key) in bar_pages() { a hidden href=(frame.address(page)) data-key=(key) { (page.name) } }
            }
            span.live title="The page is updated live" { span.beat {} span.age { "live" } }
            span.operator {}
            button.help type="button" title="Keyboard shortcuts" aria-label="Keyboard shortcuts" { "?" }
        }
    }
}

/// Links to the pages of the current tab, if it has several.
fn siblings(frame: &Frame) -> Markup {
    let pages: Vec<&Page> =
        frame.tab().iter().filter_map(|path| page_at(path)).filter(|page| page.key.is_some()).collect();
    html! {
        @if pages.len() > 1 {
            nav.siblings aria-label="Pages of this tab" {
                @for page in pages {
                    a href=(frame.address(page)) aria-current=[page.is_at(&frame.path).then_some("page")] { (page.name) }
                }
            }
        }
    }
}

/// Links to the same page on every node.
fn nodes(frame: &Frame) -> Markup {
    html! {
        nav.nodes aria-label="Nodes" {
            @for card in &frame.cards {
                @let query = frame.query.only(&["sort", "dir", "window", "q", "kind", "status"]).with("node", &card.name);
                @let path = if frame.path.starts_with("/actor/") { "/actors" } else { &frame.path };
                a href=(query.address(path)) aria-current=[(card.name == frame.node()).then_some("true")]
                    class=(if card.silent() { "silent" } else { "" }) {
                    @let class = card.heard.stats.as_ref().map_or("quiet", |_| severity_style(card.severity).class());
                    span class={ "dot " (if card.silent() { "silent" } else { class }) } {}
                    (card.name)
                }
            }
        }
    }
}

fn keys() -> Markup {
    const KEYS: [(&str, &str); 8] = [
        ("/", "search or filter"),
        ("j, k", "next row, previous row"),
        ("Enter", "open the row"),
        ("[, ]", "previous or next: message, point in time, or page of a list"),
        ("f", "open the trace of the row's message"),
        ("n, p", "next node, previous node"),
        ("Space", "pause or resume updates"),
        ("?", "this list"),
    ];
    let (keys, names): (Vec<String>, Vec<String>) =
        bar_pages().map(|(page, key)| (key.to_string(), page.name.to_lowercase())).unzip();
    html! {
        dialog #keys {
            h2 { "Keyboard shortcuts" }
            dl {
                dt { kbd { "g then " (keys.join(", ")) } } dd { (names.join(", ")) }
                @for (key, does) in KEYS { dt { kbd { (key) } } dd { (does) } }
            }
            form method="dialog" { button { "Close" } }
        }
    }
}

/// Renders an error page.
pub fn failure(failure: &Failure) -> Markup {
    html! {
        section.failure {
            h1 { (failure.code) }
            p { (failure.message) }
            @if let Some(hint) = &failure.hint { p.muted { (hint) } }
            p { a href="/" { "Back to the overview" } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_page_is_under_one_tab() {
        let mut listed: Vec<&str> = TABS.iter().flat_map(|(_, paths)| *paths).copied().collect();
        let mut all: Vec<&str> = PAGES.iter().map(|page| page.path).collect();
        listed.sort_unstable();
        all.sort_unstable();
        assert_eq!(listed, all);
    }
}
