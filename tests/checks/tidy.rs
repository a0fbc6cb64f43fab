//! Enforces the style and import rules. Each failure reports the location, the problem, the reason and the fix.

mod dialect;
mod order;
mod requirements;
mod rules;

use std::{fmt, path::Path};

use postroad_test_support::source::{self, Source, in_word};

use rules::{
    BANS, CONTEXT_FIELDS_MAX, EXCEPTIONS, IMPORTS, INCLUDES_PRODUCT_FILES, Import, LEFT_OVER, LINES_MAX,
    MANIFEST_EXCEPTIONS, OLD_WORD_FILES, OLD_WORDS, RULE_FILES, WIRE_NAMES,
};

/// One violation of a rule.
struct Violation {
    path: String,
    line: usize,
    what: String,
    why: String,
    instead: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}: {}; {}", self.path, self.line, self.what, self.why, self.instead)
    }
}

fn violation(source: &Source, line: usize, what: impl Into<String>, why: &str, instead: &str) -> Violation {
    let what = what.into();
    let why = why.to_owned();
    let instead = instead.to_owned();
    Violation { path: source.path.clone(), line, what, why, instead }
}

fn has_prefix(path: &str, prefixes: &[&str]) -> bool {
    prefixes.iter().any(|prefix| path.starts_with(prefix))
}

/// Whether `word` appears in `code` as a whole word, and not as part of a longer name.
fn contains_word(code: &str, word: &str) -> bool {
    code.match_indices(word).any(|(offset, _)| {
        let before = code[..offset].chars().next_back();
        let after = code[offset + word.len()..].chars().next();
        let starts = !word.starts_with(in_word) || !before.is_some_and(in_word);
        let ends = !word.ends_with(in_word) || !after.is_some_and(in_word);
        starts && ends
    })
}

/// Whether a line refers to the crate `library`, either at the start of a path or in a `use`.
fn names_crate(code: &str, library: &str) -> bool {
    let name = library.replace('-', "_");
    code.match_indices(&name).any(|(offset, _)| {
        let before = code[..offset].trim_end();
        let after = &code[offset + name.len()..];
        let own = !code[..offset].ends_with(in_word) && !before.ends_with("::") && !before.ends_with('.');
        let used = before.ends_with("use") && (after.starts_with(';') || after.trim_start().starts_with("as "));
        own && (after.starts_with("::") || used)
    })
}

fn imports(source: &Source) -> Vec<Violation> {
    let mut found = Vec::new();
    for Import { library, allowed, why } in IMPORTS {
        if has_prefix(&source.path, allowed) || has_prefix(&source.path, RULE_FILES) {
            continue;
        }
        let excepted =
            |code: &str| EXCEPTIONS.iter().any(|(path, at)| source.path.starts_with(at) && code.contains(path));
        for line in source.lines.iter().filter(|line| !line.test && names_crate(&line.code, library)) {
            if !excepted(&line.code) {
                let instead = format!("move it to {}", allowed.join(" or "));
                found.push(violation(source, line.number, format!("names {library}"), why, &instead));
            }
        }
    }
    found
}

/// Checks the import rules in a crate's manifest. Development dependencies are exempt, because tests may use internals.
fn edges(source: &Source) -> Vec<Violation> {
    let mut found = Vec::new();
    let mut section = "";
    for line in &source.lines {
        let text = line.raw.trim();
        if let Some(name) = text.strip_prefix('[').and_then(|name| name.strip_suffix(']')) {
            section = name;
        }
        let named = text.split(['=', '.']).next().unwrap_or_default().trim();
        if !matches!(section, "dependencies" | "build-dependencies") || named.is_empty() {
            continue;
        }
        let import_rule = IMPORTS.iter().find(|import| import.library == named);
        if let Some(Import { allowed, why, .. }) =
            import_rule.filter(|import_rule| !has_prefix(&source.path, import_rule.allowed))
            && !MANIFEST_EXCEPTIONS.contains(&(named, &source.path))
        {
            let instead = format!("only {} may depend on it", allowed.join(" and "));
            found.push(violation(source, line.number, format!("depends on {named}"), why, &instead));
        }
    }
    found
}

