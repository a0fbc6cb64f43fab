//! Checks the requirement numbers in the repository against `docs/spec/`. Every number must exist there, and every
//! requirement must have a test or a mark.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use postroad_test_support::source::{self, Line, Source, in_word};

use super::{has_prefix, rules::RULE_FILES};

const SPEC: &str = "docs/spec/";

const PREFIXES: [&str; 5] = ["RP", "AV", "MH", "CA", "DB"];

/// A requirement with one of these marks documents its own gap, so it needs no test.
const MARKS: [&str; 2] = ["**Not met:**", "**Not tested:**"];

/// A word in backticks is treated as a test name if it has at least this many underscores. Key and host names have
/// fewer.
const TEST_NAME_UNDERSCORES_MIN: usize = 3;

/// A list item in `docs/spec/` that starts with its number in bold.
struct Requirement {
    number: String,
    is_marked: bool,
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// The requirement numbers in a text, such as `RP-5`.
fn numbers_in(text: &str) -> Vec<String> {
    let mut numbers = Vec::new();
    for word in text.split(|ch| !in_word(ch) && ch != '-') {
        if let Some((prefix, digits)) = word.split_once('-')
            && PREFIXES.contains(&prefix)
            && is_digits(digits)
        {
            numbers.push(word.to_owned());
        }
    }
    numbers
}

fn comment(line: &Line) -> Option<&str> {
    line.raw.trim_start().strip_prefix("//")
}

fn function_name(line: &Line) -> Option<&str> {
    line.code.split_once("fn ")?.1.split('(').next()
}

/// The requirement number at the start of a function's name, such as `AV-30` for `av30_the_port_is_checked`.
fn number_in_name(line: &Line) -> Option<String> {
    let (first_word, _) = function_name(line)?.split_once('_')?;
    let (prefix, digits) = first_word.split_at_checked(2)?;
    numbers_in(&format!("{}-{digits}", prefix.to_uppercase())).pop()
}

fn read_requirements(sources: &[Source]) -> Vec<Requirement> {
    let mut requirements: Vec<Requirement> = Vec::new();
    for page in sources.iter().filter(|source| source.path.starts_with(SPEC)) {
        let lines: Vec<&str> = page.lines.iter().map(|line| line.raw.as_str()).collect();
        // An item continues on indented lines.
        let unwrapped = lines.join("\n").replace("\n  ", " ");
        for item in unwrapped.lines() {
            let Some(bold) = item.strip_prefix("- **") else { continue };
            let Some((number, text)) = bold.split_once("**") else { continue };
            let is_marked = MARKS.iter().any(|mark| text.contains(mark));
            requirements.push(Requirement { number: number.to_owned(), is_marked });
        }
    }
    requirements
}

/// The files whose requirement numbers are real references. These checks themselves only use numbers as examples.
fn checked_files(sources: &[Source]) -> impl Iterator<Item = &Source> {
    sources.iter().filter(|source| !has_prefix(&source.path, RULE_FILES))
}

fn test_lines(sources: &[Source]) -> Vec<&Line> {
    let rust_files = checked_files(sources).filter(|source| source.is_rust());
    rust_files.flat_map(|source| &source.lines).filter(|line| line.test).collect()
}

/// How often each number appears in the comments and names of tests.
fn count_mentions(test_lines: &[&Line]) -> BTreeMap<String, usize> {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for line in test_lines {
        let mut numbers = numbers_in(comment(line).unwrap_or_default());
        numbers.extend(number_in_name(line));
        for number in numbers {
            *counts.entry(number).or_default() += 1;
        }
    }
    counts
}

fn find_unknown_numbers(sources: &[Source], known: &BTreeSet<&str>) -> Vec<String> {
    let mut faults = Vec::new();
    for source in checked_files(sources) {
        for line in &source.lines {
            let mut numbers = numbers_in(&line.raw);
            numbers.extend(number_in_name(line));
            for number in numbers {
                if !known.contains(number.as_str()) {
                    faults.push(format!("{}:{}: {number} is not in {SPEC}", source.path, line.number));
                }
            }
        }
    }
    faults
}

/// After a requirement number, a comment may list the other tests that cover the requirement. Those tests must exist.
fn find_missing_tests(test_lines: &[&Line]) -> Vec<String> {
    let functions: BTreeSet<&str> = test_lines.iter().filter_map(|line| function_name(line)).collect();
    let mut faults = Vec::new();
    let mut follows_number = false;
    for line in test_lines {
        let Some(text) = comment(line) else {
            follows_number = false;
            continue;
        };
        if !numbers_in(text).is_empty() {
            follows_number = true;
        }
        if !follows_number {
            continue;
        }
        for name in text.split('`').skip(1).step_by(2) {
            let is_test_name = name.matches('_').count() >= TEST_NAME_UNDERSCORES_MIN;
            if is_test_name && !functions.contains(name) {
                faults.push(format!("a comment lists the test `{name}`, which does not exist"));
            }
        }
    }
    faults
}

fn find_faults(sources: &[Source]) -> Vec<String> {
    let requirements = read_requirements(sources);
    let lines = test_lines(sources);
    let mentions = count_mentions(&lines);
    let mut faults = Vec::new();
    let mut known = BTreeSet::new();
    for Requirement { number, is_marked } in &requirements {
        if !known.insert(number.as_str()) {
            faults.push(format!("{SPEC} has {number} twice"));
        }
        let count = mentions.get(number).copied().unwrap_or(0);
        if count == 0 && !is_marked {
            faults.push(format!("no test names {number}; name it on the test that shows it, or mark it in {SPEC}"));
        }
        // For the other spec pages, every test that covers a requirement may carry its number.
        if count > 1 && number.starts_with("RP-") {
            faults.push(format!("tests name {number} {count} times; name it once, and list its other tests there"));
        }
    }
    faults.extend(find_unknown_numbers(sources, &known));
    faults.extend(find_missing_tests(&lines));
    faults
}

#[test]
fn requirement_ids_exist_and_each_is_tested_or_marked_untested() {
    let sources = source::all(Path::new(env!("CARGO_MANIFEST_DIR")));
    assert!(read_requirements(&sources).len() > 100, "the requirements are not in {SPEC}");
    let faults = find_faults(&sources);
    assert!(faults.is_empty(), "{} faults\n{}", faults.len(), faults.join("\n"));
}

#[test]
fn detects_each_kind_of_violation() {
    let page = [
        "- **RP-1** Only the product and a string name it.",
        "- **RP-2** Two tests name it.",
        "- **AV-7** The name of a test has it.",
        "- **DB-3** It has a mark.",
        "  **Not tested:** all of it.",
        "- **AV-7** It is here again, and refers to MH-9.",
    ];
    let code = [
        "// RP-1, CA-9 and TRAP-4",
        "#[cfg(test)]",
        "mod tests {",
        "    // RP-2, with `av7_is_a_test`, `a_key` and",
        "    // `a_test_that_is_gone`.",
        "    fn av7_is_a_test() { say(\"RP-1\"); }",
        "    // RP-2",
        "    fn db8_is_another() {}",
        "}",
    ];
    let sources =
        [Source::new("docs/spec/a.md", &page.join("\n"), &[]), Source::new("src/a.rs", &code.join("\n"), &[])];
    let expected = [
        "no test names RP-1",
        "tests name RP-2 2 times",
        "docs/spec/ has AV-7 twice",
        "docs/spec/a.md:6: MH-9 is not in",
        "src/a.rs:1: CA-9 is not in",
        "src/a.rs:8: DB-8 is not in",
        "a comment lists the test `a_test_that_is_gone`",
    ];
    let faults = find_faults(&sources);
    assert_eq!(faults.len(), expected.len(), "{faults:#?}");
    for (fault, beginning) in faults.iter().zip(expected) {
        assert!(fault.starts_with(beginning), "{faults:#?}");
    }
}
