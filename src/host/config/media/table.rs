//! Reads and writes the media table file. The parser reports every error with its location.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::{Range, RangeInclusive},
    path::Path,
    str::FromStr,
};

use postroad_cluster::{
    id::Name,
    media::{
        limits::{DRAFTS, FIELDS_MAX, LOAD_MAX_PERCENT, MAX_AGE_SECONDS},
        namespace::Namespace,
        table::{Mode, RelaySpec, Table},
    },
    printable::cleaned,
};
use postroad_core::collect::StableSort;
use toml_edit::{Item, Key, TableLike, Value};

use crate::{
    config::{
        ConfigError,
        error::Lines,
        file::{self, MESSAGE_CHARACTERS_MAX, found, key_span},
        invalid,
        keys::{Kind, closest_match},
        secrecy::Visibility,
    },
    input::fingerprint_digits,
    output::errors::Failure,
};

/// A table with every key, ready to be edited.
pub const EXAMPLE: &str = include_str!("example.toml");

const EXAMPLE_COMMAND: &str = "postroad balancer example --media";

/// The keys before the first section, with their values.
pub fn settings(table: &Table) -> [(&'static str, Value); 6] {
    [
        ("balancers", table.balancers.iter().map(Name::as_str).collect()),
        ("mode", mode_name(table.mode).into()),
        ("drafts", table.drafts.iter().copied().map(i64::from).collect()),
        ("hash_fields", i64::from(table.hash_fields).into()),
        ("max_age_seconds", i64::from(table.max_age_seconds).into()),
        ("load_max_percent", i64::from(table.load_max_percent).into()),
    ]
}

/// The keys of a relay, with their values where they are set.
pub fn relay_settings(relay: &RelaySpec) -> [(&'static str, Option<Value>); 5] {
    [
        ("address", Some(relay.address.as_str().into())),
        ("server_name", relay.server_name.as_deref().map(Value::from)),
        ("fingerprint", relay.fingerprint.as_deref().map(Value::from)),
        ("public_address", relay.public_address.as_deref().map(Value::from)),
        ("drain", relay.drain.then(|| true.into())),
    ]
}

/// Returns the name of a mode as it is written in the file.
pub const fn mode_name(mode: Mode) -> &'static str {
    match mode {
        Mode::Proxy => "proxy",
        Mode::Redirect => "redirect",
    }
}

fn top_keys() -> Vec<&'static str> {
    settings(&Table::default()).into_iter().map(|(key, _)| key).chain(["relays", "pins", "prefix_pins"]).collect()
}

fn is_key(name: &str) -> bool {
    top_keys().contains(&name) || relay_settings(&RelaySpec::default()).iter().any(|(key, _)| *key == name)
}

/// Serializes a table in the format that [`parse`] reads.
pub fn write(table: &Table) -> String {
    let mut lines = Vec::from(settings(table).map(|(key, value)| format!("{key} = {value}\n")));
    for (name, relay) in &table.relays {
        lines.push(format!("\n[relays.{name}]\n"));
        lines
            .extend(relay_settings(relay).into_iter().filter_map(|(key, value)| Some(format!("{key} = {}\n", value?))));
    }
    for (section, pins) in [("pins", &table.pins), ("prefix_pins", &table.prefix_pins)] {
        lines.extend((!pins.is_empty()).then(|| format!("\n[{section}]\n")));
        lines.extend(pins.iter().map(|(namespace, relay)| format!("{} = \"{relay}\"\n", Key::new(namespace.as_str()))));
    }
    lines.concat()
}

/// Guesses whether the file at `path` is a media table, by checking whether most of its top-level keys match.
pub fn is_table(path: &Path) -> bool {
    // A pipe can be read only once.
    if !path.is_file() {
        return false;
    }
    let text = file::read_text(path).unwrap_or_default();
    let known = top_keys();
    file::parse(path, &text, is_key).is_ok_and(|root| {
        let own = root.iter().filter(|(key, _)| closest_match(key, known.iter().copied()).is_some());
        2 * own.count() > root.len()
    })
}

/// Reads the table at `path`.
///
/// # Errors
/// Returns `CONFIG_UNREADABLE`, or `CONFIG_INVALID` with every error.
pub fn load(path: &Path) -> Result<Table, Failure> {
    let text =
        file::read_text(path).map_err(|error| file::unreadable("the media table", path, &error, EXAMPLE_COMMAND))?;
    parse(path, &text)
}

