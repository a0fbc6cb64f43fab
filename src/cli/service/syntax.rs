//! Quotes and escapes values for unit files. Settings differ in how they split, unescape and expand values. See
//! `systemd.syntax(7)`.

use std::fmt::Write as _;

/// Quotes an item in a path list, or a command's executable. Control characters cannot be escaped in either.
pub(super) fn path(text: &str) -> String {
    quote(text, escape(text))
}

/// Quotes an assignment for `Environment=`.
pub(super) fn assignment(text: &str) -> String {
    quote(text, escape_controls(&escape(text)))
}

/// Quotes a command argument, in which systemd would also expand variables.
pub(super) fn argument(text: &str) -> String {
    quote(text, escape_controls(&escape(text)).replace('$', "$$"))
}

/// Escapes the value of `EnvironmentFile=`. It is an unquoted glob, so control characters are replaced with a wildcard.
pub(super) fn pattern(text: &str) -> String {
    let mut pattern = String::new();
    for ch in text.chars() {
        match ch {
            '*' | '?' | '[' | ']' | '{' | '}' | '\\' => pattern.extend(['\\', ch]),
            '%' => pattern.push_str("%%"),
            _ if ch.is_ascii_control() => pattern.push('?'),
            _ => pattern.push(ch),
        }
    }
    pattern
}

fn escape(text: &str) -> String {
    text.replace('\\', "\\\\").replace('"', "\\\"").replace('%', "%%")
}

fn escape_controls(text: &str) -> String {
    let mut escaped = String::new();
    for ch in text.chars() {
        if ch.is_ascii_control() {
            let _ = write!(escaped, "\\x{:02x}", u32::from(ch));
        } else {
            escaped.push(ch);
        }
    }
    escaped
}

fn quote(text: &str, escaped: String) -> String {
    if escaped != text || text.contains([' ', ';', '\'']) { format!("\"{escaped}\"") } else { escaped }
}

/// Splits a value that this module wrote back into words. `doubled` lists the characters that are escaped by doubling.
pub(super) fn words(value: &str, doubled: &[char]) -> Vec<String> {
    let mut words = Vec::new();
    let mut word = String::new();
    let mut is_quoted = false;
    let mut chars = value.chars().peekable();
    while let Some(ch) = chars.next() {
        match ch {
            '"' => is_quoted = !is_quoted,
            ' ' if !is_quoted => words.push(std::mem::take(&mut word)),
            '\\' if chars.next_if_eq(&'x').is_some() => {
                let digits: String = chars.by_ref().take(2).collect();
                word.extend(u8::from_str_radix(&digits, 16).ok().map(char::from));
            }
            '\\' => word.extend(chars.next()),
            _ => {
                chars.next_if(|next| *next == ch && doubled.contains(next));
                word.push(ch);
            }
        }
    }
    words.push(word);
    words.retain(|word| !word.is_empty());
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_systemd_special_characters_per_setting() {
        assert_eq!(argument("/srv/plain-1"), "/srv/plain-1");
        assert_eq!(argument("/srv/100% $HOME \"x\"\n"), r#""/srv/100%% $$HOME \"x\"\x0a""#);
        assert_eq!(assignment("A=$B\r%"), r#""A=$B\x0d%%""#);
        assert_eq!(path("/srv/$HOME\\ 1%"), r#""/srv/$HOME\\ 1%%""#);
        assert_eq!(pattern("/a b/[1]*%\n.env"), r"/a b/\[1\]\*%%?.env");
    }

    #[test]
    fn escaped_values_round_trip() {
        let texts = ["/plain", "a b", "$$(x)%%", "\\x41\\", "\"'", "line\nUser=root", "ä;\t"];
        assert_eq!(words(&texts.map(argument).join(" "), &['%', '$']), texts);
        assert_eq!(words(&texts.map(assignment).join(" "), &['%']), texts);
    }
}
