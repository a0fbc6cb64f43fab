//! Tests nodes whose names look like the IDs of other nodes.

use postroad_test_support::hosts::Hosts;
use serde_json::Value;

fn names(list: &Value) -> Vec<&str> {
    list["nodes"].as_array().unwrap().iter().map(|node| node["name"].as_str().unwrap()).collect()
}

#[test]
fn remove_selects_node_by_name_never_by_id() {
    let mut hosts = Hosts::new(5);
    hosts.init_cluster();
    // Their IDs are n2 to n5 and ams-1 has the ID n1, so each node is named after the previous node's ID.
    for (host, name) in [(1, "n1"), (2, "n2"), (3, "n3"), (4, "n4")] {
        hosts.join_control(host, name);
        hosts.promote(host, name).done();
    }
    let voters = |list: &Value| {
        list["members"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|member| member["votes"] == true && member["live"] == true)
            .count()
    };
    hosts.until(0, "control list", |list| voters(list) == 5);
    let output = hosts.cli(0, "node remove n5 --yes").failed(3, "NODE_UNKNOWN");
    assert!(output.contains("IDs are not accepted here"), "{output}");

    assert_eq!(hosts.cli(4, "control remove n1 --yes").done()["node"], "n1");
    hosts.until(0, "node list", |list| names(list) == ["ams-1", "n2", "n3", "n4"]);
    hosts.cli(2, "leave --yes").done();
    hosts.until(0, "node list", |list| names(list) == ["ams-1", "n3", "n4"]);
    hosts.cli(4, "node remove n3 --yes").done();
    hosts.cli(0, "node remove n4 --yes").done();

    // No node's name looks like an ID any more, and a script repeats its command.
    hosts.cli(0, "node remove n1 --yes").failed(3, "NODE_UNKNOWN");
    hosts.until(0, "node list", |list| names(list) == ["ams-1"]);
}
