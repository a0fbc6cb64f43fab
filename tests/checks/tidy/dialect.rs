//! Bans two terse forms in product and test code: several bindings in one statement, and variables named `it`.

use postroad_test_support::source::Source;

use super::{Violation, contains_word, has_prefix, violation};

/// The code of earlier formats is exempt, because it stays as it was released.
fn is_covered(source: &Source) -> bool {
    has_prefix(&source.path, &["actors/", "cluster/", "simulations/", "src/", "tests/"])
        && !source.path.contains("/compat")
}

/// The rest of `code` after its leading tuple, or `None` if it does not start with a tuple.
fn after_tuple(code: &str) -> Option<&str> {
    let inside = code.strip_prefix('(')?;
    let mut depth = 0_usize;
    let mut has_comma = false;
    for (offset, ch) in inside.char_indices() {
        match ch {
            ',' if depth == 0 => has_comma = true,
            ')' if depth == 0 => return has_comma.then_some(&inside[offset + 1..]),
            '(' | '[' | '{' => depth += 1,
            ')' | ']' | '}' => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    None
}

/// The rest of `code` after a leading `(a, b) = (x, y)` or `(a, b): (A, B) = (x, y)`.
fn after_assigned_tuple(code: &str) -> Option<&str> {
    let mut rest = after_tuple(code)?;
    if let Some(types) = rest.strip_prefix(": ") {
        rest = after_tuple(types)?;
    }
    let value = rest.strip_prefix(" =")?;
    after_tuple(value.trim_start())
}

/// Finds statements that assign a tuple to a tuple. `if let` and `let … else` are allowed, because they test several
/// values together.
pub(super) fn assigned_tuples(source: &Source) -> Vec<Violation> {
    let mut found = Vec::new();
    if !is_covered(source) {
        return found;
    }
    let mut code = String::new();
    for line in &source.lines {
        code.push_str(&line.code);
        code.push('\n');
    }
    for (offset, _) in code.match_indices(" (") {
        // A tuple after a colon is the type of a single binding.
        if code[..offset].ends_with(':') {
            continue;
        }
        let Some(rest) = after_assigned_tuple(&code[offset + 1..]) else { continue };
        if rest.trim_start().starts_with([';', ',', ')', '}']) {
            let line = code[..offset].matches('\n').count() + 1;
            let why = "the reader must count to find a name's value";
            found.push(violation(source, line, "a tuple assigned to a tuple", why, "write one binding per line"));
        }
    }
    found
}

/// Finds variables named `it`.
pub(super) fn vague_names(source: &Source) -> Vec<Violation> {
    let mut found = Vec::new();
    if !is_covered(source) {
        return found;
    }
    for line in source.lines.iter().filter(|line| contains_word(&line.code, "it")) {
        let why = "the name says nothing about the value";
        found.push(violation(source, line.number, "a variable named `it`", why, "name it after what it holds"));
    }
    found
}

#[test]
fn detects_tuple_assignments_and_vague_names() {
    for (path, text, violations) in [
        ("src/a.rs", "let (a, mut b) = (x, f(y, z));", 1),
        ("src/a.rs", "let (a, b): (u8, _) =\n    (x, \"y\");", 1),
        ("src/a.rs", "    (self.a, self.b) = (x, y);", 1),
        ("src/a.rs", "None => (a, b) = (x, y),", 1),
        ("src/a.rs", "change(|state| (state.a, state.b) = (x, y));", 1),
        ("cluster/src/a.rs", "nodes.iter().any(|it| it.is_ready)", 1),
        ("src/a.rs", "let (a, b) = split(x, y);", 0),
        ("src/a.rs", "let pair: (u8, u8) = (x, y);", 0),
        ("src/a.rs", "let is_same = (a, b) == (x, y);", 0),
        ("src/a.rs", "if let (Some(a), Some(b)) = (x, y) {}", 0),
        ("src/a.rs", "let (Some(a), Some(b)) = (x, y) else { return };", 0),
        ("src/a.rs", "let item = \"it\"; // it", 0),
        ("src/a.rs", "#[cfg(test)]\nfn a() {\n    let (it, b) = (x, y);\n}", 2),
        ("cluster/src/compat/a.rs", "let (it, b) = (x, y);", 0),
        ("tests/a.rs", "let (it, b) = (x, y);", 2),
        ("simulations/src/a.rs", "let (it, b) = (x, y);", 2),
        ("cluster/tests/compat/a.rs", "let (it, b) = (x, y);", 0),
    ] {
        let source = Source::new(path, text, &[]);
        let found = assigned_tuples(&source).len() + vague_names(&source).len();
        assert_eq!(found, violations, "{path} {text:?}");
    }
}
