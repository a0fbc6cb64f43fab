//! A workload that moves to another node when its own is killed, and never runs twice.
//!
//! Like every workload, it needs root or user namespaces: see `docs/reference/hosts.md`.

use std::fs;

use postroad_test_support::{
    hosts::Hosts,
    skip::skip,
    streams::Processes,
    workloads::{NAMES, cluster, join_relays, node_of},
};
use rustix::process::Signal;
use serde_json::Value;

use crate::wait::until;

/// All replicas append their epoch to one file, in which the system keeps the order.
const WRITER: &str = "#!/bin/sh
while echo $POSTROAD_EPOCH >>DIR/epochs; do sleep 0.2; done
";

const SHOW: &str = "workload show api";

fn written_epochs(hosts: &Hosts) -> Vec<u64> {
    let text = fs::read_to_string(hosts.path("epochs")).unwrap_or_default();
    let whole_lines = text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
    whole_lines.map(|line| line.parse().unwrap()).collect()
}

fn epoch_of(workload: &Value) -> Option<u64> {
    workload["status"]["copies"][0]["epoch"].as_u64()
}

/// Whether the replica that the cluster reports has written to the file.
fn is_writing(hosts: &Hosts, workload: &Value) -> bool {
    epoch_of(workload).is_some_and(|epoch| written_epochs(hosts).contains(&epoch))
}

/// Why the system gives a replica no namespaces, as Ubuntu and most containers do for other users than root.
fn refusal_of_host(workload: &Value) -> Option<&str> {
    let reason = workload["status"]["reason"].as_str()?;
    let is_refusal = reason.contains("user namespace") || reason.contains("could not mount a new /proc");
    is_refusal.then_some(reason)
}

#[test]
fn a_workload_fails_over_when_its_node_is_killed() {
    let mut processes = Processes(cluster(WRITER));
    let hosts = &mut processes.0;
    join_relays(hosts);
    until(hosts, 0, "status", |status| status["relays"]["ready"] == NAMES.len());
    let add = format!("workload add api --run {} --on fra-1 --on par-1 --detach", hosts.path("api").display());
    hosts.cli(0, &add).done();
    let before = until(hosts, 0, SHOW, |workload| is_writing(hosts, workload) || refusal_of_host(workload).is_some());
    if let Some(refusal) = refusal_of_host(&before) {
        skip(format!("this user cannot run workloads here: {refusal}"));
        return;
    }

    let (killed, survivor) = if node_of(&before) == "fra-1" { (1, 2) } else { (2, 1) };
    hosts.signal(killed, Signal::KILL);
    let after = until(hosts, 0, SHOW, |workload| node_of(workload) == NAMES[survivor] && is_writing(hosts, workload));
    assert!(epoch_of(&after) > epoch_of(&before), "{before}\n{after}");

    let epochs = written_epochs(hosts);
    assert!(epochs.is_sorted(), "a replica wrote after its successor started: {epochs:?}");
}
