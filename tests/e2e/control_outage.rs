//! Tests what keeps working while all control nodes are down, and what users are told about the outage.

use std::{
    net::TcpListener,
    thread::sleep,
    time::{Duration, Instant},
};

use postroad_test_support::{
    hosts::{Hosts, WAIT_TIMEOUT},
    ports::free_port,
    workloads::{NAMES, SERVER, ask, cluster_on},
};
use rustix::process::Signal;

/// Repeats a command until it prints `wanted`, and returns its full output.
#[track_caller]
fn until_printed(hosts: &Hosts, host: usize, line: &str, wanted: &str) -> String {
    let words: Vec<&str> = line.split(' ').collect();
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let output = hosts.command(host, &words).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        if text.contains(wanted) {
            println!("$ postroad {line}\n{text}");
            return text;
        }
        assert!(Instant::now() < deadline, "timed out waiting for {line} to print {wanted:?}:\n{text}");
        sleep(Duration::from_millis(200));
    }
}

/// Returns what `workload check` predicts for the loss of all control node hosts, without the row's padding.
#[track_caller]
fn outage_forecast(check: &str) -> &str {
    let row = check.lines().find_map(|line| line.split_once("if all control node hosts fail:"));
    let Some((_, forecast)) = row else { panic!("the forecast has no row for the control nodes:\n{check}") };
    forecast.trim_start()
}

/// Starts three control nodes and two plain nodes, as `setup` would.
fn five_hosts() -> Hosts {
    let mut hosts = cluster_on(Hosts::new(5), SERVER);
    for (host, name) in NAMES.iter().enumerate().skip(1) {
        hosts.join_control(host, name);
        hosts.promote(host, name).done();
    }
    for host in [3, 4] {
        hosts.configure(host, "[workload]\nrun = \"on\"\n");
        hosts.cli(host, &Hosts::join(&hosts.token("node"), &format!("web-{host}"))).done();
        hosts.start(host);
    }
    hosts.until(0, "status", |status| status["relays"]["ready"] == 3);
    hosts
}

/// Returns the port of the workload.
fn add_workload(hosts: &Hosts) -> u16 {
    let port = free_port();
    let options = format!("--on web-3 --on web-4 --port {port} --env PORT={port} --prove-after 1");
    hosts.cli(0, &format!("workload add api --run {} {options}", hosts.path("api").display())).done();
    hosts.cli(0, "workload wait api").done();
    port
}

#[test]
fn check_lists_hosts_that_should_become_relays() {
    let hosts = five_hosts();
    add_workload(&hosts);
    let text = until_printed(&hosts, 0, "workload check api", "postroad node role web-4 relay");
    assert!(outage_forecast(&text).starts_with("it stops, because its lease would lose quorum (0 of 3"), "{text}");
    hosts.cli(0, "workload stop api").done();
}

#[test]
fn av50_strict_replica_survives_loss_of_all_control_nodes() {
    let mut hosts = five_hosts();
    for host in [3, 4] {
        hosts.cli(0, &format!("node role web-{host} relay --advertise {}", hosts.address(host))).done();
    }
    hosts.until(0, "status", |status| status["relays"]["ready"] == 5);
    let port = add_workload(&hosts);
    let epoch = ask(port).expect("the replica should respond");
    let check = hosts.cli(0, "workload check api").text;
    for host in 0..3 {
        hosts.signal(host, Signal::KILL);
    }
    // A lease that is not renewed expires after 8 s.
    sleep(Duration::from_secs(10));
    assert_eq!(ask(port), Some(epoch));
    let forecast = outage_forecast(&check);
    assert!(forecast.starts_with("it keeps running") && !forecast.contains("clients cannot reach it"), "{check}");
}

#[test]
fn plain_node_counts_only_own_links_and_reports_control_plane_outage() {
    let mut hosts = five_hosts();
    add_workload(&hosts);
    let listen = free_port();
    let target = free_port();
    hosts.cli(0, &format!("link add db --from web-3=127.0.0.1:{listen} --to web-4=127.0.0.1:{target}")).done();
    hosts.cli(0, &format!("workload set api --from web-4=127.0.0.1:{}", free_port())).done();
    let has_both_kinds = |status: &serde_json::Value| status["links"].as_array().is_some_and(|links| links.len() > 1);
    assert_eq!(hosts.until(4, "status", has_both_kinds)["link_count"], 1);
    for host in 0..3 {
        hosts.signal(host, Signal::KILL);
    }
    until_printed(&hosts, 3, "node list", "web-3 cannot reach any of them");
}

#[test]
fn mh24_every_view_shows_age_of_stale_health_results() {
    let mut hosts = five_hosts();
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    hosts.cli(0, &format!("health server add shop --address {} --route web", server.local_addr().unwrap())).done();
    assert!(!until_printed(&hosts, 3, "health route show web", " ok").contains("stale"));
    for host in [1, 2] {
        hosts.signal(host, Signal::KILL);
    }
    drop(server);
    for host in [0, 3] {
        for line in ["health route show web", "health route list", "health", "health explain shop"] {
            until_printed(&hosts, host, line, " [stale: ");
        }
        for line in ["status", "health route watch web --once"] {
            until_printed(&hosts, host, line, "server health data is ");
        }
    }
    assert!(hosts.cli(3, "health route show web").done()["stale_seconds"].as_u64() >= Some(15));
    hosts.start(1);
    for host in [0, 1, 3] {
        hosts.until(host, "health route show web", |route| route["stale_seconds"].is_null());
    }
}
