//! The advice for small clusters is consistent with `setup` and refers to hosts by name.

use std::{fs, net::TcpListener, os::unix::fs::PermissionsExt as _};

use postroad_test_support::{hosts::Hosts, wait::eventually};
use rustix::process::Signal;
use serde_json::Value;

fn hint<'a>(status: &'a Value, code: &str) -> Option<&'a str> {
    status["problems"].as_array()?.iter().find(|problem| problem["code"] == code)?["hint"].as_str()
}

#[track_caller]
fn assert_no_id(text: &str) {
    let mut words = text.split(|sign: char| !sign.is_ascii_alphanumeric());
    assert!(!words.any(|word| matches!(word, "n1" | "n2" | "n3")), "{text}");
}

#[test]
fn hints_lead_from_one_host_to_three_voters_and_never_to_two() {
    let mut hosts = Hosts::new(3);
    hosts.init_cluster();
    let advises =
        |status: &Value, command: &str| hint(status, "CONTROL_FEW_VOTERS").is_some_and(|hint| hint.contains(command));
    hosts.until(0, "status", |status| advises(status, "node add root@HOST root@HOST"));

    // This is the state in which `setup` leaves a cluster of two hosts.
    hosts.join_control(1, "fra-1");
    hosts.promote(1, "fra-1").done();
    hosts.cli(0, "control demote fra-1").done();
    let status = hosts.until(0, "status", |status| advises(status, "node add root@HOST;"));
    assert!(!status["problems"].to_string().contains("promote"), "{}", status["problems"]);

    hosts.join_control(2, "par-1");
    for (host, name) in [(1, "fra-1"), (2, "par-1")] {
        hosts.until(0, "status", |status| advises(status, &format!("control promote {name}")));
        hosts.promote(host, name).done();
    }
    hosts.until(0, "status", |status| status["severity"] == "ok");
}

#[test]
fn errors_and_problems_use_host_names_instead_of_ids() {
    let mut hosts = Hosts::new(2);
    hosts.init_cluster();
    hosts.join_as(1, "web-1", "node");
    let alone = hosts.cli(0, "control step-down").text;
    assert!(alone.contains("ams-1 is the leader"), "{alone}");
    let relay = hosts.until(0, "relay show ams-1", |relay| relay.to_string().contains("reached by"));
    assert_no_id(&relay.to_string());
    let typed = hosts.cli(0, "workload stop n1").failed(3, "WORKLOAD_UNKNOWN");
    assert!(typed.contains("n1"), "{typed}");

    hosts.signal(1, Signal::TERM);
    let status = hosts.until(0, "status", |status| hint(status, "NODE_SILENT").is_some());
    assert_no_id(&status["problems"].to_string());
    let logs = hosts.cli(0, "workload logs app --on web-1").failed(4, "NODE_SILENT");
    assert!(logs.contains("cannot read the logs of app on web-1, because that node is unreachable"), "{logs}");
    assert_no_id(&logs);
}

#[test]
fn without_quorum_hints_do_not_blame_alerts_or_require_a_leader() {
    let mut hosts = Hosts::new(2);
    let receiver = TcpListener::bind("127.0.0.1:0").unwrap();
    hosts.configure(0, &format!("[alert]\nheartbeat = \"http://{}/\"\n", receiver.local_addr().unwrap()));
    fs::set_permissions(hosts.path("postroad-0.toml"), fs::Permissions::from_mode(0o600)).unwrap();
    hosts.init_cluster();
    hosts.join_control(1, "fra-1");
    hosts.promote(1, "fra-1").done();
    hosts.signal(1, Signal::KILL);
    eventually("a heartbeat is withheld", || hosts.cli(0, "actor node/notifier").text.contains("cannot confirm"));
    assert_eq!(hosts.cli(0, "alert list").done()["failures"], serde_json::json!({}));
    let status = hosts.until(0, "status", |status| hint(status, "NODE_SILENT").is_some());
    assert!(!status["problems"].to_string().contains("re-enroll"), "{}", status["problems"]);
}
