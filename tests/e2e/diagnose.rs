//! Tests what `diagnose --bundle` saves before a restart, on a control node and on the host of a relay that is down.

use std::{fs, os::unix::fs::PermissionsExt as _};

use postroad_test_support::{
    console::{reader_url, request},
    hosts::Hosts,
    ports::free_address,
    wait::eventually,
};
use rustix::process::Signal;
use serde_json::Value;

const AMS: usize = 0;
const FRA: usize = 1;
const WEB: usize = 2;

const SECRET: &str = "never-in-a-bundle";

/// Writes a bundle using a fake `journalctl`, and returns the exit status and the file's content.
fn bundle(hosts: &Hosts, host: usize) -> (Option<i32>, Value) {
    let path = hosts.path("bundle.json");
    let mut command = hosts.command(host, &["diagnose", "--bundle", path.to_str().unwrap()]);
    let output = command.env("PATH", hosts.path("bin")).output().unwrap();
    let text = fs::read_to_string(&path).unwrap_or_else(|error| panic!("{error}: {output:?}"));
    fs::remove_file(path).unwrap();
    assert!(!text.contains(SECRET), "{text}");
    (output.status.code(), serde_json::from_str(&text).unwrap())
}

// The logs and the known details of the node's identity are saved before any restart.
#[test]
fn bundle_includes_logs_of_affected_nodes_and_works_when_node_is_down() {
    let mut hosts = Hosts::new(3);
    let journal = hosts.path("bin/journalctl");
    fs::create_dir(hosts.path("bin")).unwrap();
    let script = format!("#!/bin/sh\necho \"asked for $1 $2\"\n/bin/cat {}\n", hosts.path("log-2").display());
    fs::write(&journal, script).unwrap();
    fs::set_permissions(&journal, fs::Permissions::from_mode(0o755)).unwrap();
    let http = free_address().to_string();
    let console = free_address().to_string();
    hosts.configure(WEB, &format!("[http]\nlisten = \"{http}\"\n[console]\nlisten = \"{console}\"\n"));
    hosts.init_cluster();
    let relay = format!("{} --advertise {}", Hosts::join(&hosts.token("relay"), "fra-1"), hosts.address(FRA));
    for (host, join) in [(FRA, relay), (WEB, Hosts::join(&hosts.token("node"), "web-1"))] {
        hosts.cli(host, &join).done();
        hosts.start(host);
    }
    fs::write(hosts.path("value"), SECRET).unwrap();
    hosts.cli(AMS, &format!("secret set password --file {}", hosts.path("value").display())).done();
    eventually("the ingress listens", || hosts.log(WEB).contains("accepting HTTP requests"));
    request(&http, "GET", &format!("/reset/{SECRET}"), "");
    eventually("the request is logged", || hosts.log(WEB).contains(SECRET));
    let (status, _, page) = request(&reader_url(&hosts, WEB, console), "GET", "/api/console/log", "");
    assert_eq!(status, 404, "the log should not be served, even with a token: {page}");
    hosts.signal(FRA, Signal::TERM);

    let has = |log: &Value, words: &str| log["lines"].to_string().contains(words);
    eventually("the bundle has the log of the node that lost the relay", || {
        let logs = bundle(&hosts, AMS).1["logs"].take();
        println!("{logs}");
        has(&logs["ams-1"], "node joined")
            && has(&logs["web-1"], "connected to a control node")
            && logs["fra-1"]["unreadable"].is_string()
    });
    let (_, plain_node_bundle) = bundle(&hosts, WEB);
    assert!(has(&plain_node_bundle["logs"]["web-1"], "connected to a control node"), "{}", plain_node_bundle["logs"]);
    assert!(plain_node_bundle["logs"]["ams-1"]["lines"].is_null(), "a plain node read another node's log");

    let (exit, host_bundle) = bundle(&hosts, FRA);
    assert_eq!(exit, Some(4), "{host_bundle}");
    assert!(
        has(&host_bundle["journal"], "asked for --unit postroad") && host_bundle["error"]["code"].is_string(),
        "{host_bundle}"
    );
    assert!(has(&host_bundle["journal"], "accepting HTTP requests"), "{}", host_bundle["journal"]);
    assert_eq!(host_bundle["data_directory"]["node.redb"]["mode"], "600", "{host_bundle}");
    assert_eq!(
        host_bundle["configuration"]["listen.relay"].as_str().map(|listen| listen.contains(&hosts.address(FRA))),
        Some(true)
    );
}
