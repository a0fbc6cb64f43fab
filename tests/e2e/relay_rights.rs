//! Tests who may take a relay out of service, and who can see the statistics of all relays.

use std::{
    fs::{self, Permissions},
    io::ErrorKind,
    os::unix::{fs::PermissionsExt as _, net::UnixStream},
    thread,
};

use postroad_test_support::{
    console::{act, request},
    hosts::Hosts,
    ports::free_address,
};
use rustix::{
    process::{Signal, Uid, geteuid},
    thread::set_thread_res_uid,
};

const AMS: usize = 0;
const FRA: usize = 1;

const NOBODY: u32 = 65_534;

/// Starts a control node whose console allows actions, and the relay `fra-1`.
fn pool() -> (Hosts, String) {
    let mut hosts = Hosts::new(2);
    let console = free_address();
    hosts.configure(AMS, &format!("[console]\nlisten = \"{console}\"\nact = \"on\"\n"));
    hosts.init_cluster();
    let join = Hosts::join(&hosts.token("relay"), "fra-1");
    hosts.cli(FRA, &format!("{join} --advertise {}", hosts.address(FRA))).done();
    hosts.start(FRA);
    hosts.until(AMS, "relay show fra-1", |shown| shown["relay"]["state"] == "ready");
    (hosts, format!("http://{console}"))
}

/// The socket's own permissions keep other users out. This is required if `api.socket` is in a directory that they can
/// access.
fn assert_socket_is_the_owners(hosts: &Hosts) {
    let socket = hosts.path("data-0/api.sock");
    assert_eq!(fs::metadata(&socket).unwrap().permissions().mode() & 0o777, 0o600);
    if geteuid().is_root() {
        let open = hosts.path("api.sock");
        fs::hard_link(&socket, &open).unwrap();
        fs::set_permissions(hosts.path(""), Permissions::from_mode(0o755)).unwrap();
        UnixStream::connect(&open).unwrap();
        let as_nobody = thread::spawn(move || {
            let nobody = Uid::from_raw(NOBODY);
            set_thread_res_uid(nobody, nobody, nobody).unwrap();
            UnixStream::connect(open).unwrap_err().kind()
        });
        assert_eq!(as_nobody.join().unwrap(), ErrorKind::PermissionDenied);
    }
}

// Permission comes from access to a control node's API socket, or from a console token with the role `act`.
#[test]
fn only_an_administrator_drains_resumes_or_disconnects_a_relay() {
    let (hosts, console) = pool();
    let token = |role: &str| {
        let output = hosts.cli(AMS, &format!("console --make-token {role}s --role {role}")).done();
        output["token"].as_str().unwrap().to_owned()
    };
    let acts = token("act");
    let reads = token("read");
    let form = |verb: &str, token: &str| act(&console, &format!("do={verb}&what=fra-1&reason=a+test&token={token}"));
    let drain = || hosts.cli(AMS, "relay show fra-1").done()["relay"]["drain"]["ends"].as_u64();
    let others_change_nothing = || {
        let before = drain();
        for (verb, route) in [("drain", "drain"), ("resume", "resume"), ("force-disconnect", "disconnect")] {
            for token in [&*reads, "guess", ""] {
                let (status, response) = form(verb, token);
                assert!(status == 401 && response.contains("TOKEN_WRONG"), "{verb}: {response}");
            }
            let (status, _, response) = request(&console, "POST", &format!("/api/relays/fra-1/{route}"), "");
            assert!((400..500).contains(&status), "{verb}: {status} {response}");
            let confirmed = if verb == "resume" { "" } else { "--yes" };
            hosts.cli(FRA, &format!("relay {verb} fra-1 {confirmed}")).failed(3, "NOT_CONTROL");
        }
        assert_eq!(drain(), before);
    };
    assert_socket_is_the_owners(&hosts);
    others_change_nothing();
    assert_eq!((drain(), form("drain", &acts).0), (None, 303));
    let ends = drain().expect("the relay should be draining");
    others_change_nothing();
    hosts.until(AMS, "relay force-disconnect fra-1 --yes", |_| true);
    assert!(drain().is_some_and(|forced| forced < ends));
    hosts.until(AMS, "relay resume fra-1", |_| true);
    assert_eq!(drain(), None);
}

// RP-55
#[test]
fn one_request_returns_statistics_of_all_relays() {
    let (mut hosts, _) = pool();
    hosts.until(FRA, "status", |status| status["sessions"][0]["up"] == true);
    assert_eq!(hosts.signal(FRA, Signal::TERM), Some(0));
    hosts.start(FRA);
    hosts.until(AMS, "diagnose", |all| {
        let has_figures = |index: usize| {
            let figures = &all["overview"]["cards"][index]["heard"]["stats"]["relay"];
            ["sessions", "admitted", "bytes", "reconnects"].iter().all(|name| figures[name].is_u64())
                && figures["memory_bytes"].as_u64() > Some(1 << 20)
                && figures["refused"].is_object()
                && all["overview"]["relays"]["list"][index]["flows"].is_u64()
        };
        let reconnects = all["overview"]["cards"][AMS]["heard"]["stats"]["relay"]["reconnects"].as_u64();
        has_figures(AMS) && has_figures(FRA) && reconnects > Some(0)
    });
}
