//! A process workload runs as root only if someone chose that.

use std::fs;

use postroad_test_support::{hosts::Hosts, skip::skip, workloads::cluster};
use rustix::process::geteuid;
use serde_json::Value;

fn run(hosts: &Hosts, line: &str) -> Value {
    let words = shlex::split(&format!("--json {line}")).unwrap();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let output = hosts.exact_command(0, &words).current_dir(hosts.path("")).output().unwrap();
    serde_json::from_slice(&output.stdout).unwrap()
}

#[test]
fn process_on_a_root_node_needs_a_user_and_keeps_it() {
    if !geteuid().is_root() {
        skip("needs nodes that run as root");
        return;
    }
    let hosts = cluster("");
    let file = "[workload]\nname = \"job\"\nrun = \"/bin/sleep 600\"\non = \"ams-1\"\nprove_after_seconds = 0\n";
    fs::write(hosts.path("job.toml"), file).unwrap();
    let assert_rejected = |line: &str| {
        let error = &run(&hosts, line)["error"];
        assert_eq!(error["code"], "WORKLOAD_INVALID", "{line}");
        assert!(error["hint"].to_string().contains("--user"), "{line}: {error}");
    };
    assert_rejected("workload add job --run '/bin/sleep 600'");
    assert_rejected("workload add job --run '/bin/sleep 600' --on ams-1");
    assert_rejected("workload apply job.toml --yes");
    fs::create_dir_all(hosts.path("fleet/workloads")).unwrap();
    fs::write(hosts.path("fleet/workloads/job.toml"), file).unwrap();
    let planned = run(&hosts, "plan fleet");
    assert!(planned["error"].to_string().contains("has no user"), "a fleet should fail before any change: {planned}");

    let added = run(&hosts, "workload add job --run '/bin/sleep 600' --on ams-1 --prove-after 0 --user nobody");
    assert_eq!(added["data"]["outcome"], "done", "{added}");
    assert_rejected("workload set job --user=");
    let applied = run(&hosts, "workload apply job.toml --yes");
    assert_eq!(applied["data"]["spec"]["process"]["user"], "nobody", "{applied}");
    let changed = run(&hosts, "workload set job --user root");
    assert_eq!(changed["data"]["outcome"], "done", "{changed}");
}
