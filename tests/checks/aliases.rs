//! Checks that command, flag and value names from earlier releases still work as aliases, and that help shows only the
//! current names.

use clap::Parser;
use postroad::cli::Cli;

/// Parses a command line, and returns either the command or the help or error text.
fn parse(line: &str) -> Result<String, String> {
    let parsed = Cli::try_parse_from(["postroad"].into_iter().chain(line.split(' ')));
    parsed.map(|cli| format!("{cli:?}")).map_err(|error| error.to_string())
}

#[test]
fn old_names_work_and_are_hidden() {
    // Each case has the command, the line with `_` in place of the name, the old name and the current name.
    for (command, line, old, present) in [
        ("workload add", "workload add api _ 3", "--copies", "--replicas"),
        ("workload set", "workload set api _ 3", "--copies", "--replicas"),
        ("workload set", "workload set api _ 20", "--grace", "--replace-after"),
        ("workload set", "workload set api --failover _", "calm", "slow"),
        ("health server add", "health server add web _ https", "--knock", "--probe"),
        ("health server set", "health server set web _ https", "--knock", "--probe"),
        ("", "_ status", "agent", "media"),
        ("", "_ publish media.toml --dry-run", "agent", "media"),
    ] {
        let parsed = parse(&line.replace('_', present));
        assert!(parsed.is_ok(), "{line} with {present}: {parsed:?}");
        assert_eq!(parse(&line.replace('_', old)), parsed, "{line} with {old}");
        let help = parse(format!("{command} --help").trim()).unwrap_err();
        assert!(help.contains(present) && !help.contains(old), "{help}");
    }
    assert!(parse("workload set api --failover calm").unwrap().contains("\"slow\""));
}
