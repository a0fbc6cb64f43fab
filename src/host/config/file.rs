//! Parses a configuration file into values by key, and collects every error in the file.

use std::{
    collections::BTreeMap,
    io,
    ops::Range,
    panic::{AssertUnwindSafe, catch_unwind},
    path::Path,
};

use postroad_cluster::{limits::CONFIG_BYTES_MAX, printable::cleaned};
use postroad_core::collect::StableSort;
use toml_edit::{
    Document, Item, TableLike,
    visit::{Visit, visit_table_like_kv},
};

use super::{
    error::{ConfigError, Lines, Location},
    keys::{self, Key, Kind, List, Schema, Value},
    secrecy::{Visibility, only_key, shown_value},
};
use crate::{
    input,
    output::{errors::Failure, shell::quoted_path},
};

/// The maximum length of an error message, which may quote names from the file.
pub(super) const MESSAGE_CHARACTERS_MAX: usize = 1_000;

/// The values of a file, by section and key, each with its line.
pub type Values = BTreeMap<(&'static str, &'static str), (Value, Location)>;

/// The list sections of a file. Each maps user-defined names to values.
pub type Lists = BTreeMap<&'static str, BTreeMap<String, Value>>;

/// The content of a file, and its errors.
pub struct Content {
    pub values: Values,
    pub lists: Lists,
    pub errors: Vec<ConfigError>,
}

/// Reads a configuration file, up to a size limit. Accepts UTF-8 and UTF-16, any style of line ending, and comments in
/// any encoding.
pub fn read_text(path: &Path) -> io::Result<String> {
    super::pinned::read(path, || read_from_disk(path))
}

fn read_from_disk(path: &Path) -> io::Result<String> {
    decode(&input::read_bytes(path, CONFIG_BYTES_MAX)?)
}

/// Decodes the content of a configuration file in the same way as [`read_text`].
#[doc(hidden)]
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    // TOML cannot contain zero bytes, so a zero byte indicates UTF-16 without a byte order mark.
    let mark: &[u8] = match bytes {
        [1..0x80, 0, ..] => &[0xff, 0xfe],
        [0, 1..0x80, ..] => &[0xfe, 0xff],
        _ => &[],
    };
    let with_line_feeds = |text: String| if text.contains('\n') { text } else { text.replace('\r', "\n") };
    input::decode(&[mark, bytes].concat()).map(with_line_feeds).or_else(|error| {
        let text = with_line_feeds(String::from_utf8_lossy(bytes).into_owned());
        if has_intact_values(&text) { Ok(text) } else { Err(error) }
    })
}

/// Whether `text` is valid TOML in which lossy decoding affected only comments.
fn has_intact_values(text: &str) -> bool {
    struct ReplacementFinder(bool);
    impl<'doc> Visit<'doc> for ReplacementFinder {
        fn visit_table_like_kv(&mut self, key: &'doc str, item: &'doc Item) {
            self.0 |= key.contains(char::REPLACEMENT_CHARACTER);
            visit_table_like_kv(self, key, item);
        }

        fn visit_string(&mut self, text: &'doc toml_edit::Formatted<String>) {
            self.0 |= text.value().contains(char::REPLACEMENT_CHARACTER);
        }
    }
    parse(Path::new(""), text, |_| false).is_ok_and(|document| {
        let mut lost = ReplacementFinder(false);
        lost.visit_table(document.as_table());
        !lost.0
    })
}

/// Builds the error for failing to read `what`, such as "the media table". `example` is the command that prints a
/// template. The hint redirects its output to the file only if that would not overwrite anything.
pub fn unreadable(what: &str, path: &Path, error: &io::Error, example: &str) -> Failure {
    let hint = match error.kind() {
        io::ErrorKind::NotFound => format!("Create one: {example} > {}", quoted_path(path)),
        io::ErrorKind::PermissionDenied => "Run the command as a user who can read the file".to_owned(),
        _ => format!("To print a template, run: {example}"),
    };
    Failure::failed("CONFIG_UNREADABLE", format!("could not read {what} {}: {error}", path.display())).hint(hint)
}

/// Parses `text`, the content of the file at `path`. An error shows a value only if `is_harmless` accepts its key.
pub(super) fn parse<'a>(
    path: &Path,
    text: &'a str,
    is_harmless: impl Fn(&str) -> bool,
) -> Result<Document<&'a str>, ConfigError> {
    // The parser panics on some invalid texts, such as `==)` before two carriage returns and `..=`.
    let (span, message) = match catch_unwind(AssertUnwindSafe(|| Document::parse(text))) {
        Ok(Ok(document)) => return Ok(document),
        Ok(Err(error)) => (error.span(), format!("invalid TOML: {}", error.message().trim().replace('\n', "; "))),
        Err(_) => (None, "invalid TOML at an unknown position".to_owned()),
    };
    let lines = Lines::new(path, text);
    let span = span.unwrap_or(0..0);
    let (_, line) = lines.line_at(span.start);
    let shown = if only_key(line).is_some_and(is_harmless) { Visibility::Line } else { Visibility::Nothing };
    let cause = pasted_cause(line).map_or_default(|cause| format!("; {cause}"));
    Err(ConfigError::new(lines.locate(&span, shown), message + &cause, String::new()))
}

