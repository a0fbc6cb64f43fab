//! Tests the file format of a media table.

use std::path::Path;

use postroad::{
    config::media::table::{EXAMPLE, parse, write},
    output::errors::Failure,
};
use postroad_cluster::media::table::{Mode, Table};

fn read(text: &str) -> Result<Table, Failure> {
    parse(Path::new("t"), text)
}

#[track_caller]
fn assert_errors(text: &str, expected: &[&str]) {
    let message = read(text).unwrap_err().message;
    let found: Vec<_> = message.lines().filter_map(|line| line.strip_prefix("t:")).collect();
    assert_eq!(found.len(), expected.len(), "{message}");
    assert!(found.iter().zip(expected).all(|(found, start)| found.starts_with(start)), "{message}");
}

#[test]
fn every_error_is_reported_once_with_line_and_column() {
    let text = "balancers = ['web-1', 'Web 2']\nhash_field = 2\nmax_age_seconds = 1\ndrafts = [19]\n\
                [relays.a]\naddress = 'a:1'\nfingerprint = 'AB:CD'\nmode = 'proxy'\n\
                [relays.b]\naddress = 'a:1'\n[relays.c]\n[relays.d]\nadress = 'd:1'\n\
                [pins]\n'live/' = 'e'\nlive = 'a'\n'a//b' = 'a'\n";
    let expected = [
        "1:23: balancers has \"Web 2\", must be a name",
        "2:1: hash_field is unknown; did you mean hash_fields?",
        "3:19: max_age_seconds is 1, must be at least 15",
        "4:10: drafts: must be one or both",
        "7:15: relays.a.fingerprint: must be",
        "8:1: relays.a.mode is unknown; it must come before the first section",
        "10:11: relays.b.address: is already used by a",
        "11:9: relays.c needs an address",
        "13:1: relays.d.adress is unknown; did you mean address?",
        "15:11: pins.live: there is no media relay e",
        "16:1: pins.live pins live a second time",
        "17:1: pins.a//b is invalid",
    ];
    assert_errors(text, &expected);
    assert_errors("", &["1:1: relays: there are 0"]);
    assert_errors("\nrelays = ['a:1']", &["2:1: relays is a list, must be a section"]);
    assert_errors("\n[relays.a", &["2:10: invalid TOML"]);
}

#[test]
fn example_matches_defaults_and_table_round_trips() {
    read(EXAMPLE).unwrap();
    let lines = EXAMPLE.lines().filter(|line| !line.starts_with("# ")).map(|line| line.trim_start_matches('#'));
    let mut table = read(&lines.collect::<Vec<_>>().join("\n")).unwrap();
    let Table { balancers, relays, pins, prefix_pins, .. } = table.clone();
    assert_eq!(table, Table { balancers, relays, pins, prefix_pins, ..Table::default() });

    table.mode = Mode::Redirect;
    table.relays.values_mut().for_each(|relay| relay.drain = true);
    table.pins.insert("a.b/\"c'\\/%00".parse().unwrap(), "fra".parse().unwrap());
    let text = write(&table);
    assert_eq!(read(&text).unwrap(), table);
    // Every field that is added to the table needs its key here.
    let fields = serde_json::json!(table);
    for field in [&fields, &fields["relays"]["ams"]].into_iter().flat_map(|object| object.as_object().unwrap().keys()) {
        assert!(text.contains(field) && EXAMPLE.contains(field), "{field}");
    }
}
