//! Helpers for reading the rows and columns of a query result.

use std::collections::BTreeMap;

use postroad_cluster::balancer::database::evidence::{ProbeError, ProbeErrorKind};

/// A result row, as a map from lowercase column name to text value.
pub(super) type Row = BTreeMap<String, Option<String>>;

/// Returns the row of a result that must have exactly one.
pub(super) fn only(mut rows: Vec<Row>) -> Result<Row, ProbeError> {
    match (rows.pop(), rows.len()) {
        (Some(row), 0) => Ok(row),
        (None, _) => Err(ProbeError::new(ProbeErrorKind::Answer, "the query returned no rows")),
        (Some(_), more) => Err(ProbeError::new(
            ProbeErrorKind::Answer,
            format_args!("the query returned {} rows instead of one", more + 1),
        )),
    }
}

/// Returns a column as text.
pub(super) fn text<'a>(row: &'a Row, column: &str) -> Result<&'a str, ProbeError> {
    match row.get(&column.to_lowercase()) {
        Some(Some(text)) => Ok(text),
        Some(None) => Err(ProbeError::new(ProbeErrorKind::Answer, format_args!("column {column} is null"))),
        None => {
            let there = row.keys().cloned().collect::<Vec<_>>().join(", ");
            Err(ProbeError::new(
                ProbeErrorKind::Answer,
                format_args!("column {column} is missing; the columns are {there}"),
            ))
        }
    }
}

/// Parses a column as a number.
pub(super) fn number(row: &Row, column: &str) -> Result<u64, ProbeError> {
    let text = text(row, column)?;
    let no_number =
        |_| ProbeError::new(ProbeErrorKind::Answer, format_args!("column {column} is {text:?}, not an integer"));
    text.trim().parse().map_err(no_number)
}

/// Parses a column that may be null as a number.
pub(super) fn optional_number(row: &Row, column: &str) -> Result<Option<u64>, ProbeError> {
    text(row, column).ok().map(|_| number(row, column)).transpose()
}

/// Parses a column as a boolean, in the notation of either protocol.
pub(super) fn yes(row: &Row, column: &str) -> Result<bool, ProbeError> {
    let word = text(row, column)?.trim().to_lowercase();
    Ok(!matches!(word.as_str(), "0" | "f" | "false" | "off" | "no" | ""))
}
