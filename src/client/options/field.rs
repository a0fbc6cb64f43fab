//! Defines [`Field`], which declares one option: its flag, its key in a file, and how to get and set its value.

use super::Argument;

/// Returns an option's values in flag syntax. The list is empty if the option has its default value.
pub type Get<R> = fn(&R) -> Vec<String>;

/// Sets one value of a flag. The error describes why the value is invalid.
pub type Set<R> = fn(&mut R, &str) -> Result<(), String>;

/// Validates a value. The error describes why the value is invalid.
pub type Check = fn(&str) -> Result<(), String>;

/// Converts the text of a key in a file into flag values.
pub type Read = fn(&str) -> Result<Vec<String>, String>;

/// Describes the effect of a change in one sentence, given the resource's name, the old value and the new value. A
/// missing value is passed as the option's default.
pub type Effect = fn(&str, &str, &str) -> String;

/// A line of `show` output: the label and the text.
pub type Line = (&'static str, String);

/// One option of the resource `R`. [`Field::new`] takes the required members, and each optional member has a builder
/// method of the same name.
pub struct Field<R> {
    /// The flag, without its dashes.
    pub flag: &'static str,
    /// Former names of the flag, which are hidden from the help.
    pub aliases: &'static [&'static str],
    /// The placeholder for the value in the help.
    pub value_name: &'static str,
    pub kind: Kind,
    pub help: &'static str,
    pub rules: &'static [Rule],
    pub get: Get<R>,
    pub set: Set<R>,
    /// Overrides the default validation, which calls `set` on an empty resource.
    pub check: Option<Check>,
    /// Removes the existing values that a new value replaces. It runs for all of a command's values before any is set.
    pub displace: Option<fn(&mut R, &str)>,
    /// The value that restores the default.
    pub default: &'static str,
    pub adding: Adding,
    pub effect: Option<Effect>,
    pub removal: Option<Removal<R>>,
    /// Overrides how a value is cleared in an undo. It receives the resource before the change and the value to clear.
    pub clear: Option<fn(&R, &str) -> Option<Argument>>,
    /// Whether the flag applies to this resource.
    pub applies: fn(&R) -> bool,
    pub show: Show<R>,
    pub key: Option<Key>,
    pub parameter: Option<Parameter>,
}

/// How often a flag may be given, and which values it takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Once, without a value. `get` and `set` use an empty string.
    Switch,
    /// Once, with a value.
    Text,
    /// Once, with one of these words. An empty word is hidden from the help.
    Choice(&'static [&'static str]),
    /// Any number of times, each with a value.
    List,
    /// Any number of times, each with a path on this host. The command reads the files, so `set` is not called.
    Paths,
}

/// Special rules that apply to only a few options.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// The value is empty or a `HOST:PORT` that others connect to. The command validates and normalizes it before
    /// `set`.
    Address,
    /// A value may begin with a hyphen.
    AllowHyphen,
    /// The flag conflicts with this other flag.
    Conflicts(&'static str),
    /// The value's name lists the choices, so the help does not repeat them.
    HideChoices,
    /// The choices are case-insensitive.
    IgnoreCase,
    /// The value is `NAME=HOST:PORT`, whose address is treated as by [`Rule::Address`].
    NamedAddress,
    /// Changing the option requires a restart.
    NeedsRestart,
    /// An alias, and the choice that it stands for.
    ValueAlias(&'static str, &'static str),
}

/// How the `add` command accepts an option.
#[derive(Clone, Copy, Debug)]
pub enum Adding {
    AsInSet,
    /// The flag has a separate help text that shows the default.
    Defaulted {
        help: &'static str,
    },
    /// The flag is required. It has a separate help text and, optionally, stricter validation.
    Required {
        value_name: &'static str,
        help: &'static str,
        check: Option<Check>,
    },
    /// Only `set` has the flag.
    Never,
}

/// The flag that removes a value, such as `--no-env`.
pub struct Removal<R> {
    pub flag: &'static str,
    /// The placeholder for the value in the help. If it is empty, the flag is a switch that conflicts with the option's
    /// own flag.
    pub value_name: &'static str,
    pub help: &'static str,
    pub check: Check,
    /// Extracts the part of an option's value that identifies it to this flag.
    pub key: fn(&str) -> &str,
    /// Removes the value. The error message follows the resource's name, as in "has no variable A".
    pub remove: Set<R>,
}

