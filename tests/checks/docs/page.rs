//! Builds a generated page, and compares it with the version in the repository.

use std::{env, fs, path::Path, sync::LazyLock};

use postroad_test_support::source::{self, Source};

/// The command that rewrites all generated pages.
const REWRITE: &str = "POSTROAD_DOCS=write cargo test --workspace --test checks docs";

/// The line width of paragraphs, which matches the pages that are not generated.
const COLUMNS: usize = 120;

pub(super) fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// The files of the repository. They are read once, because that takes seconds.
pub(super) fn sources() -> &'static [Source] {
    static ALL: LazyLock<Vec<Source>> = LazyLock::new(|| source::all(root()));
    &ALL
}

/// Reads a file of the repository.
pub(super) fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("read {path}: {error}"))
}

/// A Markdown page as a list of blocks.
pub(super) struct Page(Vec<String>);

impl Page {
    /// Starts a page with a note that says what it is generated from.
    pub(super) fn new(title: &str, source: &str) -> Self {
        let mut page = Self(Vec::new());
        page.heading(1, title);
        page.paragraph(&format!("*This page is generated from {source}. Do not edit it.*"));
        page.0.push(format!("<!-- To rewrite it: {REWRITE} -->"));
        page
    }

    pub(super) fn heading(&mut self, level: usize, title: &str) {
        self.0.push(format!("{} {title}", "#".repeat(level)));
    }

    pub(super) fn paragraph(&mut self, text: &str) {
        let mut lines: Vec<String> = Vec::new();
        for word in text.split_whitespace() {
            // At the start of a line, such a word would begin a list, a heading or a block quote.
            let is_markup = matches!(word.trim_start_matches(|ch: char| ch.is_ascii_digit()), "." | "-" | "+" | "#");
            match lines.last_mut().filter(|line| is_markup || line.len() + 1 + word.len() <= COLUMNS) {
                Some(line) => line.extend([" ", word]),
                None => lines.push(word.to_owned()),
            }
        }
        self.0.push(lines.join("\n"));
    }

    /// A list of links to the headings with these titles.
    pub(super) fn contents<'a>(&mut self, titles: impl Iterator<Item = &'a str>) {
        self.0.push(titles.map(|title| format!("- [{title}](#{})", anchor(title))).collect::<Vec<_>>().join("\n"));
    }

    pub(super) fn code(&mut self, language: &str, text: &str) {
        self.0.push(format!("```{language}\n{}\n```", text.trim_end()));
    }

    /// Adds a table, omitting columns that are empty in every row. Adds nothing if there are no rows.
    pub(super) fn table<const N: usize>(&mut self, head: [&str; N], rows: impl IntoIterator<Item = [String; N]>) {
        let rows: Vec<[String; N]> = rows.into_iter().collect();
        let columns: Vec<usize> = (0..N).filter(|at| rows.iter().any(|row| !row[*at].is_empty())).collect();
        if columns.is_empty() {
            return;
        }
        let line = |row: &[String; N]| {
            let cells = columns.iter().map(|at| row[*at].split_whitespace().collect::<Vec<_>>().join(" "));
            format!("| {} |", cells.map(|cell| cell.replace('|', "\\|")).collect::<Vec<_>>().join(" | "))
        };
        let mut lines = vec![line(&head.map(str::to_owned)), format!("|{}", "---|".repeat(columns.len()))];
        lines.extend(rows.iter().map(line));
        self.0.push(lines.join("\n"));
    }

    /// Fails if `docs/reference/NAME` differs from this page, or rewrites the file if that was requested.
    pub(super) fn hold(&self, name: &str) {
        let path = root().join("docs/reference").join(name);
        let text = self.0.join("\n\n") + "\n";
        let stored = fs::read_to_string(&path).unwrap_or_default();
        if stored == text {
            return;
        }
        if env::var_os("POSTROAD_DOCS").is_some_and(|value| value == "write") {
            // Write atomically, because other tests may read the page concurrently.
            let draft = path.with_extension("draft");
            fs::write(&draft, text).unwrap();
            return fs::rename(draft, path).unwrap();
        }
        let same = stored.lines().zip(text.lines()).take_while(|(old, new)| old == new).count();
        let [old, new] = [&stored, &text].map(|text| text.lines().nth(same).unwrap_or("(the end)"));
        panic!(
            "docs/reference/{name} is out of date from line {}:\n  page:    {old}\n  program: {new}\nRewrite it: {REWRITE}",
            same + 1
        );
    }
}

