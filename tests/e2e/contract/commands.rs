//! The contract for commands and their flags, arguments, values and environment variables.

use clap::CommandFactory as _;
use postroad::cli::Cli;
use postroad_test_support::tour::Program;

use super::lines::{self, Lines};

/// Adds a command of this build under one of its names. An alias counts as a name, even though the help hides it.
fn of_parser(name: &str, command: &clap::Command, found: &mut Lines) {
    found.add(name, "command");
    // The demo's hidden flags only exist for its tests.
    let is_promised = |argument: &&clap::Arg| !(argument.is_hide_set() && name.starts_with("postroad demo"));
    let is_inherited = |argument: &&clap::Arg| argument.is_global_set() && name != "postroad";
    for argument in command
        .get_arguments()
        .filter(is_promised)
        .filter(|argument| !is_inherited(argument) && argument.get_id() != "help")
    {
        let longs = argument.get_long().into_iter().chain(argument.get_all_aliases().unwrap_or_default());
        let shorts = argument.get_short().into_iter().chain(argument.get_all_short_aliases().unwrap_or_default());
        let place = argument.get_index().map(|place| format!("argument {place}"));
        let takes_value = argument.get_action().takes_values();
        let possible = if takes_value { argument.get_possible_values() } else { Vec::new() };
        let values: Vec<&str> = possible.iter().flat_map(clap::builder::PossibleValue::get_name_and_aliases).collect();
        let variable = argument.get_env().and_then(|variable| variable.to_str());
        for spelling in
            longs.map(|long| format!("--{long}")).chain(shorts.map(|short| format!("-{short}"))).chain(place)
        {
            add_argument(&format!("{name} {spelling}"), takes_value, &values, variable, found);
        }
    }
    for child in command.get_subcommands() {
        for word in std::iter::once(child.get_name()).chain(child.get_all_aliases()) {
            of_parser(&format!("{name} {word}"), child, found);
        }
    }
}

fn add_argument(name: &str, takes_value: bool, values: &[&str], variable: Option<&str>, found: &mut Lines) {
    found.add(name, if takes_value { "takes a value" } else { "switch" });
    for value in values {
        found.add(format!("{name} {value}"), "value");
    }
    if let Some(variable) = variable {
        found.add(format!("{name} ${variable}"), "variable");
    }
}

/// Adds a command of another release by parsing its help output.
fn of_help(program: &Program, words: &[&str], found: &mut Lines) {
    let name = [&["postroad"], words].concat().join(" ");
    found.add(&name, "command");
    let help = String::from_utf8(program.command(words).arg("-h").output().unwrap().stdout).unwrap();
    for (heading, text) in help.split("\n\n").filter_map(|section| section.split_once(":\n")) {
        // An entry starts within the first seven columns, and its continuation lines are indented further.
        let mut entries: Vec<String> = Vec::new();
        for line in text.lines() {
            match entries.last_mut().filter(|_| line.starts_with("       ")) {
                Some(entry) => entry.extend([" ", line.trim()]),
                None => entries.push(line.trim().to_owned()),
            }
        }
        for (index, entry) in entries.iter().enumerate() {
            let parts: Vec<&str> = entry.split([' ', ',']).filter(|part| !part.is_empty()).collect();
            let flags: Vec<&str> = parts.iter().copied().take_while(|part| part.starts_with('-')).collect();
            let noted = |key: &str| entry.split_once(key).and_then(|(_, rest)| rest.split([']', '=']).next());
            let values: Vec<&str> = noted("[possible values: ").map_or_default(|list| list.split(", ").collect());
            let takes_value = parts[flags.len()].starts_with(['<', '[']);
            match heading {
                "Commands" => of_help(program, &[words, &parts[..1]].concat(), found),
                // Later releases list their commands in groups.
                _ if words.is_empty() && !help.contains("\nCommands:\n") && flags.is_empty() => {
                    of_help(program, &parts[..1], found);
                }
                "Arguments" => add_argument(&format!("{name} argument {}", index + 1), true, &values, None, found),
                "Global flags" if !words.is_empty() => {}
                _ if flags.contains(&"--help") => {}
                _ => {
                    for flag in flags {
                        add_argument(&format!("{name} {flag}"), takes_value, &values, noted("[env: "), found);
                    }
                }
            }
        }
    }
}

#[test]
fn commands_and_flags_are_backward_compatible() {
    let mut found = Lines::default();
    if let Some(program) = super::other_program() {
        of_help(&program, &[], &mut found);
    } else {
        let mut root = Cli::command();
        root.build();
        of_parser("postroad", &root, &mut found);
    }
    lines::hold_all("commands.txt", &found);
}
