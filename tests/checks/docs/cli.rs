//! Generates `docs/reference/cli.md` from the CLI definition.

use clap::{Arg, Command, CommandFactory};
use postroad::cli::Cli;
use postroad_cluster::refusal::Kind;

use super::page::{Page, anchor, prose, sentence};

const EXIT_STATUSES: [(Kind, &str); 5] = [
    (Kind::Failed, "The command failed. For `postroad status`, something is broken."),
    (Kind::Usage, "The command line is invalid."),
    (Kind::Refused, "The request was rejected, or the resource was not found."),
    (Kind::Unreachable, "The node, the control plane or another peer cannot be reached."),
    (Kind::TimedOut, "The request timed out. A change may or may not have been made."),
];

fn visible(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|child| !child.is_hide_set())
}

fn full_name(command: &Command) -> &str {
    command.get_bin_name().expect("the command was built")
}

fn list(page: &mut Page, parent: &Command) {
    let row = |child: &Command| {
        let about = child.get_about().map_or_default(ToString::to_string);
        [format!("[`{}`](#{})", child.get_name(), anchor(full_name(child))), sentence(&prose(&about))]
    };
    page.table(["Command", "Purpose"], visible(parent).map(row));
}

/// An argument as it is typed.
fn spelling(argument: &Arg) -> String {
    let values = match argument.get_value_names() {
        _ if !argument.get_action().takes_values() => Vec::new(),
        Some(names) => names.iter().map(ToString::to_string).collect(),
        None => vec![argument.get_id().as_str().to_uppercase()],
    };
    let long = argument.get_long().map(|long| format!("--{long}"));
    let short = argument.get_short().map_or_default(|short| format!("`-{short}`, "));
    format!("{short}`{}`", long.into_iter().chain(values).collect::<Vec<_>>().join(" "))
}

fn row(argument: &Arg) -> [String; 3] {
    let help = argument.get_long_help().or(argument.get_help()).map_or_default(ToString::to_string);
    // If clap does not apply a default itself, the default is written in the help text.
    let (help, described) = help.trim_end().split_once(" [default: ").unwrap_or((help.as_str(), ""));
    let mut default = prose(described.strip_suffix(']').unwrap_or(described));
    let mut meaning = vec![sentence(&prose(help))];
    if argument.get_action().takes_values() {
        default.extend(argument.get_default_values().iter().map(|value| format!("`{}`", value.display())));
        let choices = argument.get_possible_values();
        let choices: Vec<_> = choices
            .iter()
            .filter(|choice| !choice.is_hide_set())
            .map(|choice| format!("`{}`", choice.get_name()))
            .collect();
        meaning.extend((!choices.is_empty()).then(|| format!("Values: {}.", choices.join(", "))));
    }
    meaning.extend(argument.get_env().map(|name| format!("Environment variable: `{}`.", name.display())));
    meaning.extend(argument.is_required_set().then(|| "Required.".to_owned()));
    [spelling(argument), meaning.join(" "), default]
}

fn arguments(page: &mut Page, command: &Command, is_global: bool) {
    let is_shown = |argument: &&Arg| {
        !argument.is_hide_set() && argument.is_global_set() == is_global && argument.get_id() != "help"
    };
    let mut shown: Vec<&Arg> = command.get_arguments().filter(is_shown).collect();
    shown.sort_by_key(|argument| !argument.is_positional());
    page.table(["Argument", "Meaning", "Default"], shown.into_iter().map(row));
}

/// The examples and remarks at the end of a command's help.
fn remarks(page: &mut Page, command: &Command) {
    let help = command.get_after_long_help().or(command.get_after_help()).map_or_default(ToString::to_string);
    for block in help.split("\n\n").filter(|block| !block.trim().is_empty()) {
        if let Some(examples) = block.strip_prefix("Examples:").or_else(|| block.strip_prefix("Example:")) {
            let lines = examples.trim().lines().map(|line| line.trim().trim_start_matches("Example: "));
            page.paragraph("Example:");
            page.code("sh", &lines.collect::<Vec<_>>().join("\n"));
        } else if block.lines().any(|line| line.starts_with(' ')) {
            page.code("text", block);
        } else {
            page.paragraph(&prose(block));
        }
    }
}

fn section(page: &mut Page, command: &Command, level: usize) {
    page.heading(level, full_name(command));
    let about = command.get_long_about().or(command.get_about()).map_or_default(ToString::to_string);
    for paragraph in about.split("\n\n") {
        page.paragraph(&sentence(&prose(paragraph)));
    }
    let usage = command.clone().render_usage().to_string();
    let usage: Vec<&str> = usage.trim_start_matches("Usage:").lines().map(str::trim).collect();
    page.code("usage", &usage.join("\n"));
    arguments(page, command, false);
    list(page, command);
    remarks(page, command);
    for child in visible(command) {
        section(page, child, level + 1);
    }
}

#[test]
fn command_reference_is_up_to_date() {
    let mut root = Cli::command();
    root.build();
    let mut page = Page::new("Command reference", "the program's own help");
    page.paragraph(
        "Run any command with `--help` to see the same text. `postroad --version` prints the version. \
         [Postroad in scripts](../scripts.md) describes the JSON output.",
    );
    list(&mut page, &root);
    page.heading(2, "Global flags");
    arguments(&mut page, &root, true);
    page.heading(2, "Exit statuses");
    let failures = EXIT_STATUSES.map(|(kind, meaning)| [kind.exit_status().to_string(), meaning.to_owned()]);
    page.table(["Status", "Meaning"], [["0", "The command succeeded."].map(str::to_owned)].into_iter().chain(failures));
    page.paragraph("`plan` exits with 6 if it has found changes.");
    page.paragraph("Every error also has a stable code. The [error reference](errors.md) lists them.");
    for command in visible(&root) {
        section(&mut page, command, 2);
    }
    page.hold("cli.md");
}
