//! The schema of a workload's file, which follows from the table of its options.

use postroad_client::options::{
    self, Field, KeyKind, Rule, SectionValues, arranged,
    workload::{FILE_ORDER, TABLE},
};
use postroad_cluster::id::Name;
use postroad_host::config::keys::{Key, Kind, List, Schema};

/// What such a file may contain.
pub const SCHEMA: Schema = Schema {
    keys: PARTS.keys.split_at(PARTS.key_count).0,
    lists: PARTS.lists.split_at(PARTS.list_count).0,
    aliases: PARTS.aliases.split_at(PARTS.alias_count).0,
    heading: "# A workload. Every key is listed with its default, or with an example if it has none. Remove the # \
              before a\n\
              # key to change it. Only name, on, and one of run, image and compose are required. Apply the file as \
              often as\n\
              # you like: postroad workload apply FILE\n",
};

/// The section of all keys that are not sections themselves.
pub(super) const SECTION: &str = "workload";

/// The one key that is no option.
const NAME: Key = Key {
    section: SECTION,
    name: "name",
    kind: Kind::Name,
    default: None,
    example: "api",
    summary: "The workload's name. It is required.",
    reason: "commands and logs use this name",
};

const UNUSED: List = List { section: "", kind: Kind::Text, name: check_name, example: "", says: "", why: "" };

const ROOM: usize = TABLE.len() + 1;

/// The schema's slices, each at the beginning of an array. A constant cannot allocate.
struct Parts {
    keys: [Key; ROOM],
    key_count: usize,
    lists: [List; ROOM],
    list_count: usize,
    aliases: [(&'static str, &'static str); ROOM],
    alias_count: usize,
}

static PARTS: Parts = {
    let (keys, lists, aliases) = ([NAME; ROOM], [UNUSED; ROOM], [("", ""); ROOM]);
    let mut parts = Parts { keys, key_count: 1, lists, list_count: 0, aliases, alias_count: 0 };
    let (fields, mut index) = (arranged(&TABLE, FILE_ORDER), 0);
    while index < fields.len() {
        parts.add(&fields[index]);
        index += 1;
    }
    parts
};

impl Parts {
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
        self.keys[self.key_count] = Key { section: SECTION, name, kind, default: None, example, summary, reason };
        self.key_count += 1;
    }

    const fn add_alias(&mut self, old: &'static str, present: &'static str) {
        self.aliases[self.alias_count] = (old, present);
        self.alias_count += 1;
    }
}

fn check_name(name: &str) -> Result<(), String> {
    name.parse::<Name>().map(drop).map_err(|_| Kind::Name.expected())
}
