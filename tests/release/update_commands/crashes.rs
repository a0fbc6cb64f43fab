//! Tests workers that keep crashing, both during an update and otherwise.

use std::fs;

use postroad_test_support::{hosts::Hosts, servers::until};
use rustix::process::{Signal, kill_process};
use serde_json::Value;

use super::{CONTROL, NEXT, RELEASE, WEB, cluster, until_releases};

/// Kills a host's worker, and waits until the next worker responds.
fn crash(hosts: &Hosts, host: usize) {
    let worker = hosts.worker(host);
    kill_process(worker, Signal::KILL).unwrap();
    hosts.until(host, "status", |status| {
        status["process"]["worker"].as_i64().is_some_and(|next| next != i64::from(worker.as_raw_nonzero().get()))
    });
}

#[test]
fn a_release_whose_worker_crashes_fails_at_the_first_node() {
    let (mut hosts, key) = cluster();
    let archive = key.release(&hosts.path(""), NEXT).display().to_string();
    hosts.start(WEB);
    until_releases(&hosts, [RELEASE; 2]);
    let start = hosts.begin(CONTROL, &format!("update start {archive} --observe 30s --wait 2min"));
    hosts.until(CONTROL, "update status", |status| status["run"]["nodes"][0]["phase"] == "observing");
    crash(&hosts, WEB);
    let output = start.end().failed(1, "UPDATE_FAILED");
    assert!(
        output.contains("failed on web-1") && output.contains("restarted") && output.contains("SIGKILL"),
        "{output}"
    );
    let nodes = &hosts.cli(CONTROL, "update status").done()["run"]["nodes"];
    assert_eq!([&nodes[0]["runs"], &nodes[1]["runs"]], [NEXT, RELEASE]);
}

#[test]
fn status_of_finished_update_lists_node_that_reverted() {
    let (mut hosts, key) = cluster();
    let start = format!("update start {} --observe 0s --wait 2min", key.release(&hosts.path(""), NEXT).display());
    hosts.start(WEB);
    until_releases(&hosts, [RELEASE; 2]);
    hosts.cli(CONTROL, &start).done();
    hosts.signal(WEB, Signal::TERM);
    fs::remove_dir_all(hosts.path("data-1/releases")).unwrap();
    hosts.start(WEB);
    hosts.until(CONTROL, "update status", |status| {
        let web = &status["run"]["nodes"][0];
        web["phase"] == "failed" && web["runs"] == RELEASE
    });
    let output = String::from_utf8(hosts.command(WEB, &["update", "status"]).output().unwrap().stdout).unwrap();
    assert!(output.contains("1 of 2 nodes done") && output.contains("postroad update start ARCHIVE"), "{output}");
    assert_eq!(hosts.cli(CONTROL, &start).done()["run"]["nodes"][0]["phase"], "done");
}

// The control node is the leader, so its own alert has to fire between two crashes.
#[test]
fn crash_looping_worker_is_reported_by_problem_alert_and_diagnose() {
    let mut hosts = Hosts::new(2);
    hosts.configure(
        CONTROL,
        "[console]\nserve = \"off\"\n[alert]\ncommand = \"/bin/true\"\nbegins_after_seconds = 600\n",
    );
    hosts.init_cluster();
    hosts.join_as(WEB, "web-1", "node");
    hosts.until(WEB, "status", |_| true);
    for (host, name) in [(WEB, "web-1"), (CONTROL, "ams-1")] {
        for _ in 0..3 {
            crash(&hosts, host);
        }
        let words = format!("the worker on node {name} restarted 3 times");
        let is_named = |found: &Value| found.to_string().contains(&words);
        for asked in [host, CONTROL] {
            until("the problem is reported", || is_named(&hosts.cli(asked, "status").json).then_some(()));
        }
        hosts.until(CONTROL, "diagnose", |found| is_named(&found["diagnosis"]["steps"]));
        hosts.until(CONTROL, "alert list", is_named);
    }
}
