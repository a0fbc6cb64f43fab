//! Reads a resource from a TOML file. The keys are derived from the resource's option table, so files and flags are
//! equivalent.

pub(in crate::cli) mod schema;
mod values;
pub(in crate::cli) mod write;

use std::{
    ops::Range,
    path::{Path, PathBuf},
};

use postroad_client::options::{Adding, Field, Given, KeyKind, Kind, Rule};
use postroad_cluster::{id::Name, printable::cleaned};
use postroad_core::collect::StableSort as _;
use postroad_host::config::{
    ConfigError, Location,
    keys::{Schema, Value},
};

use self::schema::{Parts, derived_key, name_key};
use super::verbs::address;

/// The maximum length of an invalid value that is quoted in an error.
const SHOWN_CHARS_MAX: usize = 100;

/// The maximum number of options in a table whose schema is built at run time.
const DERIVED_KEYS_MAX: usize = 64;

/// The file format for one kind of resource.
pub(in crate::cli) struct Form<R> {
    /// The main section, which holds all keys that are not sections themselves.
    pub(in crate::cli) section: &'static str,
    pub(in crate::cli) schema: &'static Schema,
    /// The options, in file order.
    pub(in crate::cli) fields: Vec<Field<R>>,
}

/// One flag value from a file.
#[derive(Clone, Debug)]
pub(in crate::cli) struct FlagValue {
    pub(in crate::cli) flag: &'static str,
    /// The value. Paths are resolved against the file's directory.
    pub(in crate::cli) value: String,
    /// Whether the value starts with a node name.
    is_about_node: bool,
    is_path: bool,
    /// The full key, such as `workload.port`.
    key: String,
    span: Range<usize>,
}

impl FlagValue {
    /// Returns the node that the value refers to, if any.
    pub(in crate::cli) fn node(&self) -> Option<&str> {
        self.value.split('=').next().filter(|node| self.is_about_node && *node != "any")
    }
}

/// A parsed file. It keeps each value's location, for errors that are only found by comparing with the cluster.
#[derive(Clone, Debug)]
pub(in crate::cli) struct Source {
    pub(in crate::cli) path: PathBuf,
    pub(in crate::cli) text: String,
    pub(in crate::cli) name: Option<Name>,
    pub(in crate::cli) values: Vec<FlagValue>,
    pub(in crate::cli) errors: Vec<ConfigError>,
    section: &'static str,
    /// The locations of the keys that are present, whether valid or not.
    spans: values::Spans,
    /// Whether the file matched its schema. If not, a key that appears to be missing may just be unreadable.
    matches_schema: bool,
}

impl<R: Default> Form<R> {
    /// Builds a form, deriving a key for each option that declares none. Call this only once, because it leaks the
    /// schema.
    pub(in crate::cli) fn derived(section: &'static str, is_named: bool, fields: &[Field<R>]) -> Self {
        let mut fields = fields.to_vec();
        for field in &mut fields {
            let mut key = field.key.unwrap_or_else(|| derived_key(field));
            if is_named && key.name == "name" {
                key.name = format!("{section}_name").leak();
            }
            field.key = Some(key);
        }
        let name = is_named.then(|| name_key(section, "", ""));
        let parts: &'static Parts<DERIVED_KEYS_MAX> = Box::leak(Box::new(Parts::new(section, name, &fields)));
        Self { section, schema: Box::leak(Box::new(parts.schema(""))), fields }
    }

