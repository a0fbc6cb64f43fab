//! Decides which parts of a configuration an error may quote. Errors end up in logs, and the value of a mistyped key or
//! malformed line may be a password. Everything is therefore redacted unless it is known to be harmless.

use std::ops::Range;

/// The longest value that an error quotes.
const VALUE_CHARACTERS_MAX: usize = 200;

/// How much of a line is shown in addition to its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Visibility {
    Nothing,
    /// The part that the error is about.
    Span,
    Line,
}

/// Replaces each hidden character with `*`, which keeps the columns aligned. `span` is a byte range within `line`.
pub(super) fn masked(line: &str, span: &Range<usize>, shown: Visibility) -> String {
    let before_comment = line.get(..span.end).filter(|_| line[span.end..].trim_start().starts_with('#'));
    let line = before_comment.filter(|_| shown == Visibility::Span && !span.is_empty()).unwrap_or(line);
    let key_end = key_end(line);
    let is_shown = |offset: usize| {
        offset < key_end || shown == Visibility::Line || (shown == Visibility::Span && span.contains(&offset))
    };
    let harmless = without_credentials(line);
    let cover = |((offset, ch), harmless): ((usize, char), char)| match ch {
        _ if ch == ' ' || ch.is_control() => ' ',
        _ if is_shown(offset) => harmless,
        _ => '*',
    };
    line.char_indices().zip(harmless.chars()).map(cover).collect()
}

/// Returns the key of a line that assigns exactly one value.
pub(super) fn only_key(line: &str) -> Option<&str> {
    let (key, value) = line.split_once('=')?;
    (!value.trim_start_matches([' ', '=']).contains('=')).then(|| key.trim())
}

/// Returns the offset after a section header, or after a key and its `=`.
fn key_end(line: &str) -> usize {
    let is_name = |text: &str| text.chars().all(|ch| ch.is_alphanumeric() || "_-./\"'[]".contains(ch));
    match line.split_once('=') {
        // Base64 ends in `=` too.
        Some((key, value)) if is_name(key.trim()) && !value.trim().trim_matches('=').is_empty() => key.len() + 1,
        None if line.trim_start().starts_with('[') => line.find('#').unwrap_or(line.len()),
        _ => 0,
    }
}

/// Quotes a value for an error message, redacted and truncated.
pub(super) fn shown_value(text: &str) -> String {
    let harmless = without_credentials(text);
    let cut: String = harmless.chars().take(VALUE_CHARACTERS_MAX).collect();
    format!("{cut:?}{}", if cut.len() < harmless.len() { "…" } else { "" })
}

/// Redacts secrets in an address that was assigned to the wrong key: the user info and path of a URL, and the password
/// in a database connection string.
fn without_credentials(text: &str) -> String {
    const PASSWORD: &str = "password=";
    let scheme_end = text.find("://").map(|at| at + "://".len());
    let account_end = text.rfind('@').unwrap_or(0);
    let account = scheme_end.or_else(|| Some(text.find(':')? + 1)).unwrap_or(account_end)..account_end;
    let host = scheme_end.map(|at| at.max(account_end));
    let path = host.and_then(|host| Some(host + text[host..].find(['/', '?'])? + 1));
    let password = text.to_ascii_lowercase().find(PASSWORD).map(|at| at + PASSWORD.len());
    let end = text.trim_end_matches(['"', '\'']).len();
    let rest = path.into_iter().chain(password).min().unwrap_or(end)..end;
    text.char_indices()
        .map(|(offset, ch)| if account.contains(&offset) || rest.contains(&offset) { '*' } else { ch })
        .collect()
}
