//! Changes a link while it is in use, and checks that the link commands and `status` report what is not working.

use std::{
    fs,
    net::{SocketAddr, TcpListener, TcpStream},
};

use postroad_test_support::{
    advised,
    balancer::RolePorts,
    echo::{self, open},
    hosts::Hosts,
    ports::free_address,
    wait::eventually,
    workloads,
};
use rustix::process::Signal;
use serde_json::Value;

const NAMES: [&str; 4] = ["ams-1", "web-1", "web-2", "db-1"];

const AMS: usize = 0;
const WEB: usize = 1;
const DB: usize = 3;

fn target_problem(status: &Value) -> Option<&str> {
    let mut problems = status["problems"].as_array().into_iter().flatten();
    problems.find(|problem| problem["code"] == "LINK_TARGET_UNREACHABLE")?["message"].as_str()
}

/// Returns the subjects of the problems about a link that cannot listen.
fn listen_problems(status: &Value) -> Vec<&str> {
    let problems = status["problems"].as_array().into_iter().flatten();
    problems
        .filter(|problem| problem["code"] == "LINK_LISTEN_FAILED")
        .filter_map(|problem| problem["subject"].as_str())
        .collect()
}

/// Waits until a host reports a problem with this code, and returns a text field of that problem.
fn until_problem(hosts: &Hosts, host: usize, code: &str, field: &str) -> String {
    let find = |status: &Value| {
        let mut problems = status["problems"].as_array().into_iter().flatten();
        problems.find(|problem| problem["code"] == code)?[field].as_str().map(str::to_owned)
    };
    find(&hosts.until(host, "status", |status| find(status).is_some())).unwrap()
}

/// Repeats a command until it prints this warning.
#[track_caller]
fn until_warned(hosts: &Hosts, host: usize, line: &str, warning: &str) {
    eventually(&format!("{line} warns on {}: {warning}", NAMES[host]), || {
        hosts.cli(host, line).json["warnings"].to_string().contains(warning)
    });
}

/// Assumes that the links `db` and `other` have the IDs `link-1` and `link-2`.
fn check_that_a_name_is_never_taken_for_an_id(hosts: &Hosts, target: SocketAddr) {
    let add = |name: &str| {
        hosts.cli(AMS, &format!("link add {name} --from web-2={} --to db-1={target}", free_address())).done();
    };
    add("link-2");
    assert_eq!(hosts.cli(AMS, "link remove link-2").done()["name"], "link-2");
    for line in [
        "link remove link-2",
        "link set link-2 --spread 1",
        "link retarget link-2 --to 127.0.0.1:1",
        "link show link-2",
    ] {
        let output = hosts.cli(AMS, line).failed(3, "LINK_UNKNOWN");
        assert!(output.contains("The link with that ID is named other"), "{output}");
    }

    // While a link's name looks like an ID, a typo must not select another link.
    add("link-7");
    hosts.cli(AMS, "link remove link-1").failed(3, "LINK_UNKNOWN");
    hosts.cli(AMS, "link remove link-7").done();

    add("fifth");
    assert_eq!(hosts.cli(AMS, "link remove link-5").done()["name"], "fifth");
}

