//! Builds clap arguments from an option table, and collects their parsed values.

pub(super) mod file;
pub(super) mod verbs;

use std::{any::TypeId, marker::PhantomData, ops::Deref, path::PathBuf, sync::Arc};

use clap::{
    Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches,
    builder::{PossibleValue, PossibleValuesParser, TypedValueParser as _, ValueParser},
};
use postroad_client::options::{Field, Given, Kind, Rule};

/// The options of a subcommand.
pub(super) trait Table {
    /// Returns the arguments in the order that the help lists them.
    fn arguments() -> Vec<Arg>;
}

/// The parsed values of a table's arguments, for use with `#[command(flatten)]`.
#[derive(Debug)]
pub(super) struct Parsed<T>(Given, PhantomData<T>);

impl<T> Deref for Parsed<T> {
    type Target = Given;

    fn deref(&self) -> &Given {
        &self.0
    }
}

impl<T: Table> Args for Parsed<T> {
    fn augment_args(command: Command) -> Command {
        command.args(T::arguments())
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl<T: Table> FromArgMatches for Parsed<T> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self(given(&T::arguments(), matches), PhantomData))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|parsed| *self = parsed)
    }
}

/// Builds the argument for an option. Its id is the flag name.
pub(super) fn argument<R: Default + 'static>(field: &Field<R>) -> Arg {
    let field = *field;
    let check = move |value: &str| field.validate(value);
    let argument = flag(field.flag, field.value_name, field.kind, field.rules, Arc::new(check));
    argument.help(field.help).aliases(field.aliases)
}

/// Builds the argument that removes an option's values, if the option has one.
pub(super) fn removal<R>(field: &Field<R>) -> Option<Arg> {
    let removal = field.removal?;
    let (kind, rules) = match removal.value_name {
        "" => (Kind::Switch, &[Rule::Conflicts(field.flag)][..]),
        _ => (Kind::List, &[][..]),
    };
    Some(flag(removal.flag, removal.value_name, kind, rules, Arc::new(removal.check)).help(removal.help))
}

/// A value check. It is a trait object so that clap's parser is monomorphized only once for all tables.
type Check = Arc<dyn Fn(&str) -> Result<(), String> + Send + Sync>;

fn flag(name: &'static str, value_name: &'static str, kind: Kind, rules: &[Rule], check: Check) -> Arg {
    let text = ValueParser::new(move |value: &str| check(value).map(|()| value.to_owned()));
    let named = Arg::new(name).long(name);
    let valued = |action: ArgAction, parser: ValueParser| {
        named.clone().value_name(value_name).action(action).value_parser(parser)
    };
    let mut argument = match kind {
        Kind::Switch => named.clone().action(ArgAction::SetTrue),
        Kind::Text => valued(ArgAction::Set, text),
        Kind::Choice(words) => valued(ArgAction::Set, choice(words, rules)),
        Kind::List => valued(ArgAction::Append, text),
        Kind::Paths => valued(ArgAction::Append, ValueParser::path_buf()),
    };
    for rule in rules {
        argument = match *rule {
            Rule::AllowHyphen => argument.allow_hyphen_values(true),
            Rule::Conflicts(other) => argument.conflicts_with(other),
            Rule::HideChoices => argument.hide_possible_values(true),
            Rule::IgnoreCase => argument.ignore_case(true),
            Rule::Address | Rule::NamedAddress | Rule::NeedsRestart | Rule::ValueAlias(..) => argument,
        };
    }
    argument
}

/// Builds a parser that accepts one of `words` or an alias, and returns the canonical spelling.
fn choice(words: &'static [&'static str], rules: &[Rule]) -> ValueParser {
    let mut values = Vec::new();
    for word in words {
        let mut value = PossibleValue::new(word).hide(word.is_empty());
        for rule in rules {
            if let Rule::ValueAlias(alias, meant) = rule
                && meant == word
            {
                value = value.alias(alias);
            }
        }
        values.push(value);
    }
    ValueParser::new(PossibleValuesParser::new(values.clone()).map(move |text| {
        let meant = values.iter().find(|value| value.matches(&text, true));
        meant.expect("clap accepts only the possible values").get_name().to_owned()
    }))
}

fn given(arguments: &[Arg], matches: &ArgMatches) -> Given {
    let mut given = Given::default();
    for argument in arguments {
        let flag = argument.get_id().as_str();
        if !argument.get_action().takes_values() {
            if matches.get_flag(flag) {
                given.push(flag, String::new());
            }
        } else if argument.get_value_parser().type_id() == TypeId::of::<PathBuf>() {
            for path in matches.get_many::<PathBuf>(flag).into_iter().flatten() {
                given.push_path(flag, path.clone());
            }
        } else {
            for value in matches.get_many::<String>(flag).into_iter().flatten() {
                given.push(flag, value.clone());
            }
        }
    }
    given
}
