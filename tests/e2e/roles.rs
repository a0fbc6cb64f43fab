//! Creates a cluster remotely, and changes the roles of its nodes while connections and replicas keep running.

use std::{
    io::{BufRead as _, BufReader, Write as _},
    net::{SocketAddr, TcpListener, UdpSocket},
    process::Stdio,
};

use postroad_host::{output::format::now, system::entropy::SystemEntropy};
use postroad_test_support::{
    echo,
    hosts::Hosts,
    ports::free_port,
    wait::eventually,
    workloads::{NAMES, SERVER, ask, cluster},
};
use postroad_trust::Authority;
use serde_json::{Value, json};

/// Runs the host's side of `control found`, and certifies its keys unless `is_cut` simulates a lost connection. Returns
/// the result.
fn found(hosts: &Hosts, authority: &Authority, is_cut: bool) -> Value {
    let address = hosts.address(0);
    let fingerprint = authority.fingerprint();
    let line = format!("control found harbour --name ams-1 --advertise {address} --fingerprint {fingerprint} --json");
    let mut command = hosts.command(0, &line.split(' ').collect::<Vec<_>>());
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut last = Value::Null;
    for line in BufReader::new(child.stdout.take().unwrap()).lines() {
        last = serde_json::from_str(&line.unwrap()).unwrap_or_default();
        if let Ok(keys) = serde_json::from_value(last["keys"].clone()) {
            let mut input = child.stdin.take().unwrap();
            let issuer = authority.certify(&keys, now(), &SystemEntropy);
            let response =
                json!({ "authority": authority.certificate(), "issuer": issuer.unwrap() }).to_string() + "\n";
            input.write_all(&response.as_bytes()[..if is_cut { 100 } else { response.len() }]).unwrap();
        }
    }
    child.wait().unwrap();
    last
}

#[test]
fn cluster_is_created_without_sending_root_ca_key_to_host() {
    let mut hosts = Hosts::new(2);
    let create = || Authority::create(&"harbour".parse().unwrap(), &SystemEntropy, now()).unwrap();
    let authority = create();
    assert_eq!(found(&hosts, &authority, true)["error"]["code"], "USAGE");
    for _ in 0..2 {
        assert_eq!(found(&hosts, &authority, false)["data"]["fingerprint"], authority.fingerprint().to_string());
    }
    assert_eq!(found(&hosts, &create(), false)["error"]["code"], "ALREADY_JOINED");
    hosts.start(0);
    let token = hosts.token("node");
    assert_eq!(token["fingerprint"], authority.fingerprint().to_string());
    hosts.cli(1, &Hosts::join(&token, "web-1")).done();
}

fn join_plain(hosts: &mut Hosts, host: usize) {
    hosts.cli(host, &Hosts::join(&hosts.token("node"), NAMES[host])).done();
    hosts.start(host);
    hosts.until(0, &format!("node show {}", NAMES[host]), |node| node["alive"] == true);
}

/// Changes the role of one host with a command on another host.
#[track_caller]
fn change(hosts: &Hosts, on: usize, host: usize, role: &str) {
    let authority = hosts.path("authority");
    let passphrase = hosts.path("passphrase");
    let flags = format!("--authority {} --passphrase-file {}", authority.display(), passphrase.display());
    let line = format!("node role {} {role} --advertise {} {flags}", NAMES[host], hosts.address(host));
    assert_eq!(hosts.cli(on, &line).done()["role"], role, "{}", hosts.log(host));
}

#[test]
fn role_changes_keep_connections_and_replicas_running() {
    let mut hosts = cluster(SERVER);
    let port = free_port();
    let link = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let program = hosts.path("api");
    hosts.cli(0, &format!("workload add api --run {} --on any --env PORT={port}", program.display())).done();
    join_plain(&mut hosts, 1);
    let target = echo::serve(TcpListener::bind("127.0.0.1:0").unwrap());
    hosts.cli(0, &format!("link add db --from fra-1={link} --to ams-1={target}")).done();
    let open = echo::open(link);
    eventually("the replica should respond", || ask(port).is_some());
    let epoch = ask(port);

    hosts.cli(0, "node role ams-1 relay").failed(3, "LAST_CONTROL");
    hosts.cli(0, "node role fra-1 relay").failed(3, "ADDRESS_MISSING");
    let conflicting_socket = UdpSocket::bind(hosts.address(1)).unwrap();
    hosts.cli(0, &format!("node role fra-1 relay --advertise {}", hosts.address(1))).failed(3, "HOST_PORT_BUSY");
    drop(conflicting_socket);

    // The last two changes hand the cluster over to the second host, with a command on the node that is giving it up.
    let changes = [(1, "relay"), (1, "node"), (1, "control"), (1, "relay"), (1, "control"), (1, "control")];
    for (host, role) in changes.into_iter().chain([(0, "node")]) {
        change(&hosts, 0, host, role);
        assert!(echo::works(&open), "the connection was closed when {host} became {role}");
        assert_eq!(ask(port), epoch, "the replica restarted when {host} became {role}");
    }
    hosts.cli(0, "node list").failed(3, "NOT_CONTROL");
    hosts.until(1, "control list", |list| list["members"].as_array().is_some_and(|members| members.len() == 1));
    change(&hosts, 1, 0, "control");
    assert!(echo::works(&open) && ask(port) == epoch);
}
