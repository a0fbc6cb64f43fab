//! Tests a server whose name has two addresses, one of which stops responding.

use std::{
    fs,
    net::{SocketAddr, TcpListener},
    os::unix::fs::PermissionsExt as _,
    process::Command,
    thread::sleep,
    time::{Duration, Instant},
};

use postroad_test_support::{
    hosts::Hosts,
    paths,
    ports::{free_address, free_port},
    programs,
    skip::skip,
};

/// Reporting an address as down takes three probes, 10 s apart.
const FOUND_WITHIN: Duration = Duration::from_mins(2);

#[track_caller]
fn until_records(dns: SocketAddr, wanted: &[&str]) {
    let began = Instant::now();
    loop {
        let mut dig = Command::new("dig");
        dig.arg(format!("@{}", dns.ip())).args(["-p", &dns.port().to_string(), "+short", "+time=1", "+tries=1"]);
        let output = String::from_utf8(dig.arg("web.fleet.test").output().unwrap().stdout).unwrap();
        let mut found: Vec<&str> = output.lines().collect();
        found.sort_unstable();
        if found == wanted {
            return;
        }
        assert!(began.elapsed() < FOUND_WITHIN, "got {found:?}, expected {wanted:?}");
        sleep(Duration::from_millis(500));
    }
}

#[test]
fn dns_omits_dead_address_of_server_and_keeps_the_other() {
    if !Command::new("unshare").args(["--mount", "true"]).status().is_ok_and(|status| status.success()) {
        return skip("there is no mount namespace for a hosts file");
    }
    let Some(_) = programs::find(&["dig"]) else { return };
    let mut hosts = Hosts::new(2);
    let dns = free_address();
    let port = free_port();
    let names = hosts.path("hosts");
    let wrapper = hosts.path("with-names");
    fs::write(&names, "127.0.0.1 localhost\n127.0.0.2 two.test\n127.0.0.3 two.test\n").unwrap();
    let inner = format!("mount --bind {} /etc/hosts; RESOLV_MULTI=on exec \"$0\" \"$@\"", names.display());
    let postroad = paths::program();
    fs::write(&wrapper, format!("#!/bin/sh\nexec unshare --mount sh -ec '{inner}' {postroad} \"$@\"\n")).unwrap();
    fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o700)).unwrap();
    let answering = format!("[health]\ndns_listen = \"{dns}\"\ndns_zone = \"fleet.test\"\n");
    for (host, more) in [(0, ""), (1, answering.as_str())] {
        hosts.programs[host].clone_from(&wrapper);
        let domain = format!("[domain]\nhost = \"h{host}\"\npower = \"p{host}\"\nnetwork = \"n{host}\"\n");
        hosts.configure(host, &format!("[console]\nserve = \"off\"\n{domain}{more}"));
    }
    hosts.init_cluster();
    hosts.join_as(1, "web-1", "node");
    let listen = |address: &str| TcpListener::bind((address, port)).unwrap();
    let first = listen("127.0.0.2");
    let _second = listen("127.0.0.3");
    hosts.cli(0, "setting set health_knock_seconds 10").done();
    hosts.cli(0, &format!("health server add two --address two.test:{port} --route web")).done();
    until_records(dns, &["127.0.0.2", "127.0.0.3"]);

    drop(first);
    until_records(dns, &["127.0.0.3"]);
    let status = hosts.cli(0, "status").json.to_string();
    assert!(status.contains("SERVER_MARKED") && status.contains("unreachable at 127.0.0.2"), "{status}");
    let _first = listen("127.0.0.2");
    until_records(dns, &["127.0.0.2", "127.0.0.3"]);
}
