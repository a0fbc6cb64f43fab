//! Tests two safeguards: a former control node is still treated as a control node when it is removed, and an
//! operator's restart of an actor does not count as a crash.

use std::fs;

use postroad_test_support::{
    console::{act, json, reader_url},
    hosts::Hosts,
    ports::free_port,
    wait::eventually,
};
use rustix::process::Signal;
use serde_json::{Value, json};

/// Starts the control nodes ams-1 and fra-1, with an unused secret and an unused token.
fn two_controls() -> (Hosts, Value) {
    let mut hosts = Hosts::new(3);
    hosts.init_cluster();
    hosts.join_control(1, "fra-1");
    hosts.promote(1, "fra-1").done();
    fs::write(hosts.path("value"), "hush").unwrap();
    hosts.cli(0, &format!("secret set db --file {}", hosts.path("value").display())).done();
    let token = hosts.token("node");
    (hosts, token)
}

#[test]
fn forced_removal_of_demoted_node_lists_all_secrets_and_revokes_tokens() {
    let (hosts, token) = two_controls();
    hosts.cli(0, "node role fra-1 relay").done();
    assert_eq!(hosts.cli(0, "node remove fra-1 --force --yes").done()["secrets"], json!(["db"]));
    hosts.cli(2, &Hosts::join(&token, "web-1")).failed(3, "TOKEN_REVOKED");
}

#[test]
fn recovery_revokes_tokens_and_forced_removal_of_lost_node_lists_all_secrets() {
    let (mut hosts, token) = two_controls();
    let ends = format!("--from fra-1=127.0.0.1:{} --to ams-1=127.0.0.1:{}", free_port(), free_port());
    hosts.cli(0, &format!("link add db {ends}")).done();
    hosts.signal(1, Signal::KILL);
    hosts.signal(0, Signal::TERM);
    hosts.cli(0, "control recover --lost fra-1 --yes").done();
    hosts.start(0);
    hosts.token("node");
    let joined = hosts.cli(2, &Hosts::join(&token, "web-1"));
    assert_eq!(hosts.cli(0, "node remove fra-1 --force --yes").done()["secrets"], json!(["db"]));
    joined.failed(3, "TOKEN_REVOKED");
}

#[test]
fn console_restarts_never_terminate_worker() {
    let mut hosts = Hosts::new(1);
    let address = format!("127.0.0.1:{}", free_port());
    hosts.configure(0, &format!("[console]\nlisten = \"{address}\"\nact = \"on\"\n"));
    hosts.init_cluster();
    let console = reader_url(&hosts, 0, address);
    let output = hosts.cli(0, "console --make-token ann --role act").done();
    let form = format!("do=restart&reason=a+test&token={}", output["token"].as_str().unwrap());
    let worker = hosts.worker(0);
    // The restart limit belongs to the supervisor, so it does not matter which of its children are restarted.
    for count in 1..=8 {
        eventually("the actor is restarted", || act(&console, &format!("{form}&what=node/control")).0 == 303);
        eventually("the restart is in its history", || {
            assert_eq!(hosts.worker(0), worker);
            json(&console, "/actor/node/control")["data"]["actor"]["restarts"] == count
        });
    }
    let (status, response) = act(&console, &format!("{form}&what=node"));
    assert!(status == 400 && response.contains("node reload"), "{response}");
    assert_eq!(hosts.worker(0), worker);
    assert!(!hosts.cli(0, "status").text.contains("times within a minute"));
}
