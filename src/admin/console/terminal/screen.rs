//! The terminal console's UI state and key handling. It does no I/O: it takes keys and responses, and produces the API
//! path to poll.

use std::collections::BTreeMap;

use postroad_core::{collect::StableSort, trace::TraceId};
use postroad_host::output::{errors::Failure, result::Output};
use ratatui::{
    crossterm::event::{KeyCode, KeyModifiers},
    widgets::TableState,
};

use crate::{
    console::{
        grid::{Grid, Target},
        html,
        page::{Page, api_path, read},
    },
    model::{actor::Actor, answers::Excerpt, overview::Overview, query::Query, tree::Tree},
};

/// The pages in the navigation bar: those with digit keys in order, followed by those with letter keys.
pub(super) fn bar_pages() -> Vec<&'static Page> {
    let mut pages: Vec<&Page> = html::PAGES.iter().filter(|page| page.terminal_key.is_some()).collect();
    pages.stable_sort_by_key(|page| page.terminal_key.and_then(|key| key.to_digit(10)).unwrap_or(10));
    pages
}

/// The page keys, formatted for display.
pub(super) fn page_keys() -> String {
    let letters = bar_pages().into_iter().filter_map(|page| page.terminal_key).filter(char::is_ascii_alphabetic);
    letters.fold("1-9".to_owned(), |keys, letter| format!("{keys} {letter}"))
}

/// The sort orders for the actor list, in the order in which the `s` key cycles through them.
const SORTS: [&str; 6] = ["busy", "depth", "wait", "rate", "restarts", "path"];

/// The node's response to a page request.
pub(super) struct PageResponse {
    pub(super) address: String,
    pub(super) result: Result<Output, Failure>,
}

/// The state of the terminal UI.
pub(super) struct Screen {
    /// The path of the page, as in a browser.
    pub(super) page: String,
    pub(super) query: Query,
    /// The navigation history.
    back: Vec<(String, Query)>,
    pub(super) grids: Vec<Grid>,
    pub(super) warnings: Vec<String>,
    pub(super) failure: Option<String>,
    pub(super) nodes: Vec<String>,
    /// The index of the selected row, counted across all grids.
    pub(super) at: usize,
    pub(super) scroll: TableState,
    /// The search text that is being typed.
    pub(super) typing: Option<String>,
    pub(super) held: bool,
    pub(super) help: bool,
    /// The first and last event of the open actor that can be shown.
    known: Option<(u64, u64)>,
    /// The trace ID of each of the actor's messages, by event.
    traces: BTreeMap<u64, TraceId>,
    /// The displayed tree, which is needed to toggle its branches.
    tree: Option<Tree>,
    /// The part of a long list that is shown.
    excerpt: Excerpt,
}

impl Screen {
    pub(super) fn new(node: Option<String>) -> Self {
        let query = Query::default().with("node", &node.unwrap_or_default());
        Self {
            page: "/".to_owned(),
            query,
            back: Vec::new(),
            grids: Vec::new(),
            warnings: Vec::new(),
            failure: None,
            nodes: Vec::new(),
            at: 0,
            scroll: TableState::default(),
            typing: None,
            held: false,
            help: false,
            known: None,
            traces: BTreeMap::new(),
            tree: None,
            excerpt: Excerpt::default(),
        }
    }

    /// The API path of the open page.
    pub(super) fn address(&self) -> String {
        let is_node_page = html::page_at(&self.page).is_some_and(|page| page.of_a_node);
        let query = if is_node_page { self.query.clone() } else { self.query.only(&["relay", "link", "q", "from"]) };
        query.address(&api_path(&self.page))
    }

    /// Whether the open page is a list that `/` filters and that `[` and `]` page through.
    pub(super) fn has_filter(&self) -> bool {
        html::page_at(&self.page).is_some_and(|page| page.has_filter)
    }

    /// Applies a response, if its page is still open.
    pub(super) fn take(&mut self, response: PageResponse) {
        if self.held || response.address != self.address() {
            return;
        }
        match response.result.and_then(|output| self.show(&output).map(|()| output.warnings)) {
            Ok(warnings) => {
                self.warnings = warnings;
                self.failure = None;
            }
            // Keep the old page, and show why it is not updating.
            Err(failure) => self.failure = Some(failure.to_string()),
        }
        self.at = self.at.min(self.rows().saturating_sub(1));
    }

