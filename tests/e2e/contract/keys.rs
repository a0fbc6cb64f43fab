//! The contract for the keys of every configuration file, based on the file's example.

use std::fs;

use postroad_test_support::tour::Program;

use super::lines::{self, Lines};

/// Each kind of file, with the command that prints its example and a command that reads such a file.
const FILES: [(&str, &[&str], &[&str]); 4] = [
    ("node", &["config", "example"], &["config", "check"]),
    ("balancer", &["balancer", "example"], &["balancer", "check"]),
    ("media", &["balancer", "example", "--media"], &["balancer", "check", "--media"]),
    // A file with a single key is missing required keys, so nothing is applied.
    ("workload", &["workload", "example"], &["workload", "apply"]),
];

/// Sections whose keys are chosen by the user.
const LISTS: [&str; 8] =
    ["balancers", "nodes", "environment", "from", "pins", "prefix_pins", "secret_files", "secret_env"];

fn of_example(file: &str, example: &str, found: &mut Lines) {
    let mut section = String::new();
    let mut choices = "";
    for line in example.lines() {
        if let Some(name) = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            section = name.split_once('.').map_or_else(|| format!("{name}."), |(list, _)| format!("{list}.*."));
        } else if let Some(comment) = line.strip_prefix("# ") {
            let list = comment.strip_prefix("It must be ").filter(|list| !list.starts_with("a "));
            choices = list.map_or(choices, |list| list.trim_end_matches('.'));
        } else if let Some((key, value)) = line.trim_start_matches('#').split_once(" = ") {
            let key = if LISTS.contains(&section.trim_end_matches('.')) { "*" } else { key };
            let name = format!("{file} {section}{key}");
            found.add(&name, value.parse::<toml_edit::Value>().unwrap().type_name());
            for choice in std::mem::take(&mut choices).split([' ', ',']).filter(|word| !matches!(*word, "" | "or")) {
                found.add(format!("{name} {choice}"), "value");
            }
        }
    }
}

/// Returns whether the binary still accepts a key or value that its example no longer shows.
fn is_read(program: &Program, name: &str, kind: &str) -> bool {
    let words: Vec<&str> = name.split(' ').collect();
    let (_, _, check) = FILES.into_iter().find(|(file, ..)| *file == words[0]).unwrap();
    let value = match kind {
        "integer" => "1".to_owned(),
        "boolean" => "true".to_owned(),
        "array" => "[]".to_owned(),
        _ => format!("'{}'", words.get(2).unwrap_or(&"x")),
    };
    let path = words[1].replace('*', "x");
    let text = match path.rsplit_once('.') {
        Some((section, key)) => format!("[{section}]\n{key} = {value}\n"),
        None => format!("{path} = {value}\n"),
    };
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("file.toml");
    fs::write(&file, text).unwrap();
    let output = program.command(check).arg(&file).arg("--data").arg(directory.path()).output().unwrap();
    let printed = String::from_utf8_lossy(&output.stderr);
    // Media tables and earlier releases use the last wording.
    let is_unknown = ["unknown key ", "unknown section ", " is unknown"].iter().any(|words| printed.contains(words));
    let is_refused = is_unknown || (kind == "value" && printed.contains(", must be"));
    matches!(output.status.code(), Some(0 | 1 | 3)) && !is_refused
}

#[test]
fn configuration_keys_are_backward_compatible() {
    let program = super::program();
    let mut found = Lines::default();
    for (file, example, _) in FILES {
        of_example(file, &String::from_utf8(program.command(example).output().unwrap().stdout).unwrap(), &mut found);
    }
    for (name, kind) in Lines::recorded("keys.txt").iter() {
        if found.types(name).is_empty() && is_read(&program, name, kind) {
            found.add(name, kind);
        }
    }
    lines::hold_all("keys.txt", &found);
}

#[test]
fn distinguishes_supported_keys_from_removed_keys() {
    for (name, kind, expected) in [
        ("node console.act", "string", true),
        ("node console.act on", "value", true),
        ("node console.act maybe", "value", false),
        ("node console.gone", "string", false),
        ("node gone.act", "string", false),
        ("balancer monitor.period_ms", "integer", true),
        ("balancer monitor.gone", "integer", false),
        ("media relays.*.drain", "boolean", true),
        ("media relays.*.gone", "boolean", false),
        ("media gone", "array", false),
        ("workload workload.copies", "integer", true),
        ("workload workload.gone", "integer", false),
    ] {
        assert_eq!(is_read(&Program::own(), name, kind), expected, "{name}");
    }
}
