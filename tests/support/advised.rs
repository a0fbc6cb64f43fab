//! Extracts the commands that a message recommends, the way a user would copy them.

/// Returns the start of `text`, up to the end of the first sentence or clause.
pub fn phrase(text: &str) -> &str {
    let ends = |ch: char| matches!(ch, '"' | '\u{0}' | ';' | ',' | '(' | ')' | '`' | '|' | '>' | '\\' | '…');
    let part = text.split(ends).next().unwrap_or_default();
    let part = part.split(". ").next().unwrap_or_default().split(": ").next().unwrap_or_default();
    part.trim().trim_end_matches(['.', ':'])
}

/// Returns the text up to its closing quote. A quoted argument, as in `--run "/srv/api --port 1"`, is reduced to its
/// first word.
fn unquoted(mut text: &str) -> String {
    let mut found = String::new();
    while let Some((before, after)) = text.split_once('"') {
        // In source code, a quote inside a string literal is escaped.
        let before = before.trim_end_matches('\\');
        found.push_str(before);
        let Some((quoted, rest)) = after.split_once('"').filter(|_| before.ends_with(' ')) else { return found };
        found.push_str(quoted.trim_end_matches('\\').split(' ').next().unwrap_or_default());
        text = rest;
    }
    found + text
}

/// The commands in a text, each without `postroad`.
pub fn commands(text: &str) -> Vec<String> {
    let after = text.match_indices("postroad").filter(|(offset, _)| {
        let before = text[..*offset].chars().next_back();
        before.is_none_or(|ch| !(ch.is_alphanumeric() || matches!(ch, '/' | '.' | '-' | '_' | '[')))
    });
    let rest = after.map(|(offset, word)| &text[offset + word.len()..]);
    // A placeholder for the data directory flag may follow the binary's name, as in `postroad{data} node`.
    let rest =
        rest.map(|rest| rest.strip_prefix('{').and_then(|rest| rest.split_once('}')).map_or(rest, |parts| parts.1));
    let lines = rest.filter(|rest| rest.starts_with(' ')).map(|rest| phrase(&unquoted(rest)).to_owned());
    lines.filter(|line| !line.is_empty()).collect()
}