    fn show(&mut self, output: &Output) -> Result<(), Failure> {
        if let Some(grids) = html::page_at(&self.page).and_then(|page| page.grids) {
            self.grids = grids(output)?;
        }
        // Keep the parts of the response that key handling needs.
        match self.page.as_str() {
            "/" => self.nodes = read::<Overview>(output)?.cards.into_iter().map(|card| card.name).collect(),
            _ if self.has_filter() => self.excerpt = read(output)?,
            "/tree" => self.tree = Some(read(output)?),
            page if page.starts_with("/actor/") => {
                let page: Actor = read(output)?;
                self.known = page.known;
                self.traces = page.messages.iter().map(|message| (message.number, message.trace)).collect();
            }
            _ => {}
        }
        Ok(())
    }

    /// The total number of rows.
    pub(super) fn rows(&self) -> usize {
        self.grids.iter().map(|grid| grid.rows.len()).sum()
    }

    fn target(&self) -> Option<Target> {
        self.grids.iter().flat_map(|grid| &grid.rows).nth(self.at)?.target.clone()
    }

    fn open(&mut self, page: &str, query: Query) {
        if self.page == page && self.query == query {
            return;
        }
        let page = std::mem::replace(&mut self.page, page.to_owned());
        let query = std::mem::replace(&mut self.query, query);
        self.back.push((page, query));
        // Limit the navigation history.
        if self.back.len() > 64 {
            self.back.remove(0);
        }
        self.reset();
    }

    fn reset(&mut self) {
        self.at = 0;
        self.failure = None;
        self.held = false;
        self.grids.clear();
        self.scroll = TableState::default();
    }

    fn node(&self) -> Query {
        self.query.only(&["node"])
    }

    /// Handles a key press. Returns false to quit.
    pub(super) fn key(&mut self, key: KeyCode, modifiers: KeyModifiers) -> bool {
        if modifiers.contains(KeyModifiers::CONTROL) && key == KeyCode::Char('c') {
            return false;
        }
        if self.typing.is_some() {
            self.type_key(key);
            return true;
        }
        if std::mem::take(&mut self.help) {
            return true;
        }
        let last = self.rows().saturating_sub(1);
        match key {
            KeyCode::Char('q') => return false,
            KeyCode::Char('?') => self.help = true,
            KeyCode::Char('j') | KeyCode::Down => self.at = (self.at + 1).min(last),
            KeyCode::Char('k') | KeyCode::Up => self.at = self.at.saturating_sub(1),
            KeyCode::PageDown => self.at = (self.at + 20).min(last),
            KeyCode::PageUp => self.at = self.at.saturating_sub(20),
            KeyCode::Home => self.at = 0,
            KeyCode::End | KeyCode::Char('G') => self.at = last,
            KeyCode::Tab => self.turn(1),
            KeyCode::BackTab => self.turn(bar_pages().len() - 1),
            KeyCode::Char('n') => self.next_node(1),
            KeyCode::Char('p') => self.next_node(self.nodes.len().saturating_sub(1)),
            KeyCode::Char('t') => self.follow(),
            KeyCode::Char('s') if self.page == "/actors" => self.next_sort(),
            KeyCode::Char('/') => self.typing = Some(self.query.get("q").to_owned()),
            KeyCode::Char(' ') => self.held = !self.held,
            KeyCode::Char(key @ ('[' | ']')) if self.has_filter() => self.turn_list_page(key == ']'),
            KeyCode::Char('[') => self.step_through_events(-1),
            KeyCode::Char(']') => self.step_through_events(1),
            KeyCode::Char('l') | KeyCode::Right if self.fold(true) => {}
            KeyCode::Char('h') | KeyCode::Left if self.fold(false) => {}
            KeyCode::Enter | KeyCode::Char('l') | KeyCode::Right => self.enter(),
            KeyCode::Esc | KeyCode::Backspace | KeyCode::Char('h') | KeyCode::Left => {
                if let Some((page, query)) = self.back.pop() {
                    self.page = page;
                    self.query = query;
                    self.reset();
                }
            }
            KeyCode::Char(key) => {
                if let Some(page) = bar_pages().into_iter().find(|page| page.terminal_key == Some(key)) {
                    self.open(page.path, self.node());
                }
            }
            _ => {}
        }
        true
    }

    fn type_key(&mut self, key: KeyCode) {
        let Some(typed) = &mut self.typing else { return };
        match key {
            KeyCode::Char(sign) if typed.chars().count() < 100 => typed.push(sign),
            KeyCode::Backspace => drop(typed.pop()),
            KeyCode::Esc => self.typing = None,
            KeyCode::Enter => {
                let typed = self.typing.take().unwrap_or_default();
                let page = if self.has_filter() { self.page.clone() } else { self.actors_or_tree().to_owned() };
                self.open(&page, self.node().with("q", &typed));
            }
            _ => {}
        }
    }