/// Explains a character that was probably pasted from a web page, chat or word processor. Most of these are invisible.
fn pasted_cause(line: &str) -> Option<String> {
    if line.trim_start().starts_with("```") {
        return Some("remove this line, which is a Markdown code fence".to_owned());
    }
    line.chars().zip(1_usize..).find_map(|(ch, column)| {
        let (what, step) = match ch {
            '\u{a0}' | '\u{202f}' => ("a no-break space", "replace it with a plain space"),
            '\u{2000}'..='\u{200a}' | '\u{3000}' => ("a typographic space", "replace it with a plain space"),
            '\u{200b}'..='\u{200f}' | '\u{2060}' => ("an invisible character", "remove it"),
            '\u{feff}' => ("a byte order mark", "remove it"),
            '\u{2018}'..='\u{201f}' | '«' | '»' => {
                ("a typographic quotation mark", "replace it with a straight quote")
            }
            '\u{ff01}'..='\u{ff5e}' => ("a full-width character", "replace it with its ASCII equivalent"),
            '\r' => ("a carriage return without a line feed", "save the file with Unix or Windows line endings"),
            _ => return None,
        };
        Some(format!("column {column} contains {what}; {step}"))
    })
}

/// Reads `text`, the content of the file at `path`.
pub fn read(schema: &'static Schema, path: &Path, text: &str) -> Content {
    let content = Content { values: Values::new(), lists: Lists::new(), errors: Vec::new() };
    let mut reader = Reader { schema, lines: Lines::new(path, text), content };
    let is_harmless = |name: &str| schema.keys.iter().any(|key| key.name == name && !key.kind.is_secret());
    match parse(path, text, is_harmless) {
        Ok(document) => reader.sections(document.as_table()),
        Err(error) => reader.content.errors.push(error),
    }
    reader.content.errors.stable_sort_by_key(|config_error| match config_error.location {
        Location::File { line, column, .. } => (line, column),
        _ => (0, 0),
    });
    reader.content
}

struct Reader<'a> {
    schema: &'static Schema,
    lines: Lines<'a>,
    content: Content,
}

impl Reader<'_> {
    fn report_error(&mut self, span: &Range<usize>, message: impl AsRef<str>, reason: &str) {
        self.report_error_at(self.lines.locate(span, Visibility::Span), message, reason);
    }

    fn report_error_at(&mut self, location: Location, message: impl AsRef<str>, reason: &str) {
        let message = cleaned(message.as_ref(), MESSAGE_CHARACTERS_MAX);
        self.content.errors.push(ConfigError::new(location, message, reason.to_owned()));
    }

    fn unknown(&mut self, span: &Range<usize>, message: String) {
        self.report_error(span, message, "");
        if let Some(error) = self.content.errors.last_mut() {
            error.is_unknown_name = true;
        }
    }

    /// Locates a value. A table is redacted, because it may contain other keys that could be secret.
    fn locate_value(&self, kind: Kind, item: &Item) -> Location {
        let shown = if kind.is_secret() || item.is_table_like() { Visibility::Nothing } else { Visibility::Span };
        self.lines.locate(&item.span().unwrap_or(0..0), shown)
    }

    fn sections(&mut self, root: &dyn TableLike) {
        for (section, item) in root.iter() {
            let span = key_span(root, section, item);
            match (self.schema.sections().into_iter().find(|known| *known == section), item.as_table_like()) {
                (Some(section), Some(table)) => self.keys(section, table),
                (Some(section), None) => {
                    let sentence = format!("{section} is {}, must be a section: [{section}]", found(item));
                    self.report_error(&span, sentence, "");
                }
                (None, Some(_)) => {
                    let known = self.schema.sections();
                    let meant = match keys::closest_match(section, known.iter().copied()) {
                        Some(nearest) => format!("did you mean [{nearest}]?"),
                        None => format!("valid sections are {}", known.join(", ")),
                    };
                    self.unknown(&span, format!("unknown section [{section}]; {meant}"));
                }
                (None, None) => {
                    let sentence = format!("{section} is not in a section{}", self.other_section_hint(section));
                    self.report_error(&span, sentence, "every key must be in a section");
                }
            }
        }
    }

    fn keys(&mut self, section: &'static str, table: &dyn TableLike) {
        if let Some(list) = self.schema.lists.iter().find(|list| list.section == section) {
            return self.list(list, table);
        }
        for (name, item) in table.iter() {
            let Some(key) = self.schema.find(section, self.schema.present_name(name)) else {
                let known = self.schema.keys.iter().filter(|key| key.section == section).map(|key| key.name);
                let meant = match keys::closest_match(name, known.clone()) {
                    Some(nearest) => format!("; did you mean {nearest}?"),
                    None if !self.other_section_hint(name).is_empty() => self.other_section_hint(name),
                    None => format!("; valid keys in [{section}] are {}", known.collect::<Vec<_>>().join(", ")),
                };
                self.unknown(&key_span(table, name, item), format!("unknown key {section}.{name}{meant}"));
                continue;
            };
            if name != key.name && table.contains_key(key.name) {
                let sentence =
                    format!("{section}.{name} is the old name of {}, and both are set; remove the old key", key.path());
                self.report_error(&key_span(table, name, item), sentence, "");
                continue;
            }
            self.value(key, item);
        }
    }

    fn list(&mut self, list: &'static List, table: &dyn TableLike) {
        self.content.lists.entry(list.section).or_default();
        for (name, item) in table.iter() {
            if let Err(wrong) = (list.name)(name) {
                self.report_error(&key_span(table, name, item), format!("{}.{name} {wrong}", list.section), list.why);
                continue;
            }
            match check(list.kind, item) {
                Ok(value) => {
                    self.content.lists.entry(list.section).or_default().insert(name.to_owned(), value);
                }
                Err(wrong) => {
                    let sentence = format!("{}.{name} is {wrong}", list.section);
                    self.report_error_at(self.locate_value(list.kind, item), sentence, list.why);
                }
            }
        }
    }

    fn value(&mut self, key: &'static Key, item: &Item) {
        let place = self.locate_value(key.kind, item);
        let choice = item.as_str().filter(|_| matches!(key.kind, Kind::Choice(_)));
        let current = choice.map(|choice| toml_edit::value(self.schema.present_name(choice)));
        match check(key.kind, current.as_ref().unwrap_or(item)) {
            Ok(value) => {
                self.content.values.insert((key.section, key.name), (value, place));
            }
            Err(wrong) => self.report_error_at(place, format!("{} is {wrong}", key.path()), key.reason),
        }
    }

    /// Returns a hint that names the section containing the key `name`, if there is one.
    fn other_section_hint(&self, name: &str) -> String {
        match self.schema.keys.iter().find(|key| key.name == name) {
            Some(key) => format!("; it belongs in [{}]", key.section),
            None => String::new(),
        }
    }
}

