//! Renders text tables with aligned columns.

use postroad_cluster::printable::plain_words;
use unicode_width::UnicodeWidthStr as _;

use super::result::Style;

/// The maximum width of a command's output.
pub const COLUMNS_MAX: usize = 100;

/// The minimum width of a column when the table is too wide.
const COLUMN_MIN: usize = 8;

/// The maximum width of a column in the terminal console.
const CONSOLE_COLUMN_MAX: usize = 48;

/// How a table's cells are truncated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Width {
    /// Its widest columns shrink until it fits [`COLUMNS_MAX`].
    Command,
    /// Only very long cells are truncated, because the terminal may be wider than [`COLUMNS_MAX`].
    Console,
    /// Nothing is truncated. Use this for cells that would mislead if incomplete, such as addresses.
    Whole,
}

/// A heading and rows, all with the same number of cells.
#[derive(Clone, Debug, Default)]
pub struct Table {
    heading: Vec<String>,
    rows: Vec<Vec<String>>,
    /// Which columns are numeric, and therefore right-aligned.
    numeric: Vec<bool>,
}

impl Table {
    /// Creates an empty table. A heading that starts with `>` marks a numeric, right-aligned column.
    pub fn new<const COLUMNS: usize>(heading: [&str; COLUMNS]) -> Self {
        Self::of(heading.map(|name| (name.trim_start_matches('>'), name.starts_with('>'))))
    }

    /// Creates an empty table from pairs of a heading and whether its column is numeric.
    pub fn of<'a>(columns: impl IntoIterator<Item = (&'a str, bool)>) -> Self {
        let (heading, numeric) = columns.into_iter().map(|(name, is_numeric)| (name.to_owned(), is_numeric)).unzip();
        Self { heading, numeric, rows: Vec::new() }
    }

    /// Adds a row; cells that are missing stay empty.
    pub fn row(&mut self, cells: impl IntoIterator<Item = impl Into<String>>) {
        let mut row: Vec<String> = cells.into_iter().map(|cell| plain_words(&cell.into())).collect();
        row.resize(self.heading.len(), String::new());
        self.rows.push(row);
    }

    /// Whether the table has no rows.
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Renders the table for command output. Every line ends with a newline.
    pub fn render(&self, style: Style) -> String {
        self.render_at(Width::Command, style)
    }

    /// Like [`Self::render`], but never truncates. Use this for tables with addresses that users copy.
    pub fn render_whole(&self, style: Style) -> String {
        self.render_at(Width::Whole, style)
    }

    fn render_at(&self, width: Width, style: Style) -> String {
        let lines = self.lines(width).into_iter().enumerate();
        lines.map(|(index, line)| if index == 0 { style.heading(line) } else { line } + "\n").collect()
    }

    /// The heading and then each row. Cells that are too wide end with `…`.
    pub fn lines(&self, width: Width) -> Vec<String> {
        let widths = self.widths(width);
        [&self.heading].into_iter().chain(&self.rows).map(|row| self.line(row, &widths)).collect()
    }

    fn widths(&self, width: Width) -> Vec<usize> {
        let widest = |column: usize| {
            let cells = self.rows.iter().chain([&self.heading]).map(|row| row[column].width());
            cells.max().unwrap_or(0)
        };
        let mut widths: Vec<usize> = (0..self.heading.len()).map(widest).collect();
        if width == Width::Whole {
            return widths;
        }
        if width == Width::Console {
            return widths.into_iter().map(|width| width.min(CONSOLE_COLUMN_MAX)).collect();
        }
        let available = COLUMNS_MAX.saturating_sub(2 * widths.len().saturating_sub(1));
        while widths.iter().sum::<usize>() > available {
            match widths.iter_mut().max() {
                Some(widest) if *widest > COLUMN_MIN => *widest -= 1,
                _ => break,
            }
        }
        widths
    }

    fn line(&self, cells: &[String], widths: &[usize]) -> String {
        let columns = cells.iter().zip(widths).zip(&self.numeric).map(|((cell, &width), is_numeric)| {
            let cut = truncate(cell, width);
            let padding = " ".repeat(width.saturating_sub(cut.width()));
            if *is_numeric { padding + &cut } else { cut + &padding }
        });
        columns.collect::<Vec<_>>().join("  ").trim_end().to_owned()
    }
}

/// Truncates a cell to `width` terminal columns. A character takes zero, one or two columns.
fn truncate(cell: &str, width: usize) -> String {
    if cell.width() <= width {
        return cell.to_owned();
    }
    let ends: Vec<usize> = cell.char_indices().map(|(offset, _)| offset).collect();
    let fitting = ends.partition_point(|end| cell[..*end].width() < width);
    format!("{}…", &cell[..ends[fitting.saturating_sub(1)]])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_align_and_numbers_align_right() {
        let mut table = Table::new(["relay", ">flows", "state"]);
        table.row(["ams-1", "1208", "ready"]);
        table.row(["frankfurt-2", "3", "draining"]);
        let expected = "relay        flows  state\n\
                        ams-1         1208  ready\n\
                        frankfurt-2      3  draining\n";
        assert_eq!(table.render(Style::default()), expected);
    }

    #[test]
    fn wide_table_truncates_widest_column_to_fit_100_characters() {
        let mut table = Table::new(["name", "cause", "next"]);
        table.row(["par-1", &"x".repeat(300), "postroad explain relay par-1"]);
        let text = table.render(Style::default());
        assert!(text.lines().all(|line| line.chars().count() <= COLUMNS_MAX), "{text}");
        assert!(
            text.contains("par-1") && text.contains("postroad explain relay par-1") && text.contains('…'),
            "{text}"
        );
    }

    #[test]
    fn columns_align_by_display_width() {
        let mut table = Table::new(["namespace", ">viewers"]);
        for namespace in ["東京/ライブ", "cafe\u{301}", "🎥", &"東".repeat(80)] {
            table.row([namespace, "1"]);
        }
        let lines = table.lines(Width::Command);
        assert!(lines.iter().all(|line| line.width() == COLUMNS_MAX), "{lines:#?}");
        assert_eq!(
            [truncate("東京都", 6), truncate("東京都", 5), truncate("東京都", 4), truncate("abcd", 3)],
            ["東京都", "東京…", "東…", "ab…"]
        );
    }

    #[test]
    fn sanitizes_terminal_escapes_in_names() {
        let mut table = Table::new(["name"]);
        table.row(["a\x1b[2Jb"]);
        assert!(!table.render(Style::default()).contains('\x1b'));
    }
}
