//! Text that is safe to display: other nodes' text without terminal control characters, shortened lists of names, and
//! the words of commands that people copy into a shell.

use std::borrow::Cow;

/// Whether a terminal would act on a letter instead of showing it: control characters, of which escape codes are made,
/// and those that turn the direction of what follows, so that it reads as something else.
fn controls(letter: char) -> bool {
    letter.is_control() || matches!(letter, '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// The text in one line, with `·` for each letter that would not be shown as itself.
#[must_use]
pub fn printable(text: &str) -> Cow<'_, str> {
    if text.chars().any(controls) {
        text.chars().map(|letter| if controls(letter) { '·' } else { letter }).collect()
    } else {
        Cow::Borrowed(text)
    }
}

/// The code at the start of a text, if it sets a colour. `grep` and `gcc` end each colour by erasing the rest of the line.
fn leading_colour(text: &str) -> Option<&str> {
    let code = text.strip_prefix("\x1b[")?;
    let end = code.trim_start_matches(|letter: char| letter.is_ascii_digit() || matches!(letter, ';' | ':'));
    let rest = end.strip_prefix(['m', 'K'])?;
    Some(&text[..text.len() - rest.len()])
}

/// The text without colours, and with `·` for other control characters. The `kept` characters and colour codes stay.
#[doc(hidden)]
#[must_use]
pub fn plain_except<'a>(text: &'a str, kept: &[&str]) -> Cow<'a, str> {
    if !text.chars().any(controls) {
        return Cow::Borrowed(text);
    }
    let mut plain = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(letter) = rest.chars().next() {
        let colour = leading_colour(rest);
        let piece = colour.unwrap_or(&rest[..letter.len_utf8()]);
        if !controls(letter) || kept.contains(&piece) {
            plain.push_str(piece);
        } else if colour.is_none() {
            plain.push('·');
        }
        rest = &rest[piece.len()..];
    }
    Cow::Owned(plain)
}

/// One line that is safe to print, with its tabs and without its colours. [`printable`] cannot do that, because it also
/// decides what the log accepts and stores.
#[doc(hidden)]
#[must_use]
pub fn plain_line(line: &str) -> Cow<'_, str> {
    plain_except(line, &["\t"])
}

/// The same for text of several lines.
#[doc(hidden)]
#[must_use]
pub fn plain_text(text: &str) -> Cow<'_, str> {
    plain_except(text, &["\t", "\n"])
}

/// The same for a sentence or a table's cell, where a tab becomes a space.
#[doc(hidden)]
#[must_use]
pub fn plain_words(text: &str) -> String {
    plain_line(text).replace('\t', " ")
}

/// The text as it may be shown, and no longer than `max` characters.
#[must_use]
pub fn cleaned(text: &str, max: usize) -> String {
    printable(text).chars().take(max).collect()
}

/// A reason as it may be shown, in at most `max` bytes. Its last sentence is the remedy, if it has several, and is kept
/// whole where it fits. The cause loses words in its middle, since it begins with what failed and ends with why.
#[doc(hidden)]
#[must_use]
pub fn shortened(reason: &str, max: usize) -> String {
    let reason = plain_words(reason);
    if reason.len() <= max {
        return reason;
    }
    let begins_sentence = |at: &usize| reason[at + 2..].starts_with(char::is_uppercase);
    let split = reason.rmatch_indices(". ").map(|(at, _)| at).find(begins_sentence);
    let (cause, hint) = reason.split_at(split.unwrap_or(reason.len()));
    let hint = first_clauses(hint, max - cause.len().min(max / 4));
    without_middle(cause, max - hint.len()) + &hint
}

/// What stands for words that were left out.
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
    let Some(room) = max.checked_sub(GAP.len()) else { return first_words(text, max).to_owned() };
    let head = first_words(text, room / 2);
    let (before, tail) = text.split_at(text.ceil_char_boundary(text.len() - (room - head.len())));
    let tail = if before.ends_with(' ') { tail } else { tail.split_once(' ').map_or(tail, |(_, words)| words) };
    [head, GAP, tail].concat()
}

/// The text as one word of a shell, which expands nothing in it.
#[doc(hidden)]
#[must_use]
pub fn shell_word(text: impl AsRef<[u8]>) -> String {
    let bytes = text.as_ref();
    // Brackets are patterns, also those of IPv6, and zsh looks up a word that begins with `=`.
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./:=,@%+".contains(&byte);
    match str::from_utf8(bytes) {
        Ok(text) if !text.is_empty() && !text.starts_with('=') && text.bytes().all(is_plain) => text.to_owned(),
        Ok(text) if text.split('\n').all(|line| printable(line) == line) => {
            format!("'{}'", text.replace('\'', r"'\''"))
        }
        // A terminal would act on these bytes, or could not show them. No quote is left within, so that a shell without
        // `$'…'` runs nothing either.
        _ => {
            let escaped =
                |byte: &u8| if is_plain(*byte) { char::from(*byte).to_string() } else { format!("\\{byte:03o}") };
            format!("$'{}'", bytes.iter().map(escaped).collect::<String>())
        }
    }
}

/// Some names of many: `a, b, c and 4 more`.
pub fn some(names: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let names: Vec<String> = names.into_iter().map(|name| name.as_ref().to_owned()).collect();
    let shown = names.iter().take(3).cloned().collect::<Vec<_>>().join(", ");
    if names.len() > 3 { format!("{shown} and {} more", names.len() - 3) } else { shown }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_lists_are_cut() {
        assert_eq!(some(["a", "b", "c"]), "a, b, c");
        assert_eq!(some(["a", "b", "c", "d", "e"]), "a, b, c and 2 more");
    }

    #[test]
    fn a_long_reason_keeps_its_beginning_its_last_words_and_its_remedy() {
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
    fn no_reason_exceeds_its_bound() {
        for text in ["東京".repeat(60), "é. É; ".repeat(40), format!("a. B{}", "\n".repeat(150)), " ".repeat(300)] {
            for max in 0..250 {
                assert!(shortened(&text, max).len() <= max, "{text} in {max}");
            }
        }
    }

    #[test]
    fn tabs_stay_and_colours_go_whole() {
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
    fn nothing_that_controls_a_terminal_is_left() {
        assert_eq!(printable("4.1 ms · é 東京"), "4.1 ms · é 東京");
        assert_eq!(printable("\u{1b}[2J\u{9b}31mall\r\nis well\u{202e}"), "·[2J·31mall··is well·");
    }
}
