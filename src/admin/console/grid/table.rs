//! A grid: a title, lines and a table. A column is defined in one expression, with its heading and its cells.

use super::cell::{Cell, CellStyle, Form, Shown, State, Target, cell};

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Grid {
    pub title: Cell,
    /// Sentences about the table. They stand above it in text, and below it in the browser.
    pub lines: Vec<Cell>,
    /// What is shown instead of a table without rows.
    pub empty: Cell,
    /// The class of the table in the style sheet.
    pub class: &'static str,
    /// Whether text outputs never cut a cell. A part of an address would mislead.
    pub is_whole: bool,
    pub columns: Vec<Column>,
    pub rows: Vec<Row>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Column {
    pub heading: String,
    /// The heading in the browser, where that is longer.
    pub wide_heading: Option<&'static str>,
    /// Numbers align to the right.
    pub is_numeric: bool,
    pub shown: Shown,
    /// The value of `sort` in the query that sorts by this column.
    pub sort: Option<&'static str>,
    /// Whether the rows ascend, if they are sorted by this column now.
    pub ascends: Option<bool>,
}

/// How the browser sets a row apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mark {
    /// The page is about it.
    Here,
    /// A search has found it.
    Found,
    /// Its node does not answer, so its figures are old.
    Silent,
    Failed,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Row {
    /// One for each column.
    pub cells: Vec<Cell>,
    /// Its colour in text: that of its cell with a state, unless it is set.
    pub style: CellStyle,
    /// The page that it opens in the terminal console.
    pub target: Option<Target>,
    /// Its name, unique in the table. By it the browser's keys select it, and a live page moves it.
    pub key: Option<String>,
    pub mark: Option<Mark>,
    /// A table that the browser folds away below the row.
    pub details: Option<Grid>,
}

#[expect(clippy::return_self_not_must_use, reason = "grids are only built in expressions")]
impl Grid {
    pub fn new(title: impl Into<Cell>) -> Self {
        Self { title: title.into(), ..Self::default() }
    }

    /// Adds small words behind the title, in the browser.
    pub fn about(self, words: impl Into<Cell>) -> Self {
        Self { title: self.title.and(cell(words).form(&Form::Small).wide()), ..self }
    }

    pub fn line(mut self, line: impl Into<Cell>, style: CellStyle) -> Self {
        self.lines.push(cell(line).style(style));
        self
    }

    /// Adds lines that keep their own styles.
    pub fn lines(mut self, lines: impl IntoIterator<Item = Cell>) -> Self {
        self.lines.extend(lines);
        self
    }

    pub fn empty(self, sentence: impl Into<Cell>) -> Self {
        Self { empty: sentence.into(), ..self }
    }

    pub fn class(self, class: &'static str) -> Self {
        Self { class, ..self }
    }

    pub fn whole(self) -> Self {
        Self { is_whole: true, ..self }
    }

    /// Begins the table, with a row for each item.
    pub fn of<T: Copy>(self, items: impl IntoIterator<Item = T>) -> Columns<T> {
        let items: Vec<T> = items.into_iter().collect();
        Columns { grid: Self { rows: vec![Row::default(); items.len()], ..self }, items }
    }

    /// Leaves these columns out of text, for a command that has less room than the terminal console.
    pub fn without(mut self, headings: &[&str]) -> Self {
        for column in self.columns.iter_mut().filter(|column| headings.contains(&column.heading.as_str())) {
            column.shown = Shown::Wide;
        }
        self
    }

    /// Keeps these columns, in this order.
    ///
    /// # Panics
    /// If the grid has no column with such a heading, which is a mistake in the program.
    pub fn select(mut self, headings: &[&str]) -> Self {
        let find = |heading: &&str| self.columns.iter().position(|column| column.heading == *heading);
        let places: Vec<usize> =
            headings.iter().map(|heading| find(heading).expect("the grid defines this column")).collect();
        self.columns =
            places.iter().map(|at| Column { shown: Shown::Everywhere, ..self.columns[*at].clone() }).collect();
        for row in &mut self.rows {
            row.cells = places.iter().map(|at| row.cells[*at].clone()).collect();
        }
        self
    }
}

/// A grid whose columns are being defined. A heading that begins with `>` is that of numbers.
pub struct Columns<T> {
    grid: Grid,
    items: Vec<T>,
}

#[expect(clippy::return_self_not_must_use, reason = "grids are only built in expressions")]
impl<T: Copy> Columns<T> {
    /// Adds a column that every output shows.
    pub fn column<C: Into<Cell>>(self, heading: &str, content: impl Fn(T) -> C) -> Self {
        self.add(heading, Shown::Everywhere, &|item| content(item).into())
    }

    /// Adds a column that only the browser shows.
    pub fn wide<C: Into<Cell>>(self, heading: &str, content: impl Fn(T) -> C) -> Self {
        self.add(heading, Shown::Wide, &|item| content(item).into())
    }

    /// Adds a column that only text outputs show.
    pub fn narrow<C: Into<Cell>>(self, heading: &str, content: impl Fn(T) -> C) -> Self {
        self.add(heading, Shown::Narrow, &|item| content(item).into())
    }

    fn add(mut self, heading: &str, shown: Shown, content: &dyn Fn(T) -> Cell) -> Self {
        let (heading, is_numeric) = heading.strip_prefix('>').map_or((heading, false), |rest| (rest, true));
        self.grid.columns.push(Column { heading: heading.to_owned(), is_numeric, shown, ..Column::default() });
        for (row, item) in self.grid.rows.iter_mut().zip(&self.items) {
            let cell = content(*item);
            row.style = cell.state.map_or(row.style, State::style);
            row.cells.push(cell);
        }
        self
    }

    /// Gives the last column a longer heading in the browser.
    pub fn wide_heading(mut self, heading: &'static str) -> Self {
        if let Some(column) = self.grid.columns.last_mut() {
            column.wide_heading = Some(heading);
        }
        self
    }

    /// Lets the last column's heading sort by `key`. `order` is the present key, and whether the rows ascend.
    pub fn sorts(mut self, key: &'static str, order: (&str, bool)) -> Self {
        if let Some(column) = self.grid.columns.last_mut() {
            column.sort = Some(key);
            column.ascends = (order.0 == key).then_some(order.1);
        }
        self
    }

    /// Sets what belongs to whole rows.
    pub fn rows(mut self, set: impl Fn(T, &mut Row)) -> Self {
        for (row, item) in self.grid.rows.iter_mut().zip(&self.items) {
            set(*item, row);
        }
        self
    }

    pub fn done(self) -> Grid {
        self.grid
    }
}
