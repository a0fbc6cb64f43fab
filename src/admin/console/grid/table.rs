//! Defines [`Grid`], a table with a title and notes, and the builder that defines each column's heading and cells in
//! one expression.

use super::cell::{Cell, CellStyle, Form, Shown, State, Target, cell};

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Grid {
    pub title: Cell,
    /// Notes about the table. They appear above it in text, and below it in the browser.
    pub lines: Vec<Cell>,
    /// The message shown if there are no rows.
    pub empty: Cell,
    /// The table's CSS class.
    pub class: &'static str,
    /// Whether text outputs must never truncate a cell. A partial address would be misleading.
    pub is_whole: bool,
    pub columns: Vec<Column>,
    pub rows: Vec<Row>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Column {
    pub heading: String,
    /// A longer heading for the browser.
    pub wide_heading: Option<&'static str>,
    /// Numeric columns are right-aligned.
    pub is_numeric: bool,
    pub shown: Shown,
    /// The value of the `sort` query parameter that sorts by this column.
    pub sort: Option<&'static str>,
    /// Whether the order is ascending, if the table is currently sorted by this column.
    pub ascends: Option<bool>,
}

/// How the browser highlights a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mark {
    /// The row is the subject of the page.
    Here,
    /// The row matches the search.
    Found,
    /// The row's node is not responding, so its values are stale.
    Silent,
    Failed,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Row {
    /// One for each column.
    pub cells: Vec<Cell>,
    /// The row color in text outputs. It defaults to the color of the cell that has a state.
    pub style: CellStyle,
    /// The page that it opens in the terminal console.
    pub target: Option<Target>,
    /// A key that is unique in the table. The browser uses it for keyboard selection and to track the row in live
    /// updates.
    pub key: Option<String>,
    pub mark: Option<Mark>,
    /// A nested table that the browser shows collapsed below the row.
    pub details: Option<Grid>,
}

#[expect(clippy::return_self_not_must_use, reason = "grids are only built in expressions")]
impl Grid {
    pub fn new(title: impl Into<Cell>) -> Self {
        Self { title: title.into(), ..Self::default() }
    }

    /// Adds a subtitle after the title, in the browser only.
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

    /// Starts building the table, with one row per item.
    pub fn of<T: Copy>(self, items: impl IntoIterator<Item = T>) -> Columns<T> {
        let items: Vec<T> = items.into_iter().collect();
        Columns { grid: Self { rows: vec![Row::default(); items.len()], ..self }, items }
    }

    /// Hides these columns in text, for commands that have less space than the terminal console.
    pub fn without(mut self, headings: &[&str]) -> Self {
        for column in self.columns.iter_mut().filter(|column| headings.contains(&column.heading.as_str())) {
            column.shown = Shown::Wide;
        }
        self
    }

    /// Keeps only these columns, in this order.
    ///
    /// # Panics
    ///
    /// Panics if the grid has no column with one of the headings, which is a bug.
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

/// A builder for a grid's columns. A heading that starts with `>` marks a numeric column.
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

    /// Makes the last column sortable by `key`. `order` is the current sort key and whether it is ascending.
    pub fn sorts(mut self, key: &'static str, order: (&str, bool)) -> Self {
        if let Some(column) = self.grid.columns.last_mut() {
            column.sort = Some(key);
            column.ascends = (order.0 == key).then_some(order.1);
        }
        self
    }

    /// Sets the properties of each row.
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
