//! Three control nodes with a link and a strict workload lose hosts, and the operator recovers using only the hints.

use std::fs;

use postroad_test_support::{
    advised,
    clients::{Flow, echo_server},
    hosts::{Hosts, WAIT_TIMEOUT},
    ports::free_address,
};
use rustix::process::Signal;
use serde_json::Value;

const NAMES: [&str; 3] = ["ams-1", "ams-2", "ams-3"];

#[track_caller]
fn advice(text: &str, beginning: &str) -> String {
    let found = advised::commands(text).into_iter().find(|command| command.starts_with(beginning));
    found.unwrap_or_else(|| panic!("{text:?} does not suggest {beginning:?}"))
}

/// Waits until the first host reports a problem, and returns its hint.
#[track_caller]
fn hint(hosts: &Hosts, code: &str) -> String {
    let find = |status: &Value| status["problems"].as_array()?.iter().find(|problem| problem["code"] == code).cloned();
    let status = hosts.until(0, "status", |status| find(status).is_some());
    find(&status).unwrap()["hint"].as_str().unwrap().to_owned()
}

/// The human-readable output of a command.
fn text(hosts: &Hosts, host: usize, line: &str) -> String {
    let (variables, words): (Vec<&str>, Vec<&str>) =
        line.split_whitespace().partition(|word| word.starts_with("POSTROAD_"));
    let variables = variables.iter().filter_map(|variable| variable.split_once('='));
    let output = hosts.command(host, &words).envs(variables).output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

fn lose(hosts: &mut Hosts, host: usize) {
    hosts.signal(host, Signal::KILL);
    fs::remove_dir_all(hosts.path(&format!("data-{host}"))).unwrap();
}

/// Runs `node re-enroll`, then the command that it prints, and then the next steps that this command lists.
fn reenrol(hosts: &mut Hosts, host: usize, line: &str) {
    let token = hosts.until(0, line, |_| true);
    let next = text(hosts, host, &token["command"].as_str().unwrap().replace(" postroad ", " "));
    assert!(next.contains(&format!(" control promote {} --authority FILE", NAMES[host])), "{next}");
    hosts.start(host);
    hosts.promote(host, NAMES[host]).done();
}

/// New voters wait out the longest promise of the old voters, which exceeds the usual test timeout.
fn await_replica(hosts: &Hosts) {
    let runs = || hosts.cli(0, "workload show api").json["data"]["status"]["state"] == "running";
    for _ in 0..3 * WAIT_TIMEOUT.as_secs() {
        if runs() {
            return;
        }
        std::thread::sleep(std::time::Duration::from_secs(1));
    }
    panic!("{}", text(hosts, 0, "status"));
}

#[test]
fn hints_recover_workload_after_host_reinstall_and_quorum_loss() {
    let mut hosts = Hosts::new(3);
    fs::write(hosts.path("postroad.toml"), "[workload]\nrun = \"on\"\n").unwrap();
    hosts.init_cluster();
    for host in [1, 2] {
        hosts.join_control(host, NAMES[host]);
        hosts.promote(host, NAMES[host]).done();
    }
    let listen = free_address();
    let target = echo_server();
    hosts.cli(0, &format!("link add db --from ams-1={listen} --to ams-2={target}")).done();
    let mut add = hosts.command(0, &["workload", "add", "api", "--run", "/bin/sleep 600", "--prove-after", "1"]);
    let added = add.args(["--on", "ams-1", "--on", "ams-2"]).output().unwrap();
    assert!(added.status.success(), "{added:?}");

    hosts.cli(0, "node re-enroll ams-2 --force").failed(3, "REENROLL_CONTROL");
    lose(&mut hosts, 1);
    // The advice to replace a node appears only once it has also stopped reporting.
    hosts.until(0, "status", |status| status["problems"].to_string().contains("node re-enroll"));
    let line = advice(&hint(&hosts, "CONTROL_SILENT"), "node re-enroll");
    for (name, code) in [("ams-2", "NAME_TAKEN"), ("other", "ADDRESS_TAKEN")] {
        let join = format!("{} --advertise {}", Hosts::join(&hosts.token("control"), name), hosts.address(1));
        assert_eq!(advice(&hosts.cli(1, &join).failed(3, code), "node re-enroll"), line);
    }
    reenrol(&mut hosts, 1, &line);
    hosts.until(0, "control list", |list| list["members"].as_array().unwrap().len() == 3);
    Flow::open(listen);
    await_replica(&hosts);

    lose(&mut hosts, 1);
    lose(&mut hosts, 2);
    let recover = advice(&hint(&hosts, "CONTROL_NO_LEADER"), "control recover");
    hosts.until(0, "status", |status| status["can_lose"]["relays"] == 0);
    let status = text(&hosts, 0, "status --verbose");
    assert!(status.contains("the node's own view") && !status.contains("3 of 3 voting"), "{status}");
    hosts.signal(0, Signal::TERM);
    let next = text(&hosts, 0, &format!("{recover} --yes"));
    assert!(next.contains(" node re-enroll ams-2"), "{next}");
    hosts.start(0);
    assert!(advice(&hint(&hosts, "WORKLOAD_VOTERS_LOST"), "recover").contains(" --off ams-"));
    for _ in 0..2 {
        let line = advice(&hint(&hosts, "NODE_SILENT"), "node re-enroll");
        let host = NAMES.iter().position(|name| line.ends_with(name)).unwrap();
        reenrol(&mut hosts, host, &line);
        hosts.until(0, "status", |status| !status["problems"].to_string().contains(&line));
    }
    await_replica(&hosts);
    Flow::open(listen);
    hosts.cli(0, "workload stop api").done();
}
