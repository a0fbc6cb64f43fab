//! Tests the queries that `postroad setup` makes to the binary on a host. `tests/release/setup.rs` tests the whole
//! command.

use std::{
    io::{BufRead as _, BufReader, Write as _},
    process::{Child, Stdio},
};

use postroad_test_support::{hosts::Hosts, networks::Networks};
use rustix::process::Signal;
use serde_json::{Value, json};

#[test]
fn host_reports_its_cluster_whether_or_not_node_is_running() {
    let mut hosts = Hosts::new(1);
    assert_eq!(hosts.cli(0, "service inspect").done(), json!({ "member": null }));
    assert!(!hosts.path("data-0").exists());
    hosts.init_cluster();
    let mut member = hosts.cli(0, "service inspect").done()["member"].clone();
    assert_eq!((&member["name"], &member["is_running"]), (&json!("ams-1"), &json!(true)));
    assert_eq!(member["fingerprint"], hosts.token("node")["fingerprint"]);
    hosts.signal(0, Signal::TERM);
    member["is_running"] = false.into();
    assert_eq!(hosts.cli(0, "service inspect").done()["member"], member);
}

/// Returns the rest of the next line that starts with `beginning`.
fn read(child: &mut Child, beginning: &str) -> String {
    let mut lines = BufReader::new(child.stdout.as_mut().unwrap()).lines();
    lines.find_map(|line| Some(line.unwrap().strip_prefix(beginning)?.to_owned())).unwrap()
}

#[test]
fn a_probe_reaches_a_running_node_and_another_probe_but_no_closed_port() {
    let Some(mut hosts) = Hosts::in_namespaces(3) else { return };
    hosts.init_cluster();
    let mut probes = [1, 2].map(|host| {
        let mut command = hosts.command(host, &["service", "probe", "9443"]);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        read(&mut child, "@postroad listening");
        child
    });
    let addresses = [hosts.address(0), hosts.address(2), format!("{}:9444", Networks::address(2))];
    let question = addresses.map(|address| json!({ "address": address, "with_udp": true }));
    writeln!(probes[0].stdin.as_mut().unwrap(), "{}", json!(question)).unwrap();
    let reached: Value = serde_json::from_str(&read(&mut probes[0], "@postroad reached ")).unwrap();
    assert_eq!(reached, json!([true, true, false].map(|open| json!({ "resolves": true, "tcp": open, "udp": open }))));
    for mut probe in probes {
        // `wait` closes the process's input.
        probe.wait().unwrap();
    }
}
