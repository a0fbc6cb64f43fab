//! The content of a cell, a title or a line: parts of plain text, each with how it is shown. Nothing here is markup.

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
    /// Its class in the style sheet.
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

/// The severity of what a row is about. The browser draws a dot in the cell; text outputs colour the whole row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    Good,
    Busy,
    Leads,
    /// It has not begun, has ended, or is not known.
    Quiet,
    /// Its node does not answer.
    Silent,
    Warn,
    Bad,
}

impl State {
    /// The class of its dot.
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

    /// The colour of its row in text, where the usual state has none.
    pub const fn style(self) -> CellStyle {
        match self {
            Self::Good | Self::Busy => CellStyle::Plain,
            Self::Leads => CellStyle::Good,
            Self::Quiet | Self::Silent => CellStyle::Dim,
            Self::Warn => CellStyle::Warn,
            Self::Bad => CellStyle::Bad,
        }
    }

    /// A cell that names this state.
    pub fn named(self, name: impl Into<Cell>) -> Cell {
        Cell { state: Some(self), ..name.into() }
    }
}

/// Which outputs show a column or a part.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Shown {
    #[default]
    Everywhere,
    /// Only the browser, which has room for it.
    Wide,
    /// Only the terminal console and commands. It is the short form of something wide.
    Narrow,
}

/// The page that a row or a link opens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// A node's actors.
    Node(String),
    /// An actor of the node that is shown.
    Actor(String),
    /// The actor that is shown, after an event.
    Event(u64),
    /// An actor of a node after an event.
    Turn {
        node: String,
        path: String,
        event: u64,
    },
    /// The explanation of a relay.
    Relay(String),
    Trace(TraceId),
    /// Any other page, by its path and query.
    Page(String, Query),
}

impl Target {
    /// Its path and query, from a page with `query`. An empty path means that same page.
    pub fn page(&self, query: &Query) -> (String, Query) {
        let of_node = |node| Query::default().with("node", node);
        match self {
            Self::Node(node) => ("/tree".to_owned(), of_node(node)),
            Self::Actor(path) => (format!("/actor/{path}"), query.only(&["node"])),
            Self::Event(event) => (String::new(), query.with("at", &event.to_string())),
            Self::Turn { node, path, event } => {
                (format!("/actor/{path}"), of_node(node).with("at", &event.to_string()))
            }
            Self::Relay(relay) => ("/explain".to_owned(), query.only(&["node", "link"]).with("relay", relay)),
            Self::Trace(trace) => (format!("/trace/{trace}"), Query::default()),
            Self::Page(path, query) => (path.clone(), query.clone()),
        }
    }
}

/// How the browser shows a part. Text outputs print the part's text in every case.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Form {
    #[default]
    Text,
    Code,
    Strong,
    Small,
    Tag,
    /// A new line instead of the text.
    Break,
    /// The number of messages that an actor has handled in each second of the last minute, as a picture instead of the
    /// text.
    Sparkline(Vec<u32>),
    /// A share from 0 to 1, as a picture instead of the text.
    Bar(f64),
    /// The handle of a branch, and whether the branch is open. A leaf has none, but keeps its room.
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
    /// It is cut when it is long.
    Path,
    /// It is indented to this level of a tree.
    Branch(usize),
}

/// What the browser shows below a cell after a click on it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Fold {
    /// It keeps the fold open while a live page changes.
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

/// A cell of a text, or an empty one of `None`. Its methods apply to all parts that it has so far.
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
        content.map(Into::into).unwrap_or_default()
    }
}

#[expect(clippy::return_self_not_must_use, reason = "cells are only built in expressions")]
impl Cell {
    /// Items that stand below each other in the browser, and between commas in text.
    pub fn list(items: impl IntoIterator<Item = Self>) -> Self {
        items.into_iter().reduce(|all, item| all.and(cell(", ").form(&Form::Break)).and(item)).unwrap_or_default()
    }

    /// The turns of the last minute. In text they are a line of blocks, five seconds a character.
    pub fn sparkline(seconds: &[u32]) -> Self {
        const BLOCKS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
        let peaks: Vec<u32> = seconds.chunks(5).map(|part| part.iter().copied().max().unwrap_or(0)).collect();
        let max = peaks.iter().copied().max().unwrap_or(0);
        let block = |peak: &u32| {
            if max == 0 { ' ' } else { BLOCKS[(u64::from(*peak) * 7).div_ceil(u64::from(max)) as usize] }
        };
        cell(peaks.iter().map(block).collect::<String>()).form(&Form::Sparkline(seconds.to_vec()))
    }

    /// Marks the one among many that leads or carries: by a star in text, and by `tag` in the browser.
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

    /// The parts that text outputs show, without what would control a terminal.
    pub fn spans(&self) -> impl Iterator<Item = (String, CellStyle)> {
        let narrow = self.parts.iter().filter(|part| part.shown != Shown::Wide && !part.text.is_empty());
        narrow.map(|part| (plain_words(&part.text), part.style))
    }

    /// The same without styles.
    pub fn text(&self) -> String {
        self.spans().map(|(text, _)| text).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_show_the_shape_of_a_minute() {
        assert_eq!(Cell::sparkline(&[0, 0, 0, 0, 0, 7, 0, 0, 0, 0, 14, 1, 1, 0, 0]).text(), "▁▅█");
        assert_eq!(Cell::sparkline(&[0; 10]).text(), "  ");
        assert_eq!(Cell::sparkline(&[]).text(), "");
    }
}
