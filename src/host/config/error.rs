//! Configuration errors, displayed with their location, the source line, carets under the value, and a reason.

use std::{
    fmt,
    ops::Range,
    path::{Path, PathBuf},
};

use serde_json::{Value, json};
use unicode_width::UnicodeWidthStr as _;

use super::secrecy::{Visibility, masked};

/// The longest source line that an error quotes. For longer lines, the error shows only the location.
const SHOWN_COLUMNS_MAX: usize = 160;

/// Where a value was set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    /// In a file.
    File {
        path: PathBuf,
        /// The 1-based line number.
        line: usize,
        /// The 1-based column, in characters.
        column: usize,
        /// The source line with possible secrets redacted. Empty if the line is too long to show.
        source: String,
        /// The number of characters.
        width: usize,
    },
    /// In an environment variable.
    Environment(String),
    /// By a flag.
    Flag(&'static str),
}

impl Location {
    /// Locates the byte range `span` in `text`, the content of the file at `path`. Any other value on the same line is
    /// redacted.
    pub fn in_file(path: &Path, text: &str, span: &Range<usize>) -> Self {
        Lines::new(path, text).locate(span, Visibility::Span)
    }
}

/// An index of line offsets, so that a file with thousands of errors is not scanned once per error.
pub(super) struct Lines<'a> {
    path: &'a Path,
    text: &'a str,
    starts: Vec<usize>,
}

impl<'a> Lines<'a> {
    pub(super) fn new(path: &'a Path, text: &'a str) -> Self {
        let starts = [0].into_iter().chain(text.match_indices('\n').map(|(offset, _)| offset + 1)).collect();
        Self { path, text, starts }
    }

    /// Returns the index of the line that contains byte `at`, and the line's text without its line ending.
    pub(super) fn line_at(&self, at: usize) -> (usize, &'a str) {
        let index = self.starts.partition_point(|start| *start <= at) - 1;
        let end = self.starts.get(index + 1).map_or(self.text.len(), |next| next - 1);
        (index, self.text[self.starts[index]..end].trim_end_matches('\r'))
    }

    pub(super) fn locate(&self, span: &Range<usize>, shown: Visibility) -> Location {
        let (index, line) = self.line_at(span.start);
        let within = |at: usize| line.floor_char_boundary(at.max(span.start) - self.starts[index]);
        let span = within(span.start)..within(span.end);
        let is_short = line.chars().nth(SHOWN_COLUMNS_MAX).is_none();
        Location::File {
            path: self.path.to_owned(),
            line: index + 1,
            column: line[..span.start].chars().count() + 1,
            source: if is_short { masked(line, &span, shown) } else { String::new() },
            width: line[span].trim_end().chars().count().max(1),
        }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File { path, line, column, .. } => write!(f, "{}:{line}:{column}", path.display()),
            Self::Environment(variable) => f.write_str(variable),
            Self::Flag(flag) => f.write_str(flag),
        }
    }
}

/// A single configuration error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigError {
    pub location: Location,
    /// What was found and what is expected, in a sentence.
    pub message: String,
    /// The reason for the rule; may be empty.
    pub reason: Box<str>,
    /// Whether it is about a key or a section that does not exist.
    pub is_unknown_name: bool,
}

impl ConfigError {
    pub fn new(location: Location, message: String, reason: String) -> Self {
        Self { location, message, reason: reason.into(), is_unknown_name: false }
    }

    /// Returns the error as JSON, for scripts.
    pub fn json(&self) -> Value {
        let (file, line, column) = match &self.location {
            Location::File { path, line, column, .. } => (Some(path.display().to_string()), Some(line), Some(column)),
            Location::Environment(_) | Location::Flag(_) => (None, None, None),
        };
        json!({
            "place": self.location.to_string(),
            "file": file,
            "line": line,
            "column": column,
            "message": self.message,
            "reason": self.reason,
        })
    }
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.location, self.message)?;
        match &self.location {
            Location::File { line, column, source, width, .. } if !source.is_empty() => {
                let columns =
                    |skip: usize, take: usize| source.chars().skip(skip).take(take).collect::<String>().width();
                let indent = " ".repeat(columns(0, column - 1));
                let carets = "^".repeat(columns(column - 1, *width).max(1));
                write!(f, "\n{line:>5} | {source}\n      | {indent}{carets} {}", self.reason)
            }
            _ if self.reason.is_empty() => Ok(()),
            _ => write!(f, " ({})", self.reason),
        }
    }
}
