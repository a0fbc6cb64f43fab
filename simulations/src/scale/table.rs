//! Tabulates the measurements of fleets of different sizes, and compares them with their goals.

use std::fmt::{self, Write as _};

use super::fleet::Size;

/// The percentage by which a measurement may exceed a goal that is derived from another fleet.
const TOLERANCE_PERCENT: u64 = 25;

/// The goal for a measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Goal {
    None,
    AtMost(u64),
    /// The same as in the smallest fleet.
    Flat,
    /// The same per node as in the smallest fleet.
    Linear,
}

impl fmt::Display for Goal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::None => Ok(()),
            Self::AtMost(limit) => write!(f, "at most {limit}"),
            Self::Flat => f.write_str("flat"),
            Self::Linear => f.write_str("linear"),
        }
    }
}

/// The measurements of one fleet. All fleets have the same rows.
#[derive(Clone, Debug)]
pub struct Column {
    nodes: u64,
    rows: Vec<(&'static str, u64, Goal)>,
}

impl Column {
    pub(super) fn new(size: Size) -> Self {
        let rows = [("nodes", size.nodes), ("relays", size.relays), ("links", size.links), ("flows", size.flows())];
        Self { nodes: size.nodes as u64, rows: rows.map(|(what, count)| (what, count as u64, Goal::None)).into() }
    }

    pub(super) fn add(&mut self, what: &'static str, value: u64, goal: Goal) {
        self.rows.push((what, value, goal));
    }
}

/// The table, with the goals of the last column.
#[must_use]
pub fn text(columns: &[Column]) -> String {
    let mut text = String::new();
    for (row, (what, _, goal)) in columns.last().iter().flat_map(|last| &last.rows).enumerate() {
        // Writing to a string does not fail.
        let mut line = format!("{what:<52}");
        for column in columns {
            let _ = write!(line, "{:>9}", column.rows[row].1);
        }
        let _ = writeln!(text, "{}", format!("{line}   {goal}").trim_end());
    }
    text
}

/// Describes each missed goal. The first column must be the smallest fleet.
#[must_use]
pub fn missed_goals(columns: &[Column]) -> Vec<String> {
    let Some(first) = columns.first() else { return Vec::new() };
    let mut missed = Vec::new();
    for column in columns {
        for ((what, value, goal), (_, smallest, _)) in column.rows.iter().zip(&first.rows) {
            let tolerated = smallest * (100 + TOLERANCE_PERCENT) / 100;
            let limit = match goal {
                Goal::None => continue,
                Goal::AtMost(limit) => *limit,
                Goal::Flat => tolerated,
                Goal::Linear => tolerated * column.nodes / first.nodes,
            };
            if *value > limit {
                missed.push(format!("{} nodes, {}: {value}, and the limit is {limit}", column.nodes, what.trim()));
            }
        }
    }
    missed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_goal_can_be_missed() {
        let missed = |goal, small, large| {
            let column = |nodes, value| Column { nodes, rows: vec![("bytes", value, goal)] };
            missed_goals(&[column(50, small), column(500, large)]).len()
        };
        assert_eq!([missed(Goal::Flat, 100, 125), missed(Goal::Flat, 100, 126)], [0, 1]);
        assert_eq!([missed(Goal::Linear, 100, 1_250), missed(Goal::Linear, 100, 1_251)], [0, 1]);
        assert_eq!([missed(Goal::AtMost(5), 5, 5), missed(Goal::AtMost(5), 6, 6)], [0, 2]);
    }
}
