//! Tests what `status` and `diagnose` show for three hosts that are each a control node and a relay.

use std::{
    thread::sleep,
    time::{Duration, Instant},
};

use postroad_test_support::{
    hosts::{Hosts, WAIT_TIMEOUT},
    paths,
    ports::{free_address, free_port},
    workloads::{NAMES, cluster_on, node_of},
};
use rustix::process::Signal;
use serde_json::{Value, json};

const URL: &str = "http://shop.example.com";

/// Starts a cluster in which the workload `shop` may run on every host, and every host serves its URL.
fn fleet() -> Hosts {
    let port = free_port();
    let postroad = paths::program();
    let mut hosts = cluster_on(Hosts::new(3), &format!("#!/bin/sh\nexec '{postroad}' demo --web-server {port}\n"));
    for host in 0..NAMES.len() {
        hosts.configure(host, &format!("[workload]\nrun = \"on\"\n[http]\nlisten = \"{}\"\n", free_address()));
    }
    hosts.signal(0, Signal::TERM);
    hosts.start(0);
    for (host, name) in NAMES.iter().enumerate().skip(1) {
        hosts.join_control(host, name);
        hosts.promote(host, name).done();
    }
    hosts.until(0, "status", |status| status["relays"]["ready"] == 3);
    let from = NAMES.map(|name| format!("--from {name}={URL}")).join(" ");
    let run = hosts.path("api");
    let add = format!("workload add shop --run {} --on any --port {port} {from} --prove-after 1", run.display());
    hosts.cli(0, &add).done();
    hosts.cli(0, "workload wait shop").done();
    hosts
}

/// Repeats a command until it prints the expected text, because a busy machine causes transient problems. Returns the
/// exit status and the text, whose lines must fit in a terminal.
#[track_caller]
fn screen(hosts: &Hosts, words: &[&str], wanted: impl Fn(&str) -> bool) -> (Option<i32>, String) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let output = hosts.command(0, words).output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        if wanted(&text) {
            println!("$ postroad {}\n{text}", words.join(" "));
            assert!(words.contains(&"--verbose") || text.lines().all(|line| line.chars().count() <= 100), "{text}");
            return (output.status.code(), text);
        }
        assert!(Instant::now() < deadline, "{text}");
        sleep(Duration::from_millis(200));
    }
}

#[track_caller]
fn line_of<'a>(text: &'a str, workload: &str) -> &'a str {
    text.lines().find(|line| line.starts_with(&format!("{workload} "))).unwrap_or_else(|| panic!("{text}"))
}

fn problem_count(text: &str) -> usize {
    text.lines().filter(|line| line.starts_with(['✗', '!'])).count()
}

fn has(status: &Value, code: &str) -> bool {
    status["problems"].as_array().unwrap().iter().any(|problem| problem["code"] == code)
}

#[test]
fn three_hosts_that_can_lose_any_one_are_ok() {
    let hosts = fleet();
    let is_well = |text: &str| text.starts_with("harbour · ok · 3 nodes up\n");
    let survives = |text: &str| is_well(text) && text.ends_with("The cluster can survive the loss of any one host.\n");
    let (exit, text) = screen(&hosts, &["status"], survives);
    assert_eq!((exit, text.lines().count()), (Some(0), 6), "{text}");
    assert!(line_of(&text, "shop").contains(" running ") && line_of(&text, "shop").ends_with(URL), "{text}");
    screen(&hosts, &["status", "--verbose"], |text| text.contains("3 of 3 voting"));
    // This is the page that the console shows. Losing a second relay would end the lease.
    hosts.until(0, "diagnose", |found| {
        let page = &found["overview"];
        page["sentence"] == "ok. The cluster can survive the loss of any one host." && page["can_lose"]["relays"] == 1
    });
    assert_eq!(hosts.cli(0, "alert list").done()["open"], json!([]));

    let (_, text) = screen(&hosts, &["diagnose"], |text| text.contains("13 checks passed"));
    assert!(text.contains("can slow down the control plane") && text.lines().count() <= 20, "{text}");

    // A workload that cannot move is shown as an exception on its own line, and does not count as a cluster problem.
    let add = ["workload", "add", "db", "--run", "/bin/sleep 600", "--on", "fra-1", "--prove-after", "1"];
    let added = hosts.command(0, &add).output().unwrap();
    assert!(added.status.success(), "{added:?}");
    hosts.cli(0, "workload wait db").done();
    let (_, text) = screen(&hosts, &["status"], |text| is_well(text) && text.contains("any one host, but db may not"));
    assert!(line_of(&text, "db").ends_with("runs only on fra-1"), "{text}");
    hosts.cli(0, "workload set db --env A=1 --prove-after 600 --detach").done();
    let (_, text) = screen(&hosts, &["status"], |text| line_of(text, "db").contains("rolling out"));
    assert!(line_of(&text, "db").ends_with("runs only on fra-1; rolling out revision 2"), "{text}");
    for name in ["shop", "db"] {
        hosts.cli(0, &format!("workload stop {name}")).done();
    }
}

#[test]
fn down_workload_is_not_reported_as_fault_tolerant() {
    let hosts = fleet();
    std::fs::write(hosts.path("api"), "#!/bin/sh\nexit 1\n").unwrap();
    hosts.cli(0, "workload restart shop");
    let (_, text) = screen(&hosts, &["status"], |text| line_of(text, "shop").contains(" down "));
    assert!(!text.contains("survives"), "{text}");
    let verdict = "No healthy replica of shop is known to run, even with no further failures.";
    screen(&hosts, &["status"], |text| text.contains(verdict));
    hosts.until(0, "diagnose", |found| found["overview"]["sentence"].as_str().unwrap().ends_with(verdict));
    hosts.cli(0, "workload stop shop").done();
}

#[test]
fn dead_host_is_reported_as_single_problem() {
    let mut hosts = fleet();
    let shop = hosts.cli(0, "workload show shop").done();
    let dead = if node_of(&shop) == "par-1" { 1 } else { 2 };
    hosts.signal(dead, Signal::KILL);
    let codes = ["CONTROL_SILENT", "RELAY_UNREACHABLE", "WORKLOAD_FEW_VOTERS"];
    hosts.until(0, "status", |status| codes.iter().all(|code| has(status, code)));
    let (exit, text) = screen(&hosts, &["status"], |text| problem_count(text) == 1 && text.contains(" running "));
    assert!(exit == Some(1) && text.starts_with("harbour · degraded · 2 of 3 nodes up\n"), "{text}");
    assert!(text.contains(&format!("✗ control node {} ", NAMES[dead])), "{text}");
    assert!(text.contains("No redundancy left"), "{text}");
    screen(&hosts, &["status", "--verbose"], |text| codes.iter().all(|code| text.contains(code)));
    let step = format!("\n2. relay {}: ", NAMES[dead]);
    screen(&hosts, &["diagnose"], |text| text.contains(&step) && !text.contains("\n4. "));
    hosts.cli(0, "workload stop shop").done();
}

#[test]
fn failed_rollout_is_shown_on_workload_line() {
    let hosts = fleet();
    assert_eq!(hosts.cli(0, "workload set shop --env DEMO_BROKEN=1 --prove-after 600").exit, 1);
    let (exit, text) = screen(&hosts, &["status"], |text| problem_count(text) == 1 && text.contains(" running "));
    assert!(exit == Some(1) && line_of(&text, "shop").ends_with("revision 2 failed"), "{text}");
    assert!(text.contains("postroad workload history shop"), "{text}");
    hosts.cli(0, "workload stop shop").done();
}