    /// Parses `text`, the content of the file at `path`.
    pub(in crate::cli) fn parse(&self, path: &Path, text: &str) -> Source {
        // Normalize line endings, so that multi-line strings do not depend on the editor.
        let text = text.replace("\r\n", "\n");
        let (content, spans) = values::read(self.schema, &self.fields, path, &text);
        let value = |key| content.values.get(&(self.section, key)).map(|(value, _)| value);
        let mut source = Source {
            path: path.to_owned(),
            text,
            name: value("name").and_then(|name| name.to_string().parse().ok()),
            values: Vec::new(),
            matches_schema: content.errors.is_empty(),
            errors: content.errors.clone(),
            section: self.section,
            spans,
        };
        if let Some(key) = self.schema.find(self.section, "name") {
            source.require("name", key.reason);
        }
        for field in &self.fields {
            let Some(key) = field.key else { continue };
            let mut take = |section, name: &str, text: &str, values| source.record(field, section, name, text, values);
            match (key.kind, value(key.name)) {
                (KeyKind::Section(section), _) => {
                    for (name, value) in content.lists.get(key.name).into_iter().flatten() {
                        let text = value.to_string();
                        take(key.name, name, &text, Ok(vec![(section.join)(name, &text)]));
                    }
                }
                (_, None) => {}
                (_, Some(Value::Flag(is_on))) => {
                    let word = match field.kind {
                        Kind::Switch => is_on.then_some(""),
                        _ => Some(if *is_on { "on" } else { "off" }),
                    };
                    take(self.section, key.name, "", Ok(Vec::from_iter(word.map(str::to_owned))));
                }
                (_, Some(value)) => {
                    let text = value.to_string();
                    take(
                        self.section,
                        key.name,
                        &text,
                        key.read.map_or_else(|| Ok(vec![text.clone()]), |read| read(&text)),
                    );
                }
            }
            if matches!(field.adding, Adding::Required { .. }) {
                source.require(key.name, key.reason);
            }
        }
        source
    }
}

/// Validates and normalizes a value in the same way as its flag.
fn validate_value<R: Default>(field: &Field<R>, value: String) -> Result<String, String> {
    let normalize = |text: &str| address(text).map_err(|error| error.to_string());
    if field.rules.contains(&Rule::Address) {
        return normalize(&value);
    }
    field.validate(&value)?;
    if let Adding::Required { check: Some(check), .. } = field.adding {
        check(&value)?;
    }
    match value.split_once('=').filter(|_| field.rules.contains(&Rule::NamedAddress)) {
        Some((name, address)) => Ok(format!("{name}={}", normalize(address)?)),
        None => Ok(value),
    }
}

impl Source {
    /// Records a key's values for the corresponding flag. `text` is the key's raw value, for error messages.
    fn record<R: Default>(
        &mut self,
        field: &Field<R>,
        section: &'static str,
        name: &str,
        text: &str,
        values: Result<Vec<String>, String>,
    ) {
        let span = self.spans.get(&(section, name.to_owned())).cloned().unwrap_or(0..0);
        let key = format!("{section}.{name}");
        let is_path = field.kind == Kind::Paths;
        let values: Result<Vec<String>, String> =
            values.and_then(|values| values.into_iter().map(|value| validate_value(field, value)).collect());
        match values {
            Ok(values) => {
                let directory = self.path.parent().unwrap_or(&self.path);
                self.values.extend(values.into_iter().map(|value| FlagValue {
                    flag: field.flag,
                    value: if is_path { directory.join(value).to_string_lossy().into_owned() } else { value },
                    is_about_node: field.value_name.starts_with("NODE"),
                    is_path,
                    key: key.clone(),
                    span: span.clone(),
                }));
            }
            Err(reason) => self.errors.push(self.invalid_value(&key, &span, text, reason)),
        }
    }

    fn invalid_value(&self, key: &str, span: &Range<usize>, text: &str, reason: String) -> ConfigError {
        let message = format!("{} is {:?}", cleaned(key, SHOWN_CHARS_MAX), cleaned(text, SHOWN_CHARS_MAX));
        ConfigError::new(Location::in_file(&self.path, &self.text, span), message, reason)
    }

    /// Returns whether the file has this key, or a non-empty section with this name.
    pub(in crate::cli) fn has(&self, key: &str) -> bool {
        self.spans.keys().any(|(section, name)| if *section == self.section { name == key } else { *section == key })
    }

    pub(in crate::cli) fn require(&mut self, key: &str, reason: &str) {
        if !self.has(key) && self.matches_schema {
            let message = format!("the required key {}.{key} is missing", self.section);
            self.errors.push(ConfigError::new(self.heading(), message, reason.to_owned()));
        }
    }

