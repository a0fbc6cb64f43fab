//! Makes text safe to display: strips terminal control characters from other nodes' text, shortens lists of names, and
//! quotes arguments of commands that users copy into a shell.

use std::borrow::Cow;

/// Whether a terminal would interpret the character instead of displaying it. This covers control characters, which
/// make up escape codes, and bidirectional overrides, which can disguise the text that follows.
fn controls(ch: char) -> bool {
    ch.is_control() || matches!(ch, '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Returns the text on one line, with `·` in place of each unprintable character.
#[must_use]
pub fn printable(text: &str) -> Cow<'_, str> {
    if text.chars().any(controls) {
        text.chars().map(|ch| if controls(ch) { '·' } else { ch }).collect()
    } else {
        Cow::Borrowed(text)
    }
}

/// Returns the color code at the start of `text`, if any. This includes the erase-line code, which `grep` and `gcc`
/// emit after each color.
fn leading_colour(text: &str) -> Option<&str> {
    let code = text.strip_prefix("\x1b[")?;
    let end = code.trim_start_matches(|ch: char| ch.is_ascii_digit() || matches!(ch, ';' | ':'));
    let rest = end.strip_prefix(['m', 'K'])?;
    Some(&text[..text.len() - rest.len()])
}

/// Strips colors and replaces other control characters with `·`, except for the characters and color codes in `kept`.
#[doc(hidden)]
#[must_use]
pub fn plain_except<'a>(text: &'a str, kept: &[&str]) -> Cow<'a, str> {
    if !text.chars().any(controls) {
        return Cow::Borrowed(text);
    }
    let mut plain = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(ch) = rest.chars().next() {
        let colour = leading_colour(rest);
        let piece = colour.unwrap_or(&rest[..ch.len_utf8()]);
        if !controls(ch) || kept.contains(&piece) {
            plain.push_str(piece);
        } else if colour.is_none() {
            plain.push('·');
        }
        rest = &rest[piece.len()..];
    }
    Cow::Owned(plain)
}

/// Makes one line safe to print, keeping tabs and stripping colors. [`printable`] cannot do this, because it also
/// determines what the log accepts and stores.
#[doc(hidden)]
#[must_use]
pub fn plain_line(line: &str) -> Cow<'_, str> {
    plain_except(line, &["\t"])
}

/// Like [`plain_line`], for multi-line text.
#[doc(hidden)]
#[must_use]
pub fn plain_text(text: &str) -> Cow<'_, str> {
    plain_except(text, &["\t", "\n"])
}

/// Like [`plain_line`], for a sentence or table cell. Tabs become spaces.
#[doc(hidden)]
#[must_use]
pub fn plain_words(text: &str) -> String {
    plain_line(text).replace('\t', " ")
}

/// Makes the text printable and truncates it to `max` characters.
#[must_use]
pub fn cleaned(text: &str, max: usize) -> String {
    printable(text).chars().take(max).collect()
}

/// Makes a reason printable and shortens it to at most `max` bytes. If there are several sentences, the last is the
/// remedy, which is kept intact if it fits. The cause is shortened in the middle, because it starts with what failed
/// and ends with why.
#[doc(hidden)]
#[must_use]
pub fn shortened(reason: &str, max: usize) -> String {
    let reason = plain_words(reason);
    if reason.len() <= max {
        return reason;
    }
    let begins_sentence = |at: &usize| reason[at + 2..].starts_with(char::is_uppercase);
    let split = reason.rmatch_indices(". ").map(|(offset, _)| offset).find(begins_sentence);
    let (cause, hint) = reason.split_at(split.unwrap_or(reason.len()));
    let hint = first_clauses(hint, max - cause.len().min(max / 4));
    without_middle(cause, max - hint.len()) + &hint
}

/// Marks omitted words.
const GAP: &str = " … ";

/// The words within the first `max` bytes. Only a single long word is cut.
fn first_words(text: &str, max: usize) -> &str {
    let head = &text[..text.floor_char_boundary(max)];
    if text[head.len()..].starts_with(' ') { head } else { head.rsplit_once(' ').map_or(head, |(words, _)| words) }
}

fn first_clauses(text: &str, max: usize) -> String {
    if text.len() <= max {
        return text.to_owned();
    }
    match text[..text.floor_char_boundary(max)].rsplit_once("; ") {
        Some((clauses, _)) => clauses.to_owned(),
        None => without_middle(text, max),
    }
}