/// How `show` prints an option.
pub enum Show<R> {
    /// Not at all, or as part of another option's line.
    Nothing,
    /// A line with this label for each value.
    Values(&'static str),
    /// The flag and its value, on one line with the other options that have this label.
    Part(&'static str),
    Lines(fn(&R) -> Vec<Line>),
}

/// The key that sets an option in the resource's file.
#[derive(Clone, Copy, Debug)]
pub struct Key {
    pub name: &'static str,
    /// A former name of the key.
    pub alias: Option<&'static str>,
    pub kind: KeyKind,
    /// An example value, or example lines for a section.
    pub example: &'static str,
    /// A one-sentence description.
    pub summary: &'static str,
    /// Why the key exists.
    pub reason: &'static str,
    /// Overrides the default conversion, which uses the key's text as the flag's only value.
    pub read: Option<Read>,
}

/// The TOML type of a key.
#[derive(Clone, Copy, Debug)]
pub enum KeyKind {
    Text,
    /// A string or an unquoted integer.
    TextOrNumber,
    /// A string of shell-quoted words, or a list of words.
    Words,
    /// A string of items separated by commas or spaces, or a list of items.
    Items,
    /// An integer in this inclusive range.
    Number(u32, u32),
    /// One of these words.
    Choice(&'static [&'static str]),
    /// True or false, for a switch or for a flag that takes `on` and `off`.
    Boolean,
    Section(Section),
}

/// A section of a file whose keys are chosen by the operator.
#[derive(Clone, Copy, Debug)]
pub struct Section {
    pub values: SectionValues,
    /// The maximum number of entries, if the file parser enforces one.
    pub entries_max: Option<usize>,
    /// Validates the name of an entry. The error describes the expected form. By default, it must be a resource name.
    pub name: Option<Check>,
    /// Builds the flag's value from an entry's name and value.
    pub join: fn(&str, &str) -> String,
}

/// The TOML type of a section's entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SectionValues {
    /// The name of another resource.
    Name,
    /// Any scalar value, exactly as written.
    Literal,
    /// A string of space-separated items, or a list of items.
    Items,
}

/// The MCP tool parameter that sets an option.
#[derive(Clone, Copy, Debug)]
pub struct Parameter {
    pub name: &'static str,
    pub kind: ParameterKind,
    pub description: &'static str,
}

/// The JSON type of a parameter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ParameterKind {
    Text,
    Number,
    /// A boolean, with the flag values that correspond to false and true.
    Boolean(&'static str, &'static str),
    List,
}

// Deriving these traits would require `R: Copy`.
macro_rules! copy_for_any_resource {
    ($($name:ident),*) => {$(
        impl<R> Clone for $name<R> {
            fn clone(&self) -> Self {
                *self
            }
        }

        impl<R> Copy for $name<R> {}
    )*};
}

copy_for_any_resource!(Field, Removal, Show);

#[allow(clippy::return_self_not_must_use, reason = "tables are constants, where no result can be dropped")]
impl<R> Field<R> {
    pub const fn new(
        flag: &'static str,
        value_name: &'static str,
        kind: Kind,
        help: &'static str,
        get: Get<R>,
        set: Set<R>,
    ) -> Self {
        Self {
            flag,
            aliases: &[],
            value_name,
            kind,
            help,
            rules: &[],
            get,
            set,
            check: None,
            displace: None,
            default: "",
            adding: Adding::AsInSet,
            effect: None,
            removal: None,
            clear: None,
            applies: |_| true,
            show: Show::Nothing,
            key: None,
            parameter: None,
        }
    }

    pub const fn aliases(self, aliases: &'static [&'static str]) -> Self {
        Self { aliases, ..self }
    }

    pub const fn rules(self, rules: &'static [Rule]) -> Self {
        Self { rules, ..self }
    }

    pub const fn check(self, check: Check) -> Self {
        Self { check: Some(check), ..self }
    }

    pub const fn displace(self, displace: fn(&mut R, &str)) -> Self {
        Self { displace: Some(displace), ..self }
    }

    pub const fn default(self, default: &'static str) -> Self {
        Self { default, ..self }
    }

    pub const fn adding(self, adding: Adding) -> Self {
        Self { adding, ..self }
    }

    pub const fn effect(self, effect: Effect) -> Self {
        Self { effect: Some(effect), ..self }
    }

    pub const fn removal(self, removal: Removal<R>) -> Self {
        Self { removal: Some(removal), ..self }
    }

    pub const fn clear(self, clear: fn(&R, &str) -> Option<Argument>) -> Self {
        Self { clear: Some(clear), ..self }
    }

    pub const fn applies(self, applies: fn(&R) -> bool) -> Self {
        Self { applies, ..self }
    }

    pub const fn show(self, show: Show<R>) -> Self {
        Self { show, ..self }
    }

    pub const fn key(self, key: Key) -> Self {
        Self { key: Some(key), ..self }
    }

    pub const fn parameter(self, name: &'static str, kind: ParameterKind, description: &'static str) -> Self {
        Self { parameter: Some(Parameter { name, kind, description }), ..self }
    }
}

#[allow(clippy::return_self_not_must_use, reason = "tables are constants, where no result can be dropped")]
impl Key {
    pub const fn new(
        name: &'static str,
        kind: KeyKind,
        example: &'static str,
        summary: &'static str,
        reason: &'static str,
    ) -> Self {
        Self { name, alias: None, kind, example, summary, reason, read: None }
    }

    pub const fn alias(self, alias: &'static str) -> Self {
        Self { alias: Some(alias), ..self }
    }

    pub const fn read(self, read: Read) -> Self {
        Self { read: Some(read), ..self }
    }
}