    fn heading(&self) -> Location {
        let heading = format!("[{}]", self.section);
        let span = self.text.find(&heading).map_or(0..0, |start| start..start + heading.len());
        Location::in_file(&self.path, &self.text, &span)
    }

    /// Iterates over the values of one flag.
    pub(in crate::cli) fn all(&self, flag: &'static str) -> impl Iterator<Item = &FlagValue> {
        self.values.iter().filter(move |flag_value| flag_value.flag == flag)
    }

    /// Builds the error for a value that is invalid regardless of the cluster's state.
    pub(in crate::cli) fn invalid(&self, flag_value: &FlagValue, reason: String) -> ConfigError {
        self.invalid_value(&flag_value.key, &flag_value.span, &flag_value.value, reason)
    }

    /// Builds an error that points to a value, or to the resource's name if there is none. The key precedes `message`.
    pub(in crate::cli) fn error(&self, flag_value: Option<&FlagValue>, message: &str, step: &str) -> ConfigError {
        let at = |span| Location::in_file(&self.path, &self.text, span);
        let (location, key) = match (flag_value, self.spans.get(&(self.section, "name".to_owned()))) {
            (Some(flag_value), _) => (at(&flag_value.span), flag_value.key.clone()),
            (None, Some(span)) => (at(span), format!("{}.name", self.section)),
            (None, None) => (self.heading(), self.section.to_owned()),
        };
        let shown = |text: &str| cleaned(text, 20 * SHOWN_CHARS_MAX);
        ConfigError::new(location, shown(&format!("{key}: {message}")), shown(step))
    }

    /// Guesses which value an error is about. The cluster's errors are worded for commands, so they mention values and
    /// flags rather than keys. They may come from a node of any release, and the API has no field for the offending
    /// option. The guess only selects the location to show.
    pub(in crate::cli) fn guess_value(&self, message: &str, hint: &str) -> Option<&FlagValue> {
        let words = |text: &str| -> Vec<String> {
            let words = text.split_whitespace().map(|word| word.trim_matches([',', ';', ':', '.', '"', '(', ')']));
            words.map(str::to_owned).collect()
        };
        let message = words(message);
        let hint = words(hint);
        let by_flag = |words: &[String]| {
            let mut flags = words.iter().filter_map(|word| word.strip_prefix("--"));
            flags.find_map(|flag| self.values.iter().find(|flag_value| flag_value.flag == flag))
        };
        let is_name = |word: &String| self.name.as_ref().is_some_and(|name| name.as_str() == word);
        let parts = |flag_value: &FlagValue| {
            let named = flag_value.value.split(['=', ' ']).filter(|part| !part.is_empty());
            named.filter(|part| message.iter().any(|word| word == part && !is_name(word))).map(str::len).sum::<usize>()
        };
        let by_value = || {
            self.values
                .iter()
                .rev()
                .filter(|flag_value| parts(flag_value) > 2)
                .max_by_key(|flag_value| parts(flag_value))
        };
        let by_word = || {
            self.values.iter().find(|flag_value| message.iter().any(|word| word == flag_value.flag && word.len() > 4))
        };
        by_flag(&message).or_else(by_value).or_else(by_word).or_else(|| by_flag(&hint))
    }

    /// Converts the file to the equivalent flags.
    pub(in crate::cli) fn given(&self) -> Given {
        let mut given = Given::default();
        for FlagValue { flag, value, is_path, .. } in self.values.iter().cloned() {
            if is_path {
                given.push_path(flag, value.into());
            } else {
                given.push(flag, value);
            }
        }
        given
    }

    /// Returns the file if it is valid, or its errors in file order.
    pub(in crate::cli) fn finish(mut self) -> Result<Self, Vec<ConfigError>> {
        self.errors.stable_sort_by_key(|error| values::start(&error.location));
        if self.errors.is_empty() { Ok(self) } else { Err(self.errors) }
    }
}
