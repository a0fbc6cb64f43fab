//! Converts the values in a resource's file that are not plain strings: lists of nodes or arguments, and variables that
//! are numbers or empty.

use std::{
    collections::BTreeMap,
    ops::Range,
    panic::{AssertUnwindSafe, catch_unwind},
    path::Path,
};

use postroad_client::options::{Field, Key, KeyKind, Rule, Section, SectionValues};
use postroad_host::config::{
    ConfigError, Location,
    file::{self, Content},
    keys::{Schema, Value},
};
use toml_edit::{Document, Item, TableLike, Value as Toml};

/// The location of each value, indexed by section and by the key's current name.
pub(super) type Spans = BTreeMap<(&'static str, String), Range<usize>>;

/// Parses a file with its schema. The schema only accepts strings for these values, so its errors about them are
/// replaced with the converted values.
pub(super) fn read<R>(schema: &'static Schema, fields: &[Field<R>], path: &Path, source: &str) -> (Content, Spans) {
    let mut spans = Spans::new();
    // The parser panics on some invalid input. In that case, the schema's reader reports the error.
    let Ok(Ok(document)) = catch_unwind(AssertUnwindSafe(|| Document::parse(source))) else {
        return (file::read(schema, path, source), spans);
    };
    let locate = |item: &Item| Location::in_file(path, source, &item.span().unwrap_or(0..0));
    for key in fields.iter().filter_map(|field| field.key) {
        if let KeyKind::Section(Section { entries_max: Some(limit), .. }) = key.kind
            && let Some(item) = document.get(key.name)
            && let Some(count) = item.as_table_like().map(TableLike::len).filter(|count| *count > limit)
        {
            let message = format!("[{}] has {count} entries, but the limit is {limit}", key.name);
            let errors = vec![ConfigError::new(locate(item), message, String::new())];
            return (Content { values: BTreeMap::new(), lists: BTreeMap::new(), errors }, spans);
        }
    }
    let mut content = file::read(schema, path, source);
    for section in schema.sections() {
        let is_list = schema.lists.iter().any(|list| list.section == section);
        for (name, item) in document.get(section).and_then(Item::as_table_like).into_iter().flat_map(TableLike::iter) {
            let current = if is_list { name } else { schema.present_name(name) };
            spans.insert((section, current.to_owned()), item.span().unwrap_or(0..0));
            let is_match = |key: Key| {
                matches!(key.kind, KeyKind::Section(_)) == is_list && key.name == if is_list { section } else { name }
            };
            let field = fields.iter().find(|field| field.key.is_some_and(is_match));
            let Some(text) = field.zip(item.as_value()).and_then(|(field, value)| text(field, value, source)) else {
                continue;
            };
            let location = locate(item);
            content.errors.retain(|error| start(&error.location) != start(&location));
            match schema.find(section, name) {
                Some(key) => _ = content.values.insert((section, key.name), (Value::Text(text), location)),
                None => _ = content.lists.entry(section).or_default().insert(name.to_owned(), Value::Text(text)),
            }
        }
    }
    (content, spans)
}

/// Returns the line and column.
pub(super) const fn start(location: &Location) -> (usize, usize) {
    match location {
        Location::File { line, column, .. } => (*line, *column),
        _ => (0, 0),
    }
}

/// Converts a value to its string form. Returns `None` if the schema's reader already handles it correctly.
fn text<R>(field: &Field<R>, value: &Toml, source: &str) -> Option<String> {
    let words = || value.as_array()?.iter().map(|word| scalar_text(word, source)).collect::<Option<Vec<_>>>();
    match field.key?.kind {
        // An empty address overrides the address that would otherwise be derived.
        _ if field.rules.contains(&Rule::Address) && value.as_str() == Some("") => Some(String::new()),
        KeyKind::Words => shlex::try_join(words()?.iter().map(String::as_str)).ok(),
        KeyKind::Items | KeyKind::Section(Section { values: SectionValues::Items, .. }) => Some(words()?.join(" ")),
        KeyKind::TextOrNumber if field.value_name == "SECONDS" && value.is_float() => scalar_text(value, source),
        KeyKind::TextOrNumber => value.as_integer().map(|number| number.to_string()),
        KeyKind::Section(Section { values: SectionValues::Literal, .. })
            if value.as_str().is_none_or(str::is_empty) =>
        {
            scalar_text(value, source)
        }
        _ => None,
    }
}

/// Returns a scalar as it was written, so that version 1.10 does not become 1.1.
fn scalar_text(value: &Toml, source: &str) -> Option<String> {
    match value {
        Toml::String(text) => Some(text.value().clone()),
        Toml::Array(_) | Toml::InlineTable(_) => None,
        _ => Some(source.get(value.span()?)?.replace('_', "")),
    }
}
