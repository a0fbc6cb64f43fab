//! Arranges servers and probers in a matrix that makes the cause visible. A dead server appears as a row, a blocked
//! zone as a block, a faulty prober as a column, and a broken path as a single cell.

use std::{cmp::Reverse, collections::BTreeMap, ops::Range};

use postroad_actors::health::status::{ServerHealth, ServerState, Sight};
use postroad_cluster::{printable::some, vote::Opinion};
use postroad_core::collect::StableSort;

use super::Mesh;

/// How many of a zone's probers must fail to reach a server for the zone to count as cut off. Fewer failures count as
/// individual broken paths.
const ZONE_MISSES: usize = 2;

/// The kinds of result that the matrix distinguishes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CellKind {
    Reached,
    /// The prober reaches the server, but a recent probe failed.
    ReachedAgain,
    /// The last probe failed, which is not conclusive yet.
    Unsure,
    /// Its probes often fail.
    Lossy,
    /// The prober cannot reach the server.
    Missed,
    /// Its last probe is too old to count.
    Stale,
    /// The prober runs on the server, so it has no vote.
    Own,
}

impl CellKind {
    /// All kinds, in legend order.
    pub const ALL: [Self; 7] =
        [Self::Missed, Self::Lossy, Self::Unsure, Self::ReachedAgain, Self::Reached, Self::Stale, Self::Own];

    /// The display name.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Reached => "reached",
            Self::ReachedAgain => "reached again",
            Self::Unsure => "unsure",
            Self::Lossy => "lossy",
            Self::Missed => "not reached",
            Self::Stale => "too old",
            Self::Own => "its own node",
        }
    }

    fn from_observation(server: &ServerHealth, prober: &str, sight: &Sight) -> Self {
        if server.node.as_deref() == Some(prober) {
            return if server.state == ServerState::Unavailable { Self::Missed } else { Self::Own };
        }
        match sight.opinion {
            None => Self::Stale,
            Some(Opinion::Missed) => Self::Missed,
            Some(_) if sight.lossy => Self::Lossy,
            Some(Opinion::Unsure) => Self::Unsure,
            Some(Opinion::ReachedAgain) => Self::ReachedAgain,
            Some(Opinion::Reached) => Self::Reached,
        }
    }

    const fn is_reached(self) -> bool {
        matches!(self, Self::Reached | Self::ReachedAgain | Self::Lossy)
    }
}

/// One prober's result for one server.
#[derive(Clone, Copy, Debug)]
pub struct Cell<'a> {
    /// The index of the prober's column.
    pub column: usize,
    /// The kind of result.
    pub kind: CellKind,
    /// The detailed result.
    pub sight: &'a Sight,
}

impl Cell<'_> {
    /// Describes the result in one sentence.
    pub fn describe(&self, prober: &str, server: &str) -> String {
        let error = self.sight.error.as_ref().map_or_else(String::new, |error| format!(": {error}"));
        match self.kind {
            CellKind::Reached => match self.sight.usual_ms {
                Some(ms) => format!("{prober} reaches {server}, usually within {ms} ms"),
                None => format!("{prober} reaches {server}"),
            },
            CellKind::ReachedAgain => format!("{prober} reaches {server} again"),
            CellKind::Unsure => format!("the last probe from {prober} to {server} failed{error}"),
            CellKind::Lossy => format!("probes from {prober} to {server} often fail"),
            CellKind::Missed => format!("{prober} cannot reach {server}{error}"),
            CellKind::Stale => format!("the last probe from {prober} to {server} is too old to count"),
            CellKind::Own => format!("{prober} runs on {server}"),
        }
    }
}

/// A server's row.
#[derive(Clone, Debug)]
pub struct Row<'a> {
    /// The server's health data.
    pub server: &'a ServerHealth,
    /// One cell per prober that probed the server, in column order.
    pub cells: Vec<Cell<'a>>,
    /// Whether it is marked only because of probers whose votes are ignored.
    pub is_doubtful: bool,
}