#[test]
fn link_is_updated_in_place_and_failing_target_is_reported_everywhere() {
    let mut hosts = Hosts::new(NAMES.len());
    hosts.init_cluster();
    for (host, name) in NAMES.iter().enumerate().skip(1) {
        hosts.join_as(host, name, "node");
    }
    let target = echo::serve(TcpListener::bind("127.0.0.1:0").unwrap());
    let [first, second, other, closed] = [(); 4].map(|()| free_address());
    hosts.cli(AMS, &format!("link add db --from web-1={first} --to db-1={target}")).done();
    hosts.cli(AMS, &format!("link add other --from web-2={other} --to db-1={target}")).done();
    check_that_a_name_is_never_taken_for_an_id(&hosts, target);
    let stays = open(first);

    hosts.cli(AMS, "link set db").failed(2, "USAGE");
    hosts.cli(AMS, "link set db --no-from web-9").failed(3, "NODE_UNKNOWN");
    assert!(hosts.cli(AMS, "link set db --no-from web-1").failed(3, "LINK_INVALID").contains("link remove db"));
    let added = hosts.command(AMS, &["link", "set", "db", "--from", &format!("web-2={second}")]).output().unwrap();
    let goes = open(second);
    let beside = open(other);
    let undo = advised::commands(&String::from_utf8_lossy(&added.stdout));
    assert_eq!(undo, ["link set db --no-from web-2"]);
    hosts.cli(AMS, &undo[0]).done();
    eventually("the removed consumer has lost its access", || {
        !echo::works(&goes) && TcpStream::connect(second).is_err()
    });
    assert!(echo::works(&stays) && echo::works(&beside));

    // Each circuit lists only its own links, so that the size of `diagnose` is not links times circuits.
    hosts.until(AMS, "diagnose", |all| {
        let circuits = all["explain"]["circuits"].as_array().into_iter().flatten();
        let mut circuits = circuits.filter(|circuit| circuit["node"] == "db-1").peekable();
        let own = |circuit: &Value| if circuit["peer"] == "web-1" { "db" } else { "other" };
        circuits.peek().is_some() && circuits.all(|circuit| circuit["links"] == serde_json::json!([own(circuit)]))
    });

    let changed = hosts.cli(AMS, &format!("link set db --to db-1={closed}")).done();
    hosts.until(WEB, "link show db", |link| link["generation"] == changed["link"]["generation"]);
    hosts.until(DB, "link show db", |link| link["to"]["address"] == closed.to_string());
    eventually("the old connection has ended", || !echo::works(&stays));
    assert!(!echo::works(&TcpStream::connect(first).unwrap()));
    for host in 0..NAMES.len() {
        let status = hosts.until(host, "status", |status| target_problem(status).is_some());
        let output = target_problem(&status).unwrap();
        assert!(
            output.contains("link db") && output.contains(&closed.to_string()) && output.contains("refused"),
            "{output}"
        );
        assert_eq!(status["severity"], "failing");
    }
    for (host, line) in [(AMS, "link show db"), (WEB, "link show db"), (WEB, "link test db --seconds 1")] {
        until_warned(&hosts, host, line, "could not reach the target");
    }
    echo::serve(TcpListener::bind(closed).unwrap());
    open(first);
    for host in 0..NAMES.len() {
        hosts.until(host, "status", |status| target_problem(status).is_none());
    }

    let taken = TcpListener::bind(free_address()).unwrap();
    let address = taken.local_addr().unwrap();
    // A node that is down cannot check the address.
    hosts.signal(2, Signal::KILL);
    hosts.cli(AMS, &format!("link set other --from web-2={address}")).done();
    hosts.start(2);
    for host in 0..NAMES.len() {
        hosts.until(host, "status", |status| listen_problems(status) == ["link other on web-2"]);
    }
    until_warned(&hosts, AMS, "link show other", "already in use");
    drop(taken);
    open(address);
    for host in 0..NAMES.len() {
        hosts.until(host, "status", |status| listen_problems(status).is_empty());
    }

    hosts.signal(DB, Signal::KILL);
    until_warned(&hosts, AMS, "link set db --spread 2", "db-1 is not reporting");
    let added = hosts.cli(AMS, &format!("link add late --from web-2={second} --to db-1={target}"));
    assert!(added.json["warnings"].to_string().contains("db-1 is not reporting"), "{}", added.text);
    hosts.cli(AMS, "link remove late --yes").done();
    hosts.cli(AMS, "link remove other").done();
    let refusal = hosts.cli(AMS, "node remove db-1 --yes").failed(3, "NODE_HAS_LINKS");
    assert!(refusal.contains("postroad link set db --to NODE"), "{refusal}");
    assert_eq!(hosts.cli(AMS, "link set db --to web-2").done()["link"]["to"]["address"], closed.to_string());
    hosts.cli(AMS, "node remove db-1 --yes").done();
    open(first);
}

