//! Tests which host a command on a laptop connects to.

use std::fs;

use postroad_test_support::{hosts::Hosts, wait::eventually};
use rustix::process::{Signal, kill_process};

use super::{
    answering, cluster,
    laptop::{Laptop, NAMES},
};

#[test]
fn command_without_context_suggests_setup_or_context_add() {
    let hosts = Hosts::new(1);
    let Some(laptop) = Laptop::for_hosts(&hosts) else { return };
    for line in ["status", "workload list", "node list"] {
        let error = laptop.cli(line).failed(4, "NOT_REACHABLE");
        assert!(error.contains("postroad setup") && error.contains("postroad context add"), "{error}");
    }
}

#[test]
fn hung_host_is_skipped_and_corrupt_last_host_file_is_ignored() {
    let Some((hosts, laptop)) = cluster() else { return };
    fs::write(laptop.path(".config/postroad/contexts/harbour.last"), b"\xff gone").unwrap();
    assert_eq!(answering(&laptop, ""), "ams-1");
    let worker = hosts.worker(1);
    kill_process(worker, Signal::STOP).unwrap();
    let output = laptop.cli("--context fra-1,ams-1 token create --role node");
    // The supervisor may have replaced the worker by now.
    let _ = kill_process(worker, Signal::CONT);
    assert!(output.exit == 0 && output.text.contains("the node on fra-1 is not responding"), "{}", output.text);
}

#[test]
fn selects_and_then_prefers_host_that_can_reach_leader() {
    let Some(mut hosts) = Hosts::in_namespaces(NAMES.len()) else { return };
    let Some(laptop) = Laptop::for_hosts(&hosts) else { return };
    hosts.init_cluster();
    for (host, name) in NAMES.iter().enumerate().skip(1) {
        hosts.join_control(host, name);
        hosts.promote(host, name).done();
    }
    laptop.cli("context add harbour ams-1 fra-1 par-1").done();
    let await_leader = |hosts: &Hosts, host| {
        eventually("the cluster has a leader", || {
            hosts.cli(host, "setting list").json["warnings"] == serde_json::json!([])
        });
    };
    let tokens = || laptop.cli("token list").done()["tokens"].as_array().unwrap().len();
    let before = tokens();

    hosts.networks().plug(0, false);
    await_leader(&hosts, 1);
    let output = laptop.cli("token create --role node");
    assert!(output.exit == 0 && output.text.contains("the node on ams-1 cannot reach the leader"), "{}", output.text);
    laptop.logins();
    assert_eq!(tokens(), before + 1);
    assert_eq!(laptop.logins(), ["fra-1"]);

    hosts.networks().plug(0, true);
    hosts.signal(1, Signal::TERM);
    await_leader(&hosts, 2);
    assert_eq!(answering(&laptop, ""), "par-1");
    laptop.logins();
    assert_eq!(answering(&laptop, ""), "par-1");
    assert_eq!(laptop.logins(), ["par-1"]);

    // Without a leader, a node still reports what it knows.
    hosts.signal(0, Signal::TERM);
    assert_eq!(answering(&laptop, ""), "par-1");
}