fn without_middle(text: &str, max: usize) -> String {
    if text.len() <= max {
        return text.to_owned();
    }
    let Some(budget) = max.checked_sub(GAP.len()) else { return first_words(text, max).to_owned() };
    let head = first_words(text, budget / 2);
    let (before, tail) = text.split_at(text.ceil_char_boundary(text.len() - (budget - head.len())));
    let tail = if before.ends_with(' ') { tail } else { tail.split_once(' ').map_or(tail, |(_, words)| words) };
    [head, GAP, tail].concat()
}

/// Quotes the text as a single shell word that the shell does not expand.
#[doc(hidden)]
#[must_use]
pub fn shell_word(text: impl AsRef<[u8]>) -> String {
    let bytes = text.as_ref();
    // Brackets are glob patterns, even in IPv6 addresses, and zsh expands a word that starts with `=`.
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./:=,@%+".contains(&byte);
    match str::from_utf8(bytes) {
        Ok(text) if !text.is_empty() && !text.starts_with('=') && text.bytes().all(is_plain) => text.to_owned(),
        Ok(text) if text.split('\n').all(|line| printable(line) == line) => {
            format!("'{}'", text.replace('\'', r"'\''"))
        }
        // A terminal would interpret these bytes or fail to display them. No quote remains inside, so that even a shell
        // without `$'…'` support executes nothing.
        _ => {
            let escaped =
                |byte: &u8| if is_plain(*byte) { char::from(*byte).to_string() } else { format!("\\{byte:03o}") };
            format!("$'{}'", bytes.iter().map(escaped).collect::<String>())
        }
    }
}

/// Formats an abbreviated list of names: `a, b, c and 4 more`.
pub fn some(names: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let names: Vec<String> = names.into_iter().map(|name| name.as_ref().to_owned()).collect();
    let shown = names.iter().take(3).cloned().collect::<Vec<_>>().join(", ");
    if names.len() > 3 { format!("{shown} and {} more", names.len() - 3) } else { shown }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_lists_are_truncated() {
        assert_eq!(some(["a", "b", "c"]), "a, b, c");
        assert_eq!(some(["a", "b", "c", "d", "e"]), "a, b, c and 2 more");
    }

    #[test]
    fn shortened_reason_keeps_its_start_end_and_hint() {
        let cause =
            format!("this host cannot get the image app:1: {}access denied", "the registry says so, ".repeat(9));
        let hint = ". If the image is private, run `docker login docker.io` on this host";
        for (reason, ends) in [
            (cause.clone(), "so, access denied".to_owned()),
            (format!("{cause}{hint}"), format!("access denied{hint}")),
            (format!("{cause}{hint}; nor from {}", "another host, ".repeat(9)), format!("access denied{hint}")),
        ] {
            let short = shortened(&reason, 200);
            assert!(short.starts_with("this host cannot get the image app:1:") && short.ends_with(&ends), "{short}");
            assert!(
                short.split(' ').all(|word| word == "…" || reason.split([' ', ';']).any(|whole| whole == word)),
                "{short}"
            );
            assert_eq!(shortened(&short, 200), short);
        }
    }

    #[test]
    fn shortened_text_never_exceeds_the_limit() {
        for text in ["東京".repeat(60), "é. É; ".repeat(40), format!("a. B{}", "\n".repeat(150)), " ".repeat(300)] {
            for max in 0..250 {
                assert!(shortened(&text, max).len() <= max, "{text} in {max}");
            }
        }
    }

    #[test]
    fn keeps_tabs_and_strips_colour_sequences() {
        for (written, shown) in [
            ("a\tb \x1b[32mINFO\x1b[0m 東京", "a\tb INFO 東京"),
            ("\x1b[38;2;1;2;3m\x1b[Kmatch\x1b[m\x1b[4:3m", "match"),
            ("\x1b\x1b[0m[2J\r\n\u{9b}\x1b[3", "·[2J····[3"),
        ] {
            assert_eq!(plain_line(written), shown);
        }
        assert_eq!(plain_except("\x1b[31ma\x1b[8mb", &["\x1b[31m"]), "\x1b[31mab");
    }

    #[test]
    fn replaces_terminal_control_characters() {
        assert_eq!(printable("4.1 ms · é 東京"), "4.1 ms · é 東京");
        assert_eq!(printable("\u{1b}[2J\u{9b}31mall\r\nis well\u{202e}"), "·[2J·31mall··is well·");
    }
}
