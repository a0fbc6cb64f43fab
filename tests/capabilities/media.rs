//! The versions of a media table: published, compared and restored by commands, and activated on a node's balancer.

use std::{
    net::UdpSocket,
    thread,
    time::{Duration, Instant},
};

use postroad_test_support::{
    console::{reader_url, request},
    hosts::{self, Hosts},
    media_commands::{ALONE, assert_has, file, printed, start_alone},
    ports,
    wait::WAIT_TIMEOUT,
};
use rustix::process::Signal;
use serde_json::{Value, json};

const CONTROL: usize = 0;
const FOLLOWER: usize = 1;
const WEB: usize = 2;

/// Starts a cluster whose balancer listens at that address, and returns a table for it.
fn start_cluster(hosts: &mut Hosts, listen: &str, console: &str) -> String {
    let fingerprint = start_alone(hosts, &ports::free_address().to_string());
    hosts.init_cluster();
    hosts.join_control(FOLLOWER, "ams-2");
    hosts.promote(FOLLOWER, "ams-2").done();
    let config = format!("[console]\nserve = 'on'\nlisten = '{console}'\n[media]\nlisten = '{listen}'\n");
    hosts.configure(WEB, &config);
    hosts.cli(WEB, "config check").failed(3, "MEDIA_CERTIFICATE");
    let files = hosts.path("media");
    hosts.configure(WEB, &format!("{config}certificate = '{0}.pem'\nkey = '{0}.key'\n", files.display()));
    hosts.join_as(WEB, "web-1", "node");
    format!(
        "balancers = ['web-1']\n[relays.fra]\naddress = '{}'\nfingerprint = '{fingerprint}'\n",
        hosts.address(ALONE)
    )
}

fn publish(hosts: &Hosts, table: &str, flags: &str) -> hosts::CommandOutput {
    hosts.cli(FOLLOWER, &format!("media publish {} {flags}", file(hosts, "media.toml", table)))
}

/// Whether the balancer serves by the newest version, with its relay up.
fn is_in_force(status: &Value) -> bool {
    let report = &status["balancers"][0]["report"];
    let newest = &status["versions"][0];
    let is_serving = report["age_ms"].is_u64() && report["unavailable"].is_null();
    is_serving && newest["used_by"] == json!(["web-1"]) && status["relays"][0]["state"] == "up"
}

/// Waits until a text has all these parts. A node learns of others by their reports, which may come late.
#[track_caller]
fn until_it_has(read: impl Fn() -> String, parts: &[&str]) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let mut text = read();
    while !parts.iter().all(|part| text.contains(part)) && Instant::now() < deadline {
        thread::sleep(Duration::from_millis(200));
        text = read();
    }
    assert_has(&text, parts);
}

// CA-3, CA-4, CA-5
#[test]
fn a_table_is_published_compared_and_restored() {
    let mut hosts = Hosts::new(4);
    let console = ports::free_address().to_string();
    let taken = UdpSocket::bind(ports::free_address()).unwrap();
    let table = start_cluster(&mut hosts, &taken.local_addr().unwrap().to_string(), &console);
    // A port in use does not stop the node, and is tried again.
    hosts.until(WEB, "status", |status| status["media"]["unavailable"].to_string().contains("could not listen"));
    drop(taken);
    hosts.cli(CONTROL, "media show").failed(3, "MEDIA_VERSION_UNKNOWN");
    let first = publish(&hosts, &table, "").done()["version"].as_u64().unwrap();

    let shown = printed(&hosts, CONTROL, "media show");
    let pinned = format!("{shown}[pins]\n'live/final' = 'fra'\n");
    let pin = json!("the pin for live/final is fra, was not set");
    assert_eq!(publish(&hosts, &pinned, "--dry-run").done()["changes"], json!([pin]));
    publish(&hosts, &pinned.replace("'fra'", "'par'"), "").failed(1, "CONFIG_INVALID");
    for flags in ["--dry-run", ""] {
        publish(&hosts, &pinned.replace("web-1", "web-2"), flags).failed(3, "NODE_UNKNOWN");
    }
    assert_eq!(
        publish(&hosts, &shown, "").done()["changed"],
        false,
        "the rejected changes should not modify the table"
    );

    let second = publish(&hosts, &pinned, "--reason final").done()["version"].as_u64().unwrap();
    assert_eq!(hosts.cli(CONTROL, &format!("media diff {first} v{second}")).done()["changes"][0], pin);
    let unknown = hosts.cli(CONTROL, "media restore 1 --reason oops").failed(3, "MEDIA_VERSION_UNKNOWN");
    assert_has(&unknown, &["postroad media history"]);
    assert_has(&printed(&hosts, WEB, "media history"), &[&format!("v{first} "), "published: final"]);
    let third = hosts.cli(CONTROL, &format!("media restore v{first} --reason oops")).done()["version"].as_u64();
    assert!(first < second && Some(second) < third);
    assert_eq!(publish(&hosts, &table, "").done()["changed"], false);
    assert_has(&hosts.cli(CONTROL, "audit").text, &[&format!("media table restored from v{first}: oops")]);

    for host in [CONTROL, FOLLOWER, WEB] {
        hosts.until(host, "media status", |status| {
            is_in_force(status) && status["balancers"][0]["report"]["version"].as_u64() >= third
        });
    }
    until_it_has(
        || printed(&hosts, WEB, "media status"),
        &["maximum age 30 s", "to reach the slowest balancer, web-1"],
    );
    // Such a node has no admin port, so the command asks the node itself.
    assert_eq!(hosts.cli(WEB, "balancer status").done()["relays"][0]["name"], "fra");
    until_it_has(|| printed(&hosts, WEB, "status"), &["media     table v"]);
    let console = reader_url(&hosts, WEB, console);
    let page = |path| request(&console, "GET", path, "").2;
    until_it_has(|| page("/media"), &["<svg class=\"versions\"", &hosts.address(ALONE), "published: final"]);
    until_it_has(|| page("/metrics"), &["\npostroad_media_table_age_seconds ", "{relay=\"fra\",state=\"up\"}"]);

    // The command waits some seconds for the balancer to try a new relay. If that takes longer, the relay is added anew.
    let mistyped = format!("{table}[relays.par]\naddress = '{}'\n", hosts.address(CONTROL));
    let add_mistyped_relay = || {
        publish(&hosts, &table, "").done();
        publish(&hosts, &mistyped, "").text
    };
    until_it_has(add_mistyped_relay, &["web-1 cannot reach media relay par"]);

    hosts.signal(CONTROL, Signal::KILL);
    let own_view = ["only the view of the balancer on web-1", "\nweb-1 ", "\nfra "];
    until_it_has(|| printed(&hosts, WEB, "media status"), &own_view);
    assert_eq!(hosts.signal(WEB, Signal::TERM), Some(0));
}
