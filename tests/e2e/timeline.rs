//! Tests that an operator can find out about a failover afterward, and follow its trace across nodes.

use std::collections::BTreeSet;

use postroad_test_support::workloads::{cluster, join_relays, node_of};
use rustix::process::Signal;
use serde_json::{Value, json};

#[test]
fn history_shows_a_failover_and_links_to_its_trace() {
    let mut hosts = cluster("#!/bin/sh\necho started\nexec sleep 600\n");
    join_relays(&mut hosts);
    let program = hosts.path("api").display().to_string();
    let added = hosts.cli(0, &format!("workload add api --run {program} --on fra-1 --on par-1 --prove-after 1")).done();
    assert_eq!(node_of(&added), "fra-1", "{added}");
    let before = hosts.until(0, "workload history api", |history| history["timeline"][0]["state"] == "succeeded");
    assert_eq!((&before["preferred_nodes"], &before["backup_nodes"]), (&json!(["fra-1"]), &json!([])));

    hosts.signal(1, Signal::KILL);
    let after = hosts.until(0, "workload history api", |history| {
        history["timeline"][1]["state"] == "succeeded" && history["backup_nodes"] == json!(["par-1"])
    });
    let failover = &after["timeline"][1];
    assert_eq!([&failover["kind"], &failover["from"], &failover["to"]], ["failover", "fra-1", "par-1"]);

    let trace = hosts.cli(0, &format!("trace {}", failover["trace"].as_str().unwrap())).done();
    let nodes: BTreeSet<&str> = trace["nodes"].as_array().unwrap().iter().filter_map(Value::as_str).collect();
    assert_eq!(nodes, BTreeSet::from(["ams-1", "par-1"]), "{trace}");

    let printed = hosts.command(0, &["workload", "history", "api"]).output().unwrap();
    let printed = String::from_utf8(printed.stdout).unwrap();
    assert!(printed.contains(failover["cause"].as_str().unwrap()), "{printed}");

    // A search also covers the node that ran the workload before, and warns that the node is unreachable.
    hosts.until(0, "workload logs api --on par-1", |data| data["logs"][0]["lines"][0] == "started");
    let search = hosts.command(0, &["workload", "logs", "api", "--search", "started"]).output().unwrap();
    assert!(String::from_utf8_lossy(&search.stdout).contains("par-1: started"), "{search:?}");
    assert!(String::from_utf8_lossy(&search.stderr).contains("fra-1"), "{search:?}");
    hosts.cli(0, "workload stop api").done();
}
