//! Prints benchmark results as tables and as JSON.

use std::fmt;

use serde_json::{Map, Value, json};

/// A human-readable table of results.
#[derive(Debug, Default)]
pub struct Table {
    rows: Vec<Vec<String>>,
}

impl Table {
    /// A table with these headings.
    pub fn new<const N: usize>(headings: [&str; N]) -> Self {
        Self { rows: vec![headings.map(str::to_owned).to_vec()] }
    }

    /// Adds a row.
    pub fn row<const N: usize>(&mut self, cells: [String; N]) {
        self.rows.push(cells.into());
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let columns = self.rows.iter().map(Vec::len).max().unwrap_or(0);
        let width = |column: usize| {
            self.rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.chars().count()).max().unwrap_or(0)
        };
        let widths: Vec<usize> = (0..columns).map(width).collect();
        for row in &self.rows {
            let mut line = String::new();
            for (index, (cell, width)) in row.iter().zip(&widths).enumerate() {
                // Names are left-aligned and numbers are right-aligned.
                let cell = if index == 0 { format!("{cell:<width$}") } else { format!("  {cell:>width$}") };
                line.push_str(&cell);
            }
            writeln!(f, "{}", line.trim_end())?;
        }
        Ok(())
    }
}

/// The results of a benchmark. Tables are printed as they arrive, and one line of JSON is printed at the end.
#[derive(Debug, Default)]
pub struct Report {
    parts: Map<String, Value>,
    missed: Vec<String>,
}

impl Report {
    /// Prints the table of one part, and stores its JSON for the end.
    pub fn part(&mut self, name: &str, title: &str, table: &Table, json: Value) {
        println!("{title}\n\n{table}");
        self.parts.insert(name.to_owned(), json);
    }

    /// Compares a number with its goal and prints the result.
    pub fn goal(&mut self, what: &str, found: f64, at_most: f64, unit: &str) {
        let met = found <= at_most;
        let verdict = if met { "met" } else { "MISSED" };
        let line = format!("{what}: {found:.2}{unit}, goal at most {at_most:.2}{unit}: {verdict}");
        println!("  {line}");
        if !met {
            self.missed.push(line);
        }
    }

    /// Prints the missed goals, and then the JSON of all parts on one line.
    pub fn finish(self) {
        if !self.missed.is_empty() {
            println!("\nMissed:\n  {}", self.missed.join("\n  "));
        }
        println!("{}", json!({ "version": 1, "data": self.parts, "missed": self.missed }));
    }
}
