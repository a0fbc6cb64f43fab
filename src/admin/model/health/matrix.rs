//! Servers and probers as a matrix, in an order that shows the cause: a dead server is a row, a zone that is blocked is
//! a block, a prober in doubt is a column, and a broken pair is one cell.

use std::{cmp::Reverse, collections::BTreeMap, ops::Range};

use postroad_actors::health::status::{ServerHealth, ServerState, Sight};
use postroad_cluster::{printable::some, vote::Opinion};
use postroad_core::collect::StableSort;

use super::Mesh;

/// How many probers of a zone must miss a server for the zone to count as cut off. Fewer are single broken paths.
const ZONE_MISSES: usize = 2;

/// The kinds of result that the matrix distinguishes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CellKind {
    Reached,
    /// The prober reaches the server, but a recent probe has failed.
    ReachedAgain,
    /// Its last probe has failed, which means nothing yet.
    Unsure,
    /// Its probes often fail.
    Lossy,
    /// The prober does not reach the server.
    Missed,
    /// Its last probe is too old to count.
    Stale,
    /// It runs on the server, so that it has no vote.
    Own,
}

impl CellKind {
    /// All of them, in the order of a legend.
    pub const ALL: [Self; 7] =
        [Self::Missed, Self::Lossy, Self::Unsure, Self::ReachedAgain, Self::Reached, Self::Stale, Self::Own];

    /// The name that people read.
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

    fn of(server: &ServerHealth, prober: &str, sight: &Sight) -> Self {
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

/// What one prober has found of one server.
#[derive(Clone, Copy, Debug)]
pub struct Cell<'a> {
    /// The number of the prober's column.
    pub column: usize,
    /// What it has found.
    pub kind: CellKind,
    /// The same with figures.
    pub sight: &'a Sight,
}

impl Cell<'_> {
    /// The finding as a sentence.
    pub fn describe(&self, prober: &str, server: &str) -> String {
        let error = self.sight.error.as_ref().map_or_else(String::new, |error| format!(": {error}"));
        match self.kind {
            CellKind::Reached => match self.sight.usual_ms {
                Some(ms) => format!("{prober} reaches {server}, usually within {ms} ms"),
                None => format!("{prober} reaches {server}"),
            },
            CellKind::ReachedAgain => format!("{prober} reaches {server} again"),
            CellKind::Unsure => format!("the last probe from {prober} to {server} has failed{error}"),
            CellKind::Lossy => format!("probes from {prober} to {server} often fail"),
            CellKind::Missed => format!("{prober} does not reach {server}{error}"),
            CellKind::Stale => format!("the last probe from {prober} to {server} is too old to count"),
            CellKind::Own => format!("{prober} runs on {server}"),
        }
    }
}

/// A server.
#[derive(Clone, Debug)]
pub struct Row<'a> {
    /// All that is known of it.
    pub server: &'a ServerHealth,
    /// A cell for each prober that was asked, in the order of the columns.
    pub cells: Vec<Cell<'a>>,
    /// Whether it is marked only because of probers whose votes are ignored.
    pub is_doubtful: bool,
}

impl Row<'_> {
    /// Whether people should look at it.
    pub fn needs_attention(&self) -> bool {
        self.server.no_data || self.server.state != ServerState::Ok && !self.is_doubtful
    }

    /// Why it has its state, by the probes of now. The stored evidence is used only where no probe fails.
    pub fn cause(&self) -> Option<String> {
        let evidence = self.server.evidence.as_ref()?;
        let is_probed = self.server.probers.values().any(|sight| sight.opinion.is_some() && sight.took_ms.is_some());
        let earlier = || if is_probed { format!("no probe fails now; earlier, {evidence}") } else { evidence.clone() };
        Some(self.server.failures_now().unwrap_or_else(earlier))
    }

    /// Its state with the reason, as a sentence.
    pub fn describe(&self) -> String {
        let ServerHealth { name, zone, state, .. } = self.server;
        let place = zone.as_ref().map_or_else(String::new, |zone| format!(" in {zone}"));
        let why = self.cause().map_or_else(String::new, |cause| format!(": {cause}"));
        format!("{name}{place} is {}{why}", state.as_str())
    }
}

