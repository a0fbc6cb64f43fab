//! A generated page: how it is written, and how it is compared with the one in the repository.

use std::{env, fs, path::Path, sync::LazyLock};

use postroad_test_support::source::{self, Source};

/// The command that rewrites all generated pages.
const REWRITE: &str = "POSTROAD_DOCS=write cargo test --workspace --test checks docs";

/// The width of paragraphs, as in the pages that people write.
const COLUMNS: usize = 120;

pub(super) fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// The files of the repository. They are read once, because that takes seconds.
pub(super) fn sources() -> &'static [Source] {
    static ALL: LazyLock<Vec<Source>> = LazyLock::new(|| source::all(root()));
    &ALL
}

/// A file of the repository.
pub(super) fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("read {path}: {error}"))
}

/// Markdown, block by block.
pub(super) struct Page(Vec<String>);

impl Page {
    /// A page that says what it is generated from.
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
            // At the beginning of a line, such a word would start a list, a heading or a quotation.
            let is_markup = matches!(word.trim_start_matches(|it: char| it.is_ascii_digit()), "." | "-" | "+" | "#");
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

    /// A table without the columns that are empty in every row; nothing if there is no row.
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

    /// Fails if `docs/reference/NAME` is another text, unless it is to be rewritten.
    pub(super) fn hold(&self, name: &str) {
        let (path, text) = (root().join("docs/reference").join(name), self.0.join("\n\n") + "\n");
        let stored = fs::read_to_string(&path).unwrap_or_default();
        if stored == text {
            return;
        }
        if env::var_os("POSTROAD_DOCS").is_some_and(|value| value == "write") {
            // Other tests read the page meanwhile, and must not find half of it.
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
    let kept = title.trim().chars().filter(|letter| letter.is_alphanumeric() || matches!(letter, ' ' | '-' | '_'));
    kept.collect::<String>().to_lowercase().replace(' ', "-")
}

/// A text for a terminal as Markdown. Flags, variables, keys and paths become code, so that none is taken for markup.
pub(super) fn prose(text: &str) -> String {
    let marked = |(at, part): (usize, &str)| match at % 2 {
        0 => part.split(' ').map(mark).collect::<Vec<_>>().join(" "),
        _ => part.to_owned(),
    };
    text.replace('\n', " ").split('`').enumerate().map(marked).collect::<Vec<_>>().join("`")
}

fn mark(word: &str) -> String {
    let start = word.len() - word.trim_start_matches(['(', '"', '\'']).len();
    let end = word.trim_end_matches([')', '"', '\'', ',', '.', ';', ':']).len().max(start);
    let core = &word[start..end];
    // A doc comment has its URLs in angle brackets.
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

/// A text with a capital at its beginning and a full stop at its end; an empty one stays empty.
pub(super) fn sentence(text: &str) -> String {
    let mut letters = text.trim().chars();
    let Some(first) = letters.next() else { return String::new() };
    let stop = if text.trim_end().ends_with(['.', ':']) { "" } else { "." };
    format!("{}{}{stop}", first.to_uppercase(), letters.as_str())
}

/// A doc comment without the numbers of requirements, which mean nothing to an operator.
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

/// A number with commas between its thousands.
pub(super) fn grouped(number: u64) -> String {
    if number < 1_000 { number.to_string() } else { format!("{},{:03}", grouped(number / 1_000), number % 1_000) }
}

#[test]
fn texts_of_the_program_become_markdown() {
    let text = "Use --on (or [http] of postroad.toml), `a_b c`, $HOME, 1.5 s and <https://example.org/shop>.";
    let marked = "Use `--on` (or `[http]` of `postroad.toml`), `a_b c`, `$HOME`, 1.5 s and `https://example.org/shop`.";
    assert_eq!(prose(text), marked);
    assert_eq!(without_requirements("A relay (RP-35, RP-62) waits (briefly)."), "A relay waits (briefly).");
    assert_eq!([7, 1_000, 16_000_050].map(grouped), ["7", "1,000", "16,000,050"]);
}
