//! Tests control nodes behind one-to-one NAT, and a firewall between two of them.

use std::{
    net::{TcpListener, TcpStream},
    process::Command,
};

use postroad_test_support::{echo, hosts::Hosts, networks::Networks, programs};
use serde_json::Value;

const NAMES: [&str; 3] = ["ams-1", "fra-1", "par-1"];

/// The host that translates the addresses. It runs no node, and has no route to any other network.
const GATEWAY: usize = 3;

fn public(host: usize) -> String {
    format!("198.51.100.{}", host + 1)
}

fn succeed(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Gives each host a public address that only the gateway knows. Its firewall admits only the other hosts.
fn translate(networks: Networks) {
    let mut rules = "add table ip cloud\n\
        add chain ip cloud inbound { type nat hook prerouting priority -100; }\n\
        add chain ip cloud firewall { type filter hook forward priority 0; }\n\
        add chain ip cloud outbound { type nat hook postrouting priority 100; }\n"
        .to_owned();
    for host in 0..NAMES.len() {
        let private = Networks::address(host);
        let public = public(host);
        rules = format!(
            "{rules}add rule ip cloud inbound ip daddr {public} dnat to {private}\n\
             add rule ip cloud firewall ip saddr {private} ip daddr {private} drop\n\
             add rule ip cloud outbound ip saddr {private} snat to {public}\n"
        );
        let gateway = Networks::address(GATEWAY).to_string();
        succeed(networks.command(host, "ip").args(["route", "add", "198.51.100.0/24", "via", &gateway]));
    }
    succeed(networks.command(GATEWAY, "nft").arg(rules));
    let forward = "cd /proc/sys/net/ipv4 && echo 1 >ip_forward && echo 0 | tee conf/*/send_redirects";
    succeed(networks.command(GATEWAY, "sh").args(["-c", forward]));
}

/// Starts a node that listens on all addresses, as it does by default.
fn start_with_defaults(hosts: &mut Hosts, host: usize) {
    let mut command = hosts.command(host, &["node"]);
    command.env_remove("POSTROAD_LISTEN_RELAY").env_remove("POSTROAD_LISTEN_OUTBOUND");
    hosts.run(host, command);
}

fn problems(status: &Value) -> &[Value] {
    status["problems"].as_array().unwrap()
}

#[test]
fn cluster_works_behind_one_to_one_nat() {
    let Some(_) = programs::find(&["nft", "ip"]) else { return };
    let Some(mut hosts) = Hosts::in_namespaces(NAMES.len() + 1) else { return };
    let networks = hosts.networks();
    translate(networks);
    let [authority, passphrase] = ["authority", "passphrase"].map(|name| hosts.path(name).display().to_string());
    let init = format!("init harbour --name ams-1 --advertise {}:9443 --authority {authority}", public(0));
    hosts.cli(0, &format!("{init} --passphrase-file {passphrase}")).done();
    start_with_defaults(&mut hosts, 0);
    hosts.until(0, "status", |status| status["controls"][0]["up"] == true && status["sessions"][0]["up"] == true);

    for (host, name) in NAMES.into_iter().enumerate().skip(1) {
        let join = Hosts::join(&hosts.token("control"), name);
        hosts.cli(host, &format!("{join} --advertise {}:9443", public(host))).done();
        start_with_defaults(&mut hosts, host);
        hosts.promote(host, name).done();
    }
    for host in 0..NAMES.len() {
        hosts.until(host, "status", |status| {
            let up = status["sessions"].as_array().unwrap().iter().filter(|session| session["up"] == true);
            up.count() == NAMES.len() && problems(status).is_empty()
        });
    }

    echo::serve(networks.on(0, || TcpListener::bind("127.0.0.1:7000").unwrap()));
    hosts.cli(0, "link add echo --from fra-1=127.0.0.1:7001 --to ams-1=127.0.0.1:7000").done();
    hosts.until(1, "status", |status| status["links"][0]["listener"] == "open");
    assert!(echo::works(&networks.on(1, || TcpStream::connect("127.0.0.1:7001").unwrap())));
    // Each end has a path through every relay, including its own.
    hosts.until(1, "status", |status| {
        let channels = status["circuits"][0]["channels"].as_array().into_iter().flatten();
        channels.filter(|channel| channel["candidate"] == true).count() == NAMES.len()
    });
    hosts.cli(0, "diagnose").done();
}

#[test]
fn commands_work_while_leader_and_follower_cannot_reach_each_other() {
    let Some(_) = programs::find(&["nft", "ip"]) else { return };
    let Some(mut hosts) = Hosts::in_namespaces(NAMES.len()) else { return };
    hosts.init_cluster();
    for (host, name) in NAMES.into_iter().enumerate().skip(1) {
        hosts.join_control(host, name);
        hosts.promote(host, name).done();
    }
    hosts.until(1, "status", |status| problems(status).is_empty() && status["control"]["leader"] == 1);

    hosts.networks().block(0, &[1]);
    hosts.networks().block(1, &[0]);
    let is_harmless = |status: &Value| {
        let destructive = |problem: &&Value| problem["hint"].as_str().unwrap().contains("recover");
        assert_eq!(problems(status).iter().find(destructive), None);
    };
    hosts.until(0, "status", |status| {
        is_harmless(status);
        is_harmless(&hosts.cli(1, "status").json["data"]);
        status["control"]["leader"] == 3
    });
    for host in [1, 0, 2] {
        hosts.until(host, "status", |status| {
            is_harmless(status);
            let is_pair = |problem: &Value| {
                problem["code"] == "CONTROL_PATH_BROKEN" && problem["subject"] == "control ams-1 and fra-1"
            };
            problems(status).iter().any(is_pair)
        });
        hosts.cli(host, &format!("setting set flow_wait_seconds 9{host}")).done();
    }
    hosts.cli(1, "actor node/control --on ams-1").done();
}
