//! The reachability matrix as SVG: one row per server, one column per prober, and a shape for each probe result.
//!
//! In a large cluster, each server is probed by a different sample of probers. The probers of a zone then share one
//! column, and healthy servers shrink to short strips to leave space for the problems.

use std::fmt::Write as _;

use maud::{Markup, PreEscaped};
use postroad_actors::health::status::ServerState;

use super::topology::text;
use crate::model::health::matrix::{Cell, CellKind, Column, Matrix, Row, Zone};

/// Up to this many servers and probers, each gets its own labeled row or column.
const NAMED_MAX: usize = 40;

/// The maximum number of servers drawn. Each has about a dozen cells, and the browser redraws them every second.
/// Healthy servers are dropped first.
const DRAWN_MAX: usize = 400;

/// The cell size with a few servers (`LARGE`) and with dozens (`MEDIUM`).
const LARGE: f64 = 26.0;
const MEDIUM: f64 = 19.0;

/// The size of a cell in a strip.
const STRIP_WIDTH: f64 = 6.0;
const STRIP_HEIGHT: f64 = 9.0;

/// The approximate width of a character. Names are truncated to fit.
const CHAR_WIDTH: f64 = 6.7;
const NAME_CHARS_MAX: usize = 20;
const ZONE_GAP: f64 = 9.0;
const ZONE_HEIGHT: f64 = 30.0;
/// The width of the state label to the right of each row.
const STATE_WIDTH: f64 = 84.0;

/// The positions of the chart's elements.
struct Layout<'a> {
    matrix: &'a Matrix<'a>,
    /// The left edge of each zone.
    zones: Vec<f64>,
    left: f64,
    top: f64,
    right: f64,
    side: f64,
    is_large: bool,
}

/// Whether the cluster is large enough to draw healthy servers as strips.
fn is_large(matrix: &Matrix<'_>) -> bool {
    matrix.columns.len().max(matrix.rows.len()) > NAMED_MAX
}

/// The servers that get a full row.
fn drawn<'a>(matrix: &'a Matrix<'a>) -> impl Iterator<Item = &'a Row<'a>> {
    let is_large = is_large(matrix);
    matrix.rows.iter().filter(move |row| !is_large || row.needs_attention()).take(DRAWN_MAX)
}

/// The healthy servers of a large cluster, each with its probe results drawn as a strip.
pub fn strips<'a>(matrix: &'a Matrix<'a>) -> Vec<(&'a Row<'a>, Markup)> {
    if !is_large(matrix) {
        return Vec::new();
    }
    let slots: Vec<usize> = matrix.zones.iter().map(|zone| slots(matrix, zone, true)).collect();
    let healthy = matrix.rows.iter().filter(|row| !row.needs_attention());
    healthy.take(DRAWN_MAX).map(|row| (row, strip(matrix, row, &slots))).collect()
}

/// Draws the matrix.
pub fn draw(matrix: &Matrix<'_>) -> Markup {
    let layout = Layout::new(matrix);
    let mut body = String::new();
    for (zone, left) in matrix.zones.iter().zip(&layout.zones) {
        layout.zone(&mut body, zone, *left);
        if !layout.is_large {
            for (slot, column) in matrix.columns[zone.columns.clone()].iter().enumerate() {
                layout.column(&mut body, column, left + (slot as f64 + 0.5) * layout.side);
            }
        }
    }
    let mut y = layout.top;
    for row in drawn(matrix) {
        layout.row(&mut body, row, y);
        y += layout.side;
    }
    let width = layout.right + STATE_WIDTH;
    let height = y + 4.0;
    PreEscaped(format!(
        "<svg class=\"matrix\" viewBox=\"0 0 {width:.0} {height:.0}\" width=\"{width:.0}\" height=\"{height:.0}\" \
         role=\"group\" aria-label=\"Reachability of each server from each prober; problems are listed \
         below\">{body}</svg>"
    ))
}

