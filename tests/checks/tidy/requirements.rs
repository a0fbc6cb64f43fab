//! Every requirement of the relay pool is named in one place: on a test that shows all of it, alone or with the tests that
//! its comment lists, or in the design's table of differences.

use std::{collections::BTreeSet, path::Path};

use postroad_test_support::source::{self, Line, Source, in_word};

use super::rules::REQUIREMENTS;

/// The page whose table says where Postroad differs on purpose.
const DIFFERENCES: &str = "docs/design/sessions.md";

/// The checks themselves name some requirements only as examples.
fn test_lines(sources: &[Source]) -> Vec<&Line> {
    let tests = sources.iter().filter(|source| source.is_rust() && !source.path.starts_with("tests/checks/"));
    tests.flat_map(|source| &source.lines).filter(|line| line.test).collect()
}

fn comment(line: &Line) -> Option<&str> {
    line.raw.trim_start().strip_prefix("//")
}

fn function(line: &Line) -> Option<&str> {
    line.code.split_once("fn ")?.1.split('(').next()
}

fn numbers(text: &str) -> Vec<u32> {
    let words = text.split(|letter| !in_word(letter) && letter != '-');
    words.filter_map(|word| word.strip_prefix("RP-")?.parse().ok()).collect()
}

/// The numbers in the comments and names of tests, as often as they occur.
fn named_by_tests(lines: &[&Line]) -> Vec<u32> {
    let words = lines.iter().filter_map(|line| function(line)).flat_map(|name| name.split('_'));
    let in_names = words.filter_map(|word| word.strip_prefix("rp")?.parse().ok());
    lines.iter().filter_map(|line| comment(line)).flat_map(numbers).chain(in_names).collect()
}

/// The tests that comments list after a number, and that do not exist.
fn missing_companions(lines: &[&Line]) -> Vec<String> {
    let functions: BTreeSet<&str> = lines.iter().filter_map(|line| function(line)).collect();
    let blocks = lines.split(|line| comment(line).is_none());
    let texts = blocks
        .flat_map(|block| block.iter().filter_map(|line| comment(line)).skip_while(|text| numbers(text).is_empty()));
    let listed = texts.flat_map(|text| text.split('`').skip(1).step_by(2));
    listed.filter(|name| !functions.contains(name)).map(str::to_owned).collect()
}

#[test]
fn every_requirement_of_the_relay_pool_is_named_in_one_place() {
    let sources = source::all(Path::new(env!("CARGO_MANIFEST_DIR")));
    let lines = test_lines(&sources);
    let page = sources.iter().filter(|source| source.path == DIFFERENCES).flat_map(|source| &source.lines);
    let mut named = named_by_tests(&lines);
    named.extend(page.filter_map(|line| line.raw.strip_prefix('|')?.split('|').next()).flat_map(numbers));
    let (_, highest, never_given) = REQUIREMENTS.iter().find(|(prefix, ..)| *prefix == "RP").expect("RP has a range");
    let count = |number: u32| (number, named.iter().filter(|it| **it == number).count());
    let wrong: Vec<_> =
        (1..=*highest).filter(|it| !never_given.contains(it)).map(count).filter(|it| it.1 != 1).collect();
    assert!(
        wrong.is_empty(),
        "these RP numbers are named so many times: {wrong:?}; name each once, on the test that shows all of it, with \
         the other tests that this takes, or else in the table of {DIFFERENCES}"
    );
    assert_eq!(missing_companions(&lines), Vec::<String>::new(), "a comment lists these tests, which do not exist");
}

#[test]
fn only_a_comment_or_a_name_in_a_test_names_a_requirement() {
    let text = "// RP-1\nfn a() {}\n#[cfg(test)]\nmod tests {\n    // RP-2, RP-31: TRAP-4, with `rp7_b`\n    // and `d`.\n    \
                fn rp7_b() { c(\"RP-5\"); }\n}\n";
    let sources = [Source::new("src/a.rs", text, &[])];
    let lines = test_lines(&sources);
    assert_eq!((named_by_tests(&lines), missing_companions(&lines)), (vec![2, 31, 7], vec!["d".to_owned()]));
}
