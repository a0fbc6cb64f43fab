//! Nodes that probe two servers, and vote one out of its route when it no longer answers.

use std::net::TcpListener;

use postroad_test_support::{echo, hosts::Hosts, ports::free_address};
use serde_json::Value;

use crate::wait::{items, until};

const NAMES: [&str; 3] = ["ams-1", "fra-1", "par-1"];

/// Two nodes of one zone are a quorum, so a verdict does not wait for a node whose probes run late.
const QUORUM: usize = 2;

/// How many nodes have this opinion of a server, from `health explain`.
fn votes(explained: &Value, opinion: &str) -> usize {
    let probers = &explained["server"]["witnesses"];
    NAMES.into_iter().filter(|node| probers[node]["opinion"] == opinion).count()
}

fn servers_of(route: &Value) -> Vec<&str> {
    let mut names: Vec<&str> = items(&route["servers"]).filter_map(|server| server["name"].as_str()).collect();
    names.sort_unstable();
    names
}

#[test]
fn server_voted_unreachable_is_removed_from_its_route() {
    let mut hosts = Hosts::new(NAMES.len());
    for host in 0..NAMES.len() {
        hosts.configure(host, "[domain]\nzone = \"eu\"\n");
    }
    hosts.init_cluster();
    for (host, name) in NAMES.iter().enumerate().skip(1) {
        hosts.join_as(host, name, "node");
    }
    // These are the lowest values, which give the earliest verdict.
    hosts.cli(0, "setting set health_probe_seconds 10").done();
    hosts.cli(0, "setting set health_run_length 2").done();
    let failing = TcpListener::bind(free_address()).unwrap();
    let working = echo::serve(TcpListener::bind("127.0.0.1:0").unwrap());
    for (name, address) in [("web-1", failing.local_addr().unwrap()), ("web-2", working)] {
        hosts.cli(0, &format!("health server add {name} --address {address} --route web")).done();
    }
    until(&hosts, 0, "health explain web-1", |explained| votes(explained, "reached") >= QUORUM);
    until(&hosts, 2, "health route show web", |route| servers_of(route) == ["web-1", "web-2"]);

    drop(failing);
    until(&hosts, 0, "health explain web-1", |explained| {
        explained["server"]["state"] == "unreachable" && votes(explained, "missed") >= QUORUM
    });
    for host in 0..NAMES.len() {
        until(&hosts, host, "health route show web", |route| servers_of(route) == ["web-2"]);
    }
}
