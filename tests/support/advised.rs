//! What a text advises: its commands, as a person would copy them.

/// The beginning of a text, up to the end of its sentence or of the part of it.
pub fn phrase(text: &str) -> &str {
    let ends = |letter: char| matches!(letter, '"' | '\u{0}' | ';' | ',' | '(' | ')' | '`' | '|' | '>' | '\\' | '…');
    let part = text.split(ends).next().unwrap_or_default();
    let part = part.split(". ").next().unwrap_or_default().split(": ").next().unwrap_or_default();
    part.trim().trim_end_matches(['.', ':'])
}

/// The text up to a quote that ends it. Of a quoted argument the first word stays: `--run "/srv/api --port 1"`.
fn unquoted(mut text: &str) -> String {
    let mut found = String::new();
    while let Some((before, after)) = text.split_once('"') {
        // In a source a quote within a text is escaped.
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
    let after = text.match_indices("postroad").filter(|(at, _)| {
        let before = text[..*at].chars().next_back();
        before.is_none_or(|letter| !(letter.is_alphanumeric() || matches!(letter, '/' | '.' | '-' | '_' | '[')))
    });
    let rest = after.map(|(at, word)| &text[at + word.len()..]);
    // A flag of the data directory may be put in between, as in `postroad{data} node`.
    let rest = rest.map(|rest| rest.strip_prefix('{').and_then(|rest| rest.split_once('}')).map_or(rest, |it| it.1));
    let lines = rest.filter(|rest| rest.starts_with(' ')).map(|rest| phrase(&unquoted(rest)).to_owned());
    lines.filter(|line| !line.is_empty()).collect()
}
