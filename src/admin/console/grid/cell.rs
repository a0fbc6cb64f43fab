//! The content of a cell, title or line: a list of plain-text parts, each with its own style. Nothing here is markup.

use postroad_cluster::printable::plain_words;
use postroad_core::trace::TraceId;

use crate::model::query::Query;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CellStyle {
    #[default]
    Plain,
    Dim,
    Good,
    Warn,
    Bad,
}

impl CellStyle {
    /// The CSS class.
    pub const fn class(self) -> &'static str {
        match self {
            Self::Plain => "",
            Self::Dim => "muted",
            Self::Good => "good",
            Self::Warn => "warn",
            Self::Bad => "bad",
        }
    }
}

/// The state of a row's subject. The browser draws it as a dot in the cell, and text outputs color the entire row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    Good,
    Busy,
    Leads,
    /// Not started, finished, or unknown.
    Quiet,
    /// Its node is not responding.
    Silent,
    Warn,
    Bad,
}

impl State {
    /// The CSS class of the dot.
    pub const fn class(self) -> &'static str {
        match self {
            Self::Good => "good",
            Self::Busy => "busy",
            Self::Leads => "lead",
            Self::Quiet => "quiet",
            Self::Silent => "silent",
            Self::Warn => "warn",
            Self::Bad => "bad",
        }
    }

    /// The row color in text outputs. Normal states are not colored.
    pub const fn style(self) -> CellStyle {
        match self {
            Self::Good | Self::Busy => CellStyle::Plain,
            Self::Leads => CellStyle::Good,
            Self::Quiet | Self::Silent => CellStyle::Dim,
            Self::Warn => CellStyle::Warn,
            Self::Bad => CellStyle::Bad,
        }
    }

    /// A cell with this state and the given label.
    pub fn named(self, name: impl Into<Cell>) -> Cell {
        Cell { state: Some(self), ..name.into() }
    }
}

/// Which outputs show a column or a part.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Shown {
    #[default]
    Everywhere,
    /// Only the browser, which has more space.
    Wide,
    /// Only the terminal console and commands. This is typically the short form of something wide.
    Narrow,
}

/// The page that a row or a link opens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// A host's page. The terminal console opens the node's actors instead.
    Node(String),
    /// An actor on the current node.
    Actor(String),
    /// The current actor's state after an event.
    Event(u64),
    /// The state of any node's actor after an event.
    Turn {
        node: String,
        path: String,
        event: u64,
    },
    /// The Explain page for a relay.
    Relay(String),
    Trace(TraceId),
    /// Any other page, by its path and query.
    Page(String, Query),
}

impl Target {
    /// The target's path and query, relative to a page with `query`. An empty path means the same page.
    pub fn page(&self, query: &Query) -> (String, Query) {
        let node_query = |node| Query::default().with("node", node);
        match self {
            Self::Node(node) => (format!("/hosts/{node}"), Query::default()),
            Self::Actor(path) => (format!("/actor/{path}"), query.only(&["node"])),
            Self::Event(event) => (String::new(), query.with("at", &event.to_string())),
            Self::Turn { node, path, event } => {
                (format!("/actor/{path}"), node_query(node).with("at", &event.to_string()))
            }
            Self::Relay(relay) => ("/explain".to_owned(), query.only(&["node", "link"]).with("relay", relay)),
            Self::Trace(trace) => (format!("/trace/{trace}"), Query::default()),
            Self::Page(path, query) => (path.clone(), query.clone()),
        }
    }
}

/// How the browser renders a part. Text outputs always print the part's text.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Form {
    #[default]
    Text,
    Code,
    Strong,
    Small,
    Tag,
    /// A line break instead of the text.
    Break,
    /// A sparkline instead of the text. It shows how many messages an actor handled in each second of the last minute.
    Sparkline(Vec<u32>),
    /// A bar for a fraction from 0 to 1 instead of the text.
    Bar(f64),
    /// A branch's expand toggle, and whether the branch is open. A leaf has `None`, which takes up the same space.
    Toggle(Option<bool>),
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Part {
    pub text: String,
    pub style: CellStyle,
    pub form: Form,
    pub link: Option<Target>,
    pub shown: Shown,
}

/// How the browser fits a cell into its column.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Layout {
    #[default]
    OneLine,
    Wrap,
    /// Long content is truncated.
    Path,
    /// Indented to this tree level.
    Branch(usize),
}