/// The anchor that GitHub gives to the first heading with this title.
pub(super) fn anchor(title: &str) -> String {
    let kept = title.trim().chars().filter(|ch| ch.is_alphanumeric() || matches!(ch, ' ' | '-' | '_'));
    kept.collect::<String>().to_lowercase().replace(' ', "-")
}

/// Converts terminal text to Markdown. Flags, variables, keys and paths become code, so that they are not parsed as
/// markup.
pub(super) fn prose(text: &str) -> String {
    let marked = |(index, part): (usize, &str)| match index % 2 {
        0 => part.split(' ').map(mark).collect::<Vec<_>>().join(" "),
        _ => part.to_owned(),
    };
    text.replace('\n', " ").split('`').enumerate().map(marked).collect::<Vec<_>>().join("`")
}

fn mark(word: &str) -> String {
    let start = word.len() - word.trim_start_matches(['(', '"', '\'']).len();
    let end = word.trim_end_matches([')', '"', '\'', ',', '.', ';', ':']).len().max(start);
    let core = &word[start..end];
    // URLs in doc comments are in angle brackets.
    let core = if core.starts_with("<http") { core.trim_matches(['<', '>']) } else { core };
    let is_dotted =
        core.contains('.') && core.split('.').all(|part| part.len() > 1 && part.starts_with(char::is_lowercase));
    let is_section = core.starts_with('[') && core.ends_with(']');
    let is_code = core.starts_with("--") || core.starts_with('/') || core.contains(['_', '$', '<', '*', '~', '\\']);
    if is_code || is_dotted || is_section || core.contains("://") {
        format!("{}`{core}`{}", &word[..start], &word[end..])
    } else {
        word.to_owned()
    }
}

/// Capitalizes a text and ends it with a full stop. An empty text stays empty.
pub(super) fn sentence(text: &str) -> String {
    let mut chars = text.trim().chars();
    let Some(first) = chars.next() else { return String::new() };
    let stop = if text.trim_end().ends_with(['.', ':']) { "" } else { "." };
    format!("{}{}{stop}", first.to_uppercase(), chars.as_str())
}

/// Removes requirement numbers from a doc comment, because they mean nothing to an operator.
pub(super) fn without_requirements(comment: &str) -> String {
    let mut parts = comment.split(" (");
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let is_requirement = matches!(part.as_bytes(), [b'A'..=b'Z', b'A'..=b'Z', b'-', b'0'..=b'9', ..]);
        match part.split_once(')').filter(|_| is_requirement) {
            Some((_, rest)) => text.push_str(rest),
            None => text.extend([" (", part]),
        }
    }
    text
}

/// Formats a number with thousands separators.
pub(super) fn grouped(number: u64) -> String {
    if number < 1_000 { number.to_string() } else { format!("{},{:03}", grouped(number / 1_000), number % 1_000) }
}

#[test]
fn converts_help_text_to_markdown() {
    let text = "Use --on (or [http] of postroad.toml), `a_b c`, $HOME, 1.5 s and <https://example.org/shop>.";
    let marked = "Use `--on` (or `[http]` of `postroad.toml`), `a_b c`, `$HOME`, 1.5 s and `https://example.org/shop`.";
    assert_eq!(prose(text), marked);
    assert_eq!(without_requirements("A relay (RP-35, RP-62) waits (briefly)."), "A relay waits (briefly).");
    assert_eq!([7, 1_000, 16_000_050].map(grouped), ["7", "1,000", "16,000,050"]);
}
