//! Groups the commands in `postroad --help` by task, instead of clap's single list.

use std::fmt::Write as _;

use postroad_admin::console::prose::wrap;

/// The groups and their commands, most frequently used first.
const GROUPS: &[(&str, &[&str])] = &[
    ("Get started", &["setup", "status", "demo"]),
    ("Run applications", &["workload", "secret", "backups", "address", "certificate", "link", "deploy-key"]),
    ("Declarative configuration", &["export", "plan", "apply"]),
    ("Troubleshoot", &["diagnose", "console", "alert", "audit"]),
    (
        "Manage the cluster",
        &[
            "node",
            "context",
            "upgrade",
            "update",
            "recover",
            "backup",
            "restore",
            "control",
            "relay",
            "setting",
            "uninstall",
        ],
    ),
    ("Check and balance other servers", &["health", "balancer", "media"]),
    ("Set up a host manually", &["init", "token", "join", "leave", "service", "config", "completions", "man"]),
    ("Inspect internals", &["explain", "top", "actor", "tail", "trace", "connect"]),
];

/// A summary of the five capabilities that the README lists.
const CAPABILITIES: &str = "\
Relays carry private TCP links, and open connections survive the loss of a relay. Workloads fail
over when a node dies, and bad deploys roll back. Nodes vote on which servers are reachable.
Balancers route clients to the right database node or media relay.";

/// Installs the grouped help template on the root command.
pub(super) fn grouped(root: clap::Command) -> clap::Command {
    let header = root.get_styles().get_header();
    let literal = root.get_styles().get_literal();
    let width = visible(&root).map(|command| command.get_name().len()).max().unwrap_or_default();
    let mut template = format!("{{about}}\n\n{CAPABILITIES}\n\n{{usage-heading}} {{usage}}\n");
    for (heading, names) in GROUPS {
        // Writing to a string cannot fail.
        let _ = writeln!(template, "\n{header}{heading}:{header:#}");
        for command in names.iter().filter_map(|name| visible(&root).find(|command| command.get_name() == *name)) {
            let name = command.get_name();
            let about = command.get_about().map(ToString::to_string);
            let lines = wrap(&format!("  {literal}{name:width$}{literal:#}  "), &about.unwrap_or_default());
            let _ = writeln!(template, "{}", lines.join("\n"));
        }
    }
    let _ = write!(template, "\n{header}Flags:{header:#}\n{{options}}{{after-help}}");
    root.help_template(template)
}

fn visible(root: &clap::Command) -> impl Iterator<Item = &clap::Command> {
    root.get_subcommands().filter(|command| !command.is_hide_set())
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::cli::Cli;

    #[test]
    fn every_command_is_in_one_group() {
        let root = Cli::command();
        let listed = || GROUPS.iter().flat_map(|(_, names)| *names);
        for name in visible(&root).map(clap::Command::get_name) {
            assert_eq!(listed().filter(|listed| **listed == name).count(), 1, "add {name} to one of GROUPS");
        }
        assert_eq!(listed().find(|name| root.find_subcommand(name).is_none()), None, "GROUPS lists an unknown command");
    }

    #[test]
    fn the_help_begins_with_setup_and_fits_the_terminal() {
        let help = grouped(Cli::command()).render_long_help().to_string();
        assert!(
            help.lines().find(|line| line.starts_with("  ")).is_some_and(|line| line.starts_with("  setup ")),
            "{help}"
        );
        assert!(help.contains("--json") && help.lines().all(|line| line.chars().count() <= 100), "{help}");
    }
}