/// A prober.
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
    /// Its name; nothing for probers that name none.
    pub name: Option<&'a str>,
    pub columns: Range<usize>,
    /// Servers that several of them do not reach and others do.
    pub cut_off: Vec<&'a str>,
}

impl Zone<'_> {
    /// What is wrong between the zone and servers, if anything is.
    pub fn describe(&self) -> Option<String> {
        let name = self.name?;
        if self.cut_off.is_empty() {
            return None;
        }
        Some(format!("{name} does not reach {}, which others reach", some(&self.cut_off)))
    }
}

#[derive(Clone, Debug)]
pub struct Matrix<'a> {
    /// The servers, the worst first, and those with the same fault together.
    pub rows: Vec<Row<'a>>,
    /// The probers by zone.
    pub columns: Vec<Column<'a>>,
    pub zones: Vec<Zone<'a>>,
}

impl<'a> Matrix<'a> {
    /// The matrix of a page.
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
        Some(Cell { column: *numbers.get(prober.as_str())?, kind: CellKind::of(server, prober, sight), sight })
    };
    let mut cells: Vec<Cell<'a>> = server.probers.iter().filter_map(cell).collect();
    cells.stable_sort_by_key(|cell| cell.column);
    let mut wrong = cells.iter().filter(|cell| matches!(cell.kind, CellKind::Missed | CellKind::Lossy)).peekable();
    let is_doubtful = server.state == ServerState::Marked
        && wrong.peek().is_some()
        && wrong.all(|cell| columns[cell.column].doubt.is_some());
    Row { server, cells, is_doubtful }
}

/// A name such that `fra-10` follows `fra-9`.
fn natural(name: &str) -> (&str, Option<u64>, &str) {
    let stem = name.trim_end_matches(|letter: char| letter.is_ascii_digit());
    (stem, name[stem.len()..].parse().ok(), name)
}

/// Every prober that says anything, by zone; those without one are last.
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

/// Whether several probers of a zone, and most of those that know it, do not reach a server.
fn misses(row: &Row<'_>, zone: &Range<usize>) -> bool {
    let counts =
        |cell: &&Cell<'_>| zone.contains(&cell.column) && !matches!(cell.kind, CellKind::Own | CellKind::Stale);
    let heard = row.cells.iter().filter(counts).count();
    let missing = row.cells.iter().filter(counts).filter(|cell| cell.kind == CellKind::Missed).count();
    missing >= ZONE_MISSES && 2 * missing > heard
}

/// Whether a zone does not reach a server that others reach (MH-13).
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
        let letter = |row: &Row<'_>, column| {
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
            let cells: String = (0..matrix.columns.len()).map(|column| letter(row, column)).collect();
            format!("{} {cells}", row.server.name)
        };
        matrix.rows.iter().map(line).collect()
    }

    #[test]
    fn every_opinion_has_a_cell_of_its_own() {
        let rows = ["a-1 o.+?~x- ", "a-2 .o......", "a-3 ..o.....", "a-4 ...o....", "a-5 ....o...", "a-6 .....o.."];
        let rows: Vec<String> = rows
            .iter()
            .map(|row| (*row).to_owned())
            .chain(["a-7 ......o.".to_owned(), "a-8 .......o".to_owned()])
            .collect();
        assert_eq!(shown(&mesh(&rows)), rows);
    }

    #[test]
    fn a_fault_has_its_shape_in_the_matrix() {
        let expected = [
            "fra-2 xoxxxxxxxxxx",
            "nyc-1 .-..o.x?xxxx",
            "nyc-2 .-...o..xxxx",
            "nyc-3 .-....o.xxxx",
            "nyc-4 .-....xoxxxx",
            "sgp-3 .-.x......o.",
            "sgp-4 ~-....x....o",
            // Only a prober in doubt does not reach these.
            "fra-3 .-o...x.....",
            "fra-4 .-.o..x.....",
            "sgp-1 .-....x.o...",
            "sgp-2 .-....x..o..",
            "fra-1 o-..........",
        ];
        assert_eq!(shown(&faulty(12, 3)), expected);
    }
}
