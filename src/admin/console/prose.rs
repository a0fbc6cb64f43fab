//! Wraps text to fit a terminal, without breaking commands across lines.

use postroad_cluster::printable::plain_words;
use postroad_host::output::table::COLUMNS_MAX;

/// Wraps text to at most [`COLUMNS_MAX`] columns. The first line starts with `mark`, which may contain color codes, and
/// the other lines are indented to match. A command is never split, because people copy it.
pub fn wrap(mark: &str, text: &str) -> Vec<String> {
    // Every style escape sequence ends with `m`.
    let shown = |(index, part): (usize, &str)| {
        if index == 0 { part } else { part.split_once('m').map_or("", |halves| halves.1) }.chars().count()
    };
    let indent: usize = mark.split('\x1b').enumerate().map(shown).sum();
    let mut lines = Vec::new();
    let mut line = mark.to_owned();
    let mut width = indent;
    for piece in pieces(&plain_words(text)) {
        let length = piece.chars().count();
        if width > indent && width + 1 + length > COLUMNS_MAX {
            lines.push(std::mem::replace(&mut line, " ".repeat(indent)));
            width = indent;
        }
        if width > indent {
            line.push(' ');
            width += 1;
        }
        line.push_str(&piece);
        width += length;
    }
    lines.push(line);
    lines
}

/// Splits text into words. A command counts as one word. It starts after a colon and runs to the end of its clause.
fn pieces(text: &str) -> Vec<String> {
    let mut pieces = Vec::<String>::new();
    let mut is_command = false;
    for word in text.split_whitespace() {
        match pieces.last_mut() {
            Some(last) if is_command => last.extend([" ", word]),
            last => {
                is_command = word == "postroad" && last.is_some_and(|last| last.ends_with(':'));
                pieces.push(word.to_owned());
            }
        }
        is_command &= !word.ends_with([';', ',', '.']);
    }
    pieces
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wraps_lines_without_splitting_commands() {
        let before = "word ".repeat(16);
        let lines = wrap("\x1b[31m✗\x1b[0m ", &format!("{before}run: postroad node remove fra-1; then\x1b wait"));
        assert_eq!(
            lines,
            [format!("\x1b[31m✗\x1b[0m {before}run:"), "  postroad node remove fra-1; then· wait".to_owned()]
        );
        assert!(wrap("1. ", &"word ".repeat(90)).iter().all(|line| line.len() <= COLUMNS_MAX));
        assert_eq!(wrap("- ", ""), ["- "]);
    }
}