/// Validates `item` and returns its value. The error describes what was found and what was expected.
pub(super) fn check(kind: Kind, item: &Item) -> Result<Value, String> {
    match (item.as_str(), item.as_integer(), item.as_bool()) {
        (Some(text), ..) if kind.is_secret() => {
            kind.check_text(text).map_err(|wrong| format!("invalid (value not shown), {wrong}"))
        }
        _ if kind.is_secret() => Err(format!("invalid (value not shown), {}", kind.expected())),
        (Some(text), ..) => kind.check_text(text).map_err(|wrong| format!("{}, {wrong}", shown_value(text))),
        (_, Some(number), _) if kind == Kind::Name => Err(format!("{number} without quotes, {}", kind.expected())),
        (_, Some(number), _) if matches!(kind, Kind::Text | Kind::Choice(_)) => {
            kind.check_text(&number.to_string()).map_err(|wrong| format!("{number}, {wrong}"))
        }
        (_, Some(number), _) => kind.check_number(number.into()).map_err(|wrong| format!("{number}, {wrong}")),
        (_, _, Some(flag)) if matches!(kind, Kind::Flag | Kind::Choice(_)) => {
            kind.check_text(&flag.to_string()).map_err(|wrong| format!("{flag}, {wrong}"))
        }
        _ if matches!(kind, Kind::Sources | Kind::Targets | Kind::MailAddresses | Kind::Mailbox | Kind::PublicKeys)
            && let Some(list) = item.as_array()
            && let Some(texts) = list.iter().map(toml_edit::Value::as_str).collect::<Option<Vec<_>>>() =>
        {
            check(kind, &toml_edit::value(texts.join(", ")))
        }
        _ => Err(format!("{}, {}", found(item), kind.expected())),
    }
}

/// Returns the byte range of a key in the file.
pub(super) fn key_span(table: &dyn TableLike, name: &str, item: &Item) -> Range<usize> {
    table.key(name).and_then(toml_edit::Key::span).or_else(|| item.span()).unwrap_or(0..0)
}

pub(super) fn found(item: &Item) -> &'static str {
    match item.type_name() {
        "string" => "a string",
        "integer" => "an integer",
        "float" => "a decimal number",
        "boolean" => "a boolean",
        "datetime" => "a date or time",
        "array" => "a list",
        "array of tables" => "a list of sections",
        _ => "a section",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_input_that_panics_the_parser() {
        let content = read(&keys::NODE, Path::new("postroad.toml"), "==)\r\r..=");
        assert_eq!(content.errors.len(), 1, "{:?}", content.errors);
        assert!(content.errors[0].message.contains("invalid TOML"), "{:?}", content.errors);
    }
}