/// Reads `text`, the content of the file at `path`.
///
/// # Errors
/// Returns `CONFIG_INVALID` with every error.
pub fn parse(path: &Path, text: &str) -> Result<Table, Failure> {
    let document = file::parse(path, text, is_key).map_err(|error| invalid(&[error], EXAMPLE_COMMAND))?;
    let mut reader = Reader::default();
    let table = reader.table(document.as_table());
    reader.validate(&table);
    if reader.errors.is_empty() {
        return Ok(table);
    }
    reader.errors.stable_sort_by_key(|(span, _)| span.start);
    let lines = Lines::new(path, text);
    let located = |(span, message): (Range<usize>, String)| ConfigError {
        is_unknown_name: reader.unknown.contains(&span.start),
        ..ConfigError::new(
            lines.locate(&span, Visibility::Span),
            cleaned(&message, MESSAGE_CHARACTERS_MAX),
            String::new(),
        )
    };
    Err(invalid(&reader.errors.into_iter().map(located).collect::<Vec<_>>(), EXAMPLE_COMMAND))
}

/// A key of the file with its value.
struct Entry<'a> {
    key: &'a str,
    /// The full dotted path of the key.
    path: String,
    key_span: Range<usize>,
    item: &'a Item,
}

impl Entry<'_> {
    /// The byte range of the value, or of the name for a section.
    fn span(&self) -> Range<usize> {
        self.item.as_value().and_then(Value::span).unwrap_or_else(|| self.key_span.clone())
    }
}

#[derive(Default)]
struct Reader {
    /// The byte range of each dotted path in the file.
    spans: BTreeMap<String, Range<usize>>,
    /// The paths that failed to parse. Their missing values are not reported as a second error.
    unread: BTreeSet<String>,
    errors: Vec<(Range<usize>, String)>,
    /// The start offsets of unknown keys.
    unknown: BTreeSet<usize>,
}

impl Reader {
    fn table(&mut self, root: &dyn TableLike) -> Table {
        let mut table = Table::default();
        for entry in self.entries("", root) {
            match entry.key {
                "balancers" => table.balancers = self.list(&entry, Kind::Name).into_iter().collect(),
                "mode" => table.mode = self.mode(&entry).unwrap_or(table.mode),
                "drafts" => {
                    table.drafts = self.list(&entry, Kind::Number { min: DRAFTS[1].into(), max: DRAFTS[0].into() });
                }
                "hash_fields" => table.hash_fields = self.number(&entry, 1..=FIELDS_MAX as u32),
                "max_age_seconds" => table.max_age_seconds = self.number(&entry, MAX_AGE_SECONDS),
                "load_max_percent" => table.load_max_percent = self.number(&entry, LOAD_MAX_PERCENT),
                "relays" => table.relays = self.section(&entry).iter().filter_map(|entry| self.relay(entry)).collect(),
                "pins" => table.pins = self.pins(&entry),
                "prefix_pins" => table.prefix_pins = self.pins(&entry),
                _ => self.unknown_key(&entry, &top_keys()),
            }
        }
        table
    }

    fn relay(&mut self, section: &Entry<'_>) -> Option<(Name, RelaySpec)> {
        let mut relay = RelaySpec::default();
        let errors = self.errors.len();
        for entry in self.section(section) {
            match entry.key {
                "address" => relay.address = self.value(&entry, Kind::HostPort).unwrap_or_default(),
                "server_name" => {
                    let name = self.value::<String>(&entry, Kind::Text);
                    relay.server_name = name.map(|name| name.trim().trim_end_matches('.').to_owned());
                }
                "fingerprint" => {
                    relay.fingerprint = self.value::<String>(&entry, Kind::Text).as_deref().map(fingerprint_digits);
                }
                "public_address" => relay.public_address = self.value(&entry, Kind::HostPort),
                "drain" => relay.drain = self.value(&entry, Kind::Flag).unwrap_or_default(),
                _ => self.unknown_key(&entry, &relay_settings(&relay).map(|(key, _)| key)),
            }
        }
        if relay.address.is_empty() {
            self.unread.insert(format!("{}.address", section.path));
            if self.errors.len() == errors {
                self.key_error(section, "needs an address, such as address = \"relay.example.org:4443\"");
            }
        }
        let name = section.key.parse().ok();
        if name.is_none() {
            self.unread.insert("relays".to_owned());
            self.key_error(section, &Kind::Name.expected());
        }
        Some((name?, relay))
    }