fn bans(source: &Source) -> Vec<Violation> {
    let mut found = Vec::new();
    for ban in BANS.iter().filter(|ban| has_prefix(&source.path, ban.within) && !has_prefix(&source.path, ban.except)) {
        for line in source.lines.iter().filter(|line| !line.test && contains_word(&line.code, ban.word)) {
            // A panic in a constant is a compile-time error.
            if line.code.contains("const ") && ban.word == ".unwrap()" {
                continue;
            }
            found.push(violation(source, line.number, format!("`{}`", ban.word), ban.why, ban.instead));
        }
    }
    found
}

fn left_over(source: &Source) -> Vec<Violation> {
    if has_prefix(&source.path, RULE_FILES) {
        return Vec::new();
    }
    let lines = source.lines.iter().flat_map(|line| LEFT_OVER.iter().map(move |left| (line, left)));
    let found = lines.filter(|(line, (word, ..))| contains_word(&line.raw, word));
    found
        .map(|(line, (word, why, instead))| violation(source, line.number, format!("`{word}`"), why, instead))
        .collect()
}

fn old_words(source: &Source) -> Vec<Violation> {
    if has_prefix(&source.path, RULE_FILES) || has_prefix(&source.path, OLD_WORD_FILES) {
        return Vec::new();
    }
    let mut found = Vec::new();
    for line in &source.lines {
        let mut text = WIRE_NAMES.iter().fold(line.raw.clone(), |text, name| text.replace(name, ""));
        if line.code.contains("#[serde(") || line.code.contains("alias =") {
            text.clone_from(&line.code);
        }
        let text = text.to_lowercase();
        for (old, standard) in OLD_WORDS.iter().filter(|(old, _)| text.contains(old)) {
            let instead = format!("write {standard}, or add a released name to WIRE_NAMES");
            found.push(violation(source, line.number, format!("`{old}`"), "one thing has one name", &instead));
        }
    }
    found
}

fn shape(source: &Source) -> Vec<Violation> {
    let mut found = Vec::new();
    let first: Vec<&str> = source.lines.iter().map_while(|line| line.raw.strip_prefix("//!")).map(str::trim).collect();
    let sentence = first.iter().take_while(|line| !line.is_empty()).copied().collect::<Vec<_>>().join(" ");
    if !sentence.contains(['.', '!', '?', ':']) {
        let why = "a reader wants to know what lives in a file before reading it";
        found.push(violation(source, 1, "no first sentence", why, "begin the file with `//!` and a sentence"));
    }
    if source.path.ends_with("/mod.rs") {
        let why = "ten files of one name are hard to tell apart";
        found.push(violation(source, 1, "a mod.rs", why, "name the file after its module, next to the directory"));
    }
    let length = source.lines.iter().filter(|line| !line.test).count();
    if length > LINES_MAX {
        let what = format!("{length} lines, at most {LINES_MAX} without tests");
        found.push(violation(source, 1, what, "a file should have one job", "split it into submodules"));
    }
    found
}

/// Finds context structs that expose too much to their owner.
fn contexts(source: &Source) -> Vec<Violation> {
    let mut found = Vec::new();
    for (index, line) in source.lines.iter().enumerate().filter(|(_, line)| !line.test && line.code.ends_with('{')) {
        let Some((_, name)) = line.code.split_once("struct ") else { continue };
        let name = name.split(|ch| !in_word(ch)).next().unwrap_or_default();
        let body = source.lines[index + 1..].iter().take_while(|line| !line.code.starts_with('}'));
        let fields = body.filter(|line| line.code.contains(": ")).count();
        if name.ends_with("Context") && fields > CONTEXT_FIELDS_MAX {
            let what = format!("{name} has {fields} fields, at most {CONTEXT_FIELDS_MAX}");
            let why = "whoever is handed it depends on all of them";
            found.push(violation(source, line.number, what, why, "group related fields into their own type"));
        }
    }
    found
}

fn selects(source: &Source) -> Vec<Violation> {
    let code: String = source.lines.iter().flat_map(|line| [line.code.as_str(), "\n"]).collect();
    let mut found = Vec::new();
    for (offset, _) in code.match_indices("select!") {
        let body = code[offset + "select!".len()..].trim_start().trim_start_matches(['{', '(']).trim_start();
        if !body.starts_with("biased;") {
            let line = code[..offset].matches('\n').count() + 1;
            let why = "it picks a branch by chance";
            found.push(violation(source, line, "`select!` without order", why, "begin it with `biased;`"));
        }
    }
    found
}