fn strip(matrix: &Matrix<'_>, row: &Row<'_>, slots: &[usize]) -> Markup {
    let mut body = String::new();
    let mut left = 0.0;
    for (zone, slots) in matrix.zones.iter().zip(slots) {
        for (slot, cell) in cells(row, zone, true) {
            let x = left + slot as f64 * STRIP_WIDTH;
            let _ = write!(body, "<g class=\"{}\">", class(matrix, cell));
            // Skip tooltips on successful probes. Thousands of them would only slow the page down.
            if cell.kind != CellKind::Reached {
                title(&mut body, matrix, row, cell);
            }
            let (top, height) = match cell.kind {
                // Use half the height, so that these cells are distinguishable without color.
                CellKind::Unsure | CellKind::Lossy => (STRIP_HEIGHT / 2.0, STRIP_HEIGHT / 2.0),
                _ => (0.0, STRIP_HEIGHT),
            };
            tile(&mut body, (x + 0.5, top + 0.5, STRIP_WIDTH - 1.0, height - 1.0), 0.6);
            body.push_str("</g>");
        }
        left += *slots as f64 * STRIP_WIDTH + 3.0;
    }
    PreEscaped(format!(
        "<svg class=\"matrix strip\" viewBox=\"0 0 {left:.0} {STRIP_HEIGHT}\" width=\"{left:.0}\" height=\"{STRIP_HEIGHT}\" \
         aria-hidden=\"true\">{body}</svg>"
    ))
}

/// Draws a single cell for the legend.
pub fn sample(kind: CellKind) -> Markup {
    let mut body = String::new();
    shape(&mut body, kind, 0.0, 0.0, 16.0);
    PreEscaped(format!(
        "<svg class=\"matrix\" viewBox=\"0 0 16 16\" width=\"16\" height=\"16\" aria-hidden=\"true\"><g class=\"{}\">{body}</g></svg>",
        kind_class(kind)
    ))
}

/// A zone's cells and their positions in it. In a large cluster, they are packed together regardless of the prober.
fn cells<'a>(row: &'a Row<'a>, zone: &Zone<'_>, is_large: bool) -> Vec<(usize, &'a Cell<'a>)> {
    let zone_cells = row.cells.iter().filter(|cell| zone.columns.contains(&cell.column));
    if is_large {
        zone_cells.filter(|cell| cell.kind != CellKind::Own).enumerate().collect()
    } else {
        zone_cells.map(|cell| (cell.column - zone.columns.start, cell)).collect()
    }
}

/// The number of cell positions that a zone needs.
fn slots(matrix: &Matrix<'_>, zone: &Zone<'_>, is_large: bool) -> usize {
    if is_large {
        matrix.rows.iter().map(|row| cells(row, zone, true).len()).max().unwrap_or(0)
    } else {
        zone.columns.len()
    }
}

const fn kind_class(kind: CellKind) -> &'static str {
    match kind {
        CellKind::Reached => "reached",
        CellKind::ReachedAgain => "again",
        CellKind::Unsure => "unsure",
        CellKind::Lossy => "lossy",
        CellKind::Missed => "missed",
        CellKind::Stale => "stale",
        CellKind::Own => "own",
    }
}

fn class(matrix: &Matrix<'_>, cell: &Cell<'_>) -> String {
    let is_doubted = matrix.columns.get(cell.column).is_some_and(|column| column.doubt.is_some());
    format!("{}{}", kind_class(cell.kind), if is_doubted { " of-doubted" } else { "" })
}

/// The CSS class and state label of a row.
fn state(row: &Row<'_>) -> (&'static str, &'static str) {
    match row.server.state {
        ServerState::Ok if row.server.no_data => ("warn", "no data"),
        ServerState::Ok => ("", ""),
        ServerState::Marked if row.is_doubtful => ("", "marked"),
        ServerState::Marked => ("warn", "marked"),
        state => ("bad", state.as_str()),
    }
}

/// Truncates and escapes a name. The tooltip has the full name.
fn truncate(name: &str, chars_max: usize) -> String {
    if name.chars().count() <= chars_max {
        return text(name);
    }
    text(&name.chars().take(chars_max.saturating_sub(1)).chain(['…']).collect::<String>())
}

/// The width of the longest name.
fn widest<'a>(names: impl Iterator<Item = &'a str>) -> f64 {
    names.map(|name| name.chars().count()).max().unwrap_or(0).min(NAME_CHARS_MAX) as f64 * CHAR_WIDTH
}

