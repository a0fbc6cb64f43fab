//! Nodes and links whose names look like the ids of others.

use postroad_test_support::{hosts::Hosts, ports::free_address, wait::eventually};
use serde_json::Value;

fn names(list: &Value) -> Vec<&str> {
    list["nodes"].as_array().unwrap().iter().map(|node| node["name"].as_str().unwrap()).collect()
}

#[test]
fn the_named_node_is_removed_and_never_the_one_with_that_id() {
    let mut hosts = Hosts::new(5);
    hosts.init_cluster();
    // Their ids are n2 to n5, so each has the name of its predecessor's id, and ams-1 has the id n1.
    for (host, name) in [(1, "n1"), (2, "n2"), (3, "n3"), (4, "n4")] {
        hosts.join_control(host, name);
        hosts.promote(host, name).done();
    }
    let voters = |list: &Value| {
        list["members"].as_array().unwrap().iter().filter(|it| it["votes"] == true && it["live"] == true).count()
    };
    hosts.until(0, "control list", |list| voters(list) == 5);
    let said = hosts.say(0, "node remove n5 --yes").failed(3, "NODE_UNKNOWN");
    assert!(said.contains("ids are not accepted here"), "{said}");

    assert_eq!(hosts.say(4, "control remove n1 --yes").done()["node"], "n1");
    hosts.until(0, "node list", |list| names(list) == ["ams-1", "n2", "n3", "n4"]);
    hosts.say(2, "leave --yes").done();
    hosts.until(0, "node list", |list| names(list) == ["ams-1", "n3", "n4"]);
    hosts.say(4, "node remove n3 --yes").done();
    hosts.say(0, "node remove n4 --yes").done();

    // No member looks like an id any more, and a script repeats its command.
    hosts.say(0, "node remove n1 --yes").failed(3, "NODE_UNKNOWN");
    hosts.until(0, "node list", |list| names(list) == ["ams-1"]);
}

/// Joins a host without starting it.
fn join(hosts: &Hosts, host: usize, name: &str) {
    hosts.say(host, &Hosts::join(&hosts.token("node"), name)).done();
}

/// Repeats a command until it fails with this code. A node accepts an id while no control node answers it.
#[track_caller]
fn until_failed(hosts: &Hosts, host: usize, line: &str, code: &str) {
    eventually(&format!("{line} fails on host {host} with {code}"), || {
        hosts.say(host, line).json["error"]["code"] == code
    });
}

#[test]
fn relay_show_never_takes_the_name_of_a_node_for_the_id_of_a_relay() {
    let mut hosts = Hosts::new(3);
    hosts.init_cluster();
    hosts.join_as(1, "web-1", "node");
    for host in [0, 1] {
        hosts.until(host, "relay show n1", |shown| shown.to_string().contains("ams-1"));
    }

    join(&hosts, 2, "n1");
    for host in [0, 1] {
        until_failed(&hosts, host, "relay show n1", "RELAY_UNKNOWN");
    }
    hosts.say(0, "node remove n1 --yes").done();
    for host in [0, 1] {
        until_failed(&hosts, host, "relay show n1", "RELAY_UNKNOWN");
        hosts.say(host, "relay show ams-1").done();
    }
}

#[test]
fn the_name_of_a_removed_node_is_never_taken_for_the_id_of_a_host_of_containers() {
    let mut hosts = Hosts::new(3);
    hosts.init_cluster();
    // A node that has never reported counts as a host whose engine does not work. The failure shows that it was chosen.
    join(&hosts, 1, "web-1");
    until_failed(&hosts, 0, "workload check shop --host n2", "ENGINE_FAILED");

    join(&hosts, 2, "n2");
    hosts.say(0, "node remove n2 --yes").done();
    hosts.say(0, "workload check shop --host n2").failed(3, "NO_ENGINE");
    hosts.say(0, "workload check shop --host web-1").failed(1, "ENGINE_FAILED");
}

#[test]
fn a_listening_node_never_takes_the_name_of_another_link_for_the_id_of_its_own() {
    let mut hosts = Hosts::new(3);
    hosts.init_cluster();
    hosts.join_as(1, "web-1", "node");
    hosts.join_as(2, "db-1", "node");
    let add = |name: &str, from: &str| {
        hosts.say(0, &format!("link add {name} --from {from}={} --to db-1={}", free_address(), free_address())).done();
    };
    let lines = ["link show link-1", "link test link-1 --seconds 1"];
    add("db", "web-1");
    for line in lines {
        hosts.until(1, line, |_| true);
    }

    // The snapshot of web-1 does not have this link.
    add("link-1", "ams-1");
    for line in lines {
        until_failed(&hosts, 1, line, "LINK_UNKNOWN");
    }
    hosts.say(0, "link remove link-1").done();
    for line in lines {
        until_failed(&hosts, 1, line, "LINK_UNKNOWN");
    }
    hosts.say(1, "link show db").done();
}
