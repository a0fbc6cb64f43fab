//! Derives each form's inputs from the command-line definition, which includes the option tables of workloads and
//! links. A form therefore has the same choices as its command.

use std::{collections::BTreeMap, sync::OnceLock, thread};

use clap::{Arg, ArgAction, Command};
use postroad_host::output::errors::Failure;

use super::{
    catalog::{OPERATIONS, Operation},
    labels::{self, Label},
};

/// Builds the command-line definition. It is injected because only the top-level crate knows it.
static COMMAND_LINE: OnceLock<fn() -> Command> = OnceLock::new();

/// The descriptions by operation ID. They are built for the first form, so a read-only console uses no memory for them.
static DESCRIPTIONS: OnceLock<BTreeMap<&'static str, Description>> = OnceLock::new();

/// The stack size of a main thread, where the definition is normally built. Unoptimized builds overflow a smaller
/// stack.
const STACK_BYTES: usize = 8 << 20;

/// An operation's description and inputs, taken from the command-line definition.
#[derive(Clone, Debug, Default)]
pub(crate) struct Description {
    pub(crate) about: String,
    pub(crate) inputs: Vec<Input>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Input {
    pub(crate) id: &'static str,
    /// `None` for a positional argument.
    pub(crate) flag: Option<String>,
    pub(crate) label: Label,
    pub(crate) kind: InputKind,
    pub(crate) is_required: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum InputKind {
    #[default]
    Text,
    Switch,
    Choice(Vec<String>),
    Node,
    /// An ordered list of nodes.
    Nodes,
    /// Space-separated values.
    Words,
}

/// Registers Postroad's command line with the console. Until this is called, the console runs no commands.
pub fn describe_commands_by(command_line: fn() -> Command) {
    COMMAND_LINE.get_or_init(|| command_line);
}

pub(super) fn check_program() -> Result<fn() -> Command, Failure> {
    COMMAND_LINE.get().copied().ok_or_else(|| {
        Failure::refused("CONSOLE_READ_ONLY", "the program that serves this console cannot run commands")
            .hint("Use the console of a node that postroad runs")
    })
}

pub(crate) fn describe(operation: &Operation) -> Result<&'static Description, Failure> {
    let descriptions = if let Some(descriptions) = DESCRIPTIONS.get() {
        descriptions
    } else {
        let described = describe_all(check_program()?)?;
        DESCRIPTIONS.get_or_init(|| described)
    };
    descriptions.get(operation.id).ok_or_else(|| Failure::usage(format!("there is no command {}", operation.command)))
}

fn describe_all(command_line: fn() -> Command) -> Result<BTreeMap<&'static str, Description>, Failure> {
    let work = move || {
        let root = command_line();
        let mut descriptions = BTreeMap::new();
        for operation in OPERATIONS {
            if let Some(command) = find_command(&root, operation.command) {
                descriptions.insert(operation.id, description(operation, command));
            }
        }
        descriptions
    };
    let spawned = thread::Builder::new().stack_size(STACK_BYTES).spawn(work);
    let described = spawned.ok().and_then(|thread| thread.join().ok());
    described.ok_or_else(|| Failure::failed("NO_RUNTIME", "could not read the command definitions"))
}

fn find_command<'a>(root: &'a Command, words: &str) -> Option<&'a Command> {
    words.split(' ').try_fold(root, |command, word| command.find_subcommand(word))
}

fn find_argument<'a>(command: &'a Command, id: &str) -> Option<&'a Arg> {
    command.get_arguments().find(|argument| argument.get_id() == id)
}

fn find_flag<'a>(command: &'a Command, flag: &str) -> Option<&'a Arg> {
    command.get_arguments().find(|argument| argument.get_long() == flag.strip_prefix("--"))
}

fn description(operation: &Operation, command: &Command) -> Description {
    // If the operation always passes a flag, that flag's help describes it best.
    let flag_help = operation.flags.first().and_then(|flag| find_flag(command, flag)?.get_help());
    let about = match operation.about {
        "" => flag_help.or(command.get_about()).map_or_default(ToString::to_string),
        own => own.to_owned(),
    };
    let mut inputs = Vec::new();
    for id in operation.fields {
        let Some(argument) = find_argument(command, id) else { continue };
        let value_name = argument.get_value_names().and_then(<[_]>::first).map_or_default(ToString::to_string);
        inputs.push(Input {
            id,
            flag: argument.get_long().map(str::to_owned),
            label: labels::find(operation, id).unwrap_or(Label { text: id, ..Label::default() }),
            kind: kind(argument, &value_name),
            is_required: argument.is_required_set() || operation.needs.contains(id),
        });
    }
    Description { about, inputs }
}

fn kind(argument: &Arg, value_name: &str) -> InputKind {
    let mut choices = Vec::new();
    for value in argument.get_possible_values() {
        if !value.is_hide_set() && !value.get_name().is_empty() {
            choices.push(value.get_name().to_owned());
        }
    }
    match (argument.get_action(), value_name) {
        (ArgAction::SetTrue, _) => InputKind::Switch,
        (ArgAction::Append, "NODE") => InputKind::Nodes,
        (ArgAction::Append, _) => InputKind::Words,
        (_, "NODE") => InputKind::Node,
        _ if choices.is_empty() => InputKind::Text,
        _ => InputKind::Choice(choices),
    }
}

/// The commands, flags and arguments that operations refer to but that this command line does not define.
pub fn missing_arguments(root: &Command) -> Vec<String> {
    let mut missing = Vec::new();
    for operation in OPERATIONS {
        let own = (operation.command, operation.flags, operation.fields);
        let preview = operation.preview.map(|preview| (preview.command, preview.flags, preview.fields));
        for (words, flags, fields) in [own].into_iter().chain(preview) {
            let Some(command) = find_command(root, words) else {
                missing.push(words.to_owned());
                continue;
            };
            let flags = flags.iter().filter(|flag| find_flag(command, flag).is_none());
            let fields = fields.iter().filter(|id| find_argument(command, id).is_none());
            missing.extend(flags.chain(fields).map(|name| format!("{words}: {name}")));
        }
    }
    missing
}