impl<'a> Layout<'a> {
    fn new(matrix: &'a Matrix<'a>) -> Self {
        let is_large = is_large(matrix);
        let side = if matrix.columns.len().max(matrix.rows.len()) <= 16 { LARGE } else { MEDIUM };
        let left = widest(drawn(matrix).map(|row| row.server.name.as_str())) + 14.0;
        let names = if is_large { 0.0 } else { widest(matrix.columns.iter().map(|column| column.name)) + 24.0 };
        let mut zones = Vec::new();
        let mut x = left;
        for zone in &matrix.zones {
            zones.push(x);
            // A zone is at least as wide as its name.
            let name = zone.name.unwrap_or_default().chars().count().min(NAME_CHARS_MAX) as f64 * CHAR_WIDTH + 14.0;
            x += (slots(matrix, zone, is_large) as f64 * side).max(name) + ZONE_GAP;
        }
        Self { matrix, zones, left, top: ZONE_HEIGHT + names, right: x, side, is_large }
    }

    /// Draws a zone's name above its columns, and marks any problem with the zone.
    fn zone(&self, body: &mut String, zone: &Zone<'_>, left: f64) {
        let name = zone.name.unwrap_or("no zone");
        let is_doubted = self.matrix.columns[zone.columns.clone()].iter().any(|column| column.doubt.is_some());
        let (class, sign, title) = match zone.describe() {
            Some(fault) => (" bad", "▲ ", fault),
            // In a large cluster, probers have no labels, so mark the zone instead.
            None if self.is_large && is_doubted => {
                (" warn", "▲ ", format!("{name} has probers whose votes are ignored"))
            }
            None => ("", "", format!("probers in {name}")),
        };
        let width = slots(self.matrix, zone, self.is_large) as f64 * self.side;
        // Writing to a String cannot fail.
        let _ = write!(
            body,
            "<g class=\"zone{class}\" role=\"img\" aria-label=\"{title}\"><title>{title}</title><text x=\"{:.1}\" \
             y=\"13\">{sign}{}</text><path d=\"M{:.1},20h{:.1}\"/></g>",
            left + 1.0,
            truncate(name, NAME_CHARS_MAX),
            left + 1.0,
            width - 2.0,
            title = text(&title),
        );
    }

    /// Draws a prober's name vertically.
    fn column(&self, body: &mut String, column: &Column<'_>, middle: f64) {
        let x = middle + 4.0;
        let y = self.top - 7.0;
        let name = truncate(column.name, NAME_CHARS_MAX);
        let Some(doubt) = column.doubt else {
            let _ = write!(body, "<text transform=\"translate({x:.1} {y:.1}) rotate(-90)\">{name}</text>");
            return;
        };
        let title = text(&format!("the votes of {}, {doubt}, are ignored", column.name));
        let _ = write!(
            body,
            "<a href=\"#prober-{}\" class=\"doubted\" aria-label=\"{title}\"><title>{title}</title><text x=\"{:.1}\" \
             y=\"{y:.1}\">▲</text><text transform=\"translate({x:.1} {:.1}) rotate(-90)\">{name}</text></a>",
            text(column.name),
            middle - 5.0,
            y - 14.0,
        );
    }

    fn row(&self, body: &mut String, row: &Row<'_>, y: f64) {
        let (tone, word) = state(row);
        let server = row.server;
        let _ = write!(
            body,
            "<g class=\"row {tone}\"><rect class=\"ground\" x=\"0\" y=\"{y:.1}\" width=\"{:.0}\" height=\"{}\"/>",
            self.right + STATE_WIDTH,
            self.side,
        );
        let baseline = y + self.side / 2.0 + 4.0;
        let label = format!(
            "<title>{}</title><text class=\"server\" x=\"{:.1}\" y=\"{baseline:.1}\">{}</text><text class=\"word\" \
             x=\"{:.1}\" y=\"{baseline:.1}\">{word}</text>",
            text(&row.describe()),
            self.left - 8.0,
            truncate(&server.name, NAME_CHARS_MAX),
            self.right,
        );
        // Only link servers that need attention, because the others are not described below the chart.
        let _ = if row.needs_attention() {
            write!(
                body,
                "<a href=\"#server-{}\" aria-label=\"{}\">{label}</a>",
                text(&server.name),
                text(&row.describe())
            )
        } else {
            write!(body, "<g>{label}</g>")
        };
        for (zone, left) in self.matrix.zones.iter().zip(&self.zones) {
            for (slot, cell) in cells(row, zone, self.is_large) {
                let _ = write!(body, "<g class=\"{}\">", class(self.matrix, cell));
                title(body, self.matrix, row, cell);
                shape(body, cell.kind, left + slot as f64 * self.side, y, self.side);
                body.push_str("</g>");
            }
        }
        body.push_str("</g>");
    }
}

