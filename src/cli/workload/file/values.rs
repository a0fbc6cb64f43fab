//! Converts values of a workload file that are not strings: a list of nodes or arguments, and a variable that is a
//! number or empty.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    path::Path,
};

use postroad_client::options::{KeyKind, Section, SectionValues, workload::TABLE};
use postroad_host::config::{
    ConfigError, Location,
    file::{self, Content},
    keys::{Schema, Value},
};
use toml_edit::{Document, Item, TableLike, Value as Toml};

use super::keys::SECTION;

/// Reads a file by its schema, which takes these values only as texts, and puts their texts in the place of its errors.
///
/// # Errors
/// A section with more entries than any workload has.
pub(super) fn read(schema: &'static Schema, path: &Path, source: &str) -> Result<Content, ConfigError> {
    // The parser panics on some invalid texts. The schema's reader says what is wrong with those.
    let Ok(Ok(document)) = catch_unwind(AssertUnwindSafe(|| Document::parse(source))) else {
        return Ok(file::read(schema, path, source));
    };
    let locate = |item: &Item| Location::in_file(path, source, &item.span().unwrap_or(0..0));
    for key in TABLE.iter().filter_map(|field| field.key) {
        if let KeyKind::Section(Section { entries_max: Some(limit), .. }) = key.kind
            && let Some(item) = document.get(key.name)
            && let Some(count) = item.as_table_like().map(TableLike::len).filter(|count| *count > limit)
        {
            let message = format!("[{}] has {count} entries, and the limit is {limit}", key.name);
            return Err(ConfigError::new(locate(item), message, String::new()));
        }
    }
    let mut content = file::read(schema, path, source);
    for section in schema.sections() {
        for (name, item) in document.get(section).and_then(Item::as_table_like).into_iter().flat_map(TableLike::iter) {
            let Some(text) = item.as_value().and_then(|value| text(section, name, value, source)) else { continue };
            let location = locate(item);
            content.errors.retain(|error| start(&error.location) != start(&location));
            match schema.find(section, name) {
                Some(key) => _ = content.values.insert((section, key.name), (Value::Text(text), location)),
                None => _ = content.lists.entry(section).or_default().insert(name.to_owned(), Value::Text(text)),
            }
        }
    }
    Ok(content)
}

/// The line and the column.
pub(super) const fn start(location: &Location) -> (usize, usize) {
    match location {
        Location::File { line, column, .. } => (*line, *column),
        _ => (0, 0),
    }
}

/// The text that a value stands for; nothing where the schema's reader is right.
fn text(section: &str, name: &str, value: &Toml, source: &str) -> Option<String> {
    let words = || value.as_array()?.iter().map(|word| word_of(word, source)).collect::<Option<Vec<_>>>();
    let is_section = section != SECTION;
    let key =
        TABLE.iter().filter_map(|field| field.key).find(|key| key.name == if is_section { section } else { name })?;
    match (key.kind, is_section) {
        (KeyKind::Words, _) => shlex::try_join(words()?.iter().map(String::as_str)).ok(),
        (KeyKind::Items, _) | (KeyKind::Section(Section { values: SectionValues::Items, .. }), true) => {
            Some(words()?.join(" "))
        }
        (KeyKind::TextOrNumber, _) => value.as_integer().map(|number| number.to_string()),
        (KeyKind::Section(Section { values: SectionValues::Literal, .. }), true)
            if value.as_str().is_none_or(str::is_empty) =>
        {
            word_of(value, source)
        }
        _ => None,
    }
}

/// A single value as it was written, so that the version 1.10 does not become 1.1.
fn word_of(value: &Toml, source: &str) -> Option<String> {
    match value {
        Toml::String(text) => Some(text.value().clone()),
        Toml::Array(_) | Toml::InlineTable(_) => None,
        _ => Some(source.get(value.span()?)?.replace('_', "")),
    }
}