fn unsafe_code(source: &Source) -> Vec<Violation> {
    let mut found = Vec::new();
    for (index, line) in source.lines.iter().enumerate().filter(|(_, line)| contains_word(&line.code, "unsafe")) {
        let above = source.lines[..index].iter().rev().map(|line| line.raw.trim());
        let comment: Vec<&str> = above.take_while(|line| line.starts_with("//") || line.starts_with("#[")).collect();
        if !comment.iter().any(|line| line.starts_with("// SAFETY:")) || comment.len() < 2 {
            let why = "nobody can check what nobody explained";
            let instead = "do without, or explain it in a paragraph above that begins with `// SAFETY:`";
            found.push(violation(source, line.number, "`unsafe` without a safety comment", why, instead));
        }
    }
    found
}

/// Finds files that tests share through `#[path]`, and the dead code allowances that this requires.
fn included_files(source: &Source) -> Vec<Violation> {
    let mut found = Vec::new();
    if !source.path.starts_with("tests/") || source.path == INCLUDES_PRODUCT_FILES {
        return found;
    }
    for line in &source.lines {
        if contains_word(&line.code, "#[path") {
            let why = "every program that includes a file compiles it again";
            found.push(violation(source, line.number, "`#[path]`", why, "move what is shared to tests/support"));
        }
        if contains_word(&line.code, "dead_code") {
            let why = "it hides helpers that nobody uses";
            let instead = "remove the helper, or move it to tests/support if other tests use it";
            found.push(violation(source, line.number, "`dead_code` is allowed", why, instead));
        }
    }
    found
}

/// Finds modules and functions that a `pub use` re-exports under another name. That is only allowed for released names.
fn renamed_exports(source: &Source) -> Vec<Violation> {
    let mut found = Vec::new();
    if source.path.ends_with("/deprecated.rs") {
        return found;
    }
    let mut is_export = false;
    for line in &source.lines {
        let code = line.code.trim_start();
        if code.starts_with("pub use ") || (code.starts_with("pub(") && code.contains(") use ")) {
            is_export = true;
        }
        let words: Vec<&str> = code.split(|ch| !in_word(ch)).filter(|word| !word.is_empty()).collect();
        for window in words.windows(3) {
            let &[name, "as", alias] = window else { continue };
            // One of our crates may be re-exported under the name of its folder.
            let is_folder = name.strip_prefix("postroad_") == Some(alias);
            if is_export && alias.starts_with(char::is_lowercase) && !is_folder {
                let what = format!("`{name}` is exported as `{alias}`");
                let instead = "use its own name, and keep a released one in deprecated.rs";
                found.push(violation(source, line.number, what, "the path must refer to an existing file", instead));
            }
        }
        if code.contains(';') {
            is_export = false;
        }
    }
    found
}

/// All rule violations in a file.
fn check(source: &Source) -> Vec<Violation> {
    let mut found = left_over(source);
    found.extend(old_words(source));
    if source.is_rust() {
        let rules = [imports, bans, shape, contexts, selects, included_files, renamed_exports, unsafe_code];
        found.extend(rules.iter().flat_map(|rule| rule(source)));
        found.extend(dialect::assigned_tuples(source));
        found.extend(dialect::vague_names(source));
    }
    if source.path.ends_with("Cargo.toml") {
        found.extend(edges(source));
    }
    found
}

#[test]
fn the_workspace_is_tidy() {
    let sources = source::all(Path::new(env!("CARGO_MANIFEST_DIR")));
    assert!(sources.len() > 30, "too few source files were found in the workspace");
    let violations = sources.iter().flat_map(check).chain(order::order(&sources));
    let violations: Vec<String> = violations.map(|violation| violation.to_string()).collect();
    assert!(violations.is_empty(), "{} violations\n{}", violations.len(), violations.join("\n"));
}

#[test]
fn every_crate_has_its_own_clippy_toml() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    for source in source::all(root).iter().filter(|source| source.path.ends_with("Cargo.toml")) {
        let directory = source.path.trim_end_matches("Cargo.toml");
        // Clippy uses the nearest `clippy.toml` in a parent directory, which is only correct for the binary's own
        // crates.
        let needed = !has_prefix(directory, &["src/", "tests/"]);
        assert!(!needed || root.join(directory).join("clippy.toml").exists(), "{directory} has no clippy.toml");
    }
}

