//! Derives the schema of a resource's file from its option table.

use postroad_client::options::{self, Adding, Field, KeyKind, Rule, Section, SectionValues};
use postroad_cluster::id::Name;
use postroad_host::config::keys::{Key, Kind, List, Schema};

const UNUSED_KEY: Key = name_key("", "", "");

const UNUSED_LIST: List = List { section: "", kind: Kind::Text, name: check_name, example: "", says: "", why: "" };

/// Returns the `name` key, the only key that does not correspond to an option.
pub(in crate::cli) const fn name_key(section: &'static str, example: &'static str, summary: &'static str) -> Key {
    let reason = "commands and logs use this name";
    Key { section, name: "name", kind: Kind::Name, default: None, example, summary, reason }
}

/// Fixed-size storage for a schema's slices, because a constant cannot allocate.
pub(in crate::cli) struct Parts<const CAPACITY: usize> {
    section: &'static str,
    keys: [Key; CAPACITY],
    key_count: usize,
    lists: [List; CAPACITY],
    list_count: usize,
    aliases: [(&'static str, &'static str); CAPACITY],
    alias_count: usize,
}

impl<const CAPACITY: usize> Parts<CAPACITY> {
    /// Collects the keys of `fields`. `section` holds all keys that are not sections themselves.
    pub(in crate::cli) const fn new<R>(section: &'static str, name: Option<Key>, mut fields: &[Field<R>]) -> Self {
        let keys = [UNUSED_KEY; CAPACITY];
        let lists = [UNUSED_LIST; CAPACITY];
        let aliases = [("", ""); CAPACITY];
        let mut parts = Self { section, keys, key_count: 0, lists, list_count: 0, aliases, alias_count: 0 };
        if let Some(name) = name {
            parts.keys[0] = name;
            parts.key_count = 1;
        }
        while let [field, rest @ ..] = fields {
            parts.add(field);
            fields = rest;
        }
        parts
    }

    pub(in crate::cli) const fn schema(&'static self, heading: &'static str) -> Schema {
        Schema {
            keys: self.keys.split_at(self.key_count).0,
            lists: self.lists.split_at(self.list_count).0,
            aliases: self.aliases.split_at(self.alias_count).0,
            heading,
        }
    }

    const fn add<R>(&mut self, field: &Field<R>) {
        let Some(options::Key { name, alias, kind, example, summary, reason, .. }) = field.key else { return };
        if let Some(alias) = alias {
            self.add_alias(alias, name);
        }
        let mut rules = field.rules;
        while let [rule, rest @ ..] = rules {
            if let Rule::ValueAlias(alias, choice) = *rule {
                self.add_alias(alias, choice);
            }
            rules = rest;
        }
        let kind = match kind {
            KeyKind::Text | KeyKind::TextOrNumber | KeyKind::Words | KeyKind::Items => Kind::Text,
            KeyKind::Number(min, max) => Kind::Number { min: min as u64, max: max as u64 },
            KeyKind::Choice(words) => Kind::Choice(words),
            KeyKind::Boolean => Kind::Flag,
            KeyKind::Section(section) => {
                self.lists[self.list_count] = List {
                    section: name,
                    kind: if matches!(section.values, SectionValues::Name) { Kind::Name } else { Kind::Text },
                    name: if let Some(check) = section.name { check } else { check_name },
                    example,
                    says: summary,
                    why: reason,
                };
                self.list_count += 1;
                return;
            }
        };
        self.keys[self.key_count] = Key { section: self.section, name, kind, default: None, example, summary, reason };
        self.key_count += 1;
    }

    const fn add_alias(&mut self, old: &'static str, current: &'static str) {
        self.aliases[self.alias_count] = (old, current);
        self.alias_count += 1;
    }
}

fn check_name(name: &str) -> Result<(), String> {
    name.parse::<Name>().map(drop).map_err(|_| Kind::Name.expected())
}

/// Derives a key for an option that declares none. It is named after the flag, and a `NAME=VALUE` list becomes a
/// section.
pub(super) fn derived_key<R>(field: &Field<R>) -> options::Key {
    let kind = match field.kind {
        options::Kind::Switch | options::Kind::Choice(["on", "off", ..]) => KeyKind::Boolean,
        options::Kind::Choice(words) => KeyKind::Choice(words),
        options::Kind::Text => KeyKind::TextOrNumber,
        options::Kind::Paths => KeyKind::Text,
        options::Kind::List if field.value_name.contains('=') => KeyKind::Section(Section {
            values: if field.value_name.ends_with("=VALUE") { SectionValues::Literal } else { SectionValues::Items },
            entries_max: None,
            name: Some(|name| if name.contains('=') { Err("must not contain =".to_owned()) } else { Ok(()) }),
            join: |name, value| format!("{name}={}", value.trim()),
        }),
        options::Kind::List => KeyKind::Items,
    };
    let help = if let Adding::Required { help, .. } = field.adding { help } else { field.help };
    let meaning = help.split([';', '[']).next().unwrap_or(help).trim_end();
    let key = options::Key::new(field.flag.replace('-', "_").leak(), kind, "", help, meaning);
    if !matches!(kind, KeyKind::Items) {
        return key;
    }
    key.read(|text| Ok(text.replace(',', " ").split_whitespace().map(str::to_owned).collect()))
}
