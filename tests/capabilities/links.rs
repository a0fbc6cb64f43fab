//! A link between two nodes, whose relays are killed under an open connection.

use std::net::TcpListener;

use postroad_test_support::{echo, hosts::Hosts, ports::free_address};
use rustix::process::Signal;
use serde_json::Value;

use crate::wait::{items, until};

/// The first two hosts. `ams-1` is the control node too.
const RELAYS: [&str; 2] = ["ams-1", "fra-1"];

const WEB: usize = 2;
const DB: usize = 3;

/// The circuit that carries the connection, from the status of one of its ends.
fn circuit_in_use(status: &Value) -> &Value {
    items(&status["circuits"]).find(|circuit| circuit["flows"] == 1).unwrap_or(&Value::Null)
}

fn can_use_both_relays(status: &Value) -> bool {
    let channels = items(&circuit_in_use(status)["channels"]);
    channels.filter(|channel| channel["candidate"] == true).count() == RELAYS.len()
}

#[test]
fn open_connection_survives_relay_failure() {
    let mut hosts = Hosts::new(4);
    hosts.init_cluster();
    hosts.join_as(1, RELAYS[1], "relay");
    hosts.join_as(WEB, "web-1", "node");
    hosts.join_as(DB, "db-1", "node");
    let listen = free_address();
    let target = echo::serve(TcpListener::bind("127.0.0.1:0").unwrap());
    hosts.cli(0, &format!("link add db --from web-1={listen} --to db-1={target}")).done();
    let connection = echo::open(listen);

    // Each relay dies once, so the connection loses its relay whichever one it began on.
    for (killed, survivor) in [(1, 0), (0, 1)] {
        for end in [WEB, DB] {
            until(&hosts, end, "status", can_use_both_relays);
        }
        hosts.signal(killed, Signal::KILL);
        assert!(echo::works(&connection), "the connection ended with {}", RELAYS[killed]);
        until(&hosts, WEB, "status", |status| circuit_in_use(status)["relay_name"] == RELAYS[survivor]);
        hosts.start(killed);
    }
    assert!(echo::works(&connection));
}
