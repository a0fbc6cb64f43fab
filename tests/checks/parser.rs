//! The real CLI parser, built once. Building it takes far longer than parsing, and the checks parse thousands of commands.

use std::{cell::RefCell, sync::LazyLock};

use clap::{Command, CommandFactory, FromArgMatches};
use postroad::cli::Cli;

pub(crate) static ROOT: LazyLock<Command> = LazyLock::new(Cli::command);

thread_local! {
    static PARSER: RefCell<Command> = RefCell::new(Cli::command());
}

/// Parses the arguments that follow `postroad`.
pub(crate) fn parse<'a>(arguments: impl IntoIterator<Item = &'a str>) -> Result<Cli, clap::Error> {
    let words = ["postroad"].into_iter().chain(arguments);
    let matches = PARSER.with_borrow_mut(|parser| parser.try_get_matches_from_mut(words))?;
    Cli::from_arg_matches(&matches)
}
