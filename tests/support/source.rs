//! Loads source files for the lint rules. Each line is available with comments and string literals blanked out, and is
//! marked if it is test code.

use std::{
    fs,
    path::{Path, PathBuf},
};

/// One line.
pub struct Line {
    /// The line number, starting at 1.
    pub number: usize,
    /// The line as written.
    pub raw: String,
    /// The line with comments and the contents of string literals replaced by spaces.
    pub code: String,
    /// Whether it belongs to a test.
    pub test: bool,
}

/// A source file.
pub struct Source {
    /// The path relative to the workspace root, with `/` as the separator.
    pub path: String,
    /// All lines.
    pub lines: Vec<Line>,
}

/// Directories with generated or third-party files.
const SKIPPED: &[&str] = &["target", ".git", "corpus", "artifacts"];

/// The extensions of the files that the rules check.
const READ: &[&str] = &["rs", "toml", "md", "sh", "yml", "yaml"];

impl Source {
    /// Parses a file. The whole file counts as test code if its path shows that, or if it is in `test_modules`.
    pub fn new(path: &str, text: &str, test_modules: &[String]) -> Self {
        let code =
            if Path::new(path).extension().is_some_and(|end| end == "rs") { blank(text) } else { text.to_owned() };
        let whole = path.split('/').any(|part| matches!(part, "tests" | "benches" | "examples" | "tests.rs"))
            || test_modules
                .iter()
                .any(|module| path == format!("{module}.rs") || path.starts_with(&format!("{module}/")));
        let tested = if whole { Vec::new() } else { test_spans(&code) };
        let mut lines: Vec<Line> = Vec::new();
        for (index, (raw, code)) in text.lines().zip(code.lines()).enumerate() {
            let test = whole || tested.iter().any(|duration| duration.contains(&index));
            lines.push(Line { number: index + 1, raw: raw.to_owned(), code: code.to_owned(), test });
        }
        Self { path: path.to_owned(), lines }
    }

    pub fn is_rust(&self) -> bool {
        Path::new(&self.path).extension().is_some_and(|end| end == "rs")
    }
}

/// Every file of the workspace at `root` that the rules read.
pub fn all(root: &Path) -> Vec<Source> {
    let mut paths = Vec::new();
    walk(root, &mut paths);
    paths.sort();
    let texts: Vec<(String, String)> = paths
        .iter()
        .map(|path| {
            let relative = path
                .strip_prefix(root)
                .expect("the path should be under the root")
                .to_str()
                .expect("file names should be UTF-8");
            (
                relative.to_owned(),
                fs::read_to_string(path).unwrap_or_else(|error| panic!("cannot read {relative}: {error}")),
            )
        })
        .collect();
    let modules: Vec<String> = texts.iter().flat_map(|(path, text)| test_modules(path, text)).collect();
    texts.iter().map(|(path, text)| Source::new(path, text, &modules)).collect()
}

fn walk(directory: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(directory).unwrap_or_else(|error| panic!("cannot list {}: {error}", directory.display()))
    {
        let path = entry.expect("failed to read a directory entry").path();
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        if path.is_dir() {
            if !SKIPPED.contains(&name) {
                walk(&path, found);
            }
        } else if path.extension().and_then(|end| end.to_str()).is_some_and(|end| READ.contains(&end)) || name == "run"
        {
            found.push(path);
        }
    }
}

/// The modules that `path` declares for tests only, as paths without `.rs`.
pub fn test_modules(path: &str, text: &str) -> Vec<String> {
    let stem = path.strip_suffix(".rs").unwrap_or(path);
    let directory = match stem.rsplit_once('/') {
        Some((directory, "lib" | "main")) => directory,
        _ => stem,
    };
    let lines: Vec<&str> = text.lines().map(str::trim).collect();
    let declared = lines.windows(2).filter(|pair| pair[0].starts_with("#[cfg(") && pair[0].contains("test"));
    let named = declared.filter_map(|pair| pair[1].rsplit_once("mod ")?.1.strip_suffix(';'));
    named.map(|name| format!("{directory}/{name}")).collect()
}

/// The zero-based line ranges of items under `#[cfg(test)]`.
fn test_spans(code: &str) -> Vec<std::ops::RangeInclusive<usize>> {
    let lines: Vec<&str> = code.lines().collect();
    let mut spans = Vec::new();
    for (start, line) in lines.iter().enumerate() {
        if !(line.trim_start().starts_with("#[cfg(") && line.contains("test")) {
            continue;
        }
        let mut depth = 0_usize;
        let end = (start + 1..lines.len()).find(|&index| {
            let before = depth;
            let opened = lines[index].matches(['{', '(']).count();
            let closed = lines[index].matches(['}', ')']).count();
            depth = (depth + opened).saturating_sub(closed);
            depth == 0 && (before > 0 || opened > 0 || lines[index].trim_end().ends_with(';'))
        });
        spans.push(start..=end.unwrap_or(lines.len()));
    }
    spans
}

/// Replaces comments and the contents of string and character literals with spaces. Line numbers are preserved.
pub fn blank(text: &str) -> String {
    let chars: Vec<char> = text.chars().collect();
    let mut code = String::with_capacity(text.len());
    let mut at = 0;
    while at < chars.len() {
        let rest = &chars[at..];
        let previous = at.checked_sub(1).map(|before| chars[before]);
        let length = match rest {
            ['/', '/', ..] => rest.iter().position(|ch| *ch == '\n').unwrap_or(rest.len()),
            ['/', '*', ..] => block_comment(rest),
            ['"', ..] => quoted(rest, '"'),
            ['r', '"' | '#', ..] if !previous.is_some_and(in_word) || previous == Some('b') => raw_text(rest),
            ['\'', '\\', ..] => quoted(rest, '\''),
            ['\'', _, '\'', ..] => 3,
            _ => 0,
        };
        if length == 0 {
            code.push(chars[at]);
            at += 1;
        } else {
            code.extend(rest[..length].iter().map(|ch| if *ch == '\n' { '\n' } else { ' ' }));
            at += length;
        }
    }
    code
}

/// Whether a character can be part of an identifier.
pub fn in_word(ch: char) -> bool {
    ch.is_alphanumeric() || ch == '_'
}

fn block_comment(rest: &[char]) -> usize {
    let mut depth = 0_usize;
    let mut at = 0;
    while at < rest.len() {
        match rest[at..] {
            ['/', '*', ..] => {
                depth += 1;
                at += 2;
            }
            ['*', '/', ..] => {
                depth -= 1;
                at += 2;
            }
            _ => at += 1,
        }
        if depth == 0 {
            return at;
        }
    }
    rest.len()
}

fn quoted(rest: &[char], quote: char) -> usize {
    let mut at = 1;
    while at < rest.len() && rest[at] != quote {
        at += if rest[at] == '\\' { 2 } else { 1 };
    }
    (at + 1).min(rest.len())
}

/// The length of the raw string `r"…"` or `r#"…"#`, or 0 for a raw identifier such as `r#type`.
fn raw_text(rest: &[char]) -> usize {
    let hashes = rest[1..].iter().take_while(|ch| **ch == '#').count();
    if rest.get(1 + hashes) != Some(&'"') {
        return 0;
    }
    let end: Vec<char> = std::iter::once('"').chain(std::iter::repeat_n('#', hashes)).collect();
    let body = &rest[hashes + 2..];
    let found =
        body.windows(end.len()).position(|window| window == end).unwrap_or(body.len().saturating_sub(end.len()));
    (hashes + 2 + found + end.len()).min(rest.len())
}
