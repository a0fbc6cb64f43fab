//! Declarative option tables for resources. Each resource has one table of [`Field`]s, which drives applying changes,
//! exports, diffs, undo commands and the output of `show`. Values are strings in command-line syntax.

pub mod balancer;
mod field;
pub mod link;
pub mod server;
pub mod workload;

use std::path::{Path, PathBuf};

use postroad_cluster::{
    id::Name,
    printable::{printable, shell_word},
};

pub use self::field::{
    Adding, Check, Effect, Field, Get, Key, KeyKind, Kind, Line, Parameter, ParameterKind, Read, Removal, Rule,
    Section, SectionValues, Set, Show,
};

/// The flags and values provided on the command line or in a file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Given {
    texts: Vec<(String, String)>,
    paths: Vec<(String, PathBuf)>,
}

impl Given {
    /// Adds a value for a flag. A switch has an empty value.
    pub fn push(&mut self, flag: &str, value: String) {
        self.texts.push((flag.to_owned(), value));
    }

    pub fn push_path(&mut self, flag: &str, path: PathBuf) {
        self.paths.push((flag.to_owned(), path));
    }

    /// Removes the values of a [`Kind::Paths`] flag.
    pub fn remove_paths(&mut self, flag: &str) {
        self.paths.retain(|(name, _)| name != flag);
    }

    pub fn is_empty(&self) -> bool {
        self.texts.is_empty() && self.paths.is_empty()
    }

    pub fn has(&self, flag: &str) -> bool {
        self.one(flag).is_some() || !self.paths(flag).is_empty()
    }

    /// The value of a flag that cannot be repeated.
    pub fn one(&self, flag: &str) -> Option<&str> {
        self.values(flag).pop()
    }

    /// The values of a flag, in the order in which they were given.
    pub fn values(&self, flag: &str) -> Vec<&str> {
        self.texts.iter().filter(|(name, _)| name == flag).map(|(_, value)| value.as_str()).collect()
    }

    /// The values of a [`Kind::Paths`] flag, in the order in which they were given.
    pub fn paths(&self, flag: &str) -> Vec<&Path> {
        self.paths.iter().filter(|(name, _)| name == flag).map(|(_, path)| path.as_path()).collect()
    }
}

/// A command-line argument: a flag with one value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Argument {
    pub flag: &'static str,
    /// `None` for a switch.
    pub value: Option<String>,
}

impl Argument {
    pub fn new(flag: &'static str, value: &str) -> Self {
        Self { flag, value: Some(value.to_owned()) }
    }

    /// The value, which is empty for a switch.
    pub fn text(&self) -> &str {
        self.value.as_deref().unwrap_or_default()
    }

    /// The argument, quoted for a shell and with a leading space.
    pub fn written(&self) -> String {
        let flag = self.flag;
        match self.value.as_deref() {
            None => format!(" --{flag}"),
            Some("") => format!(" --{flag}="),
            // As a separate word, the value would be parsed as the next flag.
            Some(value) if value.starts_with('-') => format!(" --{flag}={}", shell_word(value)),
            Some(value) => format!(" --{flag} {}", shell_word(value)),
        }
    }
}

/// The difference between two versions of a resource.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Difference {
    /// The values that only the earlier version has.
    pub gone: Vec<Argument>,
    /// The values that only the later version has.
    pub new: Vec<Argument>,
}

impl<R> Field<R> {
    /// Validates a value. The error describes the problem.
    pub fn validate(&self, value: &str) -> Result<(), String>
    where
        R: Default,
    {
        self.check.map_or_else(|| (self.set)(&mut R::default(), value), |check| check(value))
    }

    /// The arguments that reproduce this option's value on a new resource.
    pub fn export(&self, resource: &R) -> Vec<Argument> {
        let argument = |value| Argument { flag: self.flag, value: (self.kind != Kind::Switch).then_some(value) };
        (self.get)(resource).into_iter().map(argument).collect()
    }

    /// The values that `one` has and `other` does not.
    pub fn only_in(&self, one: &R, other: &R) -> Vec<Argument> {
        let mut values = self.export(one);
        let others = self.export(other);
        values.retain(|value| !others.contains(value));
        values
    }

    /// The arguments that remove the values added by a change. No argument is needed if restoring the earlier value
    /// overwrites the added value.
    pub fn clearing(&self, before: &R, after: &R) -> Vec<Argument> {
        let earlier = (self.get)(before);
        let clear = |value: &str| match (self.clear, self.removal) {
            (Some(clear), _) => clear(before, value),
            (None, Some(Removal { flag, value_name: "", .. })) => Some(Argument { flag, value: None }),
            (None, Some(Removal { flag, key, .. })) => {
                earlier.iter().all(|old| key(old) != key(value)).then(|| Argument::new(flag, key(value)))
            }
            (None, None) => earlier.is_empty().then(|| Argument::new(self.flag, self.default)),
        };
        self.only_in(after, before).iter().filter_map(|added| clear(added.text())).collect()
    }
}