#[test]
fn change_that_a_node_cannot_listen_for_fails_and_changes_nothing() {
    let mut hosts = Hosts::new(3);
    let ports = RolePorts::free();
    fs::write(hosts.path("orders.toml"), ports.file("")).unwrap();
    hosts.configure(WEB, "[balancers]\norders = \"orders.toml\"\n");
    hosts.init_cluster();
    hosts.join_as(WEB, NAMES[WEB], "node");
    hosts.join_as(2, NAMES[2], "node");
    hosts.until(AMS, "node show web-1", |node| node["alive"] == true);
    let target = echo::serve(TcpListener::bind("127.0.0.1:0").unwrap());
    let listen = free_address();
    hosts.cli(AMS, &format!("link add db --from web-1={listen} --to ams-1={target}")).done();
    let connection = open(listen);
    let configured = || ["link list", "balancer list"].map(|line| hosts.cli(AMS, line).done());
    let before = configured();

    let taken = TcpListener::bind(ports.ro).unwrap();
    let busy = ports.ro;
    let port = busy.port();
    let balancer = format!("balancer add orders --to n1={target} --on web-1");
    for (line, cause) in [
        (format!("link add new --from web-1={busy} --to ams-1={target}"), format!("web-1 cannot listen on {busy}")),
        (format!("link add new --from ams-1=localhost:{port} --to web-1={target}"), "ams-1 cannot listen".to_owned()),
        (format!("link add new --from web-1=192.0.2.1:{port} --to ams-1={target}"), "Cannot assign".to_owned()),
        (format!("link set db --from web-1={busy} --to ams-1={}", free_address()), "already in use".to_owned()),
        (balancer.clone(), format!("web-1 cannot listen on {busy}")),
    ] {
        let error = hosts.cli(AMS, &line).failed(3, "LISTEN_FAILED");
        assert!(error.contains(&cause), "{line}: {error}");
    }
    assert_eq!(configured(), before);
    assert!(echo::works(&connection));
    hosts.cli(AMS, &format!("link add new --from web-1={listen} --to ams-1={target}")).failed(3, "LISTEN_TAKEN");

    // A link's own port does not count as taken, and neither does the port of a link that was just removed.
    hosts.cli(AMS, &format!("link set db --from web-1=localhost:{}", listen.port())).done();
    hosts.cli(AMS, "link remove db").done();
    hosts.cli(AMS, &format!("link add db --from web-1={listen} --to ams-1={target}")).done();
    // Only one host at a time has a floating address.
    hosts.cli(AMS, &format!("link set db --from web-1=192.0.2.1:{port} --from web-2=192.0.2.1:{port}")).done();
    drop(taken);
    hosts.cli(AMS, &balancer).done();
}

#[test]
fn hint_for_a_disallowed_target_points_to_the_allow_list() {
    let mut hosts = Hosts::new(2);
    hosts.configure(WEB, "[link]\nallowed_targets = \"none\"\n");
    hosts.init_cluster();
    hosts.join_as(WEB, NAMES[WEB], "node");
    let target = echo::serve(TcpListener::bind("127.0.0.1:0").unwrap());
    let listen = free_address();
    hosts.cli(AMS, &format!("link add db --from ams-1={listen} --to web-1={target}")).done();
    eventually("the rejected target is reported", || {
        assert!(!TcpStream::connect(listen).is_ok_and(|tcp| echo::works(&tcp)));
        target_problem(&hosts.cli(AMS, "status").json["data"]).is_some()
    });
    let hint = until_problem(&hosts, AMS, "LINK_TARGET_UNREACHABLE", "hint");
    assert!(hint.contains("add it to link.allowed_targets on web-1"), "{hint}");
}

#[test]
fn workload_that_cannot_listen_is_not_called_a_link() {
    let mut hosts = workloads::cluster("#!/bin/sh\nexec sleep 600\n");
    let taken = TcpListener::bind(free_address()).unwrap();
    let address = taken.local_addr().unwrap();
    let program = hosts.path("api");
    let port = free_address().port();
    let add = format!("workload add api --run {} --port {port} --on ams-1 --from ams-1={address}", program.display());
    hosts.cli(AMS, &add).failed(3, "LISTEN_FAILED");
    drop(taken);
    hosts.cli(AMS, &format!("{add} --detach")).done();
    hosts.signal(AMS, Signal::TERM);
    let _taken = TcpListener::bind(address).unwrap();
    hosts.start(AMS);
    let message = until_problem(&hosts, AMS, "LINK_LISTEN_FAILED", "message");
    assert!(message.starts_with("workload api cannot listen"), "{message}");
}