fn title(body: &mut String, matrix: &Matrix<'_>, row: &Row<'_>, cell: &Cell<'_>) {
    let prober = matrix.columns.get(cell.column).map_or("", |column| column.name);
    let _ = write!(body, "<title>{}</title>", text(&cell.describe(prober, &row.server.name)));
}

fn tile(body: &mut String, (x, y, width, height): (f64, f64, f64, f64), radius: f64) {
    let _ = write!(
        body,
        "<rect class=\"tile\" x=\"{x:.1}\" y=\"{y:.1}\" width=\"{width:.1}\" height=\"{height:.1}\" rx=\"{radius}\"/>"
    );
}

/// Draws a probe result as a tile. Each kind has its own shape, so that it is distinguishable without color.
fn shape(body: &mut String, kind: CellKind, x: f64, y: f64, side: f64) {
    tile(body, (x + 1.2, y + 1.2, side - 2.4, side - 2.4), 3.0);
    let middle_x = x + side / 2.0;
    let middle_y = y + side / 2.0;
    let arm = side * 0.17;
    let left = middle_x - arm;
    let right = middle_x + arm;
    let top = middle_y - arm;
    let bottom = middle_y + arm;
    let circle = |radius: f64| format!("<circle cx=\"{middle_x:.1}\" cy=\"{middle_y:.1}\" r=\"{radius:.1}\"/>");
    let path = |commands: String| format!("<path d=\"{commands}\"/>");
    body.push_str(&match kind {
        CellKind::Reached => circle(side * 0.09),
        CellKind::ReachedAgain => circle(side * 0.16),
        CellKind::Unsure => path(format!("M{middle_x:.1},{top:.1}L{right:.1},{bottom:.1}H{left:.1}Z")),
        CellKind::Lossy => {
            let dash = side * 0.12;
            let gap = side * 0.1;
            let begin = middle_x - 1.5 * dash - gap;
            path(format!("M{begin:.1},{middle_y:.1}h{dash:.1}m{gap:.1},0h{dash:.1}m{gap:.1},0h{dash:.1}"))
        }
        CellKind::Missed => {
            path(format!("M{left:.1},{top:.1}L{right:.1},{bottom:.1}M{right:.1},{top:.1}L{left:.1},{bottom:.1}"))
        }
        CellKind::Own => path(format!("M{left:.1},{top:.1}L{right:.1},{bottom:.1}")),
        CellKind::Stale => String::new(),
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::health::samples::{faulty, mesh};

    #[test]
    fn small_fleet_shows_all_rows_and_large_fleet_only_relevant_ones() {
        let small = faulty(12, 3);
        let matrix = Matrix::new(&small);
        let svg = draw(&matrix).into_string();
        assert_eq!((svg.matches("<g class=\"row ").count(), strips(&matrix).len()), (12, 0));
        for part in [
            "sgp cannot reach nyc-1, nyc-2, nyc-3 and 1 more, which other probers can reach",
            "href=\"#prober-nyc-3\"",
            "fra-4 cannot reach sgp-3: connect: no answer within 5000 ms",
        ] {
            assert!(svg.contains(part), "{part} is not in {svg}");
        }
        let large = faulty(200, 4);
        let matrix = Matrix::new(&large);
        let rows = draw(&matrix).into_string().matches("<g class=\"row ").count();
        assert!((13..30).contains(&rows), "{rows}");
        assert_eq!(rows + strips(&matrix).len(), 200);
    }

    #[test]
    fn escapes_text_reported_by_other_nodes() {
        let mut mesh = mesh(&["a-1 .", "a-2 x"]);
        mesh.servers[0].evidence = Some("<b>&\"".to_owned());
        mesh.servers[0].probers.values_mut().for_each(|sight| sight.error = Some("<b>&\"".to_owned()));
        let svg = draw(&Matrix::new(&mesh)).into_string();
        assert!(svg.contains("&lt;b&gt;&amp;&quot;") && !svg.contains("<b>"), "{svg}");
    }
}
