//! Edits a host's `postroad.toml`. Keys are added, and the rest of the file stays as the operator wrote it.

use std::{fmt, io, path::Path};

use postroad_cluster::printable::cleaned;
use postroad_host::config::{ConfigError, file, keys};
use toml_edit::{DocumentMut, Item, Value};

pub(super) const PATH: &str = "/etc/postroad/postroad.toml";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Edit {
    /// The key, as `section.name`.
    pub(super) key: &'static str,
    pub(super) value: String,
    /// The value that the operator had set. Only a command-line flag overrides it.
    pub(super) before: Option<String>,
}

impl fmt::Display for Edit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} = {}", self.key, self.value)?;
        self.before.iter().try_for_each(|before| write!(f, " (was {before})"))
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ParseError {
    #[error("{path}: {0}", path = PATH)]
    Encoding(io::Error),
    #[error("{0}")]
    Invalid(Box<ConfigError>),
    /// Omits the parser's message, because it quotes a line, which may contain a password.
    #[error("{path} is not valid TOML", path = PATH)]
    Syntax,
}

pub(super) struct Configuration {
    document: DocumentMut,
    content: file::Content,
}

impl Configuration {
    pub(super) fn parse(bytes: &[u8]) -> Result<Self, ParseError> {
        let text = file::decode(bytes).map_err(ParseError::Encoding)?;
        Self::parse_file(Path::new(PATH), &text)
    }

    /// Parses the text of another file in the same format. `path` is only used in errors.
    pub(super) fn parse_file(path: &Path, text: &str) -> Result<Self, ParseError> {
        let content = file::read(&keys::NODE, path, text);
        if let Some(error) = content.errors.first() {
            return Err(ParseError::Invalid(Box::new(error.clone())));
        }
        Ok(Self { document: text.parse().map_err(|_| ParseError::Syntax)?, content })
    }

    /// Returns the keys that the file sets.
    pub(super) fn keys(&self) -> Vec<&'static keys::Key> {
        keys::KEYS.iter().filter(|key| self.content.values.contains_key(&(key.section, key.name))).collect()
    }

    /// Returns the sections that the file has, even if they are empty.
    pub(super) fn sections(&self) -> impl Iterator<Item = &str> {
        self.document.iter().map(|(section, _)| section)
    }

    pub(super) fn get(&self, key: &str) -> Option<String> {
        let found =
            self.content.values.iter().find(|((section, name), _)| key.split_once('.') == Some((*section, *name)));
        found.map(|(_, (value, _))| cleaned(&value.to_string(), 2_000))
    }

    /// Returns the file's text, with the values of these keys copied from another host.
    pub(super) fn with_keys_from(self, other: &Self, keys: &[&keys::Key]) -> String {
        let mut values = Vec::new();
        for key in keys {
            let Some(value) =
                other.document.get(key.section).and_then(|section| section.get(key.name)?.as_value().cloned())
            else {
                continue;
            };
            values.push((key.section, key.name, value));
        }
        self.with_values(values)
    }

    /// Returns the file's text with these edits applied.
    pub(super) fn with(self, edits: &[Edit]) -> String {
        let mut values = Vec::new();
        for Edit { key, value, .. } in edits {
            let (section, name) = key.split_once('.').unwrap_or_default();
            let value = match *key {
                "update.keys" => value.split(',').map(str::trim).collect::<Value>(),
                _ => value.into(),
            };
            values.push((section, name, value));
        }
        self.with_values(values)
    }

    /// Sets each `(section, name, value)`. A comment after a replaced value is kept.
    fn with_values(mut self, values: Vec<(&str, &str, Value)>) -> String {
        // If the file contains only comments, as the packaged file does, add the new sections below them.
        let comments =
            if self.document.is_empty() { std::mem::take(&mut self.document).to_string() } else { String::new() };
        for (section, name, mut value) in values {
            value.decor_mut().clear();
            let item = &mut self.document.entry(section).or_insert_with(toml_edit::table)[name];
            if let Some(before) = item.as_value() {
                *value.decor_mut() = before.decor().clone();
            }
            *item = Item::Value(value);
        }
        let gap = if comments.is_empty() { "" } else { "\n" };
        format!("{comments}{gap}{}", self.document)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comment_in_another_encoding_is_accepted_as_by_the_node() {
        let parsed = Configuration::parse(b"# Caf\xe9 rack\n[domain]\nzone = \"nl\"\n").unwrap();
        assert_eq!(parsed.get("domain.zone").as_deref(), Some("nl"));
    }

    #[test]
    fn edits_preserve_existing_settings_and_comments() {
        let edits = [("domain.power", "ams"), ("workload.run", "on")];
        let edits = edits.map(|(key, value)| Edit { key, value: value.to_owned(), before: None });
        for (text, kept) in [
            ("", ""),
            ("# only a comment", "# only a comment\n"),
            ("\u{feff}[domain]\r\npower = \"old\" # the left feed\r\n", "power = \"ams\" # the left feed"),
            ("domain = { zone = \"nl\" }\n", "zone = \"nl\""),
            ("domain.zone = \"nl\"\n[log]\nlevel = \"debug\"", "[log]\nlevel = \"debug\""),
        ] {
            let after = Configuration::parse(text.as_bytes()).unwrap().with(&edits);
            assert!(after.contains(kept), "{after}");
            let again = Configuration::parse(after.as_bytes()).unwrap();
            assert!(edits.iter().all(|edit| again.get(edit.key).as_ref() == Some(&edit.value)), "{after}");
        }
    }
}
