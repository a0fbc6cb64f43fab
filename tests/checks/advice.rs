//! Checks that every command that a message recommends exists and is complete. Each `postroad …` in a string literal is
//! run through the real CLI parser.

use std::path::Path;

use clap::error::ErrorKind;
use postroad_test_support::{advised::commands, source};

use crate::parser::{ROOT, parse};

/// Values that may replace a `{}` placeholder: a name, a number, an address, a name with an address, a role, nothing,
/// or flags.
const VALUES: &[&str] = &[
    "x",
    "1",
    "127.0.0.1:1",
    "x=127.0.0.1:1",
    "node",
    "read",
    "",
    " --from x=127.0.0.1:1",
    " --to x=127.0.0.1:1 --on x",
];

/// Uppercase placeholders, and the values that a user would fill in.
const PLACEHOLDERS: &[(&str, &str)] = &[
    ("HOST:PORT", "127.0.0.1:1"),
    ("ADDRESS:PORT", "127.0.0.1:1"),
    ("HOST:9443", "127.0.0.1:1"),
    ("COMMAND", "/x"),
    ("NAME", "x"),
    ("NODE", "x"),
    ("FILE", "x"),
    ("PATH", "x"),
    ("TOKEN", "token-1"),
    ("ID", "x"),
    ("ROUTE", "x"),
];

/// Commands that the code completes later, such as `postroad join` with its seed addresses.
const CONTINUED: &[(&str, &str)] =
    &[("src/admin/api/tokens.rs", "join"), ("src/cli/deploy_key/lines.rs", "connect --key")];

/// The string literals of non-test Rust code as a user sees them, with continued lines joined.
fn texts(source: &source::Source) -> Vec<(usize, String)> {
    let mut found: Vec<(usize, String)> = Vec::new();
    let mut open: bool = false;
    for line in source.lines.iter().filter(|line| !line.test && !line.raw.trim_start().starts_with("//")) {
        let mut text = String::new();
        for (raw, code) in line.raw.chars().zip(line.code.chars()) {
            // Anything that is blanked out is a string literal or a comment.
            text.push(if raw == code && raw != ' ' { '\u{0}' } else { raw });
        }
        let text = text.trim_end().to_owned();
        let (continued, text) = match text.strip_suffix('\\') {
            Some(text) => (true, text.to_owned()),
            None => (false, text),
        };
        match found.last_mut().filter(|_| open) {
            Some((_, before)) => before.push_str(text.trim_start()),
            None => found.push((line.number, text)),
        }
        open = continued;
    }
    found
}

/// Expands a command line with every combination of values for its placeholders.
fn filled(line: &str) -> Vec<String> {
    let mut lines = vec![String::new()];
    let mut rest = line;
    while let Some((before, after)) = rest.split_once('{') {
        let after = after.split_once('}').map_or("", |(_, after)| after);
        let with = |line: &String| VALUES.iter().map(move |value| format!("{line}{before}{value}")).collect::<Vec<_>>();
        lines = lines.iter().flat_map(with).collect();
        rest = after;
    }
    lines.iter().map(|line| format!("{line}{rest}")).collect()
}

/// Whether the words are a complete command, or just the name of one, which then reports what it needs.
fn parses(words: &[&str]) -> bool {
    let line = PLACEHOLDERS.iter().fold(words.join(" "), |line, (placeholder, value)| line.replace(placeholder, value));
    let names = |error: &clap::Error| {
        let mut command = Some(&*ROOT);
        for word in words {
            command = command.and_then(|command| command.find_subcommand(word));
        }
        error.kind() == ErrorKind::MissingRequiredArgument && command.is_some_and(|command| !command.has_subcommands())
    };
    filled(&line).iter().any(|line| {
        let parsed = parse(line.split_whitespace());
        parsed.as_ref().err().is_none_or(names)
    })
}

/// The problem with a recommended command, if any. Prose may follow the command, as in `postroad top shows it`.
pub(crate) fn command_error(line: &str) -> Option<String> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let noun = ROOT.find_subcommand(words[0])?;
    if let ["explain", "link" | "relay" | "node", _, ..] = words[..] {
        return Some("it takes names alone".to_owned());
    }
    let Some(count) = (1..=words.len()).rev().find(|count| parses(&words[..*count])) else {
        return Some("the command line refuses it".to_owned());
    };
    // `postroad node remov web-1` must not pass as `postroad node`, nor `join --advertise` as `join`.
    let next = words.get(count).copied().unwrap_or_default();
    let cut = next.starts_with("--") || (count == 1 && noun.has_subcommands() && !next.is_empty());
    cut.then(|| format!("the command line refuses {next:?}"))
}

#[test]
fn every_suggested_command_exists_and_is_complete() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let product = ["src/", "actors/src/", "cluster/"];
    let sources = source::all(root).into_iter().filter(source::Source::is_rust);
    let mut checked = 0;
    let mut bad = Vec::new();
    for source in sources.filter(|source| product.iter().any(|start| source.path.starts_with(start))) {
        for (number, text) in texts(&source) {
            for line in commands(&text) {
                checked += 1;
                if CONTINUED.contains(&(source.path.as_str(), line.as_str())) {
                    continue;
                }
                if let Some(why) = command_error(&line) {
                    bad.push(format!("{}:{number}: postroad {line}: {why}", source.path));
                }
            }
        }
    }
    assert!(checked > 200, "only {checked} commands were found");
    assert!(bad.is_empty(), "hints with invalid commands:\n{}", bad.join("\n"));
}

#[test]
fn detects_unknown_or_incomplete_commands() {
    let invalid_commands =
        ["relay reinstall x", "node remov x", "join --advertise x:1", "token create --role operator"];
    for line in invalid_commands.into_iter().chain(["explain link NAME"]) {
        assert!(command_error(line).is_some(), "{line}");
    }
    let whole = ["relay show {name}", "link retarget {} --to {before}", "node", "node remove", "setting set {} {}"];
    for line in whole.into_iter().chain(["top shows it", "status before you try again"]) {
        assert_eq!(command_error(line), None, "{line}");
    }
    let text = "x = \"See it: postroad relay show {name}, or postroad{data} node. More\"";
    assert_eq!(commands(text), ["relay show {name}", "node"]);
}