#[test]
fn each_rule_detects_its_violation() {
    let wide = format!("//! A.\nstruct AContext {{\n{}}}\n", "    a: u8,\n".repeat(CONTEXT_FIELDS_MAX + 1));
    let long = format!("//! Long.\n{}", "fn a() {}\n".repeat(LINES_MAX));
    let faults = [
        ("cluster/src/a.rs", "//! A.\nuse tokio::spawn;\n", "names tokio"),
        ("actors/src/a.rs", "//! A.\nfn a() { quinn::x(); }\n", "names quinn"),
        ("simulations/src/a.rs", "//! A.\nuse postroad::net;\n", "names postroad:"),
        ("cluster/raft/Cargo.toml", "[dependencies]\nredb.workspace = true\n", "depends on redb"),
        ("simulations/Cargo.toml", "[dependencies]\npostroad = { path = \"..\" }\n", "depends on postroad:"),
        ("cluster/src/a.rs", "//! A.\nuse std::collections::{BTreeMap, HashMap};\n", "`HashMap`"),
        ("cluster/trust/src/a.rs", "//! A.\nlet now = SystemTime::now();\n", "`SystemTime::now`"),
        ("actors/src/a.rs", "//! A.\nlet x = Verified::new_unchecked(y);\n", "`Verified::new_unchecked`"),
        ("src/a.rs", "//! A.\nlet x = y.unwrap();\n", "`.unwrap()`"),
        ("src/a.rs", "//! A.\n// TODO later\n", "`TODO`"),
        ("tests/a.rs", "//! A.\n#[ignore = \"slow\"]\n", "`#[ignore`"),
        ("tests/e2e/a.rs", "//! A.\n#[path = \"../b.rs\"]\nmod b;\n", "`#[path]`"),
        ("tests/support/a.rs", "//! A.\n#[allow(unused_imports, dead_code)]\nfn a() {}\n", "`dead_code`"),
        ("src/host/Cargo.toml", "[dependencies]\npostroad-test-support.workspace = true\n", "depends on postroad-test"),
        ("src/admin/a.rs", "//! A.\nuse postroad_services::media;\n", "names postroad-services"),
        ("README.md", "see /work/main\n", "`/work/`"),
        ("src/a.rs", "//! A.\nstruct KnockError;\n", "`knock`"),
        ("src/a.rs", "//! A.\n#[serde(rename = \"alarms\")] alarms: u8,\n", "`alarm`"),
        ("README.md", "The Control group votes.\n", "`control group`"),
        ("src/a.rs", "fn a() {}\n", "no first sentence"),
        ("src/a.rs", "//! A.\npub use self::{\n    b::{c as d, e},\n};\n", "`c` is exported as `d`"),
        ("src/a/mod.rs", "//! A.\n", "a mod.rs"),
        ("src/a.rs", &long, "at most 500"),
        ("actors/src/a.rs", "//! A.\ntokio::select! {\n    x = y => {}\n}\n", "`select!`"),
        ("src/a.rs", "//! A.\nunsafe { x() }\n", "`unsafe`"),
        ("actors/runtime/src/a.rs", "//! A.\nuse postroad_cluster::id::Name;\n", "names postroad-cluster"),
        ("actors/src/a.rs", "//! A.\nuse ractor::Actor;\n", "names ractor"),
        ("actors/src/a.rs", &wide, "AContext has 18 fields"),
    ];
    for (path, text, expected) in faults {
        let output: Vec<String> = check(&Source::new(path, text, &[])).iter().map(ToString::to_string).collect();
        assert!(output.iter().any(|output| output.contains(expected)), "{path} {text:?}: {output:?}");
    }
    let faults: [(&[(&str, &str)], &str); 7] = [
        (&[("cluster/src/id.rs", "use crate::{a, command::{B, C}};"), ("cluster/src/command.rs", "X")], "`id` imports"),
        (&[("cluster/src/balancer/a.rs", "crate::relays::b();"), ("cluster/src/relays.rs", "X")], "`balancer` imports"),
        (
            &[("cluster/src/balancer/a.rs", "super::super::relays::b();"), ("cluster/src/relays.rs", "X")],
            "`balancer` im",
        ),
        (&[("actors/runtime/src/new.rs", "X")], "`new` has no place"),
        (&[("src/cli/a/b.rs", "use crate::cli::c::X;"), ("src/cli/c.rs", "use super::a::b::Y;")], "between folders"),
        (
            // Importing an item that `a.rs` only re-exports counts as importing the file that defines it.
            &[
                ("src/cli/a.rs", "pub use self::b::X;"),
                ("src/cli/a/b.rs", "use crate::cli::c::Y;"),
                ("src/cli/c.rs", "use super::a::X;"),
            ],
            "between folders: src/cli/a/b.rs, src/cli/c.rs",
        ),
        (
            &[
                ("src/cli/a.rs", "use super::b::B;"),
                ("src/cli/b.rs", "use super::c::C;"),
                ("src/cli/c.rs", "use super::d::D;"),
                ("src/cli/d.rs", "use super::e::E;"),
                ("src/cli/e.rs", "use super::f::F;"),
                ("src/cli/f.rs", "use super::a::A;"),
            ],
            "a circle of 6 files",
        ),
    ];
    for (files, expected) in faults {
        let sources: Vec<Source> = files.iter().map(|(path, text)| Source::new(path, text, &[])).collect();
        let output: Vec<String> = order::order(&sources).iter().map(ToString::to_string).collect();
        assert!(output.iter().any(|output| output.contains(expected)), "{files:?}: {output:?}");
    }
}

