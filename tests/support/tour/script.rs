//! Parses the steps in `tests/contract/tour.txt`. The top of that file describes their syntax.

use std::{fs, path::PathBuf};

use super::Outcome;
use crate::paths;

/// The path of a file in `tests/contract`.
pub fn path(name: &str) -> PathBuf {
    paths::repository().join("tests/contract").join(name)
}

/// The lines under `[name]` in a file of the contract, without comments.
pub fn lines_under(file: &str, name: &str) -> Vec<String> {
    let text = fs::read_to_string(path(file)).unwrap();
    let heading = format!("[{name}]");
    let lines = text.lines().skip_while(|line| *line != heading).skip(1).take_while(|line| !line.starts_with('['));
    let lines: Vec<String> =
        lines.filter(|line| !line.is_empty() && !line.starts_with('#')).map(str::to_owned).collect();
    assert!(!lines.is_empty(), "{file} has no content under {heading}");
    lines
}

pub fn section(name: &str) -> Vec<Step> {
    lines_under("tour.txt", name).iter().map(|line| Step::parse(line)).collect()
}

#[derive(Debug, Default)]
pub struct Step {
    /// The number of the first release that can run the step, starting at 1.
    pub first_release: usize,
    /// Whether the step needs a feature that nodes of the second release do not have.
    pub is_lost_in_second: bool,
    pub node: String,
    pub line: String,
    /// A JSON pointer and the value to wait for. If no value is given, any value except null matches.
    pub until: Option<(String, Option<String>)>,
    /// Variables to set for later steps, each with a JSON pointer to its value.
    pub keeps: Vec<(String, String)>,
    pub fails: bool,
    /// Whether this command runs in the background while the next steps start.
    pub is_aside: bool,
}

impl Step {
    fn parse(text: &str) -> Self {
        let mut parts = text.trim_start_matches(['+', '-', '*']).split(" | ");
        let (node, line) = parts.next().and_then(|first| first.split_once(": ")).unwrap_or_else(|| panic!("{text}"));
        let first_release = match text.chars().take_while(|mark| *mark == '*').count() {
            0 if text.starts_with('+') => 2,
            0 => 1,
            stars => stars + 2,
        };
        let mut step = Self { first_release, node: node.to_owned(), line: line.to_owned(), ..Self::default() };
        step.is_lost_in_second = text.starts_with('-');
        for part in parts {
            match part.split(' ').collect::<Vec<_>>()[..] {
                ["until", pointer] => step.until = Some((pointer.to_owned(), None)),
                ["until", pointer, "is", value] => step.until = Some((pointer.to_owned(), Some(value.to_owned()))),
                ["keep", pointer, "as", name] => step.keeps.push((name.to_owned(), pointer.to_owned())),
                ["aside"] => step.is_aside = true,
                ["fails"] => step.fails = true,
                _ => panic!("{text}: cannot parse {part:?}"),
            }
        }
        step
    }

    pub(crate) fn is_met_by(&self, outcome: &Outcome) -> bool {
        if let Some((pointer, wanted)) = &self.until {
            let found = outcome.json.pointer(pointer.trim_end_matches('/')).filter(|found| !found.is_null());
            let is = |wanted: &String| found.is_some_and(|found| found.to_string().trim_matches('"') == wanted);
            return wanted.as_ref().map_or(found.is_some(), is);
        }
        let has_failed = outcome.json.get("error").is_some() || (outcome.exit.is_some() && outcome.json.is_null());
        has_failed == self.fails
    }
}
