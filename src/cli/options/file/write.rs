//! Writes a resource's options as TOML keys, in a stable order and format.

use postroad_client::options::{Adding, Argument, Field, KeyKind, Kind, Section, SectionValues};
use postroad_cluster::id::Name;
use postroad_core::collect::StableSort as _;
use postroad_host::config::keys::Schema;
use toml_edit::{DocumentMut, Item, Key, Value};

/// One line of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::cli) struct Entry {
    pub(in crate::cli) section: &'static str,
    pub(in crate::cli) key: String,
    /// The value in TOML syntax.
    pub(in crate::cli) value: String,
}

impl Entry {
    pub(in crate::cli) fn has_same_key(&self, other: &Self) -> bool {
        self.section == other.section && self.key == other.key
    }
}

/// Converts arguments to entries: first those in the `main` section, then those in the other sections.
pub(in crate::cli) fn entries<R>(main: &'static str, fields: &[Field<R>], arguments: &[Argument]) -> Vec<Entry> {
    let mut keys = Vec::new();
    let mut sections = Vec::new();
    for field in fields {
        let Some(key) = field.key else { continue };
        let values: Vec<&str> =
            arguments.iter().filter(|argument| argument.flag == field.flag).map(Argument::text).collect();
        let value: Value = match (key.kind, values.first().copied()) {
            (KeyKind::Section(section), _) => {
                let mut all: Vec<Entry> =
                    values.iter().map(|value| section_entries(key.name, section, value)).collect();
                all.stable_sort_by(|one, other| one.key.cmp(&other.key));
                sections.append(&mut all);
                continue;
            }
            (_, None) if !matches!(field.adding, Adding::Required { .. }) => continue,
            (KeyKind::Items, _) | (_, None) => values.into_iter().collect(),
            (KeyKind::Words, _) if matches!(field.kind, Kind::Paths | Kind::List) => values.into_iter().collect(),
            (KeyKind::Boolean, Some(word)) => (word != "off").into(),
            (_, Some(bytes)) if field.value_name == "SIZE" => size(bytes),
            (KeyKind::Number(..) | KeyKind::TextOrNumber, Some(text)) => number_or_text(text),
            (_, Some(text)) => text.into(),
        };
        keys.push(Entry { section: main, key: key.name.to_owned(), value: value.to_string() });
    }
    keys.append(&mut sections);
    keys
}

fn section_entries(name: &'static str, section: Section, text: &str) -> Entry {
    let (left, right) = text.split_once('=').unwrap_or((text, text));
    let (key, value) = if (section.join)(left, right) == text { (left, right) } else { (right, left) };
    let value = match section.values {
        SectionValues::Items if value.contains(' ') => value.split_whitespace().collect(),
        SectionValues::Literal => number_or_text(value),
        SectionValues::Items | SectionValues::Name => value.into(),
    };
    Entry { section: name, key: key.to_owned(), value: value.to_string() }
}

/// Writes a number only if it round-trips to the same text, which `007` does not.
fn number_or_text(text: &str) -> Value {
    text.parse::<i64>().ok().filter(|number| number.to_string() == text).map_or_else(|| text.into(), Value::from)
}

fn size(text: &str) -> Value {
    let bytes = text.parse::<u64>().unwrap_or_default();
    let unit = [('G', 30), ('M', 20), ('K', 10)].into_iter().find(|(_, shift)| bytes > 0 && bytes % (1 << shift) == 0);
    unit.map_or_else(|| number_or_text(text), |(unit, shift)| format!("{}{unit}", bytes >> shift).into())
}

/// Renders a complete file.
pub(in crate::cli) fn text(main: &str, name: Option<&Name>, entries: &[Entry]) -> String {
    let mut lines = vec![format!("[{main}]\n")];
    let mut section = main;
    lines.extend(name.map(|name| format!("name = \"{name}\"\n")));
    for entry in entries {
        if entry.section != section {
            section = entry.section;
            lines.push(format!("\n[{section}]\n"));
        }
        lines.push(format!("{} = {}\n", Key::new(&entry.key), entry.value));
    }
    lines.concat()
}

/// Updates the entries in `text` that differ between `old` and `new`, preserving comments and all other lines.
pub(in crate::cli) fn edited(schema: &Schema, text: &str, old: &[Entry], new: &[Entry]) -> Option<String> {
    let mut document: DocumentMut = text.parse().ok()?;
    let gone =
        old.iter().filter(|entry| !new.iter().any(|other| other.has_same_key(entry))).map(|entry| (entry, false));
    for (entry, stays) in gone.chain(new.iter().filter(|entry| !old.contains(entry)).map(|entry| (entry, true))) {
        let table = document.entry(entry.section).or_insert_with(toml_edit::table).as_table_like_mut()?;
        let is_option = schema.find(entry.section, &entry.key).is_some();
        for (alias, _) in schema.aliases.iter().filter(|(_, current)| is_option && *current == entry.key) {
            table.remove(alias);
        }
        if !stays {
            table.remove(&entry.key);
            continue;
        }
        let mut value: Value = entry.value.parse().ok()?;
        if let Some(known) = table.get_mut(&entry.key).and_then(Item::as_value_mut) {
            *value.decor_mut() = known.decor().clone();
            *known = value;
        } else {
            value.decor_mut().clear();
            table.insert(&entry.key, value.into());
        }
    }
    Some(document.to_string())
}
