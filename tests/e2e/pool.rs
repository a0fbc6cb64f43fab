//! Tests the relay pool commands on real nodes: `explain`, `relay test`, `diagnose`, and the lifecycle of a relay.

use std::{
    fs,
    net::{TcpListener, TcpStream},
    os::unix::fs::PermissionsExt as _,
};

use postroad_test_support::{
    console::{act, reader_url, request},
    echo,
    hosts::Hosts,
    ports::free_address,
    wait::eventually,
};
use rustix::process::{Resource, Rlimit, Signal, getrlimit, prlimit};
use serde_json::Value;

const AMS: usize = 0;
const FRA: usize = 1;
const PAR: usize = 2;
const WEB: usize = 3;

const SECRET: &str = "never-in-a-bundle";

fn rows(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Returns a command's human-readable output.
fn text(hosts: &Hosts, host: usize, arguments: &[&str]) -> String {
    String::from_utf8(hosts.command(host, arguments).output().unwrap().stdout).unwrap()
}

/// Starts a control node, the relays `fra-1` (protected) and `par-1`, and a link from `web-1` to the control node.
fn pool(console: &str) -> (Hosts, TcpStream) {
    let mut hosts = Hosts::new(4);
    hosts.configure(AMS, &format!("[console]\nlisten = \"{console}\"\nact = \"on\"\n"));
    hosts.init_cluster();
    hosts.configure(FRA, "[relay]\nprotected = \"on\"\n[workload]\nrun = \"on\"\n");
    assert!(hosts.cli(FRA, "config check").failed(1, "CONFIG_INVALID").contains("workload.run"));
    hosts.configure(FRA, "[relay]\nprotected = \"on\"\n");
    hosts.configure(WEB, &format!("[alert]\nwebhook = \"http://{}/{SECRET}\"\n", free_address()));
    for (host, name) in [(FRA, "fra-1"), (PAR, "par-1")] {
        let join = Hosts::join(&hosts.token("relay"), name);
        hosts.cli(host, &format!("{join} --advertise {}", hosts.address(host))).done();
        hosts.start(host);
    }
    hosts.join_as(WEB, "web-1", "node");
    let listen = free_address();
    let target = echo::serve(TcpListener::bind("127.0.0.1:0").unwrap());
    hosts.cli(AMS, &format!("link add db --from web-1={listen} --to ams-1={target}")).done();
    let mut flow = None;
    eventually("the link works", || {
        flow = TcpStream::connect(listen).ok().filter(echo::works);
        flow.is_some()
    });
    (hosts, flow.unwrap())
}

// After joining, the relays were started without a token, seed, fingerprint or advertised address.
fn joined_once(hosts: &Hosts) {
    let shown = hosts.until(AMS, "relay show fra-1", |shown| shown["relay"]["state"] == "ready");
    assert_eq!(shown["relay"]["address"], hosts.address(FRA));
}

fn explain(hosts: &Hosts) {
    let page = hosts.until(WEB, "explain db", |page| {
        let is_measured = |row: &Value| ["node_us", "peer_us", "path_us"].iter().all(|cost| row[cost].is_u64());
        rows(&page["assignment"]).filter(|row| is_measured(row)).count() == 3
            && page["assignment"][0]["role"] == "primary"
    });
    assert!(rows(&page["assignment"]).all(|row| row["why"].as_str().is_some_and(|why| !why.is_empty())), "{page}");
    assert!(page["price"].as_str().unwrap().starts_with("A spread of 2 costs "), "{page}");
    eventually("the text output shows the table", || {
        let shown = text(hosts, AMS, &["explain", "db"]);
        println!("{shown}");
        shown.contains("Relays for this link") && shown.contains("end to end")
    });
}

fn headroom(hosts: &Hosts) {
    // A relay counts as unreachable until the reports from before its start have been replaced.
    let test = hosts.until(WEB, "relay test --from web-1 --bandwidth 1000", |test| {
        test["passed"] == true && test["largest_spread"] == 3
    });
    assert_eq!(test["nodes"], serde_json::json!(["web-1"]), "{test}");
    assert!(rows(&test["relays"]).all(|relay| relay["headroom_percent"].as_i64() > Some(50)), "{test}");
}

// `par-1` has run out of file descriptors, so it rejects the load that the other relays forward.
fn load(hosts: &Hosts) {
    hosts.cli(AMS, "relay test --load").failed(2, "USAGE");
    eventually("the test fails on a node without a link", || {
        hosts.cli(PAR, "relay test --from par-1 --load").json["error"]["code"] == "LINK_TEST_FAILED"
    });
    let limit = Rlimit { current: Some(16), ..getrlimit(Resource::Nofile) };
    let before = prlimit(Some(hosts.worker(PAR)), Resource::Nofile, limit).unwrap();
    eventually("two relays forward the load, and one rejects it", || {
        let response = hosts.cli(AMS, "relay test --from web-1 --load").json;
        println!("{response}");
        let test = &response["data"];
        let measured = rows(&test["relays"]).filter(|relay| relay["bandwidth_bits_per_second"].as_u64() > Some(0));
        let refusal = "web-1 could not send load through par-1: the relay rejected the traffic (RELAY_OVERLOADED)";
        measured.count() == 2 && test["passed"] == false && rows(&test["advice"]).any(|advice| advice == refusal)
    });
    prlimit(Some(hosts.worker(PAR)), Resource::Nofile, before).unwrap();

    assert_eq!(hosts.cli(AMS, "link set db --reserved on").done()["link"]["reserved"], true);
    assert!(text(hosts, AMS, &["link", "set", "db", "--reserved", "off"]).contains("link set db --reserved on"));
}

fn removal_in_the_console(hosts: &Hosts, console: &str) {
    eventually("the offline relay is disabled and has a timestamp", || {
        let (_, _, page) = request(console, "GET", "/act", "");
        assert!(!page.contains("ams-1: "), "a local relay should not be offered: {page}");
        page.contains("disabled>par-1: offline, can be removed in ") && page.contains("disabled>fra-1: drain it first")
    });
    let output = hosts.cli(AMS, "console --make-token ann --role act").done();
    let form = format!("do=remove&what=par-1&reason=retired&token={}", output["token"].as_str().unwrap());
    let (status, page) = act(console, &form);
    assert!(status == 409 && page.contains("RELAY_OFFLINE_REMOVAL_UNSAFE"), "{status}: {page}");
}

fn protected(hosts: &Hosts) {
    hosts.until(AMS, "relay show fra-1", |shown| shown["relay"]["protected"] == true);
    hosts.until(AMS, "relay show fra-1", |shown| shown["relay"]["capabilities"][0] == "availability_lease_v2");
    assert!(text(hosts, AMS, &["relay", "show", "fra-1"]).contains("offers   availability_lease_v2"));
    let before = hosts.until(FRA, "status", |_| true)["renewals"]["certificate_expires"].as_u64();
    hosts.until(AMS, "relay renew-certificate fra-1", |renewed| renewed["expires"].as_u64() > before);
    hosts.until(FRA, "status", |status| status["renewals"]["certificate_expires"].as_u64() > before);
    hosts.cli(AMS, &format!("link add inside --from web-1={} --to fra-1={}", free_address(), free_address())).done();
    hosts.until(AMS, "status", |status| {
        rows(&status["problems"]).any(|problem| problem["code"] == "LINK_END_PROTECTED")
    });
    hosts.cli(AMS, "link remove inside").done();
}

fn diagnose_the_dead_relay(hosts: &Hosts) {
    let is_found = |all: &Value| {
        let first = &all["diagnosis"]["checks"][0];
        first["check"] == "relay process" && first["relay"] == "par-1" && first["verdict"] == "failed"
    };
    let steps = hosts.until(WEB, "diagnose", is_found)["diagnosis"]["steps"].clone();
    assert!(steps[0].as_str().unwrap().starts_with("Before you restart anything"), "{steps}");
    let shown = text(hosts, AMS, &["diagnose"]);
    println!("{shown}");
    assert!(shown.split_once("Next steps").is_some_and(|(_, end)| end.contains("relay par-1: ")), "{shown}");

    let path = hosts.path("bundle.json");
    let line = format!("diagnose --bundle {}", path.display());
    hosts.cli(WEB, &line).done();
    let bundle = fs::read_to_string(&path).unwrap();
    let parts: Value = serde_json::from_str(&bundle).unwrap();
    assert!(["diagnosis", "overview", "status"].iter().all(|part| parts[part].is_object()), "{bundle}");
    assert!(parts["configuration"]["listen.relay"].is_string() && !bundle.contains(SECRET), "{bundle}");
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    hosts.cli(WEB, &line).failed(1, "BUNDLE_UNWRITTEN");
    assert_eq!(fs::read_to_string(&path).unwrap(), bundle);
}

// RP-66, with `link_spread_sets_the_number_of_relays` and `excluded_relays_are_not_assigned`.
#[test]
fn pool_commands_explain_test_diagnose_and_safely_remove_relays() {
    let console = free_address().to_string();
    let (mut hosts, flow) = pool(&console);
    joined_once(&hosts);
    explain(&hosts);
    headroom(&hosts);
    load(&hosts);
    hosts.signal(PAR, Signal::TERM);
    protected(&hosts);

    hosts.cli(AMS, "relay remove fra-1").failed(3, "NOT_CONFIRMED");
    hosts.cli(AMS, "relay remove ams-1 --yes").failed(3, "RELAY_LOCAL");
    hosts.cli(AMS, "relay remove web-1 --yes").failed(3, "ROLE_MISSING");
    assert!(hosts.cli(AMS, "relay remove fra-1 --yes").failed(3, "RELAY_NOT_DRAINED").contains("relay drain fra-1"));

    let offline = hosts.until(AMS, "relay show par-1", |shown| shown["relay"]["removable_after"].is_u64());
    diagnose_the_dead_relay(&hosts);
    removal_in_the_console(&hosts, &reader_url(&hosts, AMS, console));
    hosts.cli(AMS, "relay renew-certificate par-1").failed(3, "RELAY_NOT_CONNECTED");
    let early = hosts.cli(AMS, "relay remove par-1 --yes");
    let times = [&early.json["error"]["details"]["removableAfter"], &offline["relay"]["removable_after"]];
    let [refused, shown] = times.map(|time| time.as_u64().unwrap_or_else(|| panic!("{}", early.json)));
    assert!(refused.abs_diff(shown) < 60_000, "{refused} and {shown}");
    early.failed(3, "RELAY_OFFLINE_REMOVAL_UNSAFE");

    hosts.until(AMS, "relay drain fra-1 --yes", |drain| drain["over"] == true);
    hosts.until(AMS, "relay remove fra-1 --yes", |removed| removed["name"] == "fra-1");
    hosts.cli(AMS, "relay show fra-1").failed(3, "RELAY_UNKNOWN");
    assert!(hosts.path(&format!("data-{FRA}/node.redb")).exists(), "the host should keep its data until it leaves");
    assert!(echo::works(&flow));
}