#[test]
fn allowed_code_passes() {
    let fine = [
        ("cluster/transport/src/a.rs", "//! A.\nuse rustls::crypto::ring;\nuse quinn::Endpoint;\n"),
        ("simulations/src/network.rs", "//! A.\nuse quinn::udp::{RecvMeta, Transmit};\n"),
        ("actors/src/a.rs", "//! A.\n// No HashMap here: \"HashMap\".\nlet ordering = string::new();\n"),
        ("actors/src/a.rs", "//! A.\ntokio::select! {\n    biased;\n    x = y => {}\n}\n"),
        ("cluster/src/a.rs", "//! A.\n#[cfg(test)]\nmod tests {\n    fn a() { b.unwrap(); }\n}\n"),
        (
            "src/a.rs",
            "//! A.\n// SAFETY: it is checked above that the pointer\n// lives as long as this.\nunsafe { x() }\n",
        ),
        (
            "src/a.rs",
            "//! A.\n#[serde(rename = \"knocks\")]\n#[arg(alias = \"knock\")]\nf(\"postroad_knocks_total\");\n",
        ),
        ("src/a.rs", "//! A.\npub use postroad_core as core;\nfn a() { b as usize; }\n"),
        ("src/deprecated.rs", "//! A.\npub use crate::a as b;\n"),
        ("cluster/raft/Cargo.toml", "[dev-dependencies]\nredb.workspace = true\n"),
    ];
    for (path, text) in fine {
        let output: Vec<String> = check(&Source::new(path, text, &[])).iter().map(ToString::to_string).collect();
        assert!(output.is_empty(), "{path} {text:?}: {output:?}");
    }
    // A list of pages is not a cycle, although each page imports the list's file.
    let pages = [("src/cli/a.rs", "list(&[super::b::c::PAGE]);"), ("src/cli/b/c.rs", "use crate::cli::a::Page;")];
    let sources = pages.map(|(path, text)| Source::new(path, text, &[]));
    assert_eq!(order::order(&sources).len(), 0);
}

#[test]
fn actors_cannot_import_another_capabilitys_decision_logic() {
    for (path, text, is_breach) in [
        ("actors/src/relays/flow/a.rs", "use postroad_cluster::workload::lease::Wanted;", true),
        ("actors/src/relays.rs", "use postroad_cluster::{\n    id::Name,\n    workload::{a::B, c::D},\n};", true),
        ("actors/src/workload/a.rs", "fn a() { postroad_cluster::relays::link::route(); }", true),
        ("actors/src/new/a.rs", "use postroad_cluster::relays;", true),
        ("actors/src/relays/a.rs", "use postroad_cluster::{id::Name, relays::link::Link};", false),
        // The code that assembles the capabilities may import all of them.
        ("actors/src/components.rs", "use postroad_cluster::{relays::A, workload::B};", false),
        ("actors/src/control/a.rs", "use postroad_cluster::relays::grant::Grant;", false),
    ] {
        let files = [
            (path, text),
            ("cluster/src/id.rs", "X"),
            ("cluster/src/relays.rs", "X"),
            ("cluster/src/workload.rs", "X"),
        ];
        let sources = files.map(|(path, text)| Source::new(path, text, &[]));
        let output: Vec<String> = order::order(&sources).iter().map(ToString::to_string).collect();
        let named = output.iter().filter(|output| output.contains("which is another capability")).count();
        assert_eq!((named, output.len()), (is_breach.into(), is_breach.into()), "{path} {text:?}: {output:?}");
    }
}