    fn pins(&mut self, section: &Entry<'_>) -> BTreeMap<Namespace, Name> {
        let mut pins = BTreeMap::new();
        for entry in self.section(section) {
            match (entry.key.parse::<Namespace>(), self.value(&entry, Kind::Name)) {
                (Err(error), _) => self.key_error(&entry, &format!("is invalid: {error}")),
                (Ok(namespace), _) if pins.contains_key(&namespace) => {
                    self.errors.push((entry.key_span, format!("{} pins {namespace} a second time", entry.path)));
                }
                (Ok(namespace), relay) => {
                    // The table's own errors use this normalized spelling.
                    self.spans.insert(format!("{}.{namespace}", section.path), entry.span());
                    pins.extend(relay.map(|relay| (namespace, relay)));
                }
            }
        }
        pins
    }

    /// Adds the errors from the table's own validation.
    fn validate(&mut self, table: &Table) {
        for error in table.errors() {
            let path = error.path.join(".");
            if !self.unread.contains(&path) {
                self.errors.push((self.spans.get(&path).cloned().unwrap_or(0..0), error.to_string()));
            }
        }
    }

    fn entries<'a>(&mut self, prefix: &str, table: &'a dyn TableLike) -> Vec<Entry<'a>> {
        let entry =
            |(key, item)| Entry { key, path: format!("{prefix}{key}"), key_span: key_span(table, key, item), item };
        let entries: Vec<_> = table.iter().map(entry).collect();
        self.spans.extend(entries.iter().map(|entry| (entry.path.clone(), entry.span())));
        entries
    }

    fn section<'a>(&mut self, entry: &Entry<'a>) -> Vec<Entry<'a>> {
        let Some(table) = entry.item.as_table_like() else {
            self.key_error(entry, &format!("is {}, must be a section: [{}]", found(entry.item), entry.path));
            return Vec::new();
        };
        self.entries(&format!("{}.", entry.path), table)
    }

    fn list<T: FromStr>(&mut self, entry: &Entry<'_>, kind: Kind) -> Vec<T> {
        let Some(list) = entry.item.as_array() else {
            self.error(entry, entry.span(), &format!("is {}, must be a list in square brackets", found(entry.item)));
            return Vec::new();
        };
        let element = |value: &Value| {
            let item = Item::Value(value.clone());
            let span = value.span().unwrap_or_else(|| entry.span());
            let checked = file::check(kind, &item).map_err(|wrong| self.error(entry, span, &format!("has {wrong}")));
            checked.ok()?.to_string().parse().ok()
        };
        list.iter().filter_map(element).collect()
    }

    /// `T` must be able to represent every value of `kind`.
    fn value<T: FromStr>(&mut self, entry: &Entry<'_>, kind: Kind) -> Option<T> {
        let checked = file::check(kind, entry.item);
        checked.map_err(|wrong| self.error(entry, entry.span(), &format!("is {wrong}"))).ok()?.to_string().parse().ok()
    }

    fn number(&mut self, entry: &Entry<'_>, range: RangeInclusive<u32>) -> u32 {
        let (min, max) = range.into_inner();
        self.value(entry, Kind::Number { min: min.into(), max: max.into() }).unwrap_or(min)
    }

    fn mode(&mut self, entry: &Entry<'_>) -> Option<Mode> {
        const NAMES: &[&str] = &[mode_name(Mode::Proxy), mode_name(Mode::Redirect)];
        let name: String = self.value(entry, Kind::Choice(NAMES))?;
        [Mode::Proxy, Mode::Redirect].into_iter().find(|mode| mode_name(*mode) == name)
    }

    fn unknown_key(&mut self, entry: &Entry<'_>, known: &[&str]) {
        let meant = match closest_match(entry.key, known.iter().copied()) {
            _ if top_keys().contains(&entry.key) => "it must come before the first section".to_owned(),
            Some(nearest) => format!("did you mean {nearest}?"),
            None => format!("valid keys are {}", known.join(", ")),
        };
        self.unknown.insert(entry.key_span.start);
        self.key_error(entry, &format!("is unknown; {meant}"));
    }

    fn key_error(&mut self, entry: &Entry<'_>, wrong: &str) {
        self.error(entry, entry.key_span.clone(), wrong);
    }

    fn error(&mut self, entry: &Entry<'_>, span: Range<usize>, wrong: &str) {
        self.unread.insert(entry.path.clone());
        self.errors.push((span, format!("{} {wrong}", entry.path)));
    }
}
