//! The contract files. Each consists of sorted `NAME = TYPE` lines, which a release may add to but never remove.

use std::{collections::BTreeSet, env, fs};

use postroad_test_support::tour::script;

/// The type of a name that only has to exist, such as a field that was null.
pub(super) const ANY: &str = "any";

/// The maximum number of broken lines shown per file.
const SHOWN_MAX: usize = 60;

/// Names, each with one or more types.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Lines(BTreeSet<(String, String)>);

impl Lines {
    fn parse(text: &str) -> Self {
        let split = |line: &str| line.rsplit_once(" = ").map(|(name, kind)| (name.to_owned(), kind.to_owned()));
        Self(text.lines().map(|line| split(line).unwrap_or_else(|| panic!("{line:?} is not NAME = TYPE"))).collect())
    }

    pub(super) fn recorded(file: &str) -> Self {
        let path = script::path(file);
        Self::parse(&fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display())))
    }

    pub(super) fn add(&mut self, name: impl Into<String>, kind: impl Into<String>) {
        self.0.insert((name.into(), kind.into()));
    }

    pub(super) fn extend(&mut self, other: &Self) {
        self.0.extend(other.0.iter().cloned());
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, kind)| (name.as_str(), kind.as_str()))
    }

    pub(super) fn types(&self, name: &str) -> Vec<&str> {
        let from = self.0.range((name.to_owned(), String::new())..);
        from.take_while(|(found, _)| found == name).map(|(_, kind)| kind.as_str()).collect()
    }

    pub(super) fn has(&self, name: &str, kind: &str) -> bool {
        self.types(name).iter().any(|found| kind == ANY || *found == kind)
    }

    /// Returns the lines that both sets have in common.
    pub(super) fn common(&self, other: &Self) -> Self {
        let mut common = Self::default();
        for (name, kind) in self.iter().filter(|(name, _)| other.has(name, ANY)) {
            common.add(name, if other.has(name, kind) { kind } else { ANY });
        }
        common
    }

    /// Returns a message for each of these lines that is missing from `found`.
    fn broken_by(&self, found: &Self) -> Vec<String> {
        let sentence = |(name, kind)| match found.types(name)[..] {
            [] => format!("{name} is gone"),
            [ANY] => format!("{name} was {kind}, and has no value now"),
            ref now => format!("{name} was {kind}, and is {} now", now.join(" or ")),
        };
        self.iter().filter(|(name, kind)| !found.has(name, kind)).map(sentence).collect()
    }

    /// Returns these lines without the ones that `outside.txt` excludes.
    pub(super) fn promised(&self) -> Self {
        let mut lines = self.clone();
        let left_out = script::lines_under("outside.txt", "left out");
        lines.0.retain(|(name, kind)| !left_out.iter().any(|part| format!("{name} = {kind}").contains(part)));
        lines
    }

    /// Returns the names in `found` that have no line here.
    pub(super) fn missing(&self, found: &Self) -> Vec<String> {
        let new = found.iter().filter(|(name, _)| !self.has(name, ANY));
        let mut names: Vec<String> = new.map(|(name, _)| name.to_owned()).collect();
        names.dedup();
        names
    }

    /// Returns these lines plus the new lines in `found`.
    fn with(mut self, found: &Self) -> Self {
        for (name, kind) in found.iter() {
            if !self.has(name, kind) && (kind != ANY || found.types(name) == [ANY]) {
                self.add(name, kind);
            }
        }
        self
    }

    fn text(&self) -> String {
        self.iter().flat_map(|(name, kind)| [name, " = ", kind, "\n"]).collect()
    }
}

/// Returns whether new lines should be appended to the contract.
pub(super) fn is_appending() -> bool {
    let wanted = env::var("POSTROAD_CONTRACT").unwrap_or_default();
    assert!(matches!(wanted.as_str(), "" | "append"), "POSTROAD_CONTRACT is {wanted:?}, and may only be append");
    !wanted.is_empty()
}

/// The results of a run for one contract file.
pub(super) struct Findings<'a> {
    pub(super) file: &'a str,
    pub(super) all: &'a Lines,
    /// The subset that every run finds. Only these lines are appended.
    pub(super) steady: &'a Lines,
    /// The names in that subset that the file must have but is missing.
    pub(super) lacking: Vec<String>,
}

/// Checks the binary against a contract file whose lines are the same in every run.
pub(super) fn hold_all(file: &str, found: &Lines) {
    hold(&[Findings { file, all: found, steady: found, lacking: Lines::recorded(file).missing(&found.promised()) }]);
}

/// Checks the binary against contract files. The binary of another release only appends its lines, because it cannot
/// satisfy the lines of later releases.
pub(super) fn hold(files: &[Findings]) {
    let mut broken = String::new();
    let mut unlisted = String::new();
    for Findings { file, all, steady, lacking } in files {
        let recorded = Lines::recorded(file);
        if is_appending() {
            fs::write(script::path(file), recorded.clone().with(&steady.promised()).text()).unwrap();
            if super::other_program().is_some() {
                continue;
            }
        } else {
            assert!(!recorded.0.is_empty(), "tests/contract/{file} is empty");
            unlisted += &report(file, lacking);
        }
        broken += &report(file, &recorded.broken_by(all));
    }
    assert!(
        broken.is_empty(),
        "{broken}Scripts rely on these. Keep the old name beside the new one: docs/reference/compatibility.md"
    );
    assert!(
        unlisted.is_empty(),
        "{unlisted}The contract lacks these. Run this test with POSTROAD_CONTRACT=append: docs/design/extending.md"
    );
}

fn report(file: &str, sentences: &[String]) -> String {
    let more = (sentences.len() > SHOWN_MAX).then(|| format!("and {} more", sentences.len() - SHOWN_MAX));
    sentences.iter().take(SHOWN_MAX).chain(&more).flat_map(|sentence| [file, ": ", sentence, "\n"]).collect()
}

#[test]
fn new_name_counts_as_missing_but_new_type_does_not() {
    let found =
        Lines::parse("a = integer\na = number\nb = any\nb = string\nc = string\npostroad_problem{code} = label");
    assert_eq!(Lines::parse("a = integer\nc = any").missing(&found.promised()), ["b"]);
}

#[test]
fn removals_and_type_changes_break_contract_but_additions_do_not() {
    let recorded = Lines::parse("a .x = string\na .y = any\n");
    for (found, expected) in [
        ("a .x = string\na .y = any", &[][..]),
        ("a .x = string\na .y = integer\na .z = boolean", &[]),
        ("a .x = string\na .x = any\na .y = any", &[]),
        ("a .y = any", &["a .x is gone"]),
        ("a .x = string\na .y2 = any", &["a .y is gone"]),
        ("b .x = string\nb .y = any", &["a .x is gone", "a .y is gone"]),
        ("a .x = object\na .y = any", &["a .x was string, and is object now"]),
        ("a .x = any\na .y = any", &["a .x was string, and has no value now"]),
    ] {
        assert_eq!(recorded.broken_by(&Lines::parse(found)), expected, "{found}");
    }
}

#[test]
fn appending_adds_lines_and_removes_none() {
    let found = Lines::parse("b = integer\nc = any\nd = any\nd = string\ne = any");
    let appended = Lines::parse("a = string\nb = string\nc = string").with(&found);
    assert_eq!(appended.text(), "a = string\nb = integer\nb = string\nc = string\nd = string\ne = any\n");
    let steady = Lines::parse("a = string\nb = string\nc = string").common(&Lines::parse("a = string\nb = any"));
    assert_eq!(steady.text(), "a = string\nb = any\n");
}