/// Sets the given values in table order.
///
/// # Errors
///
/// Returns a message that identifies the flag with the first invalid value.
pub fn apply<R>(fields: &[Field<R>], given: &Given, resource: &mut R) -> Result<(), String> {
    set_given(fields, given, resource)
        .map_err(|InvalidValue { flag, reason }| format!("invalid value for --{flag}: {reason}"))
}

/// A value that its option rejected.
struct InvalidValue {
    flag: &'static str,
    reason: String,
}

/// Like [`apply`], but returns the unformatted reason, for tables whose error messages are complete sentences.
fn set_given<R>(fields: &[Field<R>], given: &Given, resource: &mut R) -> Result<(), InvalidValue> {
    for field in fields {
        let values = given.values(field.flag);
        if let Some(displace) = field.displace {
            for value in &values {
                displace(resource, value);
            }
        }
        for value in values {
            (field.set)(resource, value).map_err(|reason| InvalidValue { flag: field.flag, reason })?;
        }
    }
    Ok(())
}

/// Applies the given removal flags in table order.
///
/// # Errors
///
/// Returns the error of the first [`Removal::remove`] that fails.
pub fn remove<R>(fields: &[Field<R>], given: &Given, resource: &mut R) -> Result<(), String> {
    for removal in fields.iter().filter_map(|field| field.removal) {
        for value in given.values(removal.flag) {
            (removal.remove)(resource, value)?;
        }
    }
    Ok(())
}

/// The arguments that describe a resource, omitting defaults.
pub fn export<R>(fields: &[Field<R>], resource: &R) -> Vec<Argument> {
    let mut arguments = Vec::new();
    for field in fields {
        arguments.append(&mut field.export(resource));
    }
    arguments
}

pub fn difference<R>(fields: &[Field<R>], before: &R, after: &R) -> Difference {
    let mut difference = Difference::default();
    for field in fields {
        difference.gone.append(&mut field.only_in(before, after));
        difference.new.append(&mut field.only_in(after, before));
    }
    difference
}

/// The arguments that turn `after` back into `before`, option by option.
pub fn undo<R>(fields: &[Field<R>], before: &R, after: &R) -> Vec<Argument> {
    let mut arguments = Vec::new();
    for field in fields {
        arguments.append(&mut field.only_in(before, after));
        arguments.append(&mut field.clearing(before, after));
    }
    arguments
}

/// The lines that `show` prints for a resource.
pub fn lines<R>(fields: &[Field<R>], resource: &R) -> Vec<Line> {
    let mut lines: Vec<Line> = Vec::new();
    for field in fields {
        for value in (field.get)(resource) {
            match (field.show, lines.last_mut()) {
                (Show::Values(label), _) => lines.push((label, printable(&value).into_owned())),
                (Show::Part(_), _) if value == field.default => {}
                (Show::Part(label), Some((last, text))) if *last == label => {
                    text.extend([", ", field.flag, " ", &value]);
                }
                (Show::Part(label), _) => lines.push((label, format!("{} {value}", field.flag))),
                (Show::Nothing | Show::Lines(_), _) => {}
            }
        }
        if let Show::Lines(show) = field.show {
            lines.append(&mut show(resource));
        }
    }
    lines
}

/// The total number of options in these groups.
const fn count<R>(groups: &[&[Field<R>]]) -> usize {
    match groups {
        [] => 0,
        [first, rest @ ..] => first.len() + count(rest),
    }
}

/// Concatenates groups of options into one table.
const fn joined<R, const N: usize>(mut groups: &[&[Field<R>]]) -> [Field<R>; N] {
    let mut fields = [groups[0][0]; N];
    let mut count = 0;
    while let [group, rest @ ..] = groups {
        fields.split_at_mut(count).1.split_at_mut(group.len()).0.copy_from_slice(group);
        groups = rest;
        count += group.len();
    }
    fields
}

fn check_name(text: &str) -> Result<(), String> {
    text.parse::<Name>().map(drop).map_err(|error| error.to_string())
}

/// The name in `NAME=ADDRESS`.
fn key_of_pair(text: &str) -> &str {
    text.rsplit_once('=').map_or(text, |(name, _)| name)
}

/// Reorders a table. `order` lists flags, and contains one `*` that stands for all unlisted flags.
pub const fn arranged<R, const N: usize>(fields: &[Field<R>; N], order: &[&str]) -> [Field<R>; N] {
    // These are `while` loops because file schemas are built in const context.
    let mut arranged = *fields;
    let mut count = 0;
    let mut position = 0;
    while position < order.len() {
        let is_rest = is_same(order[position], "*");
        let mut index = 0;
        while index < N {
            let flag = fields[index].flag;
            if is_same(order[position], flag) || (is_rest && !is_among(flag, order)) {
                arranged[count] = fields[index];
                count += 1;
            }
            index += 1;
        }
        position += 1;
    }
    assert!(count == N, "the order must list every option");
    arranged
}

const fn is_among(flag: &str, flags: &[&str]) -> bool {
    matches!(flags, [first, rest @ ..] if is_same(flag, first) || is_among(flag, rest))
}

/// Compares flags in const context, where `==` is not available. Ignoring case is harmless because flags are lowercase.
const fn is_same(one: &str, other: &str) -> bool {
    one.eq_ignore_ascii_case(other)
}