/// Collapsible content that the browser shows below a cell when the cell is clicked.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Fold {
    /// A stable key that keeps the fold open across live updates.
    pub key: String,
    pub items: Vec<Cell>,
    pub preformatted: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Cell {
    pub parts: Vec<Part>,
    pub state: Option<State>,
    pub layout: Layout,
    pub tooltip: Option<String>,
    pub fold: Option<Fold>,
}

/// Creates a cell from text, or an empty cell from `None`. Builder methods apply to all parts added so far.
pub fn cell(content: impl Into<Cell>) -> Cell {
    content.into()
}

impl From<String> for Cell {
    fn from(text: String) -> Self {
        Self { parts: vec![Part { text, ..Part::default() }], ..Self::default() }
    }
}

impl From<&str> for Cell {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl From<&String> for Cell {
    fn from(text: &String) -> Self {
        text.clone().into()
    }
}

impl<T: Into<Self>> From<Option<T>> for Cell {
    fn from(content: Option<T>) -> Self {
        content.map_or_default(Into::into)
    }
}

#[expect(clippy::return_self_not_must_use, reason = "cells are only built in expressions")]
impl Cell {
    /// A list of items, on separate lines in the browser and separated by commas in text.
    pub fn list(items: impl IntoIterator<Item = Self>) -> Self {
        items.into_iter().reduce(|all, item| all.and(cell(", ").form(&Form::Break)).and(item)).unwrap_or_default()
    }

    /// A sparkline of the last minute's turns. Text outputs use block characters that each cover five seconds.
    pub fn sparkline(seconds: &[u32]) -> Self {
        const BLOCKS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
        let peaks: Vec<u32> = seconds.chunks(5).map(|part| part.iter().copied().max().unwrap_or(0)).collect();
        let max = peaks.iter().copied().max().unwrap_or(0);
        let block = |peak: &u32| {
            if max == 0 { ' ' } else { BLOCKS[(u64::from(*peak) * 7).div_ceil(u64::from(max)) as usize] }
        };
        cell(peaks.iter().map(block).collect::<String>()).form(&Form::Sparkline(seconds.to_vec()))
    }

    /// Marks the leader or the active relay among several: with a star in text, and with `tag` in the browser.
    pub fn star(tag: &str) -> Self {
        cell(" *").narrow().and(cell(tag).form(&Form::Tag).style(CellStyle::Good).wide())
    }

    /// Appends the parts of another cell.
    pub fn and(mut self, more: impl Into<Self>) -> Self {
        self.parts.extend(more.into().parts);
        self
    }

    fn each(mut self, change: impl FnMut(&mut Part)) -> Self {
        self.parts.iter_mut().for_each(change);
        self
    }

    pub fn style(self, style: CellStyle) -> Self {
        self.each(|part| part.style = style)
    }

    pub fn style_if(self, applies: bool, style: CellStyle) -> Self {
        if applies { self.style(style) } else { self }
    }

    pub fn dim(self) -> Self {
        self.style(CellStyle::Dim)
    }

    pub fn form(self, form: &Form) -> Self {
        self.each(|part| part.form = form.clone())
    }

    /// Makes it a link in the browser.
    pub fn to(self, target: impl Into<Option<Target>>) -> Self {
        let target = target.into();
        self.each(|part| part.link.clone_from(&target))
    }

    pub fn wide(self) -> Self {
        self.each(|part| part.shown = Shown::Wide)
    }

    pub fn narrow(self) -> Self {
        self.each(|part| part.shown = Shown::Narrow)
    }

    pub fn layout(self, layout: Layout) -> Self {
        Self { layout, ..self }
    }

    pub fn tooltip(self, tooltip: impl Into<Option<String>>) -> Self {
        Self { tooltip: tooltip.into(), ..self }
    }

    pub fn fold(self, fold: impl Into<Option<Fold>>) -> Self {
        Self { fold: fold.into(), ..self }
    }

    /// The parts that text outputs show, with terminal control characters removed.
    pub fn spans(&self) -> impl Iterator<Item = (String, CellStyle)> {
        let narrow = self.parts.iter().filter(|part| part.shown != Shown::Wide && !part.text.is_empty());
        narrow.map(|part| (plain_words(&part.text), part.style))
    }

    /// The text of [`Self::spans`], without styles.
    pub fn text(&self) -> String {
        self.spans().map(|(text, _)| text).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sparkline_renders_values_as_blocks() {
        assert_eq!(Cell::sparkline(&[0, 0, 0, 0, 0, 7, 0, 0, 0, 0, 14, 1, 1, 0, 0]).text(), "▁▅█");
        assert_eq!(Cell::sparkline(&[0; 10]).text(), "  ");
        assert_eq!(Cell::sparkline(&[]).text(), "");
    }
}
