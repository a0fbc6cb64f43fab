//! Renders grids as text for commands. The terminal console uses the same table and lines.

use postroad_host::output::{
    result::Style,
    table::{Table, Width},
};

use super::{
    cell::{Cell, CellStyle, Shown},
    table::Grid,
};

impl Grid {
    /// The lines that text outputs show, each as a list of styled parts.
    pub fn narrow_lines(&self) -> Vec<Vec<(String, CellStyle)>> {
        let empty = self.rows.is_empty().then(|| self.empty.clone().dim());
        let lines = self.lines.iter().chain(&empty).map(|line| line.spans().collect::<Vec<_>>());
        lines.filter(|spans| !spans.is_empty()).collect()
    }

    /// The heading line and one line per row, with the columns that text outputs show. Empty if there are no rows.
    pub fn narrow_table(&self, width: Width) -> Vec<String> {
        if self.rows.is_empty() {
            return Vec::new();
        }
        let columns = || self.columns.iter().enumerate().filter(|(_, column)| column.shown != Shown::Wide);
        let mut table = Table::of(columns().map(|(_, column)| (column.heading.as_str(), column.is_numeric)));
        for row in &self.rows {
            table.row(columns().map(|(index, _)| row.cells[index].text()));
        }
        let has_addresses = self.is_whole || columns().any(|(_, column)| column.heading == "address");
        table.lines(if has_addresses { Width::Whole } else { width })
    }

    /// Renders the title, the lines and the table. The table is limited to 100 columns unless it contains addresses.
    pub fn text(&self, style: Style) -> String {
        let title = Some(self.title.text()).filter(|title| !title.is_empty()).map(|title| style.heading(title));
        let lines = title.into_iter().chain(self.painted_lines(style)).chain(self.painted_table(style));
        lines.map(|line| line + "\n").collect()
    }

    /// Renders the output of a list command: the table with `-` in empty cells, followed by the lines.
    pub fn list(mut self, style: Style) -> String {
        for cell in self.rows.iter_mut().flat_map(|row| &mut row.cells).filter(|cell| cell.text().is_empty()) {
            *cell = Cell::from("-");
        }
        self.painted_table(style).chain(self.painted_lines(style)).collect::<Vec<_>>().join("\n")
    }

    fn painted_lines(&self, style: Style) -> impl Iterator<Item = String> {
        let lines = self.narrow_lines().into_iter();
        lines.map(move |spans| spans.iter().map(|(text, tone)| paint(*tone, text, style)).collect())
    }

    fn painted_table(&self, style: Style) -> impl Iterator<Item = String> {
        let mut lines = self.narrow_table(Width::Command).into_iter();
        let heading = lines.next().map(|line| style.heading(line));
        heading.into_iter().chain(lines.zip(&self.rows).map(move |(line, row)| paint(row.style, &line, style)))
    }
}

/// Renders several grids, one after another.
pub fn text(grids: &[Grid], style: Style) -> String {
    let parts: Vec<String> = grids.iter().map(|grid| grid.text(style)).collect();
    parts.join("\n").trim_end().to_owned()
}

fn paint(tone: CellStyle, text: &str, style: Style) -> String {
    match tone {
        CellStyle::Plain => text.to_owned(),
        CellStyle::Dim => style.dim(text),
        CellStyle::Good => style.good(text),
        CellStyle::Warn => style.warning(text),
        CellStyle::Bad => style.bad(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::console::grid::{State, cell};

    fn nodes(rows: &[(&str, Option<&str>, State)]) -> Grid {
        Grid::new("Nodes")
            .about("in the browser")
            .line("all is\x1b well", CellStyle::Good)
            .lines([cell("in the browser").wide()])
            .empty("There is no node.")
            .of(rows.iter().copied())
            .column("node", |(name, _, state)| state.named(name).and(cell("in the browser").wide()))
            .wide("roles", |_| "relay")
            .narrow(">flows", |(_, flows, _)| flows)
            .done()
    }

    #[test]
    fn grid_renders_as_styled_table_without_wide_columns() {
        let grid = nodes(&[("web", Some("50"), State::Good), ("db", Some("1\x1b[2J"), State::Bad)]);
        assert_eq!(grid.text(Style::default()), "Nodes\nall is· well\nnode  flows\nweb      50\ndb    1·[2J\n");
        assert!(grid.text(Style { colour: true }).contains("\x1b[31mdb"));
        assert_eq!(nodes(&[]).text(Style::default()), "Nodes\nall is· well\nThere is no node.\n");
    }

    #[test]
    fn addresses_are_never_truncated() {
        let address = format!("{}.example.com:443", "a".repeat(120));
        let text =
            |heading| Grid::default().of([&address]).column(heading, |value| value).done().text(Style::default());
        assert!(text("address").contains(&address) && text("reason").contains('…'));
    }

    #[test]
    fn list_shows_only_selected_columns() {
        let grid = nodes(&[("web", None, State::Good)]).select(&["flows", "roles", "node"]);
        assert_eq!(grid.list(Style::default()), "flows  roles  node\n    -  relay  web\nall is· well");
        let grid = nodes(&[("web", None, State::Good)]).without(&["flows"]);
        assert_eq!(grid.list(Style::default()), "node\nweb\nall is· well");
    }
}