impl Row<'_> {
    /// Whether the server needs an operator's attention.
    pub fn needs_attention(&self) -> bool {
        self.server.no_data || self.server.state != ServerState::Ok && !self.is_doubtful
    }

    /// Explains the server's state from the current probes. Falls back to the stored evidence if no probe is failing.
    pub fn cause(&self) -> Option<String> {
        let evidence = self.server.evidence.as_ref()?;
        let is_probed = self.server.probers.values().any(|sight| sight.opinion.is_some() && sight.took_ms.is_some());
        let earlier =
            || if is_probed { format!("no probe is failing now; earlier, {evidence}") } else { evidence.clone() };
        Some(self.server.failures_now().unwrap_or_else(earlier))
    }

    /// Describes the server's state and its cause in one sentence.
    pub fn describe(&self) -> String {
        let ServerHealth { name, zone, state, .. } = self.server;
        let place = zone.as_ref().map_or_else(String::new, |zone| format!(" in {zone}"));
        let why = self.cause().map_or_else(String::new, |cause| format!(": {cause}"));
        format!("{name}{place} is {}{why}", state.as_str())
    }
}

/// A prober's column.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Column<'a> {
    /// The node's name.
    pub name: &'a str,
    /// Why its votes are ignored, if they are.
    pub doubt: Option<&'a str>,
}

/// The probers of a zone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Zone<'a> {
    /// The zone's name, or `None` for probers without a zone.
    pub name: Option<&'a str>,
    pub columns: Range<usize>,
    /// The servers that several of these probers cannot reach, but that other probers can.
    pub cut_off: Vec<&'a str>,
}

impl Zone<'_> {
    /// Describes the zone's connectivity problem, if it has one.
    pub fn describe(&self) -> Option<String> {
        let name = self.name?;
        if self.cut_off.is_empty() {
            return None;
        }
        Some(format!("{name} cannot reach {}, which other probers can reach", some(&self.cut_off)))
    }
}

#[derive(Clone, Debug)]
pub struct Matrix<'a> {
    /// The servers, worst first, with those that have the same fault grouped together.
    pub rows: Vec<Row<'a>>,
    /// The probers, grouped by zone.
    pub columns: Vec<Column<'a>>,
    pub zones: Vec<Zone<'a>>,
}

impl<'a> Matrix<'a> {
    /// Builds the matrix for a page.
    pub fn new(mesh: &'a Mesh) -> Self {
        let (columns, mut zones) = columns(mesh);
        let numbers: BTreeMap<&str, usize> =
            columns.iter().enumerate().map(|(number, column)| (column.name, number)).collect();
        let mut rows: Vec<Row<'a>> = mesh.servers.iter().map(|server| row(server, &numbers, &columns)).collect();
        for zone in &mut zones {
            let cut_off = rows.iter().filter(|row| is_cut_off(row, &zone.columns));
            zone.cut_off = cut_off.map(|row| row.server.name.as_str()).collect();
        }
        let missed_by = |row: &Row<'_>| zones.iter().filter(|zone| misses(row, &zone.columns)).count();
        rows.stable_sort_by_key(|row| {
            let ServerHealth { name, zone, state, no_data, .. } = row.server;
            let fault = (*state, row.is_doubtful, Reverse((missed_by(row), *no_data)));
            (fault, zone.is_none(), zone.as_deref(), natural(name))
        });
        Self { rows, columns, zones }
    }

    /// The probers whose votes are ignored, with the reasons.
    pub fn doubted(&self) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.columns.iter().filter_map(|column| Some((column.name, column.doubt?)))
    }
}

