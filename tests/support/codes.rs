//! Finds the error codes, problem codes and environment variables among the string literals of the product's source.

use std::{fs, path::Path};

use postroad_cluster::refusal::Kind;

use super::source::{self, Source};

/// The source text that precedes a code and determines its kind.
const KINDS: [(&str, Kind); 11] = [
    ("Failure::failed(", Kind::Failed),
    ("Failure::refused(", Kind::Refused),
    ("Failure::not_found(", Kind::NotFound),
    ("unknown(", Kind::NotFound),
    ("(Kind::Failed,", Kind::Failed),
    ("(Kind::Usage,", Kind::Usage),
    ("(Kind::Refused,", Kind::Refused),
    ("(Kind::NotFound,", Kind::NotFound),
    ("(Kind::NotHere,", Kind::NotHere),
    ("(Kind::Unreachable,", Kind::Unreachable),
    ("(Kind::TimedOut,", Kind::TimedOut),
];

/// Source text that precedes uppercase strings that are not codes: help placeholders, comparisons and build variables.
const NO_CODES: [&str; 4] = ["value_name =", "==", "!=", "env!("];

/// The product's Rust code without tests and comments. Each file is joined into one line.
pub fn product(sources: &[Source]) -> Vec<String> {
    let is_product = |path: &str| ["src/", "actors/", "cluster/"].iter().any(|start| path.starts_with(start));
    let code = |file: &Source| {
        let lines = file.lines.iter().filter(|line| !line.test).map(|line| line.raw.trim());
        lines.filter(|line| !line.starts_with("//")).collect()
    };
    sources.iter().filter(|file| file.is_rust() && is_product(&file.path)).map(code).collect()
}

/// Returns every uppercase string literal, with its kind if the preceding code shows it. Environment variables start
/// with `POSTROAD_`.
pub fn literals(root: &Path) -> Vec<(String, Option<Kind>)> {
    let outside = fs::read_to_string(root.join("tests/contract/outside.txt")).unwrap();
    let listed = outside.lines().skip_while(|line| *line != "[no codes]").skip(1);
    let listed = listed.take_while(|line| !line.starts_with('[')).filter(|line| !line.starts_with('#'));
    let other_words: Vec<&str> = listed.flat_map(str::split_whitespace).collect();
    let mut found = Vec::new();
    for code in product(&source::all(root)) {
        for pair in code.split('"').collect::<Vec<_>>().windows(2) {
            let before = pair[0].trim_end();
            let word = pair[1];
            let is_capitals = word.len() > 3
                && word.starts_with(|ch: char| ch.is_ascii_uppercase())
                && !word.ends_with('_')
                && word.bytes().all(|byte| byte.is_ascii_uppercase() || byte.is_ascii_digit() || byte == b'_');
            if is_capitals && !NO_CODES.iter().any(|end| before.ends_with(end)) && !other_words.contains(&word) {
                let kind = KINDS.into_iter().find(|(end, _)| before.ends_with(end)).map(|(_, kind)| kind);
                found.push((word.to_owned(), kind));
            }
        }
    }
    found
}