    fn turn(&mut self, by: usize) {
        let pages = bar_pages();
        let at = pages.iter().position(|page| page.path == self.page).unwrap_or(1);
        self.open(pages[(at + by) % pages.len()].path, self.node());
    }

    /// The per-node page that is most similar to the open page.
    fn actors_or_tree(&self) -> &'static str {
        if self.page == "/tree" { "/tree" } else { "/actors" }
    }

    fn next_node(&mut self, by: usize) {
        if self.nodes.is_empty() {
            return;
        }
        let at = self.nodes.iter().position(|node| node == self.query.get("node"));
        let next = at.map_or(0, |at| (at + by) % self.nodes.len());
        let kept: &[&str] = if self.has_filter() { &[] } else { &["sort", "q"] };
        let query = self.query.only(kept).with("node", &self.nodes[next].clone());
        self.open(self.actors_or_tree(), query);
    }

    fn next_sort(&mut self) {
        let sort = self.query.get("sort");
        let at = SORTS.iter().position(|known| *known == sort).unwrap_or(0);
        self.query = self.query.with("sort", SORTS[(at + 1) % SORTS.len()]);
    }

    /// Goes to the next or previous page of a list.
    fn turn_list_page(&mut self, forward: bool) {
        let Excerpt { first, limit, found, .. } = self.excerpt;
        let from = if forward { first.saturating_add(limit) } else { first.saturating_sub(limit) };
        if from < found && from != first {
            self.query = self.query.with("from", &from.to_string());
            self.reset();
        }
    }

    /// Goes to the previous or next event that can be shown.
    fn step_through_events(&mut self, by: i64) {
        let Some((first, last)) = self.known else { return };
        if !self.page.starts_with("/actor/") {
            return;
        }
        let at = self.query.number("at").unwrap_or(last);
        let at = at.saturating_add_signed(by).clamp(first, last);
        self.query = self.query.with("at", &if at == last && by > 0 { String::new() } else { at.to_string() });
        self.held = false;
    }

    /// Expands or collapses the selected branch. Returns false if nothing changed.
    fn fold(&mut self, open: bool) -> bool {
        let ("/tree", Some(Target::Actor(path)), Some(tree)) = (self.page.as_str(), self.target(), &self.tree) else {
            return false;
        };
        let branch = tree.branches.iter().find(|branch| branch.path == path);
        let Some(branch) = branch.filter(|branch| branch.children > 0 && branch.open != open) else { return false };
        self.query = tree.toggled(branch, &self.query);
        self.held = false;
        true
    }

    /// Opens the trace of the selected message.
    fn follow(&mut self) {
        let Some(Target::Event(number)) = self.target() else { return };
        if let Some(trace) = self.traces.get(&number).copied() {
            self.open(&format!("/trace/{trace}"), self.node());
        }
    }

    fn enter(&mut self) {
        match self.target() {
            Some(Target::Node(node)) => self.open("/actors", Query::default().with("node", &node)),
            Some(Target::Event(number)) => {
                self.query = self.query.with("at", &number.to_string());
                self.held = false;
            }
            Some(target) => {
                let (page, query) = target.page(&self.query);
                self.open(&page, query);
            }
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(screen: &mut Screen, text: &str) {
        for sign in text.chars() {
            let code = match sign {
                '\n' => KeyCode::Enter,
                '\t' => KeyCode::Tab,
                '<' => KeyCode::Esc,
                sign => KeyCode::Char(sign),
            };
            assert!(screen.key(code, KeyModifiers::NONE));
        }
    }

    fn with_rows(screen: &mut Screen, targets: Vec<Target>) {
        let row = |target| crate::console::grid::Row { target: Some(target), ..Default::default() };
        screen.grids = vec![Grid { rows: targets.into_iter().map(row).collect(), ..Grid::default() }];
    }

    #[test]
    fn keys_open_pages_and_go_back() {
        let mut screen = Screen::new(None);
        assert_eq!(screen.address(), "/api/console/overview");
        with_rows(&mut screen, vec![Target::Node("web".into()), Target::Node("db".into())]);
        keys(&mut screen, "jjj\n");
        assert_eq!(screen.address(), "/api/console/actors?node=db");
        keys(&mut screen, "s");
        assert_eq!(screen.address(), "/api/console/actors?node=db&sort=depth");
        keys(&mut screen, "/relay 3\n");
        assert_eq!(screen.address(), "/api/console/actors?node=db&q=relay%203");
        with_rows(&mut screen, vec![Target::Actor("node/control".into())]);
        keys(&mut screen, "\n");
        assert_eq!(screen.address(), "/api/console/actor/node/control?node=db");
        screen.known = Some((3, 9));
        let trace = TraceId::unsampled(1);
        screen.traces.insert(8, trace);
        with_rows(&mut screen, vec![Target::Event(8)]);
        keys(&mut screen, "t");
        assert_eq!(screen.address(), format!("/api/console/trace/{trace}"));
        with_rows(&mut screen, vec![Target::Turn { node: "fra".into(), path: "node/relay".into(), event: 5 }]);
        keys(&mut screen, "\n");
        assert_eq!(screen.address(), "/api/console/actor/node/relay?at=5&node=fra");
        keys(&mut screen, "<<");
        keys(&mut screen, "[[");
        assert_eq!(screen.address(), "/api/console/actor/node/control?at=7&node=db");
        keys(&mut screen, "[[[[[[");
        assert!(screen.address().contains("at=3"));
        keys(&mut screen, "]]]]]]");
        assert!(!screen.address().contains("at="), "{}", screen.address());
        keys(&mut screen, "<<<");
        assert_eq!(screen.address(), "/api/console/overview");
        keys(&mut screen, "5");
        assert_eq!(screen.address(), "/api/console/explain");
        assert!(!screen.key(KeyCode::Char('q'), KeyModifiers::NONE));
    }

    #[test]
    fn branches_of_the_tree_open_and_close() {
        let row = |path: &str, children| postroad_runtime::inspect::ActorRow {
            path: path.into(),
            kind: "link".into(),
            status: postroad_runtime::inspect::Status::Alive,
            supervisor: None,
            children,
            depth: 0,
            wait_p99_us: 0,
            rate: 0.0,
            busy_share: 0.0,
            busy_for_ms: None,
            restarts: 0,
            refused: 0,
            handled: 0,
        };
        let mut rows = vec![row("node", 1), row("node/links", 70)];
        rows.extend((0..70).map(|at| row(&format!("node/links/link-{at}"), 0)));
        let mut screen = Screen::new(Some("web".to_owned()));
        keys(&mut screen, "3");
        let shown = |screen: &mut Screen| {
            let page = crate::model::tree::tree("web", &rows, &screen.query, |_| Vec::new());
            let address = screen.address();
            let data = serde_json::to_value(page).unwrap();
            screen.take(PageResponse { address, result: Ok(Output { data, ..Output::default() }) });
            screen.rows()
        };
        assert_eq!(shown(&mut screen), 2);
        keys(&mut screen, "jl");
        assert_eq!(screen.address(), "/api/console/tree?node=web&open=node,node/links");
        assert_eq!(shown(&mut screen), 72);
        assert_eq!(screen.at, 1, "the selection should not move");
        keys(&mut screen, "h");
        assert_eq!(shown(&mut screen), 2);
        keys(&mut screen, "kh");
        assert_eq!(shown(&mut screen), 1);
        keys(&mut screen, "h");
        assert_eq!(screen.page, "/", "going left from a closed branch should leave the page");
    }

    #[test]
    fn ignores_responses_for_other_pages_and_keeps_page_on_error() {
        let mut screen = Screen::new(None);
        with_rows(&mut screen, vec![Target::Node("web".into())]);
        let late = PageResponse { address: "/api/console/tree".into(), result: Err(Failure::unreachable("gone")) };
        screen.take(late);
        assert_eq!(screen.failure, None);
        let address = screen.address();
        screen.take(PageResponse { address, result: Err(Failure::unreachable("gone")) });
        assert_eq!((screen.failure.as_deref(), screen.rows()), (Some("gone"), 1));
    }

    #[test]
    fn a_list_is_filtered_and_paged_in_place() {
        let mut screen = Screen::new(Some("web".to_owned()));
        keys(&mut screen, "i/db\n");
        assert_eq!(screen.address(), "/api/console/links?q=db");
        screen.excerpt = Excerpt { found: 150, limit: 100, ..Excerpt::default() };
        keys(&mut screen, "[]");
        assert_eq!(screen.address(), "/api/console/links?from=100&q=db");
        keys(&mut screen, "b");
        assert_eq!(screen.address(), "/api/console/balancers");
    }

    #[test]
    fn typed_text_does_not_trigger_shortcuts() {
        let mut screen = Screen::new(None);
        keys(&mut screen, "/q5");
        assert_eq!(screen.typing.as_deref(), Some("q5"));
        keys(&mut screen, "<");
        assert_eq!((screen.typing.clone(), screen.address().as_str()), (None, "/api/console/overview"));
    }
}
