//! The tables for the Health page. Each server is a row, with one character per prober in place of the SVG matrix.

use postroad_actors::health::status::ServerState;
use postroad_api::page::health::host_line;
use postroad_core::time::WallTime;
use postroad_host::output::format::{duration, relative_time, time_of_day};

use super::{CellStyle, Grid, Layout, State, Target, cell, timeline::trace_link};
use crate::model::health::{
    Mesh,
    matrix::{self, CellKind, Matrix, Zone},
};

/// How many verdict changes the text version lists.
const EVENTS_SHOWN: usize = 20;

const fn symbol(kind: CellKind) -> char {
    match kind {
        CellKind::Reached => '·',
        CellKind::ReachedAgain => '+',
        CellKind::Unsure => '?',
        CellKind::Lossy => '~',
        CellKind::Missed => 'x',
        CellKind::Stale => '-',
        CellKind::Own => 'o',
    }
}

const fn style(row: &matrix::Row<'_>) -> CellStyle {
    match row.server.state {
        ServerState::Ok if row.server.no_data => CellStyle::Warn,
        ServerState::Ok => CellStyle::Plain,
        ServerState::Marked if row.is_doubtful => CellStyle::Plain,
        ServerState::Marked => CellStyle::Warn,
        ServerState::Unavailable | ServerState::Unreachable | ServerState::Blocked => CellStyle::Bad,
    }
}

/// The probe results for a server, grouped by zone.
fn findings(row: &matrix::Row<'_>, zones: &[Zone<'_>]) -> String {
    let zone_summary = |zone: &Zone<'_>| {
        let cells = row.cells.iter().filter(|cell| zone.columns.contains(&cell.column));
        let symbols: String = cells.map(|cell| symbol(cell.kind)).collect();
        (!symbols.is_empty()).then(|| zone.name.map_or_else(|| symbols.clone(), |name| format!("{name} {symbols}")))
    };
    zones.iter().filter_map(zone_summary).collect::<Vec<_>>().join("  ")
}

/// The text version of the page: the servers and their probe results, current problems, and recent changes.
pub fn health(page: &Mesh) -> Vec<Grid> {
    let matrix = Matrix::new(page);
    let legend: Vec<String> = CellKind::ALL.iter().map(|kind| format!("{} {}", symbol(*kind), kind.as_str())).collect();
    let servers = Grid::new("Servers")
        .lines((!matrix.columns.is_empty()).then(|| cell(legend.join(", ")).dim()))
        .of(&matrix.rows)
        .column("server", |row| &row.server.name)
        .column("state", |row| cell(row.server.state.as_str()).and(row.server.no_data.then_some(", no data")))
        .column(">for", |row| {
            row.server
                .since
                .filter(|_| row.server.state != ServerState::Ok)
                .map(|since| duration(page.now.since(since)))
        })
        .column("result per prober", |row| findings(row, &matrix.zones))
        .rows(|server_row, row| {
            row.style = style(server_row);
            row.target = server_row.server.node.clone().map(Target::Node);
        })
        .done();
    [Some(servers), problem_rows(&matrix, page.now), Some(changes(page, EVENTS_SHOWN))].into_iter().flatten().collect()
}

/// The last `limit` verdict changes.
pub fn changes(page: &Mesh, limit: usize) -> Grid {
    Grid::new("Changes")
        .about("newest first")
        .empty("No server has ever been removed from its routes.")
        .of(page.events.iter().take(limit))
        .column(">when", |event| cell(relative_time(event.at, page.now)).dim().tooltip(time_of_day(event.at)))
        .column("server", |event| event.server.as_str())
        .column("new state", |event| {
            event.verdict.map_or_else(|| State::Good.named("reached"), |verdict| State::Bad.named(verdict.as_str()))
        })
        .column("votes", |event| cell(&event.evidence).layout(Layout::Wrap))
        .wide("trace", |event| trace_link(event.trace))
        .rows(|event, row| row.key = Some(format!("event {} {}", event.at.0, event.server)))
        .done()
}

/// The problems that need attention, each with its cause and what would resolve it (MH-24).
fn problem_rows(matrix: &Matrix<'_>, now: WallTime) -> Option<Grid> {
    let mut grid = Grid::new("Problems");
    for zone in matrix.zones.iter().filter_map(Zone::describe) {
        grid = grid.line(zone, CellStyle::Bad);
    }
    for (name, doubt) in matrix.doubted() {
        grid = grid.line(format!("the votes of {name}, {doubt}, are ignored"), CellStyle::Warn);
    }
    for row in matrix.rows.iter().filter(|row| row.needs_attention()) {
        let server = row.server;
        let since = server.since.map_or_else(String::new, |since| format!(" for {}", duration(now.since(since))));
        let why = row.cause().unwrap_or_else(|| "its node is unreachable".to_owned());
        grid = grid.line(format!("{} {}{since}: {why}", server.name, server.state.as_str()), style(row));
        if let Some(host) = &server.host {
            grid = grid.line(format!("    {}", host_line(host)), CellStyle::Dim);
        }
        if let Some(clears) = &server.clears {
            grid = grid.line(format!("    {clears}"), CellStyle::Dim);
        }
    }
    (!grid.lines.is_empty()).then_some(grid)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{console::grid::text, model::health::samples::faulty};
    use postroad_host::output::result::Style;

    #[test]
    fn the_matrix_is_readable_as_text() {
        let text = text(&health(&faulty(12, 3)), Style::default());
        for part in [
            "fra xoxx  nyc xxxx  sgp xxxx",
            "fra ·-··  nyc o·x?  sgp xxxx",
            "sgp cannot reach nyc-1, nyc-2, nyc-3 and 1 more, which other probers can reach",
            "the votes of nyc-3, which alone misses 7 servers and reaches 3, are ignored",
            "sgp-3 marked for 12 min: 1 of ",
            " probers currently fails (fra-4): connect: no answer within 5000 ms",
            "    it ends 5 min after the last such failure",
        ] {
            assert!(text.contains(part), "{part} is not in\n{text}");
        }
    }
}