fn row<'a>(server: &'a ServerHealth, numbers: &BTreeMap<&str, usize>, columns: &[Column<'_>]) -> Row<'a> {
    let cell = |(prober, sight): (&'a String, &'a Sight)| {
        Some(Cell {
            column: *numbers.get(prober.as_str())?,
            kind: CellKind::from_observation(server, prober, sight),
            sight,
        })
    };
    let mut cells: Vec<Cell<'a>> = server.probers.iter().filter_map(cell).collect();
    cells.stable_sort_by_key(|cell| cell.column);
    let mut wrong = cells.iter().filter(|cell| matches!(cell.kind, CellKind::Missed | CellKind::Lossy)).peekable();
    let is_doubtful = server.state == ServerState::Marked
        && wrong.peek().is_some()
        && wrong.all(|cell| columns[cell.column].doubt.is_some());
    Row { server, cells, is_doubtful }
}

/// A natural sort key, so that `fra-10` follows `fra-9`.
fn natural(name: &str) -> (&str, Option<u64>, &str) {
    let stem = name.trim_end_matches(|ch: char| ch.is_ascii_digit());
    (stem, name[stem.len()..].parse().ok(), name)
}

/// All probers that have results, grouped by zone. Probers without a zone come last.
fn columns(mesh: &Mesh) -> (Vec<Column<'_>>, Vec<Zone<'_>>) {
    let mut probers: BTreeMap<&str, &Sight> = BTreeMap::new();
    for (name, sight) in mesh.servers.iter().flat_map(|server| &server.probers) {
        probers.insert(name, sight);
    }
    let mut probers: Vec<(&str, &Sight)> = probers.into_iter().collect();
    probers.stable_sort_by_key(|(name, sight)| (sight.zone.is_none(), sight.zone.as_deref(), natural(name)));
    let mut zones: Vec<Zone<'_>> = Vec::new();
    for (number, (_, sight)) in probers.iter().enumerate() {
        let name = sight.zone.as_deref();
        match zones.last_mut() {
            Some(zone) if zone.name == name => zone.columns.end = number + 1,
            _ => zones.push(Zone { name, columns: number..number + 1, cut_off: Vec::new() }),
        }
    }
    let columns = probers.into_iter().map(|(name, sight)| Column { name, doubt: sight.doubt.as_deref() });
    (columns.collect(), zones)
}

/// Whether several of a zone's probers, and a majority of those with a valid result, cannot reach a server.
fn misses(row: &Row<'_>, zone: &Range<usize>) -> bool {
    let counts =
        |cell: &&Cell<'_>| zone.contains(&cell.column) && !matches!(cell.kind, CellKind::Own | CellKind::Stale);
    let reporting = row.cells.iter().filter(counts).count();
    let missing = row.cells.iter().filter(counts).filter(|cell| cell.kind == CellKind::Missed).count();
    missing >= ZONE_MISSES && 2 * missing > reporting
}

/// Whether a zone cannot reach a server that other zones can reach (MH-13).
fn is_cut_off(row: &Row<'_>, zone: &Range<usize>) -> bool {
    misses(row, zone) && row.cells.iter().any(|cell| !zone.contains(&cell.column) && cell.kind.is_reached())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::health::samples::{faulty, mesh};

    /// The matrix as text: rows in their order, with a letter for each cell.
    fn shown(mesh: &Mesh) -> Vec<String> {
        let matrix = Matrix::new(mesh);
        let symbol = |row: &Row<'_>, column| {
            let cell = row.cells.iter().find(|cell| cell.column == column);
            cell.map_or(' ', |cell| match cell.kind {
                CellKind::Reached => '.',
                CellKind::ReachedAgain => '+',
                CellKind::Unsure => '?',
                CellKind::Lossy => '~',
                CellKind::Missed => 'x',
                CellKind::Stale => '-',
                CellKind::Own => 'o',
            })
        };
        let line = |row: &Row<'_>| {
            let cells: String = (0..matrix.columns.len()).map(|column| symbol(row, column)).collect();
            format!("{} {cells}", row.server.name)
        };
        matrix.rows.iter().map(line).collect()
    }

    #[test]
    fn each_opinion_has_a_distinct_symbol() {
        let rows = ["a-1 o.+?~x- ", "a-2 .o......", "a-3 ..o.....", "a-4 ...o....", "a-5 ....o...", "a-6 .....o.."];
        let rows: Vec<String> = rows
            .iter()
            .map(|row| (*row).to_owned())
            .chain(["a-7 ......o.".to_owned(), "a-8 .......o".to_owned()])
            .collect();
        assert_eq!(shown(&mesh(&rows)), rows);
    }

    #[test]
    fn matrix_shows_expected_pattern_for_each_fault() {
        let expected = [
            "fra-2 xoxxxxxxxxxx",
            "nyc-1 .-..o.x?xxxx",
            "nyc-2 .-...o..xxxx",
            "nyc-3 .-....o.xxxx",
            "nyc-4 .-....xoxxxx",
            "sgp-3 .-.x......o.",
            "sgp-4 ~-....x....o",
            // Only a distrusted prober fails to reach these.
            "fra-3 .-o...x.....",
            "fra-4 .-.o..x.....",
            "sgp-1 .-....x.o...",
            "sgp-2 .-....x..o..",
            "fra-1 o-..........",
        ];
        assert_eq!(shown(&faulty(12, 3)), expected);
    }
}
