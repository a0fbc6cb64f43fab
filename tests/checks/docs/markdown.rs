//! Parses the pages of the manual into what the checks need: code, links and anchors.

use std::collections::BTreeSet;

use super::page::{anchor, read, sources};

/// A piece of a page, with the number of its first line.
pub(super) type Located = (usize, String);

#[derive(Default)]
pub(super) struct Document {
    /// The path relative to the repository root.
    pub(super) path: String,
    /// Lines of code blocks that may contain commands, with continued lines joined.
    pub(super) shell: Vec<Located>,
    /// Inline code in sentences and tables.
    pub(super) spans: Vec<Located>,
    /// The targets of links and images.
    pub(super) links: Vec<Located>,
    pub(super) anchors: BTreeSet<String>,
}

/// The README, `ARCHITECTURE.md` and every page under `docs/`.
pub(super) fn manual() -> Vec<Document> {
    let is_page = |path: &str| {
        matches!(path, "README.md" | "ARCHITECTURE.md")
            || path.starts_with("docs/") && path.rsplit('.').next() == Some("md")
    };
    // Read each page again, because a generated page may have been rewritten since the sources were loaded.
    let paths = sources().iter().map(|file| &file.path).filter(|path| is_page(path));
    paths.map(|path| Document::parse(path, &read(path))).collect()
}

impl Document {
    pub(super) fn parse(path: &str, text: &str) -> Self {
        let mut document = Self { path: path.to_owned(), ..Self::default() };
        let mut fence: Option<&str> = None;
        let mut paragraph: Located = (0, String::new());
        for (number, line) in (1..).zip(text.lines().chain([""])) {
            let mark = line.trim_start().strip_prefix("```");
            let is_indented = line.starts_with("    ") && paragraph.1.is_empty();
            if mark.is_some() || line.trim().is_empty() {
                document.add_paragraph(&std::mem::take(&mut paragraph));
            }
            match (mark, fence) {
                (Some(language), None) => fence = Some(language.trim()),
                (Some(_), Some(_)) => fence = None,
                (None, Some("" | "sh" | "bash" | "shell" | "console" | "text" | "ini")) => {
                    document.add_shell(number, line);
                }
                (None, Some(_)) => {}
                (None, None) if is_indented => document.add_shell(number, line),
                (None, None) if line.trim().is_empty() => {}
                (None, None) => {
                    if let Some(title) =
                        line.strip_prefix('#').and_then(|rest| rest.trim_start_matches('#').strip_prefix(' '))
                    {
                        document.add_anchor(title);
                    }
                    paragraph.0 = if paragraph.1.is_empty() { number } else { paragraph.0 };
                    paragraph.1.extend([line, "\n"]);
                }
            }
        }
        document
    }

    fn add_shell(&mut self, number: usize, line: &str) {
        match self.shell.last_mut().filter(|(_, before)| before.ends_with('\\')) {
            Some((_, before)) => *before = format!("{} {}", before.trim_end_matches('\\').trim_end(), line.trim()),
            None => self.shell.push((number, line.trim().to_owned())),
        }
    }

    /// Adds the anchor of a heading. A repeated title gets a numeric suffix.
    fn add_anchor(&mut self, title: &str) {
        let first = anchor(title);
        let numbered = (1..=self.anchors.len()).map(|count| format!("{first}-{count}"));
        let free = [first.clone()].into_iter().chain(numbered).find(|anchor| !self.anchors.contains(anchor));
        self.anchors.extend(free);
    }

    fn add_paragraph(&mut self, (first, text): &Located) {
        let mut number = *first;
        for (index, part) in text.split('`').enumerate() {
            if index % 2 == 1 {
                self.spans.push((number, part.split_whitespace().collect::<Vec<_>>().join(" ").replace("\\|", "|")));
            } else {
                for (start, end) in [("](", ')'), ("src=\"", '"'), ("href=\"", '"')] {
                    for (offset, _) in part.match_indices(start) {
                        let target = part[offset + start.len()..].split([end, ' ']).next().unwrap_or_default();
                        self.links.push((number + part[..offset].matches('\n').count(), target.to_owned()));
                    }
                }
            }
            number += part.matches('\n').count();
        }
    }
}

#[test]
fn parses_anchors_spans_links_and_shell_lines() {
    let text = "# A `b`, c\n\nSee `x\ny` and [`z`](z.md#a), not `[a](b)`.\n\n    one \\\n      two\n\n```toml\n# no\n```\n\n## A b c\n";
    let page = Document::parse("a.md", text);
    assert_eq!(page.anchors, ["a-b-c", "a-b-c-1"].map(str::to_owned).into());
    assert_eq!(page.spans[1], (3, "x y".to_owned()));
    assert_eq!(page.links, [(4, "z.md#a".to_owned())]);
    assert_eq!(page.shell, [(6, "one two".to_owned())]);
}
