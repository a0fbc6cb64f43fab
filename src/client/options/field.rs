//! The declaration of one option: its flag, its key in a file, and how it is read from and written to its resource.

use super::Argument;

/// The values of an option, written as its flag takes them. There are none while the option has its default.
pub type Get<R> = fn(&R) -> Vec<String>;

/// Takes one value of a flag. An error says what is wrong with the value.
pub type Set<R> = fn(&mut R, &str) -> Result<(), String>;

/// Says what is wrong with a value.
pub type Check = fn(&str) -> Result<(), String>;

/// Turns the text of a file's key into the values of its flag.
pub type Read = fn(&str) -> Result<Vec<String>, String>;

/// Says in a sentence what a change does, from the resource's name, the old value and the new one. A value that is absent
/// is given as the option's default.
pub type Effect = fn(&str, &str, &str) -> String;

/// A line of `show`, after its label.
pub type Line = (&'static str, String);

/// One option of the resource `R`. [`Field::new`] takes what every option has, and a method of the same name adds each
/// other member.
pub struct Field<R> {
    /// The flag, without its dashes.
    pub flag: &'static str,
    /// Earlier names of the flag. The help hides them.
    pub aliases: &'static [&'static str],
    /// What the help calls the value.
    pub value_name: &'static str,
    pub kind: Kind,
    pub help: &'static str,
    pub rules: &'static [Rule],
    pub get: Get<R>,
    pub set: Set<R>,
    /// Replaces the usual check of a value, which is `set` on an empty resource.
    pub check: Option<Check>,
    /// Removes what a value replaces. It runs for all values of a command before the first of them is set.
    pub displace: Option<fn(&mut R, &str)>,
    /// The value that restores the default.
    pub default: &'static str,
    pub adding: Adding,
    pub effect: Option<Effect>,
    pub removal: Option<Removal<R>>,
    /// Replaces the usual way to take a value back. It gets the resource as it was, and the value that is to go.
    pub clear: Option<fn(&R, &str) -> Option<Argument>>,
    /// Whether the flag applies to this resource.
    pub applies: fn(&R) -> bool,
    pub show: Show<R>,
    pub key: Option<Key>,
    pub parameter: Option<Parameter>,
}

/// How often a flag may be given, and with what.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Once, without a value. `get` and `set` have an empty text for it.
    Switch,
    /// Once, with a value.
    Text,
    /// Once, with one of these words. The help hides an empty word.
    Choice(&'static [&'static str]),
    /// Any number of times, each with a value.
    List,
    /// Any number of times, each with a path on this host. The command reads the files, so `set` is not called.
    Paths,
}

/// What holds for few options.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// The value is empty, or a `HOST:PORT` that others dial. The command checks it, and gives `set` its usual spelling.
    Address,
    /// A value may begin with a hyphen.
    AllowHyphen,
    /// The flag cannot be given with this other flag.
    Conflicts(&'static str),
    /// The value's name lists the choices, so the help does not repeat them.
    HideChoices,
    /// A choice may be written in capitals.
    IgnoreCase,
    /// The value is `NAME=HOST:PORT`, whose address is treated as by [`Rule::Address`].
    NamedAddress,
    /// What is running cannot take the option without a restart.
    NeedsRestart,
    /// Another word for a choice, and that choice.
    ValueAlias(&'static str, &'static str),
}

/// How `add` takes an option.
#[derive(Clone, Copy, Debug)]
pub enum Adding {
    AsInSet,
    /// With its own help, which shows the default.
    Defaulted {
        help: &'static str,
    },
    /// It must be given. The flag has its own help, and perhaps a stricter check.
    Required {
        value_name: &'static str,
        help: &'static str,
        check: Option<Check>,
    },
    /// Only `set` has the flag.
    Never,
}

/// The flag that takes a value away.
pub struct Removal<R> {
    pub flag: &'static str,
    /// What the help calls the value. If it is empty, the flag is a switch that conflicts with its option's flag.
    pub value_name: &'static str,
    pub help: &'static str,
    pub check: Check,
    /// The part of an option's value by which this flag names it.
    pub key: fn(&str) -> &str,
    /// An error continues a sentence that begins with the resource's name, as in "has no variable A".
    pub remove: Set<R>,
}

/// How `show` prints an option.
pub enum Show<R> {
    /// Not at all, or in the line of another option.
    Nothing,
    /// A line with this label for each value.
    Values(&'static str),
    /// The flag and its value, in one line with the other options of this label.
    Part(&'static str),
    Lines(fn(&R) -> Vec<Line>),
}

/// An option's place in the file of its resource.
#[derive(Clone, Copy, Debug)]
pub struct Key {
    pub name: &'static str,
    /// An earlier name of the key.
    pub alias: Option<&'static str>,
    pub kind: KeyKind,
    /// A valid value; for a section, valid lines.
    pub example: &'static str,
    /// What it is, in a sentence.
    pub summary: &'static str,
    /// Why it is there.
    pub reason: &'static str,
    /// Replaces the usual reading, in which the key's text is the flag's only value.
    pub read: Option<Read>,
}

/// The TOML that a key takes.
#[derive(Clone, Copy, Debug)]
pub enum KeyKind {
    Text,
    /// A text, or a whole number without quotes.
    TextOrNumber,
    /// Words that are quoted as in a shell, or a list of them.
    Words,
    /// Items with commas or spaces between them, or a list of them.
    Items,
    /// A whole number from the first to the second.
    Number(u32, u32),
    /// One of these words.
    Choice(&'static [&'static str]),
    /// True or false, for a switch or for a flag that takes `on` and `off`.
    Boolean,
    Section(Section),
}

/// A section of a file whose keys are names that the operator gives.
#[derive(Clone, Copy, Debug)]
pub struct Section {
    pub values: SectionValues,
    /// The most entries, if the file's reader counts them.
    pub entries_max: Option<usize>,
    /// Checks the name of an entry. An error says what it must be. Without a check, it is the name of a resource.
    pub name: Option<Check>,
    /// The flag's value for an entry's name and value.
    pub join: fn(&str, &str) -> String,
}

/// The TOML that the entries of a section take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SectionValues {
    /// The name of another resource.
    Name,
    /// Any single value, as it was written.
    Literal,
    /// Items with spaces between them, or a list of them.
    Items,
}

/// An option's place in the input of an MCP tool.
#[derive(Clone, Copy, Debug)]
pub struct Parameter {
    pub name: &'static str,
    pub kind: ParameterKind,
    pub description: &'static str,
}

/// The JSON that a parameter takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ParameterKind {
    Text,
    Number,
    /// With the flag's values for false and for true.
    Boolean(&'static str, &'static str),
    List,
}

// Derived implementations would require that `R` is `Copy`.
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
