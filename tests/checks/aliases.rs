//! Commands, flags and values of earlier releases mean what their present names do, and help shows only the present ones.

use clap::Parser;
use postroad::cli::Cli;

/// What the parser makes of a command line: the command, or else the help or the error.
fn parse(line: &str) -> Result<String, String> {
    let parsed = Cli::try_parse_from(["postroad"].into_iter().chain(line.split(' ')));
    parsed.map(|cli| format!("{cli:?}")).map_err(|error| error.to_string())
}

#[test]
fn old_names_work_and_are_hidden() {
    // The command, the line with `_` for the name, the old name and the present one.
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
